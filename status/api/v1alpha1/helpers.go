package v1alpha1

import (
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"
)

const (
	// DefaultReportName is the name of the SweepReport unless the configuration sets another.
	DefaultReportName = "unstale"
	// HeartbeatInterval is how often the owner of a SweepReport updates LastHeartbeatTime.
	HeartbeatInterval = time.Minute
	// maxHeartbeatAge tolerates two missed heartbeats.
	maxHeartbeatAge = 3 * HeartbeatInterval
)

// IsFresh reports whether the last heartbeat is less than three minutes old.
func (s *SweepReportStatus) IsFresh(now time.Time) bool {
	return now.Sub(s.LastHeartbeatTime.Time) < maxHeartbeatAge
}

// DescribeHeartbeat returns the age of the last heartbeat as text, for example "last heartbeat 8m0s ago".
func (s *SweepReportStatus) DescribeHeartbeat(now time.Time) string {
	if s.LastHeartbeatTime.IsZero() {
		return "no agent has written a heartbeat"
	}
	age := now.Sub(s.LastHeartbeatTime.Time).Round(time.Second)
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

// StaleNames returns the stale names from all of the target's owners, sorted and without duplicates. An owner is an
// agent that sweeps the target.
func (t *TargetStatus) StaleNames() []string {
	names := sets.New[string]()
	for _, owner := range t.Owners {
		names.Insert(owner.StaleNames...)
	}
	return sets.List(names)
}

// statesBySeverity lists the valid states, from least to most severe.
var statesBySeverity = []State{OK, NotInstalled, Pending, TooManyStale, Invalid, Unavailable, Forbidden}

// WorseThan reports whether s is more severe than other. Every valid state is more severe than the empty one.
func (s State) WorseThan(other State) bool {
	return slices.Index(statesBySeverity, s) > slices.Index(statesBySeverity, other)
}

// Failed reports whether the target could not be read or written. Those are the states that are more severe than
// TooManyStale: Invalid, Unavailable and Forbidden.
func (s State) Failed() bool { return s.WorseThan(TooManyStale) }

// NeedsAttention reports whether the target failed, or its removals are on hold because it exceeds maxStale. Those are
// the states that are more severe than Pending.
func (s State) NeedsAttention() bool { return s.WorseThan(Pending) }
