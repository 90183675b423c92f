package noderecovery

import (
	"time"

	"github.com/unstale/unstale/status/verdict"
)

// checkExemptions blocks recovery of opted-out Nodes, this agent's Node and control-plane Nodes. Like the other check
// methods, it returns true if its decision applies.
func (e *Evidence) checkExemptions() (Decision, bool) {
	n := &e.Node
	switch {
	case n.optOutMarker() != "":
		return newDecision(Refuse, verdict.KeptByAnnotation, "the Node carries %s", n.optOutMarker()), true
	case e.Own:
		return newDecision(Refuse, LocalNode, "this agent runs on the Node"), true
	case n.controlPlaneRole() != "":
		return newDecision(Refuse, ControlPlane, "the Node has the label %s", n.controlPlaneRole()), true
	}
	return Decision{}, false
}

// checkCommonGuards evaluates the guards that apply to both the taint and deletion.
func (e *Evidence) checkCommonGuards(action string, after time.Duration) (Decision, bool) {
	because := func(v verdict.Verdict, r verdict.Reason, format string, args ...any) (Decision, bool) {
		return newDecision(v, r, format, args...), true
	}
	d, minority := e.checkGossipMajority()
	switch remaining := after - e.age(); {
	case minority:
		return d, true
	case e.Lease == LeaseChanged:
		return because(Refuse, LeaseRenewed,
			"the Node is Unknown, but its kubelet is renewing its Lease")
	case remaining > 0:
		return newDecision(verdict.Keep, BelowThreshold,
			"Unknown and silent for %s as observed by this agent; it is %s after %s",
			e.age().Round(time.Second), action, after).withNotBefore(e.serverTimeAfter(remaining)), true
	}
	if d, refused := e.checkClusterGuards(); refused {
		return d, true
	}
	switch {
	case e.Lease == LeaseUnknown:
		return because(Refuse, LeaseUnavailable, "cannot read its Lease: %s", e.LeaseError)
	case e.Lease == LeasePending:
		return because(verdict.Keep, LeaseObservationPending, "waiting for its Lease to be unchanged for %s", leaseQuietPeriod)
	case e.Infrastructure == InfrastructureExists:
		return because(Refuse, MachineExists, "its machine exists: %s", e.InfrastructureMessage)
	case e.Infrastructure == InfrastructureUnknown:
		return because(Refuse, MachineUnconfirmed, "cannot confirm that its machine was deleted: %s", e.InfrastructureMessage)
	case e.Infrastructure != InfrastructureGone:
		return e.checkZone()
	}
	return Decision{}, false
}

// checkClusterGuards blocks recovery if the SweepReport is unavailable, etcd quorum is at risk, too many Nodes are
// unhealthy, or recovery is paused.
func (e *Evidence) checkClusterGuards() (Decision, bool) {
	c := &e.Counts
	ready := c.Total - c.Unhealthy
	peak := max(c.HighWaterMark, c.Total)
	lost := c.Unhealthy + peak - c.Total // deleted Nodes count as unhealthy
	switch {
	case e.ReportError != "":
		return newDecision(Refuse, ReportUnavailable,
			"the recovery state in the SweepReport is unavailable: %s",
			e.ReportError), true
	case c.ReadyEtcd < e.Policy.MinReadyEtcdMembers:
		return newDecision(Refuse, TooFewEtcdMembers,
			"%d Ready Nodes have the label %s, fewer than %d; where no Node carries it, as with kubeadm or a managed control plane, set prune.minReadyEtcdMembers: 0",
			c.ReadyEtcd, etcdRole, e.Policy.MinReadyEtcdMembers), true
	case ready == 0:
		return newDecision(Refuse, NoReadyNodes, "no Node is Ready, which suggests a control plane or network failure"), true
	case 100*lost > e.Policy.MaxUnhealthy*peak:
		return newDecision(Refuse, TooManyUnhealthy,
			"%d of %d Nodes are unhealthy or deleted, which exceeds maxUnhealthy (%d%%)", lost, peak,
			e.Policy.MaxUnhealthy), true
	case e.Paused != "":
		return newDecision(Refuse, Paused, "paused: %s", e.Paused), true
	}
	return Decision{}, false
}

// checkGossipMajority blocks recovery unless the agents of more than half of the Ready Nodes are live members.
func (e *Evidence) checkGossipMajority() (Decision, bool) {
	ready := e.Counts.Total - e.Counts.Unhealthy
	return newDecision(Refuse, InsufficientMembers, "only %d of %d Ready Nodes have a reachable agent, so this agent may be partitioned", e.Counts.ReadyMembers, ready), ready > 0 && 2*e.Counts.ReadyMembers <= ready
}

// checkZone blocks recovery if the zone has at least two Nodes and all are unhealthy, which suggests a network failure.
func (e *Evidence) checkZone() (Decision, bool) {
	c := &e.Counts
	return newDecision(Refuse, ZoneUnhealthy, "all %d Nodes in its zone are unhealthy, which suggests a network failure",
		c.ZoneTotal), c.ZoneTotal > 1 && c.ZoneUnhealthy == c.ZoneTotal
}

// checkFinalizer blocks deletion unless a finalizer retains the Node until its machine has terminated. It applies only
// to InfrastructureEndsWithNode.
func (e *Evidence) checkFinalizer() (Decision, bool) {
	group := e.InfrastructureGroup
	return newDecision(Refuse, MachineExists, "its machine may be running (%s), and the Node has no finalizer of %s to terminate it", e.InfrastructureMessage, group), !e.Node.hasFinalizerOf(group)
}

// checkPruneInterval blocks deletion within PruneInterval of the previous one.
func (e *Evidence) checkPruneInterval() (Decision, bool) {
	// A LastDeletionTime in the future indicates clock skew, and also blocks deletion.
	notBefore := e.LastDeletionTime.Add(e.Policy.PruneInterval)
	return newDecision(Refuse, RateLimited, "another Node was deleted at %s, and prune.interval requires %s between two deletions",
			e.LastDeletionTime.UTC().Format(time.RFC3339), e.Policy.PruneInterval).withNotBefore(notBefore),
		!e.LastDeletionTime.IsZero() && e.ServerNow.Before(notBefore)
}
