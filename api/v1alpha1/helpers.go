package v1alpha1

import "time"

const (
	// DefaultReportName is the name of the SweepReport unless the configuration sets another.
	DefaultReportName = "unstale"
	// RecoveryTarget is the target name of node recovery in reports, logs and metrics.
	RecoveryTarget = "nodeRecovery"
	// PausedAnnotation pauses the tainting and deletion of Nodes while it is set on the SweepReport. Its value is a
	// free-form reason.
	PausedAnnotation = "unstale.dev/node-recovery-paused"
	// ConfigAnnotation on a SweepReport is the value of --config that selects the configuration of its agents. The chart sets it.
	ConfigAnnotation = "unstale.dev/config"
	// HeartbeatInterval is how often the owner of a SweepReport updates LastHeartbeatTime.
	HeartbeatInterval = time.Minute
	// maxHeartbeatAge tolerates two missed heartbeats.
	maxHeartbeatAge = 3 * HeartbeatInterval
)

// IsFresh reports whether the last heartbeat is less than three minutes old. It allows as much for a clock that is ahead.
func (s *SweepReportStatus) IsFresh(now time.Time) bool {
	return now.Sub(s.LastHeartbeatTime.Time).Abs() < maxHeartbeatAge
}

// DescribeHeartbeat returns the age of the last heartbeat as text, for example "last heartbeat 8m0s ago".
func (s *SweepReportStatus) DescribeHeartbeat(now time.Time) string {
	if s.LastHeartbeatTime.IsZero() {
		return "no agent has written a heartbeat"
	}
	age := now.Sub(s.LastHeartbeatTime.Time).Round(time.Second)
	if age < 0 {
		return "last heartbeat " + age.Abs().String() + " in the future"
	}
	return "last heartbeat " + age.String() + " ago"
}

// Target returns the status of the named target, or nil if there is none.
func (s *SweepReportStatus) Target(name string) *TargetStatus {
	for i := range s.Targets {
		if s.Targets[i].Name == name {
			return &s.Targets[i]
		}
	}
	return nil
}

// VouchesFor reports whether the status shows that the agent of a node still runs, although its kubelet has been silent since
// the given time. The reporter would have marked another agent as missing, but nobody may be left to mark the reporter.
func (s *SweepReportStatus) VouchesFor(node string, silentSince time.Time) bool {
	agent, isListed := s.Nodes[node]
	return isListed && !agent.Missing && (node != s.Reporter || s.LastHeartbeatTime.After(silentSince))
}
