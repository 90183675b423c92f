package noderecovery

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status/kube"
)

// Verdicts for Nodes, in addition to verdict.Keep.
const (
	Taint   verdict.Verdict = "Taint"   // add the out-of-service taint
	Untaint verdict.Verdict = "Untaint" // remove the taint
	Prune   verdict.Verdict = "Prune"   // delete the Node
	Refuse  verdict.Verdict = "Refuse"  // a guard blocks the taint or deletion
)

// Reasons for Node verdicts, in addition to those of package verdict. verdict.HelpSections explains each of them.
const (
	NodeReady              verdict.Reason = "NodeReady"
	NodeNotReady           verdict.Reason = "NodeNotReady"
	RecoveryDisabled       verdict.Reason = "RecoveryDisabled"
	BelowThreshold         verdict.Reason = "BelowThreshold"
	UnknownTimeoutExceeded verdict.Reason = "UnknownTimeoutExceeded"
	NodeRecovered          verdict.Reason = "NodeRecovered"
	ControlPlane           verdict.Reason = "ControlPlane"
	NotOptedIn             verdict.Reason = "NotOptedIn"
	InsufficientMembers    verdict.Reason = "InsufficientMembers"
	MachineExists          verdict.Reason = "MachineExists"
	NoInfrastructure       verdict.Reason = "NoInfrastructure"
	VolumeAttached         verdict.Reason = "VolumeAttached"
	LocalVolumeBound       verdict.Reason = "LocalVolumeBound"
	TooFewEtcdMembers      verdict.Reason = "TooFewEtcdMembers"
	TooManyUnhealthy       verdict.Reason = "TooManyUnhealthy"
	RateLimited            verdict.Reason = "RateLimited"
	Paused                 verdict.Reason = "Paused"
)

const (
	// settlePeriod is how long a change must last to count: a Lease that is no longer renewed, a Node that is Ready
	// again, or an agent that has left. It exceeds the node-monitor-grace-period of 50s (40s before Kubernetes 1.32).
	settlePeriod = time.Minute
	// pruneInterval is the minimum time between two deletions, by any pruners. It does not apply to taints.
	pruneInterval = time.Minute
	// maxListedNames limits each list in a message.
	maxListedNames = 5
)

const (
	noInfrastructureMessage = "no known object represents its machine; list that object's resource in " +
		"nodeRecovery.infrastructure, or set nodeRecovery.confirm: Label, which also acts on machines that may still run"
	unseenObjectMessage = "this pruner never saw an object for its machine in nodeRecovery.infrastructure; if that object was deleted before " +
		"the pruner started, check that the machine is gone, and delete the Node by hand; if it is of another resource, list that resource"
	tooFewEtcdFormat = "%d Ready Nodes have the label " + kube.EtcdRole + ", fewer than %d; if the cluster does not use this " +
		"label, as with kubeadm or a managed control plane, set prune.minReadyEtcdMembers: 0"
)

// Policy configures when Nodes are tainted and deleted.
type Policy struct {
	// TaintAfter and PruneAfter are how long a Node must be Unknown before it is tainted or deleted. Zero disables
	// the action.
	TaintAfter, PruneAfter time.Duration
	// ConfirmByLabel allows tainting and deleting a Node that has Label but no infrastructure object.
	ConfirmByLabel      bool
	TaintSelector       map[string]string // labels required for the taint; empty selects all Nodes
	Label               string            // key of the opt-in label, whose value must be "true"
	MinReadyEtcdMembers int               // minimum number of Ready Nodes with the etcd role, for deletion
	MaxUnhealthy        int               // percentage of unhealthy Nodes above which recovery stops
}

func (p *Policy) enablesRecovery() bool { return p.TaintAfter != 0 || p.PruneAfter != 0 }

// Evidence holds all inputs of the decision for one Node.
type Evidence struct {
	Policy      Policy
	Node        NodeView
	IsLocalNode bool // this agent runs on the Node
	AgentAlive  bool // the Node's agent is a live gossip member

	// ServerNow is the current time according to the API server, or zero if it is unknown.
	ServerNow time.Time
	// Observed is how long this agent has observed the Ready condition unchanged. It restarts after an outage, and
	// whenever the Node's agent or kubelet is seen running.
	Observed time.Duration

	MachineEvidence
	Lease            LeaseState
	LeaseError       string    // set if the Lease could not be read
	ReportError      string    // set if the SweepReport could not be read or written
	Paused           string    // reason for pausing; empty if not paused
	LastDeletionTime time.Time // when any pruner last deleted a Node
	Counts           ClusterCounts
}

