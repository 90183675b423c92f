package noderecovery

import (
	"time"

	corev1 "k8s.io/api/core/v1"
)

// observations tracks how long each Node has been observed in its current state. It performs no I/O. Callers pass times
// from the local clock.
type observations struct {
	byNode map[string]*observation
}

// observation is the observed state of one Node.
type observation struct {
	uid            string
	ready          corev1.ConditionStatus
	readySince     time.Time // lastTransitionTime of Ready
	since          time.Time // first observation of this state, or the last sign of life
	unhealthy      Condition
	unhealthySince time.Time // lastTransitionTime of unhealthy
	unhealthySeen  time.Time // first observation of unhealthy
	// refused is when an action was last refused. It is used to rotate the watched Nodes.
	refused time.Time

	lease        string    // UID and resourceVersion; empty before the first read
	leaseSince   time.Time // first observation of this version
	leaseChanged bool      // an earlier version was observed
}

// observeNodes records a complete list. It drops missing Nodes and resets those whose UID or condition changed.
func (s *observations) observeNodes(nodes []NodeView, now time.Time) {
	byNode := make(map[string]*observation, len(nodes))
	for i := range nodes {
		n := &nodes[i]
		prev := s.byNode[n.Name]
		if prev == nil || !prev.matchesReady(n) {
			prev = &observation{uid: n.UID, ready: n.Ready, readySince: n.ReadySince, since: now}
		}
		if !prev.matchesUnhealthy(n) {
			prev.unhealthy, prev.unhealthySince, prev.unhealthySeen = n.Unhealthy, n.UnhealthySince, now
		}
		byNode[n.Name] = prev
	}
	s.byNode = byNode
}

// matchesReady reports whether the Node's UID and Ready condition are unchanged.
func (s *observation) matchesReady(n *NodeView) bool {
	return s.uid == n.UID && s.ready == n.Ready && s.readySince.Equal(n.ReadySince)
}

// matchesUnhealthy reports whether the Node's unhealthy condition, or its absence, is unchanged.
func (s *observation) matchesUnhealthy(n *NodeView) bool {
	return !s.unhealthySeen.IsZero() && s.unhealthy == n.Unhealthy && s.unhealthySince.Equal(n.UnhealthySince)
}

// reset discards all observations.
func (s *observations) reset() { s.byNode = nil }

// observeAlive restarts the period of a Node that is not Ready. A machine can keep running for hours after its kubelet
// fails, and that time must not count.
func (s *observations) observeAlive(name string, now time.Time) {
	if prev := s.byNode[name]; prev != nil && prev.ready != corev1.ConditionTrue {
		prev.since = now
	}
}

// recordRefusal records that an action on the Node was refused.
func (s *observations) recordRefusal(name string, now time.Time) {
	if prev := s.byNode[name]; prev != nil {
		prev.refused = now
	}
}

// lastRefused returns the time of the last refusal, or zero.
func (s *observations) lastRefused(name string) time.Time {
	if prev := s.byNode[name]; prev != nil {
		return prev.refused
	}
	return time.Time{}
}

// observedFor returns how long the Node has been unchanged without a sign of life.
func (s *observations) observedFor(name string, now time.Time) time.Duration {
	if prev := s.byNode[name]; prev != nil {
		return now.Sub(prev.since)
	}
	return 0
}

// unhealthyFor returns how long the current unhealthy condition has been observed. It is undefined for a healthy Node.
func (s *observations) unhealthyFor(name string, now time.Time) time.Duration {
	if prev := s.byNode[name]; prev != nil {
		return now.Sub(prev.unhealthySeen)
	}
	return 0
}

// observeLease records a Lease version, which must be non-empty and change with each renewal.
func (s *observations) observeLease(name, lease string, now time.Time) {
	if prev := s.byNode[name]; prev != nil && prev.lease != lease {
		if prev.leaseChanged = prev.lease != ""; prev.leaseChanged {
			s.observeAlive(name, now)
		}
		prev.lease, prev.leaseSince = lease, now
	}
}

// leaseState returns the state of the Node's Lease.
func (s *observations) leaseState(name string, now time.Time) LeaseState {
	prev := s.byNode[name]
	switch {
	case prev == nil || prev.lease == "":
		return LeasePending
	case now.Sub(prev.leaseSince) >= leaseQuietPeriod:
		return LeaseIdle
	case prev.leaseChanged:
		return LeaseChanged
	}
	return LeasePending
}
