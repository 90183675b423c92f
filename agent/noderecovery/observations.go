package noderecovery

import (
	"maps"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/verdict"
)

// observations tracks how long each Node has been observed in its current state. It performs no I/O. Callers pass times
// from the local clock.
type observations struct {
	byNode map[string]*observation
}

type observation struct {
	uid             string
	ready           corev1.ConditionStatus
	readySince      time.Time // lastTransitionTime of Ready
	readyObservedAt time.Time // first observation of ready, or when the agent or kubelet was last seen running
	// lastTurn is when the Node's last turn among the watched Nodes ended, or zero if none has.
	lastTurn time.Time
	// lastCheck is nil until the Node has been checked as a candidate.
	lastCheck *MachineEvidence
	// deniedAction and denial are set if the last write to the Node was denied.
	deniedAction verdict.Verdict
	denial       error

	leaseVersion string    // UID and resourceVersion; empty before the first read
	leaseSince   time.Time // first observation of this version
	leaseChanged bool      // the Lease has been renewed since the first read
}

// observeNodes records a complete list of Nodes, and forgets all unlisted Nodes. A new UID or a changed Ready
// condition restarts the Node's observation.
func (o *observations) observeNodes(nodes []NodeView, now time.Time) {
	byNode := make(map[string]*observation, len(nodes))
	for i := range nodes {
		n := &nodes[i]
		node := o.byNode[n.Name]
		if node == nil || !node.matchesReady(n) {
			node = &observation{uid: n.UID, ready: n.Ready, readySince: n.ReadySince, readyObservedAt: now}
		}
		byNode[n.Name] = node
	}
	o.byNode = byNode
}

// isUnchanged returns false if the Node's UID or Ready condition has changed, or the observations were reset.
func (o *observations) isUnchanged(n *NodeView) bool {
	node := o.byNode[n.Name]
	return node != nil && node.matchesReady(n)
}

func (o *observation) matchesReady(n *NodeView) bool {
	return o.uid == n.UID && o.ready == n.Ready && o.readySince.Equal(n.ReadySince)
}

func (o *observations) reset() { o.byNode = nil }

// resetFailed forgets the Nodes that are not Ready, and reports whether there were any.
func (o *observations) resetFailed() bool {
	before := len(o.byNode)
	maps.DeleteFunc(o.byNode, func(_ string, node *observation) bool { return node.ready != corev1.ConditionTrue })
	return len(o.byNode) < before
}

// observeDenial records why an action was denied, or with zero values, that the last one was not.
func (o *observations) observeDenial(name string, action verdict.Verdict, err error) {
	if node := o.byNode[name]; node != nil {
		node.deniedAction, node.denial = action, err
	}
}

// observeAlive records that the Node's agent or kubelet is running. If the Node is not Ready, this restarts the wait
// before a taint or deletion. A machine can keep running for hours after its kubelet fails, and those hours must not
// count toward the wait.
func (o *observations) observeAlive(name string, now time.Time) {
	if node := o.byNode[name]; node != nil && node.ready != corev1.ConditionTrue {
		node.readyObservedAt = now
	}
}

// endTurn gives other Nodes priority in the next run.
func (o *observations) endTurn(name string, now time.Time) {
	if node := o.byNode[name]; node != nil {
		node.lastTurn = now
	}
}

func (o *observations) lastTurn(name string) time.Time {
	if node := o.byNode[name]; node != nil {
		return node.lastTurn
	}
	return time.Time{}
}

func (o *observations) observedFor(name string, now time.Time) time.Duration {
	if node := o.byNode[name]; node != nil {
		return now.Sub(node.readyObservedAt)
	}
	return 0
}

// observeLease records the version of a Node's Lease, which must be non-empty and change with each renewal.
func (o *observations) observeLease(name, version string, now time.Time) {
	node := o.byNode[name]
	if node == nil || node.leaseVersion == version {
		return
	}

	if node.leaseVersion != "" { // a renewal, not the first read
		node.leaseChanged = true
		o.observeAlive(name, now)
	}
	node.leaseVersion = version
	node.leaseSince = now
}

func (o *observations) leaseState(name string, now time.Time) LeaseState {
	node := o.byNode[name]
	switch {
	case node == nil || node.leaseVersion == "":
		return LeasePending
	case now.Sub(node.leaseSince) >= settlePeriod:
		return LeaseIdle
	case node.leaseChanged:
		return LeaseChanged
	}
	return LeasePending
}
