package report

import (
	"fmt"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	// pendingTimeout is how long a target can be without an owner's report before the status is Degraded.
	pendingTimeout = 2 * time.Minute
	// maxListedNames limits the names in a condition's message.
	maxListedNames = 5
)

// setConditions sets the conditions Ready and Degraded, which share a reason and a message:
//   - Without a problem, the report is Ready.
//   - While the report only waits for a sweep or a heartbeat, it is neither Ready nor Degraded.
//   - With any other problem, the report is Degraded.
//
// isReporter is true if this agent sends the report's heartbeat.
func setConditions(s *v1alpha1.SweepReportStatus, in *syncInput, isReporter bool) {
	// The time during which no agent was running does not count toward pendingTimeout.
	var notReadyFor time.Duration
	current := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionReady)
	if current != nil && current.Status == metav1.ConditionFalse {
		// current points into s.Conditions, so this also restarts the timeout for later updates.
		if current.Reason == v1alpha1.ReasonNoAgents {
			current.LastTransitionTime = metav1.NewTime(in.now)
		}
		notReadyFor = in.now.Sub(current.LastTransitionTime.Time)
	}

	// A problem with the election takes precedence.
	reason, message := electionProblem(s, in.state, isReporter)
	if reason == "" {
		reason, message = describeSweeps(s, in, notReadyFor)
	}

	ready := metav1.ConditionFalse
	degraded := metav1.ConditionTrue
	switch reason {
	case v1alpha1.ReasonAsExpected:
		ready = metav1.ConditionTrue
		degraded = metav1.ConditionFalse
	case v1alpha1.ReasonSweepPending:
		degraded = metav1.ConditionFalse
	}
	setCondition(s, v1alpha1.ConditionReady, ready, reason, message)
	setCondition(s, v1alpha1.ConditionDegraded, degraded, reason, message)
}

// describeSweeps returns the reason and message for the most severe problem with the targets, the configuration or the
// heartbeat. The reason is AsExpected if there is none. notReadyFor is how long the report has not been Ready.
func describeSweeps(s *v1alpha1.SweepReportStatus, in *syncInput, notReadyFor time.Duration) (reason, message string) {
	var failed, pending, overdue []string
	for _, t := range s.Targets {
		switch {
		case t.State.Health() == v1alpha1.Degraded:
			failed = append(failed, fmt.Sprintf("%s is %s", t.Name, t.State))
		case t.State == v1alpha1.Pending:
			pending = append(pending, t.Name)
			// Pending is normal for a while. The target is overdue once the report has not been Ready for too long.
			timeout := pendingTimeout
			if len(t.Owners) > 0 {
				timeout += in.SweepInterval // the owner of a new resource finds it only at its next resync
			}
			if notReadyFor >= timeout {
				overdue = append(overdue, t.Name)
			}
		}
	}

	rejecting := rejectingAgents(s)
	switch {
	case len(failed) > 0:
		return v1alpha1.ReasonTargetFailed, listNames(failed) + "; see status.targets"
	case len(overdue) > 0:
		return v1alpha1.ReasonTargetNotSwept, "no owner sweeps all of: " + listNames(overdue)
	case len(rejecting) > 0:
		return v1alpha1.ReasonConfigurationRejected, "the latest configuration was rejected on: " + listNames(rejecting)
	case len(pending) > 0:
		return v1alpha1.ReasonSweepPending, "waiting for a sweep of: " + listNames(pending)
	case !s.IsFresh(in.now):
		return v1alpha1.ReasonSweepPending, "waiting for a heartbeat"
	}
	return v1alpha1.ReasonAsExpected, "all targets are swept"
}

// electionProblem returns the reason and message for an unhealthy election, or empty strings for a healthy election.
// Each agent has a different view of gossip, so only the reporter (the agent that sends the heartbeat) uses its own
// state. Any other agent repeats what the reporter last wrote to the Degraded condition.
func electionProblem(s *v1alpha1.SweepReportStatus, state *election.State, isReporter bool) (reason, message string) {
	if !isReporter {
		current := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionDegraded)
		if current != nil && isElectionReason(current.Reason) {
			return current.Reason, current.Message
		}
		return "", ""
	}

	switch {
	case state.Minority:
		return v1alpha1.ReasonAgentsUnreachable, s.Reporter + ": " + state.Ineligible
	case state.Ineligible != "":
		// An ineligible agent becomes the reporter only if no other agent sends heartbeats.
		return v1alpha1.ReasonNoEligibleAgents, s.Reporter + ": " + state.Ineligible
	case len(state.Unreachable) > 0:
		return v1alpha1.ReasonAgentsUnreachable, "gossip cannot reach the agents on: " + listNames(state.Unreachable)
	}
	return "", ""
}

// isElectionReason reports whether a condition's reason describes a problem with the election (see electionProblem).
func isElectionReason(reason string) bool {
	return reason == v1alpha1.ReasonAgentsUnreachable || reason == v1alpha1.ReasonNoEligibleAgents
}

// setCondition adds or updates a condition, and truncates its message to maxMessageLength.
func setCondition(s *v1alpha1.SweepReportStatus, conditionType string, value metav1.ConditionStatus, reason, message string) {
	meta.SetStatusCondition(&s.Conditions, metav1.Condition{
		Type:    conditionType,
		Status:  value,
		Reason:  reason,
		Message: truncateMessage(message),
	})
}

// listNames joins up to maxListedNames names, and counts the rest, as in "a, b, c, d, e and 2 more".
func listNames(names []string) string {
	if len(names) <= maxListedNames {
		return strings.Join(names, ", ")
	}
	listed := strings.Join(names[:maxListedNames], ", ")
	return fmt.Sprintf("%s and %d more", listed, len(names)-maxListedNames)
}
