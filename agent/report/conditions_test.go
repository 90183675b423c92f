package report

import (
	"cmp"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// TestReady verifies the Ready condition of a report with one agent and two targets, of which the second is OK.
func TestReady(t *testing.T) {
	for name, tc := range map[string]struct {
		target, previous v1alpha1.State
		election         election.State
		configRejected   bool
		notReporter      bool
		heartbeatAge     time.Duration
		want             string
	}{
		"healthy":                     {want: "True OK"},
		"not installed":               {target: v1alpha1.NotInstalled, want: "True OK"},
		"too many stale entries":      {target: v1alpha1.TooManyStale, want: "False TooManyStale"},
		"pending":                     {target: v1alpha1.Pending, previous: v1alpha1.OK, want: "Unknown Pending"},
		"not swept":                   {target: v1alpha1.NotSwept, want: "False NotSwept"},
		"rejected configuration":      {target: v1alpha1.Pending, configRejected: true, want: "False ConfigurationRejected"},
		"a failed target comes first": {target: v1alpha1.Forbidden, configRejected: true, want: "False Forbidden"},
		"no heartbeat":                {notReporter: true, heartbeatAge: 3 * time.Minute, want: "Unknown Pending"},
		"minority":                    {election: election.State{Ineligible: "why", Minority: true}, want: "False AgentsUnreachable"},
		"ineligible":                  {election: election.State{Ineligible: "why"}, want: "False NoEligibleAgents"},
		"unreachable":                 {election: election.State{Unreachable: []string{"a"}}, want: "False AgentsUnreachable"},
		"agents are awaited":          {election: election.State{AwaitsAgents: true}, want: "Unknown Pending"},
		"a node joins":                {election: election.State{AwaitsAgents: true}, previous: v1alpha1.OK, want: "True OK"},

		"the reporter clears an election problem": {previous: v1alpha1.AgentsUnreachable, want: "True OK"},
		"another agent preserves it":              {previous: v1alpha1.AgentsUnreachable, notReporter: true, want: "False AgentsUnreachable"},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{
				LastHeartbeatTime: metav1.NewTime(testTime.Add(-tc.heartbeatAge)),
				Nodes:             map[string]v1alpha1.AgentStatus{"a": {Applied: !tc.configRejected}},
				Targets: []v1alpha1.TargetStatus{
					{Result: v1alpha1.Result{State: cmp.Or(tc.target, v1alpha1.OK)}},
					{Result: v1alpha1.Result{State: v1alpha1.OK}},
				},
			}
			state, message := overallState(s, &syncInput{now: testTime, state: &tc.election}, !tc.notReporter, tc.previous, "")
			setReady(s, state, message)
			framework.Equal(t, string(s.Conditions[0].Status)+" "+s.Conditions[0].Reason, tc.want)
		})
	}
}
