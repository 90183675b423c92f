package noderecovery

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

// Verdicts for Nodes, in addition to verdict.Keep.
const (
	Taint   verdict.Verdict = "Taint"   // add the out-of-service taint
	Untaint verdict.Verdict = "Untaint" // remove the taint
	Prune   verdict.Verdict = "Prune"   // delete the Node
	Refuse  verdict.Verdict = "Refuse"  // a guard blocks the taint or deletion
)

// Reasons for Node verdicts, in addition to KeptByAnnotation, AgentRunning and DeletionInProgress from package verdict. Each
// must have an item in verdict.HelpSections.
const (
	NodeReady    verdict.Reason = "NodeReady"    // Keep: Ready is True
	NodeNotReady verdict.Reason = "NodeNotReady" // Keep: Ready is False, so the kubelet is running
	// Keep: every action is disabled or already applied
	RecoveryDisabled        verdict.Reason = "RecoveryDisabled"
	BelowThreshold          verdict.Reason = "BelowThreshold"          // Keep: the condition has not lasted long enough
	LeaseObservationPending verdict.Reason = "LeaseObservationPending" // Keep: the Lease has not been idle for a minute yet

	UnknownTimeoutExceeded verdict.Reason = "UnknownTimeoutExceeded" // Taint, Prune: Ready is Unknown past the threshold
	// Prune: a configured condition is past its threshold, and deleting the Node terminates the machine
	UnhealthyTimeoutExceeded verdict.Reason = "UnhealthyTimeoutExceeded"
	// Refuse: the condition has had no heartbeat for an hour
	ConditionOutdated verdict.Reason = "ConditionOutdated"
	NodeRecovered     verdict.Reason = "NodeRecovered" // Untaint: Ready for a minute

	NoReadyCondition verdict.Reason = "NoReadyCondition" // Refuse: the Ready condition is missing
	LocalNode        verdict.Reason = "LocalNode"        // Refuse: this agent runs on the Node
	ControlPlane     verdict.Reason = "ControlPlane"     // Refuse: the Node has a control-plane or etcd role
	NotOptedIn       verdict.Reason = "NotOptedIn"       // Refuse: the Node lacks the opt-in labels
	// Refuse: this agent may be in a minority partition
	InsufficientMembers verdict.Reason = "InsufficientMembers"
	LeaseRenewed        verdict.Reason = "LeaseRenewed"       // Refuse: the kubelet is renewing its Lease
	LeaseUnavailable    verdict.Reason = "LeaseUnavailable"   // Refuse: the Lease cannot be read
	MachineExists       verdict.Reason = "MachineExists"      // Refuse: the infrastructure object exists
	MachineUnconfirmed  verdict.Reason = "MachineUnconfirmed" // Refuse: the infrastructure check is inconclusive
	// Refuse: the action requires an infrastructure object, and the Node has none
	NoInfrastructure             verdict.Reason = "NoInfrastructure"
	VolumeAttached               verdict.Reason = "VolumeAttached"               // Refuse: a VolumeAttachment refers to the Node
	VolumeAttachmentsUnavailable verdict.Reason = "VolumeAttachmentsUnavailable" // Refuse: VolumeAttachments cannot be read
	TooFewEtcdMembers            verdict.Reason = "TooFewEtcdMembers"            // Refuse: too few Ready Nodes with the etcd role
	TooManyUnhealthy             verdict.Reason = "TooManyUnhealthy"             // Refuse: maxUnhealthy is exceeded
	NoReadyNodes                 verdict.Reason = "NoReadyNodes"                 // Refuse: every zone is down
	// Refuse: the entire zone is unhealthy, and the machine is not confirmed deleted
	ZoneUnhealthy verdict.Reason = "ZoneUnhealthy"
	// Refuse: the SweepReport cannot be read or written
	ReportUnavailable verdict.Reason = "ReportUnavailable"
	RateLimited       verdict.Reason = "RateLimited" // Refuse: the prune interval has not elapsed
	Paused            verdict.Reason = "Paused"      // Refuse: the SweepReport has PausedAnnotation
)

const (
	// outOfService makes Kubernetes detach the Node's volumes. taintValue distinguishes our taint from an operator's.
	// See https://kubernetes.io/docs/reference/labels-annotations-taints/#node-kubernetes-io-out-of-service.
	outOfService = "node.kubernetes.io/out-of-service"
	taintValue   = "unstale"
	// leaseQuietPeriod is how long a Lease must be unchanged. By default, kubelets renew it every 10s.
	leaseQuietPeriod = time.Minute
	// untaintDelay is how long a Node must be Ready before the taint is removed.
	untaintDelay = time.Minute
	etcdRole     = "node-role.kubernetes.io/etcd"
)