// MachineEvidence is what the requests for a Node's infrastructure and volumes have shown.
type MachineEvidence struct {
	Infrastructure        InfrastructureState
	InfrastructureMessage string   // explains Infrastructure
	Volumes               []string // names of the Node's VolumeAttachments
	LocalClaims           []string // claims that are bound to a volume which only this Node can use, as NAMESPACE/NAME
	VolumesError          string   // set if VolumeAttachments or PersistentVolumes could not be listed
}

// readyAge returns how long the Ready condition has had its status. The result never exceeds e.Observed, so that clock
// skew or an outage cannot inflate it.
func (e *Evidence) readyAge() time.Duration {
	return max(min(e.ServerNow.Sub(e.Node.ReadySince), e.Observed), 0)
}

func (e *Evidence) isOptedIn() bool { return e.Node.Labels[e.Policy.Label] == "true" }

func (e *Evidence) mayPrune() bool { return e.Policy.PruneAfter > 0 && e.isOptedIn() }

// isDeletable reports whether the Node would be deleted if it failed, and no guard blocked that.
func (e *Evidence) isDeletable() bool { return e.mayPrune() && e.Node.controlPlaneRole() == "" }

func (e *Evidence) mayTaint() bool {
	return e.Policy.TaintAfter > 0 && labels.ValidatedSetSelector(e.Policy.TaintSelector).Matches(labels.Set(e.Node.Labels))
}

func (e *Evidence) awaitsTaint() bool {
	return e.mayTaint() && !e.Node.hasTaint(corev1.TaintNodeOutOfService)
}

// Decision is the decision for a Node.
type Decision struct {
	verdict.Decision
	// NotBefore is the end of the wait by the API server's clock, or zero if unknown.
	NotBefore time.Time
}

func newDecision(v verdict.Verdict, r verdict.Reason, format string, args ...any) Decision {
	return Decision{Decision: v.Because(r, fmt.Sprintf(format, args...))}
}

// waitUntilAge returns the decision to wait until readyAge reaches the threshold.
func (e *Evidence) waitUntilAge(threshold time.Duration, format string, args ...any) Decision {
	d := newDecision(verdict.Keep, BelowThreshold, format, args...)
	if !e.ServerNow.IsZero() {
		d.NotBefore = e.ServerNow.Add(threshold - e.readyAge())
	}
	return d
}

// Decide returns the next action for a Node, or the reason why there is none. It has no side effects.
//
// A Node whose Ready condition is Unknown is tainted first and deleted later. Both actions need the same proof: the object
// that represents the Node's machine is confirmed deleted, or the Node has none and Policy.ConfirmByLabel is set. The cloud
// provider's shutdown taint confirms instead that the machine is off, which suffices for the taint, but not for deletion.
func Decide(e Evidence) Decision {
	if d, decided := e.checkNodeState(); decided {
		return d
	}

	if !e.awaitsTaint() {
		return e.decidePrune()
	}

	taint := e.decideTaint()
	if taint.Verdict == Taint && e.isDeletable() {
		taint.Message += fmt.Sprintf("; the Node itself is deleted after %s, unless a guard blocks it", e.Policy.PruneAfter)
	}
	return taint
}

// upcomingActions returns the taint and the deletion that follow d, the decision for e, if only a wait or the pause stands in
// their way.
func upcomingActions(e Evidence, d Decision) []v1alpha1.UpcomingAction {
	isDue := d.Verdict == Taint || d.Verdict == Prune
	isWaiting := d.Reason == BelowThreshold || d.Reason == RateLimited || d.Reason == Paused
	if !isDue && !isWaiting {
		return nil
	}
	later := e
	later.Observed, later.Node.ReadySince = math.MaxInt64, time.Time{}
	later.Lease, later.Paused, later.LastDeletionTime = LeaseIdle, "", time.Time{}
	next := Decide(later).Verdict
	if next != Taint && next != Prune {
		return nil
	}

	due := metav1.NewTime(d.NotBefore.Truncate(time.Second)) // as the API stores it
	actions := []v1alpha1.UpcomingAction{{Node: e.Node.Name, Action: string(next), DueTime: due}}
	if next == Taint {
		e.Node.Taints = append(slices.Clone(e.Node.Taints), corev1.Taint{Key: corev1.TaintNodeOutOfService})
		e.Volumes = nil // the taint makes Kubernetes detach them
		deletion := Decide(e)
		if deletion.NotBefore.Before(d.NotBefore) {
			deletion.NotBefore = d.NotBefore
		}
		actions = append(actions, upcomingActions(e, deletion)...)
	}
	return actions
}

