package report

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
)

// overallState returns the most severe state of the agents and targets. isReporter is true if this agent sends the
// report's heartbeat. previous and previousMessage are from before this update.
func overallState(
	s *v1alpha1.SweepReportStatus, in *syncInput, isReporter bool, previous v1alpha1.State, previousMessage string,
) (v1alpha1.State, string) {
	// Each agent has its own view of gossip, so only the reporter's counts. An ineligible agent is the reporter only if
	// no other agent sends heartbeats.
	switch {
	case !isReporter:
		if previous == v1alpha1.AgentsUnreachable || previous == v1alpha1.NoEligibleAgents {
			return previous, previousMessage
		}
	case in.state.Minority:
		return v1alpha1.AgentsUnreachable, s.Reporter + ": " + in.state.Ineligible
	case in.state.Ineligible != "":
		return v1alpha1.NoEligibleAgents, s.Reporter + ": " + in.state.Ineligible
	case len(in.state.Unreachable) > 0:
		return v1alpha1.AgentsUnreachable, "gossip cannot reach the agents on: " + listNames(in.state.Unreachable)
	}

	worst := v1alpha1.OK
	var targets, rejecting []string
	for _, t := range s.Targets {
		if t.State.Health() == v1alpha1.Healthy {
			continue
		}
		targets = append(targets, fmt.Sprintf("%s is %s", t.Name, t.State))
		if t.State.WorseThan(worst) {
			worst = t.State
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.Nodes)) {
		if agent := s.Nodes[name]; !agent.Applied && !agent.Missing {
			rejecting = append(rejecting, name)
		}
	}

	switch {
	case len(rejecting) > 0 && v1alpha1.ConfigurationRejected.WorseThan(worst):
		return v1alpha1.ConfigurationRejected, "an invalid configuration file has paused the agents on: " + listNames(rejecting)
	case len(targets) > 0:
		return worst, listNames(targets)
	case !s.IsFresh(in.now):
		return v1alpha1.Pending, "waiting for a heartbeat"
	case in.state.AwaitsAgents && previous != v1alpha1.OK:
		return v1alpha1.Pending, "waiting for other agents to join"
	}
	return v1alpha1.OK, "all targets are swept"
}

func setReady(s *v1alpha1.SweepReportStatus, state v1alpha1.State, message string) {
	value := metav1.ConditionUnknown
	switch state.Health() {
	case v1alpha1.Healthy:
		value = metav1.ConditionTrue
	case v1alpha1.Degraded:
		value = metav1.ConditionFalse
	}
	meta.SetStatusCondition(&s.Conditions, metav1.Condition{
		Type:    v1alpha1.ConditionReady,
		Status:  value,
		Reason:  string(state),
		Message: fmt.Sprintf("%.*s", v1alpha1.MaxMessageLength, message),
	})
}

func listNames(names []string) string {
	const limit = 5
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}