// controlPlaneRoles lists the labels that exempt a Node. kubespray and RKE use the last one.
var controlPlaneRoles = []string{
	"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", etcdRole,
	"node-role.kubernetes.io/controlplane",
}

// optOutMarkers holds the labels and annotations that exclude a Node from remediation by medik8s, Karpenter and
// NVSentinel.
var optOutMarkers = map[string]string{
	"remediation.medik8s.io/exclude-from-remediation": "true",
	"karpenter.sh/do-not-repair":                      "true",
	"k8saas.nvidia.com/ManagedByNVSentinel":           "false",
	"nvsentinel.dgxc.nvidia.com/managed":              "false",
}

// Policy configures when Nodes are tainted and deleted.
type Policy struct {
	TaintAfter, PruneAfter time.Duration // whole seconds; 0 disables the action
	// ConfirmByLabel allows tainting a Node that has Label but no infrastructure object.
	ConfirmByLabel      bool
	TaintSelector       map[string]string // labels required for the taint; empty selects all Nodes
	Label               string            // label that opts a Node in to deletion when "true"
	MinReadyEtcdMembers int               // minimum number of Ready Nodes with the etcd role
	MaxUnhealthy        int               // percent of all Nodes
	PruneInterval       time.Duration     // minimum time between deletions; does not apply to taints
	UnhealthyConditions []Condition       // conditions for which a running Node is replaced
}

// NodeView holds the fields of a Node that affect decisions.
type NodeView struct {
	Name, UID, ResourceVersion string
	Labels                     map[string]string
	Annotations                map[string]string
	ProviderID                 string
	Ready                      corev1.ConditionStatus // empty if the condition is missing
	ReadySince                 time.Time              // lastTransitionTime of Ready
	Taints                     []corev1.Taint
	Deleted                    bool // deletionTimestamp is set
	Finalizers                 []string
	Unhealthy                  Condition // matching condition of the policy, if any
	UnhealthySince             time.Time // lastTransitionTime of Unhealthy
	UnhealthyHeartbeat         time.Time // lastHeartbeatTime of Unhealthy; may be zero
}

// hasFinalizerOf reports whether the Node has a finalizer in the API group, a parent domain or a subdomain. For
// example, karpenter.sh matches karpenter.sh/termination.
func (n *NodeView) hasFinalizerOf(group string) bool {
	return group != "" && slices.ContainsFunc(n.Finalizers, func(finalizer string) bool {
		domain, _, _ := strings.Cut(finalizer, "/")
		return domain == group || strings.HasSuffix(group, "."+domain) || strings.HasSuffix(domain, "."+group)
	})
}

// optOutMarker formats the annotation or label that exempts the Node. It returns "" if there is none.
func (n *NodeView) optOutMarker() string {
	if n.Annotations[document.KeepAnnotation] == "true" {
		return document.KeepAnnotation + `: "true"`
	}
	for _, key := range slices.Sorted(maps.Keys(optOutMarkers)) {
		if value := optOutMarkers[key]; n.Annotations[key] == value || n.Labels[key] == value {
			return fmt.Sprintf("%s: %q", key, value)
		}
	}
	return ""
}

// ownTaintIndex returns the index of unstale's taint, or -1.
func (n *NodeView) ownTaintIndex() int {
	return slices.IndexFunc(n.Taints, func(t corev1.Taint) bool {
		return t.Key == outOfService && t.Value == taintValue
	})
}

// controlPlaneRole returns the Node's control-plane label, or "".
func (n *NodeView) controlPlaneRole() string {
	for _, role := range controlPlaneRoles {
		if _, ok := n.Labels[role]; ok {
			return role
		}
	}
	return ""
}

// isEtcdMember reports whether the Node has the etcd role.
func (n *NodeView) isEtcdMember() bool {
	value, ok := n.Labels[etcdRole]
	return ok && value != "false"
}

// LeaseState is the result of polling a Node's Lease.
type LeaseState int

// Valid Lease states.
const (
	LeasePending LeaseState = iota // observed for less than a minute
	LeaseIdle                      // unchanged or missing for a minute
	LeaseChanged                   // renewed within the last minute
	LeaseUnknown                   // the read failed
)

// InfrastructureState describes whether a Node's machine exists.
type InfrastructureState int

// Valid infrastructure states.
const (
	InfrastructureNone         InfrastructureState = iota // no source has an object for the Node
	InfrastructureExists                                  // the machine exists
	InfrastructureGone                                    // the machine is confirmed deleted
	InfrastructureUnknown                                 // the check is inconclusive
	InfrastructureEndsWithNode                            // deleting the Node terminates the machine
)

