package noderecovery

import (
	"time"

	"github.com/unstale/unstale/status/verdict"
)

// Each method in this file evaluates one or more safety checks. If the action must not proceed, it returns a decision
// that explains why, and true.

// checkExemptions blocks recovery of opted-out Nodes, this agent's own Node and control plane Nodes.
func (e *Evidence) checkExemptions() (Decision, bool) {
	n := &e.Node
	switch {
	case n.optOutMarker() != "":
		return newDecision(Refuse, verdict.KeptByAnnotation, "the Node is opted out by %s", n.optOutMarker()), true
	case e.IsLocalNode:
		return newDecision(Refuse, LocalNode, "this agent runs on the Node"), true
	case n.controlPlaneRole() != "":
		return newDecision(Refuse, ControlPlane, "the Node has the label %s", n.controlPlaneRole()), true
	}
	return Decision{}, false
}

// checkCommonGuards evaluates the checks that apply to both tainting and deleting an Unknown Node. threshold is how
// long the Node must have been Unknown, and action is "tainted" or "deleted", for use in messages.
func (e *Evidence) checkCommonGuards(action string, threshold time.Duration) (Decision, bool) {
	block := func(v verdict.Verdict, r verdict.Reason, format string, args ...any) (Decision, bool) {
		return newDecision(v, r, format, args...), true
	}
	d, minority := e.checkGossipMajority()
	switch remaining := threshold - e.age(); {
	case minority:
		return d, true
	case e.Lease == LeaseChanged:
		return block(Refuse, LeaseRenewed,
			"the Node is Unknown, but its kubelet is renewing its Lease")
	case remaining > 0:
		return newDecision(verdict.Keep, BelowThreshold,
			"Unknown and silent for %s as observed by this agent; it is %s after %s",
			e.age().Round(time.Second), action, threshold).withNotBefore(e.serverTimeAfter(remaining)), true
	}
	if d, refused := e.checkClusterGuards(); refused {
		return d, true
	}
	switch {
	case e.Lease == LeaseUnknown:
		return block(Refuse, LeaseUnavailable, "cannot read its Lease: %s", e.LeaseError)
	case e.Lease == LeasePending:
		return block(verdict.Keep, LeaseObservationPending, "waiting for its Lease to be unchanged for %s", leaseQuietPeriod)
	case e.Infrastructure == InfrastructureExists:
		return block(Refuse, MachineExists, "its machine exists: %s", e.InfrastructureMessage)
	case e.Infrastructure == InfrastructureUnknown:
		return block(Refuse, MachineUnconfirmed, "cannot confirm that its machine was deleted: %s", e.InfrastructureMessage)
	case e.Infrastructure != InfrastructureDeleted:
		return e.checkZone()
	}
	return Decision{}, false
}

// checkClusterGuards blocks recovery if the SweepReport is unavailable, etcd quorum is at risk, no Node is Ready, too
// many Nodes are unhealthy, or recovery is paused.
func (e *Evidence) checkClusterGuards() (Decision, bool) {
	c := &e.Counts
	ready := c.Total - c.Unhealthy
	peak := max(c.HighWaterMark, c.Total)
	unhealthy := c.Unhealthy + peak - c.Total // deleted Nodes count as unhealthy
	switch {
	case e.ReportError != "":
		return newDecision(Refuse, ReportUnavailable,
			"the recovery state in the SweepReport is unavailable: %s",
			e.ReportError), true
	case c.ReadyEtcd < e.Policy.MinReadyEtcdMembers:
		return newDecision(Refuse, TooFewEtcdMembers,
			"%d Ready Nodes have the label %s, fewer than %d; if the cluster does not use this label, as with kubeadm or a managed control plane, set prune.minReadyEtcdMembers: 0",
			c.ReadyEtcd, etcdRole, e.Policy.MinReadyEtcdMembers), true
	case ready == 0:
		return newDecision(Refuse, NoReadyNodes, "no Node is Ready, which suggests a control plane or network failure"), true
	case 100*unhealthy > e.Policy.MaxUnhealthy*peak:
		return newDecision(Refuse, TooManyUnhealthy,
			"%d of %d Nodes are unhealthy or deleted, which exceeds maxUnhealthy (%d%%)", unhealthy, peak,
			e.Policy.MaxUnhealthy), true
	case e.Paused != "":
		return newDecision(Refuse, Paused, "paused: %s", e.Paused), true
	}
	return Decision{}, false
}

// checkGossipMajority blocks recovery unless the agents of more than half of the Ready Nodes are live members.
func (e *Evidence) checkGossipMajority() (Decision, bool) {
	if ready := e.Counts.Total - e.Counts.Unhealthy; ready > 0 && 2*e.Counts.ReadyMembers <= ready {
		return newDecision(Refuse, InsufficientMembers, "only %d of %d Ready Nodes have a reachable agent, so this agent may be partitioned",
			e.Counts.ReadyMembers, ready), true
	}
	return Decision{}, false
}

// checkZone blocks recovery if the zone has at least two Nodes and all are unhealthy, which suggests a network failure.
func (e *Evidence) checkZone() (Decision, bool) {
	if c := &e.Counts; c.ZoneTotal > 1 && c.ZoneUnhealthy == c.ZoneTotal {
		return newDecision(Refuse, ZoneUnhealthy, "all %d Nodes in its zone are unhealthy, which suggests a network failure", c.ZoneTotal), true
	}
	return Decision{}, false
}

// checkFinalizer blocks deletion unless a finalizer retains the Node until its machine has terminated. It applies only
// to InfrastructureDeletedWithNode.
func (e *Evidence) checkFinalizer() (Decision, bool) {
	if e.Node.hasFinalizerOf(e.InfrastructureGroup) {
		return Decision{}, false
	}
	return newDecision(Refuse, MachineExists, "its machine may be running (%s), and the Node has no finalizer of %s to terminate it",
		e.InfrastructureMessage, e.InfrastructureGroup), true
}

// checkPruneInterval blocks deletion within PruneInterval of the previous one.
func (e *Evidence) checkPruneInterval() (Decision, bool) {
	// A LastDeletionTime in the future indicates clock skew, and also blocks deletion.
	notBefore := e.LastDeletionTime.Add(e.Policy.PruneInterval)
	if e.LastDeletionTime.IsZero() || !e.ServerNow.Before(notBefore) {
		return Decision{}, false
	}
	return newDecision(Refuse, RateLimited, "another Node was deleted at %s, and prune.interval requires %s between two deletions",
		e.LastDeletionTime.UTC().Format(time.RFC3339), e.Policy.PruneInterval).withNotBefore(notBefore), true
}
