package report

import (
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

func TestDecideRole(t *testing.T) {
	const stale = takeOverTimeout + time.Second
	var (
		minority         = election.State{Ineligible: "why", Minority: true}
		fallbackReporter = election.State{Ineligible: "why", IsFallbackReporter: true}
	)
	for name, tc := range map[string]struct {
		election     election.State
		reporter     string
		heartbeatAge time.Duration
		want         role
	}{
		"not elected":                  {election: election.State{Active: []string{"other"}}, want: observer},
		"a standby":                    {election: election.State{Active: []string{"other"}, WatchesNodes: true}, want: observer},
		"ranked first but not settled": {election: election.State{Active: []string{"self"}}, want: observer},
		"a reporter that has stopped":  {reporter: "self", want: observer},

		"the owner":                       {election: election.State{Active: []string{"self"}, IsActive: true}, reporter: "other", want: owner},
		"active, but not the owner":       {election: election.State{Active: []string{"other"}, IsActive: true}, reporter: "self", want: elected},
		"the pruner, without a heartbeat": {election: election.State{IsPruner: true}, reporter: "other", heartbeatAge: stale, want: elected},

		"the last reporter is in a minority": {election: minority, reporter: "self", want: standIn},
		"another agent is in a minority":     {election: minority, reporter: "other", heartbeatAge: stale, want: observer},
		"the last reporter is unhealthy":     {election: election.State{Ineligible: "why"}, reporter: "self", want: observer},

		"the fallback sees heartbeats":        {election: fallbackReporter, reporter: "other", heartbeatAge: takeOverTimeout, want: fallback},
		"the heartbeats have stopped":         {election: fallbackReporter, reporter: "other", heartbeatAge: stale, want: standIn},
		"the last heartbeat is in the future": {election: fallbackReporter, reporter: "other", heartbeatAge: -stale, want: standIn},
		"the fallback goes on standing in":    {election: fallbackReporter, reporter: "self", want: standIn},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{Reporter: tc.reporter, LastHeartbeatTime: metav1.NewTime(testTime.Add(-tc.heartbeatAge))}
			framework.Equal(t, decideRole("self", &tc.election, s, kube.Time{Local: testTime}), tc.want)
		})
	}
}
