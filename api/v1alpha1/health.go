package v1alpha1

import (
	"maps"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
)

// Health says whether unstale works. It is Healthy only if every configured job was recently seen to work. Finding stale
// state is not a failure, but being unable to check a resource is.
type Health string

// Valid values of Health.
const (
	Healthy  Health = "Healthy"
	Degraded Health = "Degraded" // cleanup is impaired, and needs an operator's attention
	Unknown  Health = "Unknown"  // there is no current result
)

// State is the reason for the health of a target, or of all agents.
type State string

// Valid states, from least to most severe.
const (
	OK                    State = "OK"
	NotInstalled          State = "NotInstalled"          // the target's resource or kernel table does not exist, or is not used
	Partial               State = "Partial"               // agents are paused, have nothing to enforce, or fail on a few nodes
	Pending               State = "Pending"               // the first sweep is under way, or agents are still joining
	NoAgents              State = "NoAgents"              // no agent maintains the SweepReport
	ConfigurationRejected State = "ConfigurationRejected" // an agent rejected a configuration change
	NotSwept              State = "NotSwept"              // some or all of a target has no owner, or Ready Nodes have no agent
	TooManyStale          State = "TooManyStale"          // removals are on hold because maxStale is exceeded
	Invalid               State = "Invalid"               // the resource does not match the configuration
	Unavailable           State = "Unavailable"           // a request failed or timed out, or kernel tables fail
	Forbidden             State = "Forbidden"             // authorization or admission rejected a request
	NoEligibleAgents      State = "NoEligibleAgents"      // no agent can read Nodes
	AgentsUnreachable     State = "AgentsUnreachable"     // expected agents are not gossip members
)

var statesBySeverity = []State{
	OK, NotInstalled, Partial, Pending, NoAgents, ConfigurationRejected, NotSwept, TooManyStale, Invalid, Unavailable, Forbidden,
	NoEligibleAgents, AgentsUnreachable,
}

// WorseThan reports whether s is more severe than other. Every valid state is more severe than the empty one.
func (s State) WorseThan(other State) bool {
	return slices.Index(statesBySeverity, s) > slices.Index(statesBySeverity, other)
}

// Failed reports whether a target in this state could not be read or written.
func (s State) Failed() bool { return s.WorseThan(TooManyStale) }

// Health returns the health for which s is the reason. It is Unknown for an empty or invalid state.
func (s State) Health() Health {
	switch {
	case s == OK || s == NotInstalled:
		return Healthy
	case s == Partial || s.WorseThan(NoAgents):
		return Degraded
	}
	return Unknown
}

// IsReady reports whether the Ready condition is True in this state. Partial counts as ready although it is Degraded, so
// that a tool that waits for Ready neither rolls a pause back nor fails a whole cluster for one node.
func (s State) IsReady() bool { return s == Partial || s.Health() == Healthy }

// State returns the reason for the health of the agents, and an explanation. Use it instead of the Ready condition,
// which no longer changes once the agents are gone.
func (s *SweepReportStatus) State(now time.Time) (state State, message string) {
	ready := meta.FindStatusCondition(s.Conditions, ConditionReady)
	if ready == nil || !s.IsFresh(now) {
		return NoAgents, "no agent is reporting; check that the agents are running, and read their logs"
	}
	return State(ready.Reason), ready.Message
}

// RunningAgents returns the sorted names of the nodes whose agents are listed and not missing.
func (s *SweepReportStatus) RunningAgents() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.Nodes)), func(node string) bool { return s.Nodes[node].Missing })
}

// NodesByState returns the sorted names of the nodes whose agents are not known to work. Each node is under one key:
//   - ConfigurationRejected: its agent has rejected the configuration file.
//   - Unavailable: its kernel tables fail.
//   - AgentsUnreachable or NotSwept: see AbsentAgents.
//   - Pending: there is no result for the node yet.
func (s *SweepReportStatus) NodesByState() map[State][]string {
	states := map[string]State{}
	maps.Copy(states, s.AbsentAgents)
	for node, agent := range s.Nodes {
		switch {
		case agent.Missing || states[node].WorseThan(Pending):
		case !agent.Applied:
			states[node] = ConfigurationRejected
		case agent.KernelState == Unavailable || agent.KernelState == Pending:
			states[node] = agent.KernelState
		}
	}
	nodes := map[State][]string{}
	for _, node := range slices.Sorted(maps.Keys(states)) {
		nodes[states[node]] = append(nodes[states[node]], node)
	}
	return nodes
}

// PausedAgents returns the sorted names of the nodes whose agents are running, and have a valid file that pauses them.
func (s *SweepReportStatus) PausedAgents() []string {
	return slices.DeleteFunc(s.RunningAgents(), func(node string) bool { return !s.Nodes[node].Paused || !s.Nodes[node].Applied })
}

// IsAnyAgentPaused reports whether the reporter or another running agent is paused, by its configuration or by an invalid file.
func (s *SweepReportStatus) IsAnyAgentPaused() bool {
	return s.Paused || slices.ContainsFunc(s.RunningAgents(), func(node string) bool { return s.Nodes[node].Paused })
}