// checkNodeState tries to decide from the Node and its agent alone, which needs no requests. It returns false if the
// Node may need a taint or deletion: it is Unknown, has opted in, is not exempt, has no running agent, and has an action left.
func (e *Evidence) checkNodeState() (decision Decision, decided bool) {
	node := &e.Node
	switch {
	case node.Terminating:
		return newDecision(verdict.Keep, verdict.DeletionInProgress, "the Node is being deleted"), true
	case node.Ready == corev1.ConditionTrue && !node.hasOwnTaint():
		return newDecision(verdict.Keep, NodeReady, "Ready"), true
	case node.Ready == corev1.ConditionTrue && e.readyAge() < settlePeriod:
		return e.waitUntilAge(settlePeriod, "Ready again; the taint is removed after %s", settlePeriod), true
	case node.Ready == corev1.ConditionTrue:
		return newDecision(Untaint, NodeRecovered, "Ready for a minute, so the taint is removed"), true
	case node.Ready == corev1.ConditionFalse:
		return newDecision(verdict.Keep, NodeNotReady, "Ready is False, so the kubelet is running"), true
	case node.Ready != corev1.ConditionUnknown:
		return newDecision(verdict.Keep, NodeNotReady, "the Node has no Ready condition"), true
	case !e.Policy.enablesRecovery():
		return newDecision(verdict.Keep, RecoveryDisabled, "neither taint.after nor prune.after is set"), true
	case node.optOutMarker() != "":
		return newDecision(Refuse, verdict.KeptByAnnotation, "the Node is opted out by %s", node.optOutMarker()), true
	case node.controlPlaneRole() != "" && e.Policy.TaintAfter == 0:
		return e.decidePrune(), true
	case !e.mayTaint() && !e.mayPrune():
		if e.Policy.PruneAfter > 0 && node.controlPlaneRole() == "" {
			return newDecision(Refuse, NotOptedIn, "the Node lacks the label %s=true", e.Policy.Label), true
		}
		return newDecision(Refuse, NotOptedIn,
			"the Node lacks the labels of taint.nodeSelector, %s", labels.Set(e.Policy.TaintSelector)), true
	case e.AgentAlive || e.IsLocalNode:
		return newDecision(Refuse, verdict.AgentRunning,
			`its agent is alive in gossip, but its kubelet is down or cannot reach the API server; repair the kubelet, and see "unstale why %s"`, node.Name), true
	case !e.awaitsTaint() && !e.mayPrune():
		return newDecision(verdict.Keep, RecoveryDisabled, "the Node already has the taint %s", corev1.TaintNodeOutOfService), true
	case !e.awaitsTaint() && node.controlPlaneRole() != "":
		return e.decidePrune(), true
	}
	return Decision{}, false
}

func (e *Evidence) decideTaint() Decision {
	shutDown := e.Node.hasTaint(kube.ShutdownTaint)
	if d, refused := e.checkGuards("tainted", e.Policy.TaintAfter, shutDown); refused {
		return d
	}
	if shutDown {
		return newDecision(Taint, UnknownTimeoutExceeded,
			"Unknown for %s, and shut down according to the cloud provider", e.readyAge().Round(time.Second))
	}
	return newDecision(Taint, UnknownTimeoutExceeded, "Unknown for %s", e.readyAge().Round(time.Second))
}

func (e *Evidence) decidePrune() Decision {
	if role := e.Node.controlPlaneRole(); role != "" {
		return newDecision(Refuse, ControlPlane, "the Node has the label %s, so it is never deleted", role)
	}
	if d, refused := e.checkGuards("deleted", e.Policy.PruneAfter, false); refused {
		return d
	}
	notBefore := e.LastDeletionTime.Add(pruneInterval)
	switch {
	case e.Node.hasTaint(kube.ShutdownTaint) && e.Infrastructure != InfrastructureDeleted:
		return newDecision(Refuse, MachineExists, "its machine is shut down and may be started again, so the Node is not deleted")
	case e.Counts.ReadyEtcd < e.Policy.MinReadyEtcdMembers:
		return newDecision(Refuse, TooFewEtcdMembers, tooFewEtcdFormat, e.Counts.ReadyEtcd, e.Policy.MinReadyEtcdMembers)
	case e.VolumesError != "":
		return newDecision(Refuse, verdict.Unconfirmed, "cannot check for local or attached volumes: %s", e.VolumesError)
	case len(e.LocalClaims) > 0 && e.Infrastructure != InfrastructureDeleted:
		// A storage driver can delete the claims of a deleted Node, as TopoLVM does by default.
		return newDecision(Refuse, LocalVolumeBound,
			"deleting it could lose the data of claim %s, which is only on its disks", phrase.List(e.LocalClaims, maxListedNames))
	case len(e.Volumes) > 0:
		return newDecision(Refuse, VolumeAttached, "volumes are attached to it: %s", strings.Join(e.Volumes, ", "))
	case !e.LastDeletionTime.IsZero() && e.ServerNow.Before(notBefore): // also if clock skew put it in the future
		d := newDecision(Refuse, RateLimited, "another Node was deleted at %s, and %s must pass between two deletions",
			e.LastDeletionTime.UTC().Format(time.RFC3339), pruneInterval)
		d.NotBefore = notBefore
		return d
	}
	return newDecision(Prune, UnknownTimeoutExceeded, "Unknown for %s", e.readyAge().Round(time.Second))
}

