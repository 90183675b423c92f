package report

import (
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

// role is the part of the report that an agent writes. Each role also covers the parts of those before it.
type role int

const (
	observer role = iota // writes its removals and what it knows about Nodes
	fallback             // ranks highest but is ineligible; writes its rows and the sums, and stands in if the heartbeats stop
	elected              // writes the Ready condition
	standIn              // writes the heartbeat, to explain why it is ineligible while the report has no owner
	owner                // writes the list of agents
)

func (r role) sendsHeartbeat() bool { return r >= standIn }

// decideRole returns the role of the agent on node, given its view of the election and the report.
func decideRole(node string, state *election.State, s *v1alpha1.SweepReportStatus, now kube.Time) role {
	heartbeat := s.LastHeartbeatTime.Time
	hasOtherReporter := s.Reporter != node && now.Nearest(heartbeat).Sub(heartbeat).Abs() <= takeOverTimeout

	switch {
	case state.IsActive && state.ReportOwner() == node:
		return owner
	case state.Minority && s.Reporter == node: // nobody else may be left to end Ready
		return standIn
	case state.IsFallbackReporter && !hasOtherReporter:
		return standIn
	case state.IsActive || state.IsPruner:
		return elected
	case state.IsFallbackReporter:
		return fallback
	}
	return observer
}
