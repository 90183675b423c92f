package report

import (
	"fmt"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

func TestSetConditions(t *testing.T) {
	for name, tc := range map[string]struct {
		state                 status.State
		owners                rows
		election              election.State
		previous              string // the reason why the report has not been Ready for pendingTimeout
		rejected, notReporter bool
		heartbeatAge          time.Duration
		want                  string // Ready, Degraded and their reason
	}{
		"healthy":                {state: status.OK, want: "True False AsExpected"},
		"not installed":          {state: status.NotInstalled, want: "True False AsExpected"},
		"held":                   {state: status.TooManyStale, want: "False True TargetFailed"},
		"forbidden":              {state: status.Forbidden, want: "False True TargetFailed"},
		"pending":                {state: v1alpha1.Pending, want: "False False SweepPending"},
		"overdue":                {state: v1alpha1.Pending, previous: "SweepPending", want: "False True TargetNotSwept"},
		"awaiting a resync":      {state: v1alpha1.Pending, owners: rows{{}}, previous: "SweepPending", want: "False False SweepPending"},
		"reinstalled":            {state: v1alpha1.Pending, previous: "NoAgents", want: "False False SweepPending"},
		"rejected configuration": {rejected: true, want: "False True ConfigurationRejected"},
		"no heartbeat":           {notReporter: true, heartbeatAge: 3 * time.Minute, want: "False False SweepPending"},
		"minority":               {election: election.State{Ineligible: "x", Minority: true}, want: "False True AgentsUnreachable"},
		"ineligible":             {election: election.State{Ineligible: "x"}, want: "False True NoEligibleAgents"},
		"unreachable":            {election: election.State{Unreachable: []string{"a"}}, want: "False True AgentsUnreachable"},
		"reporter clears":        {previous: "AgentsUnreachable", want: "True False AsExpected"},
		"other agent preserves":  {previous: "AgentsUnreachable", notReporter: true, want: "False True AgentsUnreachable"},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{
				LastHeartbeatTime: metav1.NewTime(testTime.Add(-tc.heartbeatAge)),
				Nodes:             map[string]v1alpha1.AgentStatus{"a": {Applied: !tc.rejected}},
				Targets:           []v1alpha1.TargetStatus{{Owners: tc.owners, SweepSummary: v1alpha1.SweepSummary{State: tc.state}}},
			}
			if tc.previous != "" {
				s.Conditions = []metav1.Condition{
					{Type: v1alpha1.ConditionReady, Status: metav1.ConditionFalse, Reason: tc.previous, LastTransitionTime: metav1.NewTime(testTime.Add(-pendingTimeout))},
					{Type: v1alpha1.ConditionDegraded, Reason: tc.previous},
				}
			}
			setConditions(s, &syncInput{Settings: Settings{SweepInterval: time.Minute}, now: testTime, state: &tc.election}, !tc.notReporter)
			ready, degraded := s.Conditions[0], s.Conditions[1]
			framework.Equal(t, fmt.Sprintf("%s %s %s", ready.Status, degraded.Status, degraded.Reason), tc.want)
			framework.Equal(t, ready.Reason, degraded.Reason)
		})
	}
}
