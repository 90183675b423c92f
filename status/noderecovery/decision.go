package noderecovery

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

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
