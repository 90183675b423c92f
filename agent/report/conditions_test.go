package report

import (
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// TestSetConditions verifies the Ready and Degraded conditions, and their shared reason, for a report with one target and
// one agent.
func TestSetConditions(t *testing.T) {
	type conditions struct {
		Ready, Degraded metav1.ConditionStatus
		Reason          string
	}
	healthy := conditions{Ready: metav1.ConditionTrue, Degraded: metav1.ConditionFalse, Reason: "AsExpected"}
	waiting := conditions{Ready: metav1.ConditionFalse, Degraded: metav1.ConditionFalse, Reason: "SweepPending"}
	degradedBy := func(reason string) conditions {
		return conditions{Ready: metav1.ConditionFalse, Degraded: metav1.ConditionTrue, Reason: reason}
	}

	for name, tc := range map[string]struct {
		targetState    status.State
		owners         rows
		election       election.State
		previousReason string // if set, the report has not been Ready for pendingTimeout, for this reason
		configRejected bool
		notReporter    bool
		heartbeatAge   time.Duration
		want           conditions
	}{
		"healthy":                {targetState: status.OK, want: healthy},
		"not installed":          {targetState: status.NotInstalled, want: healthy},
		"too many stale entries": {targetState: status.TooManyStale, want: degradedBy("TargetFailed")},
		"forbidden":              {targetState: status.Forbidden, want: degradedBy("TargetFailed")},
		"pending":                {targetState: v1alpha1.Pending, want: waiting},
		"pending for too long": {
			targetState:    v1alpha1.Pending,
			previousReason: "SweepPending",
			want:           degradedBy("TargetNotSwept"),
		},
		"a target with an owner gets time for a resync": {
			targetState:    v1alpha1.Pending,
			owners:         rows{{}}, // one owner, whose results do not matter
			previousReason: "SweepPending",
			want:           waiting,
		},
		"time without agents does not count": {
			targetState:    v1alpha1.Pending,
			previousReason: "NoAgents",
			want:           waiting,
		},
		"rejected configuration": {
			configRejected: true,
			want:           degradedBy("ConfigurationRejected"),
		},
		"no heartbeat": {
			notReporter:  true,
			heartbeatAge: 3 * time.Minute, // the age at which IsFresh becomes false
			want:         waiting,
		},
		"minority": {
			election: election.State{Ineligible: "some reason", Minority: true},
			want:     degradedBy("AgentsUnreachable"),
		},
		"ineligible": {
			election: election.State{Ineligible: "some reason"},
			want:     degradedBy("NoEligibleAgents"),
		},
		"unreachable": {
			election: election.State{Unreachable: []string{"a"}},
			want:     degradedBy("AgentsUnreachable"),
		},
		"the reporter clears an election problem": {
			previousReason: "AgentsUnreachable",
			want:           healthy,
		},
		"another agent preserves an election problem": {
			previousReason: "AgentsUnreachable",
			notReporter:    true,
			want:           degradedBy("AgentsUnreachable"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := &v1alpha1.SweepReportStatus{
				LastHeartbeatTime: metav1.NewTime(testTime.Add(-tc.heartbeatAge)),
				Nodes:             map[string]v1alpha1.AgentStatus{"a": {Applied: !tc.configRejected}},
				Targets: []v1alpha1.TargetStatus{
					{Owners: tc.owners, SweepSummary: v1alpha1.SweepSummary{State: tc.targetState}},
				},
			}
			if tc.previousReason != "" {
				s.Conditions = []metav1.Condition{
					{
						Type:               v1alpha1.ConditionReady,
						Status:             metav1.ConditionFalse,
						Reason:             tc.previousReason,
						LastTransitionTime: metav1.NewTime(testTime.Add(-pendingTimeout)),
					},
					{Type: v1alpha1.ConditionDegraded, Reason: tc.previousReason},
				}
			}

			in := &syncInput{Settings: Settings{SweepInterval: time.Minute}, now: testTime, state: &tc.election}
			setConditions(s, in, !tc.notReporter)

			ready := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionReady)
			degraded := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionDegraded)
			got := conditions{Ready: ready.Status, Degraded: degraded.Status, Reason: degraded.Reason}
			framework.Equal(t, got, tc.want)
			framework.Equal(t, ready.Reason, degraded.Reason)
			framework.Equal(t, s.Conditions[:2], []metav1.Condition{*ready, *degraded}) // Ready is listed first
		})
	}
}
