package noderecovery

import (
	"time"

	"github.com/unstale/unstale/status/verdict"
)

// Each method in this file evaluates one or more safety checks. If the action must not proceed, it returns a decision
// that explains why, and true.

// checkExemptions returns a refusal and true for the Nodes that are never tainted or deleted: opted-out Nodes and
// control plane Nodes.
func (e *Evidence) checkExemptions() (refusal Decision, exempt bool) {
	if marker := e.Node.optOutMarker(); marker != "" {
		return newDecision(Refuse, verdict.KeptByAnnotation, "the Node is opted out by %s", marker), true
	}
	if role := e.Node.controlPlaneRole(); role != "" {
		return newDecision(Refuse, ControlPlane, "the Node has the label %s", role), true
	}
	return Decision{}, false
}

// checkCommonGuards runs the checks that guard both the taint and the deletion of an Unknown Node. If a check blocks
// the action, checkCommonGuards returns that check's decision and true. It returns false if all checks pass.
//
// The action argument, "tainted" or "deleted", appears in messages. The Node must have been Unknown for the given
// threshold.
func (e *Evidence) checkCommonGuards(action string, threshold time.Duration) (refusal Decision, refused bool) {
	if e.Counts.inMinority() {
		return newDecision(Refuse, InsufficientMembers,
			"only %d of %d Ready Nodes have a reachable agent, so this agent may be partitioned",
			e.Counts.ReadyMembers, e.Counts.Total-e.Counts.Unhealthy), true
	}
	if e.Lease == LeaseChanged {
		return newDecision(Refuse, MachineExists, "the Node is Unknown, but its kubelet is renewing its Lease"), true
	}

	age := e.readyAge()
	if remaining := threshold - age; remaining > 0 {
		d := newDecision(verdict.Keep, BelowThreshold, "Unknown and silent for %s as observed by this agent; it is %s after %s",
			age.Round(time.Second), action, threshold)
		return d.withNotBefore(e.serverTimeAfter(remaining)), true
	}

	if d, refused := e.checkClusterGuards(); refused {
		return d, true
	}
	switch {
	case e.Lease == LeasePending:
		return newDecision(verdict.Keep, BelowThreshold,
			"waiting for its Lease to be unchanged for %s", leaseQuietPeriod), true
	case e.Lease != LeaseIdle:
		return newDecision(Refuse, verdict.Unconfirmed, "cannot read its Lease: %s", e.LeaseError), true
	case e.Infrastructure == InfrastructureExists:
		return newDecision(Refuse, MachineExists, "its machine exists: %s", e.InfrastructureMessage), true
	case e.Infrastructure == InfrastructureDeleted:
		// The machine is confirmed deleted, so a network failure in its zone cannot be the cause.
		return Decision{}, false
	case e.Infrastructure == InfrastructureNone:
		return e.checkZone()
	default: // any other state is inconclusive
		return newDecision(Refuse, verdict.Unconfirmed,
			"cannot confirm that its machine was deleted: %s", e.InfrastructureMessage), true
	}
}

// checkClusterGuards returns a refusal and true if the SweepReport is unavailable, etcd quorum is at risk, no Node is
// Ready, too many Nodes are unhealthy, or recovery is paused.
func (e *Evidence) checkClusterGuards() (refusal Decision, refused bool) {
	counts := &e.Counts
	ready := counts.Total - counts.Unhealthy

	// Nodes that were deleted since the cluster was at its largest count as unhealthy. Otherwise each deletion would make
	// room for another one under maxUnhealthy.
	peak := max(counts.HighWaterMark, counts.Total)
	deleted := peak - counts.Total
	unhealthy := counts.Unhealthy + deleted

	switch {
	case e.ReportError != "":
		return newDecision(Refuse, verdict.Unconfirmed,
			"the recovery state in the SweepReport is unavailable: %s", e.ReportError), true
	case counts.ReadyEtcd < e.Policy.MinReadyEtcdMembers:
		return newDecision(Refuse, TooFewEtcdMembers,
			"%d Ready Nodes have the label %s, fewer than %d; if the cluster does not use this label, as with kubeadm or a managed control plane, set prune.minReadyEtcdMembers: 0",
			counts.ReadyEtcd, etcdRole, e.Policy.MinReadyEtcdMembers), true
	case ready == 0:
		return newDecision(Refuse, TooManyUnhealthy, "no Node is Ready, which suggests a control plane or network failure"), true
	case 100*unhealthy > e.Policy.MaxUnhealthy*peak:
		return newDecision(Refuse, TooManyUnhealthy,
			"%d of %d Nodes are unhealthy or deleted, which exceeds maxUnhealthy (%d%%)", unhealthy, peak,
			e.Policy.MaxUnhealthy), true
	case e.Paused != "":
		return newDecision(Refuse, Paused, "paused: %s", e.Paused), true
	}
	return Decision{}, false
}

// checkZone returns a refusal and true if the Node's zone has at least two Nodes and all are unhealthy, which suggests a
// network failure.
func (e *Evidence) checkZone() (refusal Decision, refused bool) {
	total := e.Counts.ZoneTotal
	if total > 1 && e.Counts.ZoneUnhealthy == total {
		return newDecision(Refuse, TooManyUnhealthy,
			"all %d Nodes in its zone are unhealthy, which suggests a network failure", total), true
	}
	return Decision{}, false
}

// checkPruneInterval returns a refusal and true if any Node was deleted less than pruneInterval ago.
func (e *Evidence) checkPruneInterval() (refusal Decision, refused bool) {
	// A LastDeletionTime in the future indicates clock skew, and also blocks deletion.
	notBefore := e.LastDeletionTime.Add(pruneInterval)
	if e.LastDeletionTime.IsZero() || !e.ServerNow.Before(notBefore) {
		return Decision{}, false
	}
	d := newDecision(Refuse, RateLimited, "another Node was deleted at %s, and %s must pass between two deletions",
		e.LastDeletionTime.UTC().Format(time.RFC3339), pruneInterval)
	return d.withNotBefore(notBefore), true
}
