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

// setConditions sets Ready and Degraded. Agents see gossip differently, so only the reporter decides whether the
// election is healthy.
func setConditions(s *v1alpha1.SweepReportStatus, in *syncInput, isReporter bool) {
	var notReadyFor time.Duration
	if ready := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionReady); ready != nil && ready.Status == metav1.ConditionFalse {
		if ready.Reason == v1alpha1.ReasonNoAgents {
			ready.LastTransitionTime = metav1.NewTime(in.now)
		}
		notReadyFor = in.now.Sub(ready.LastTransitionTime.Time)
	}
	var failed, pending, overdue []string
	for _, t := range s.Targets {
		switch {
		case t.State.NeedsAttention():
			failed = append(failed, fmt.Sprintf("%s is %s", t.Name, t.State))
		case in.state.HandedOver(t.Name):
			failed = append(failed, t.Name+" was recently forbidden to its owner, and has moved to another agent")
		case t.State == v1alpha1.Pending:
			pending = append(pending, t.Name)
			timeout := pendingTimeout
			if len(t.Owners) > 0 {
				timeout += in.SweepInterval // the owner of a new resource finds it only at its next resync
			}
			if notReadyFor >= timeout {
				overdue = append(overdue, t.Name)
			}
		}
	}

	degraded := true
	reason, message := electionProblem(s, in.state, isReporter)
	rejecting := rejectingAgents(s)
	switch {
	case reason != "": // a problem with the election takes precedence
	case len(failed) > 0:
		reason, message = v1alpha1.ReasonTargetFailed, listNames(failed)+"; see status.targets"
	case len(overdue) > 0:
		reason, message = v1alpha1.ReasonTargetNotSwept, "no owner sweeps all of: "+listNames(overdue)
	case len(rejecting) > 0:
		reason, message = v1alpha1.ReasonConfigurationRejected, "the latest configuration was rejected on: "+listNames(rejecting)
	case len(pending) > 0:
		degraded = false
		reason, message = v1alpha1.ReasonSweepPending, "waiting for a sweep of: "+listNames(pending)
	case !s.IsFresh(in.now):
		degraded = false
		reason, message = v1alpha1.ReasonSweepPending, "waiting for a heartbeat"
	default:
		degraded = false
		reason, message = v1alpha1.ReasonAsExpected, "all targets are swept"
	}
	setCondition(s, v1alpha1.ConditionReady, reason == v1alpha1.ReasonAsExpected, reason, message)
	setCondition(s, v1alpha1.ConditionDegraded, degraded, reason, message)
}

// electionProblem returns the reason and message for an unhealthy election, or empty strings.
func electionProblem(s *v1alpha1.SweepReportStatus, state *election.State, isReporter bool) (reason, message string) {
	switch {
	case !isReporter:
		current := meta.FindStatusCondition(s.Conditions, v1alpha1.ConditionDegraded)
		if current != nil && (current.Reason == v1alpha1.ReasonAgentsUnreachable || current.Reason == v1alpha1.ReasonNoEligibleAgents) {
			return current.Reason, current.Message
		}
	case state.Minority:
		return v1alpha1.ReasonAgentsUnreachable, s.Reporter + ": " + state.Ineligible
	case state.Ineligible != "":
		return v1alpha1.ReasonNoEligibleAgents, s.Reporter + ": " + state.Ineligible
	case len(state.Unreachable) > 0:
		return v1alpha1.ReasonAgentsUnreachable, "gossip cannot reach the agents on: " + listNames(state.Unreachable)
	}
	return "", ""
}

func setCondition(s *v1alpha1.SweepReportStatus, conditionType string, value bool, reason, message string) {
	condition := metav1.Condition{Type: conditionType, Status: metav1.ConditionFalse, Reason: reason, Message: truncateMessage(message)}
	if value {
		condition.Status = metav1.ConditionTrue
	}
	meta.SetStatusCondition(&s.Conditions, condition)
}

// listNames joins up to maxListedNames names, and counts the rest.
func listNames(names []string) string {
	list := strings.Join(names[:min(len(names), maxListedNames)], ", ")
	if more := len(names) - maxListedNames; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return list
}