// checkGuards runs the checks that the taint and the deletion share. The action, "tainted" or "deleted", appears in
// messages. If mayExist is true, the action does not depend on the machine's object.
func (e *Evidence) checkGuards(action string, threshold time.Duration, mayExist bool) (refusal Decision, refused bool) {
	counts := e.Counts
	ready := counts.Total - counts.Unhealthy
	// Nodes that were deleted since the cluster was at its largest count as unhealthy. Otherwise each deletion would make
	// room for another one under maxUnhealthy.
	peak := max(counts.HighWaterMark, counts.Total)
	unhealthy := peak - ready
	labelIsOnlyProof := e.Infrastructure == InfrastructureNone && !e.Node.hasTaint(kube.ShutdownTaint)

	switch {
	case counts.inMinority():
		return newDecision(Refuse, InsufficientMembers,
			"only %d of %d Ready Nodes have a reachable agent, so this agent may be partitioned", counts.ReadyMembers, ready), true
	case e.Lease == LeaseChanged:
		return newDecision(Refuse, MachineExists, "the Node is Unknown, but its kubelet is renewing its Lease"), true
	case e.readyAge() < threshold:
		return e.waitUntilAge(threshold, "Unknown and silent for %s as observed by this agent; it is %s after %s",
			e.readyAge().Round(time.Second), action, threshold), true

	case e.ReportError != "":
		return newDecision(Refuse, verdict.Unconfirmed, "the recovery state in the SweepReport is unavailable: %s", e.ReportError), true
	case ready == 0:
		return newDecision(Refuse, TooManyUnhealthy, "no Node is Ready, which suggests a control plane or network failure"), true
	case 100*unhealthy > e.Policy.MaxUnhealthy*peak:
		return newDecision(Refuse, TooManyUnhealthy,
			"%d of %d Nodes are unhealthy or deleted, which exceeds maxUnhealthy (%d%%)", unhealthy, peak, e.Policy.MaxUnhealthy), true
	case e.Paused != "":
		return newDecision(Refuse, Paused, "paused: %s", e.Paused), true

	case e.Lease == LeasePending:
		return newDecision(verdict.Keep, BelowThreshold, "waiting for its Lease to be unchanged for %s", settlePeriod), true
	case e.Lease != LeaseIdle:
		return newDecision(Refuse, verdict.Unconfirmed, "cannot read its Lease: %s", e.LeaseError), true

	case e.Infrastructure == InfrastructureDeleted: // so a network failure in its zone cannot be the cause
		return Decision{}, false
	case e.Infrastructure == InfrastructureExists && !mayExist:
		return newDecision(Refuse, MachineExists, "its machine exists: %s", e.InfrastructureMessage), true
	case e.Infrastructure != InfrastructureNone && !mayExist:
		return newDecision(Refuse, verdict.Unconfirmed, "cannot confirm that its machine was deleted: %s", e.InfrastructureMessage), true
	case labelIsOnlyProof && !e.Policy.ConfirmByLabel:
		return newDecision(Refuse, NoInfrastructure, "%s", cmp.Or(e.InfrastructureMessage, noInfrastructureMessage)), true
	case labelIsOnlyProof && !e.isOptedIn():
		return newDecision(Refuse, NotOptedIn, "the Node lacks the label %s=true, required by confirm: Label", e.Policy.Label), true
	case counts.ZoneTotal > 1 && counts.ZoneUnhealthy == counts.ZoneTotal:
		return newDecision(Refuse, TooManyUnhealthy,
			"all %d Nodes in its zone are unhealthy, which suggests a network failure", counts.ZoneTotal), true
	}
	return Decision{}, false
}