// ClusterCounts holds the Node counts for the cluster-wide guards.
type ClusterCounts struct {
	Total, Unhealthy int // unhealthy Nodes are not Ready or have a configured condition
	HighWaterMark    int // largest Total observed
	ReadyEtcd        int // Ready Nodes with the etcd role
	ZoneTotal        int // Nodes in this Node's zone; 0 if it has no zone
	ZoneUnhealthy    int
	// ReadyMembers is the number of Ready Nodes whose agent is a live gossip member.
	ReadyMembers int
}

// Evidence holds all inputs of the decision for one Node.
type Evidence struct {
	Policy Policy
	Node   NodeView
	Own    bool // this agent runs on the Node
	Member bool // the Node's agent is a live gossip member

	ServerNow time.Time     // by the API server's clock
	Observed  time.Duration // time for which Ready was observed unchanged, without an outage or a sign of life
	// UnhealthyObserved is the time for which the unhealthy condition was observed without an outage.
	UnhealthyObserved time.Duration

	Lease                 LeaseState
	Infrastructure        InfrastructureState
	InfrastructureMessage string   // explains Infrastructure
	InfrastructureGroup   string   // API group of the object, for InfrastructureEndsWithNode
	Volumes               []string // names of the Node's VolumeAttachments
	LeaseError            string   // set if the Lease could not be read
	VolumesError          string   // set if VolumeAttachments could not be listed
	ReportError           string   // set if the SweepReport could not be read or written
	Paused                string   // reason for pausing; empty if not paused
	LastDeletionTime      time.Time
	Counts                ClusterCounts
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

func (d Decision) withNotBefore(at time.Time) Decision {
	d.NotBefore = at
	return d
}

// age returns the age of the Ready condition, capped at the observed time so that neither clock skew nor an outage can
// inflate it.
func (e *Evidence) age() time.Duration {
	return max(min(e.ServerNow.Sub(e.Node.ReadySince), e.Observed), 0)
}

// serverTimeAfter returns the API server's time after d, or zero if its clock is unknown.
func (e *Evidence) serverTimeAfter(d time.Duration) time.Time {
	if e.ServerNow.IsZero() {
		return time.Time{}
	}
	return e.ServerNow.Add(d)
}

// Decide returns the next action for a Node. The taint precedes deletion, but a refused taint does not block it. Decide
// has no side effects.
func Decide(e Evidence) Decision {
	d, settled := e.precheck()
	if !settled {
		d = e.taintOrPrune()
	}
	if e.mayReplace(d) {
		return e.decideUnhealthy()
	}
	return d
}

// taintOrPrune chooses between the taint and deletion for an Unknown Node.
func (e *Evidence) taintOrPrune() Decision {
	taint, prune := e.decideTaint(), e.decidePrune()
	switch {
	case taint.Verdict == Taint:
		if e.mayPrune() {
			taint.Message += fmt.Sprintf("; the Node itself is deleted after %s, unless a guard blocks it",
				e.Policy.PruneAfter)
		}
		return taint
	case prune.Verdict == "": // deletion is disabled
		return taint
	case taint.Verdict == "" || prune.Reason != BelowThreshold: // deletion is the next step
		return prune
	}
	return taint
}

// Precheck is the part of Decide that needs no further requests. It returns false if the decision depends on the Lease,
// volumes, infrastructure or cluster counts.
func Precheck(e Evidence) (Decision, bool) {
	d, settled := e.precheck()
	return d, settled && !e.mayReplace(d)
}

func (e *Evidence) precheck() (Decision, bool) {
	n := &e.Node
	exemption, exempt := e.checkExemptions()
	settled := func(v verdict.Verdict, r verdict.Reason, message string) (Decision, bool) {
		return Decision{Decision: v.Because(r, message)}, true
	}
	switch {
	case n.Deleted:
		return settled(verdict.Keep, verdict.DeletionInProgress, "the Node is being deleted")
	case n.Ready == corev1.ConditionTrue && n.ownTaintIndex() >= 0:
		if remaining := untaintDelay - e.age(); remaining > 0 {
			return newDecision(verdict.Keep, BelowThreshold, "Ready again; the taint is removed after %s",
				untaintDelay).withNotBefore(e.serverTimeAfter(remaining)), true
		}
		return settled(Untaint, NodeRecovered, "Ready for a minute, so the taint is removed")
	case n.Ready == corev1.ConditionTrue:
		return settled(verdict.Keep, NodeReady, "Ready")
	case n.Ready == corev1.ConditionFalse:
		return settled(verdict.Keep, NodeNotReady, "Ready is False, so the kubelet is running")
	case e.Policy.TaintAfter == 0 && e.Policy.PruneAfter == 0:
		return settled(verdict.Keep, RecoveryDisabled, "neither taint.after nor prune.after is set")
	case n.Ready != corev1.ConditionUnknown:
		return settled(Refuse, NoReadyCondition, "the Node has no Ready condition")
	case exempt:
		return exemption, true
	case !e.mayTaint() && !e.mayPrune():
		return settled(Refuse, NotOptedIn, e.notOptedInMessage())
	case e.Member:
		return settled(Refuse, verdict.AgentRunning,
			"its agent is alive in gossip, but its kubelet is down or cannot reach the API server; repair, restart or replace the machine")
	}
	return Decision{}, false
}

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

// mayTaint reports whether tainting is enabled and selects the Node.
func (e *Evidence) mayTaint() bool {
	for key, value := range e.Policy.TaintSelector {
		if got, ok := e.Node.Labels[key]; !ok || got != value {
			return false
		}
	}
	return e.Policy.TaintAfter > 0
}

// mayPrune reports whether deletion is enabled and the Node has opted in.
func (e *Evidence) mayPrune() bool { return e.Policy.PruneAfter > 0 && e.optedIn() }

func (e *Evidence) optedIn() bool { return e.Node.Labels[e.Policy.Label] == "true" }

func (e *Evidence) notOptedInMessage() string {
	if e.Policy.PruneAfter > 0 {
		return fmt.Sprintf("the Node lacks the label %s=true", e.Policy.Label)
	}
	var wanted []string
	for _, key := range slices.Sorted(maps.Keys(e.Policy.TaintSelector)) {
		wanted = append(wanted, key+"="+e.Policy.TaintSelector[key])
	}
	return "the Node lacks the labels of taint.nodeSelector, " + strings.Join(wanted, ",")
}

// decideTaint returns the decision for the taint, or the zero value if tainting does not apply.
func (e *Evidence) decideTaint() Decision {
	switch {
	case !e.mayTaint():
		return Decision{}
	case slices.ContainsFunc(e.Node.Taints, func(t corev1.Taint) bool { return t.Key == outOfService }):
		if e.mayPrune() {
			return Decision{}
		}
		return newDecision(verdict.Keep, RecoveryDisabled, "the Node has the taint %s already", outOfService)
	}
	if d, refused := e.checkCommonGuards("tainted", e.Policy.TaintAfter); refused {
		return d
	}
	if e.Infrastructure == InfrastructureEndsWithNode {
		return newDecision(Refuse, MachineExists, "its machine may be running until the Node is deleted: %s",
			e.InfrastructureMessage)
	}
	if !e.Policy.ConfirmByLabel && e.Infrastructure == InfrastructureNone {
		return newDecision(Refuse, NoInfrastructure,
			"the Node has no infrastructure object, and taint.confirm requires its machine to be confirmed deleted")
	}
	if e.Policy.ConfirmByLabel && e.Infrastructure == InfrastructureNone && !e.optedIn() {
		return newDecision(Refuse, NotOptedIn,
			"the Node lacks the label %s=true, required by taint.confirm: Label", e.Policy.Label)
	}
	return newDecision(Taint, UnknownTimeoutExceeded, "Unknown for %s", e.age().Round(time.Second))
}

// decidePrune returns the decision for deletion, or the zero value if deletion does not apply.
func (e *Evidence) decidePrune() Decision {
	if !e.mayPrune() {
		return Decision{}
	}
	if d, refused := e.checkCommonGuards("deleted", e.Policy.PruneAfter); refused {
		return d
	}
	switch {
	case e.Infrastructure == InfrastructureEndsWithNode: // terminating the machine also detaches its volumes
		if d, refused := e.checkFinalizer(); refused {
			return d
		}
	case e.VolumesError != "":
		return newDecision(Refuse, VolumeAttachmentsUnavailable, "cannot check for attached volumes: %s", e.VolumesError)
	case len(e.Volumes) > 0:
		return newDecision(Refuse, VolumeAttached, "volumes are attached to it: %s", strings.Join(e.Volumes, ", "))
	}
	if d, refused := e.checkPruneInterval(); refused {
		return d
	}
	return newDecision(Prune, UnknownTimeoutExceeded, "Unknown for %s", e.age().Round(time.Second))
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

// checkZone blocks recovery if the zone has at least two Nodes and all are unhealthy, which suggests a network failure.
func (e *Evidence) checkZone() (Decision, bool) {
	c := &e.Counts
	return newDecision(Refuse, ZoneUnhealthy, "all %d Nodes in its zone are unhealthy, which suggests a network failure",
		c.ZoneTotal), c.ZoneTotal > 1 && c.ZoneUnhealthy == c.ZoneTotal
}

// checkGossipMajority blocks recovery unless the agents of more than half of the Ready Nodes are live members.
func (e *Evidence) checkGossipMajority() (Decision, bool) {
	ready := e.Counts.Total - e.Counts.Unhealthy
	return newDecision(Refuse, InsufficientMembers, "only %d of %d Ready Nodes have a reachable agent, so this agent may be partitioned", e.Counts.ReadyMembers, ready), ready > 0 && 2*e.Counts.ReadyMembers <= ready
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
