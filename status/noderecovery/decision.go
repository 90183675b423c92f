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
	TooFewEtcdMembers      verdict.Reason = "TooFewEtcdMembers"
	TooManyUnhealthy       verdict.Reason = "TooManyUnhealthy"
	RateLimited            verdict.Reason = "RateLimited"
	Paused                 verdict.Reason = "Paused"
)

const (
	// taintValue distinguishes unstale's out-of-service taint from one that an operator added. The taint makes
	// Kubernetes force-delete the Node's pods and detach its volumes.
	taintValue = "unstale"
	// leaseQuietPeriod is how long a Lease must be unchanged. By default, kubelets renew it every 10s.
	leaseQuietPeriod = time.Minute
	// untaintDelay is how long a Node must be Ready before the taint is removed.
	untaintDelay = time.Minute
	// pruneInterval is the minimum time between two deletions, by any pruners. It does not apply to taints.
	pruneInterval = time.Minute
	// etcdRole is the label of Nodes that run an etcd member.
	etcdRole = "node-role.kubernetes.io/etcd"
)

// Policy configures when Nodes are tainted and deleted.
type Policy struct {
	// TaintAfter and PruneAfter are how long a Node must be Unknown before it is tainted or deleted. Zero disables
	// the action.
	TaintAfter, PruneAfter time.Duration
	// ConfirmByLabel allows tainting a Node that has Label but no infrastructure object.
	ConfirmByLabel      bool
	TaintSelector       map[string]string // labels required for the taint; empty selects all Nodes
	Label               string            // label that opts a Node in to deletion when "true"
	MinReadyEtcdMembers int               // minimum number of Ready Nodes with the etcd role
	MaxUnhealthy        int               // percentage of unhealthy Nodes above which recovery stops
}

// enablesRecovery reports whether the policy allows Nodes to be tainted or deleted.
func (p *Policy) enablesRecovery() bool { return p.TaintAfter != 0 || p.PruneAfter != 0 }

// Decision is the decision for a Node.
type Decision struct {
	verdict.Decision
	// NotBefore is the end of the wait by the API server's clock, or zero if unknown.
	NotBefore time.Time
}

func newDecision(v verdict.Verdict, r verdict.Reason, format string, args ...any) Decision {
	return Decision{Decision: v.Because(r, fmt.Sprintf(format, args...))}
}

// withNotBefore returns a copy of d with NotBefore set.
func (d Decision) withNotBefore(at time.Time) Decision {
	d.NotBefore = at
	return d
}

// notApplicable is the result of decideTaint or decidePrune if the action does not apply to the Node.
var notApplicable = Decision{}

// Decide returns the next action for a Node, or the reason why there is none. It has no side effects.
//
// A Node whose Ready condition is Unknown is tainted first and deleted later, but a refused taint does not block the
// deletion.
func Decide(e Evidence) Decision {
	if d, decided := e.checkNodeState(); decided {
		return d
	}
	return e.decideTaintOrPrune()
}

// decideTaintOrPrune chooses between tainting and deleting an Unknown Node. The first matching case wins:
//   - If the taint can be applied now, it returns the taint decision.
//   - If only one action applies to the Node, it returns the decision for that action.
//   - If the Node is below the threshold for deletion, it returns the taint decision.
//   - Otherwise, it returns the deletion decision.
func (e *Evidence) decideTaintOrPrune() Decision {
	taint := e.decideTaint()
	prune := e.decidePrune()
	switch {
	case taint.Verdict == Taint:
		if e.mayPrune() {
			taint.Message += fmt.Sprintf("; the Node itself is deleted after %s, unless a guard blocks it", e.Policy.PruneAfter)
		}
		return taint
	case prune == notApplicable:
		return taint
	case taint == notApplicable:
		return prune
	case prune.Reason == BelowThreshold: // the taint is the next step, so report why it has not been applied
		return taint
	default:
		return prune
	}
}

// checkNodeState tries to decide from the Node and its agent alone. If it can, it returns the decision and true. It
// returns false if the Node may need a taint or deletion. Such a Node is Unknown, has opted in, is not exempt, and has
// no running agent.
func (e *Evidence) checkNodeState() (decision Decision, decided bool) {
	node := &e.Node
	exemption, exempt := e.checkExemptions()
	switch {
	case node.Terminating:
		return newDecision(verdict.Keep, verdict.DeletionInProgress, "the Node is being deleted"), true
	case node.Ready == corev1.ConditionTrue && node.hasOwnTaint():
		return e.decideUntaint(), true
	case node.Ready == corev1.ConditionTrue:
		// This is the case for almost every Node, so it avoids formatting a message.
		return Decision{Decision: verdict.Keep.Because(NodeReady, "Ready")}, true
	case node.Ready == corev1.ConditionFalse:
		return newDecision(verdict.Keep, NodeNotReady, "Ready is False, so the kubelet is running"), true
	case node.Ready != corev1.ConditionUnknown:
		return newDecision(verdict.Keep, NodeNotReady, "the Node has no Ready condition"), true
	case !e.Policy.enablesRecovery():
		return newDecision(verdict.Keep, RecoveryDisabled, "neither taint.after nor prune.after is set"), true
	case exempt:
		return exemption, true
	case !e.mayTaint() && !e.mayPrune():
		return newDecision(Refuse, NotOptedIn, "%s", e.notOptedInMessage()), true
	case e.AgentAlive || e.IsLocalNode:
		return newDecision(Refuse, verdict.AgentRunning,
			"its agent is alive in gossip, but its kubelet is down or cannot reach the API server; repair, restart or replace the machine"), true
	}
	return Decision{}, false
}

// decideUntaint returns the decision for a Ready Node that has unstale's taint. The taint is removed once the Node has
// been Ready for untaintDelay.
func (e *Evidence) decideUntaint() Decision {
	if remaining := untaintDelay - e.readyAge(); remaining > 0 {
		d := newDecision(verdict.Keep, BelowThreshold, "Ready again; the taint is removed after %s", untaintDelay)
		return d.withNotBefore(e.serverTimeAfter(remaining))
	}
	return newDecision(Untaint, NodeRecovered, "Ready for a minute, so the taint is removed")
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
func (e *Evidence) mayPrune() bool { return e.Policy.PruneAfter > 0 && e.isOptedIn() }

// isOptedIn reports whether the Node has the opt-in label.
func (e *Evidence) isOptedIn() bool { return e.Node.Labels[e.Policy.Label] == "true" }

// notOptedInMessage explains why a Node has opted in to neither action. It names the opt-in label if deletion is enabled,
// and otherwise the labels that select a Node for the taint.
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

// decideTaint decides whether to add the out-of-service taint to an Unknown Node. The taint detaches the Node's volumes,
// so its machine must be confirmed deleted. If the Node has no infrastructure object, the policy can accept the opt-in
// label as that confirmation.
//
// It returns notApplicable if the policy does not taint this Node, or if the Node is already tainted and its deletion
// comes next.
func (e *Evidence) decideTaint() Decision {
	if !e.mayTaint() {
		return notApplicable
	}
	if e.Node.hasOutOfServiceTaint() {
		if e.mayPrune() {
			return notApplicable
		}
		// RecoveryDisabled also means that the only action that applies to the Node has already been taken.
		return newDecision(verdict.Keep, RecoveryDisabled, "the Node already has the taint %s", corev1.TaintNodeOutOfService)
	}

	if d, refused := e.checkCommonGuards("tainted", e.Policy.TaintAfter); refused {
		return d
	}
	if e.Infrastructure == InfrastructureNone {
		if !e.Policy.ConfirmByLabel {
			return newDecision(Refuse, NoInfrastructure,
				"the Node has no infrastructure object, and taint.confirm requires its machine to be confirmed deleted")
		}
		if !e.isOptedIn() {
			return newDecision(Refuse, NotOptedIn,
				"the Node lacks the label %s=true, required by taint.confirm: Label", e.Policy.Label)
		}
	}
	return newDecision(Taint, UnknownTimeoutExceeded, "Unknown for %s", e.readyAge().Round(time.Second))
}

// decidePrune decides whether to delete an Unknown Node. It returns notApplicable if deletion is disabled or the Node
// has not opted in. A deletion requires all of the following:
//   - The guards in checkCommonGuards pass.
//   - The Node has no attached volume.
//   - pruneInterval has passed since the last deletion.
func (e *Evidence) decidePrune() Decision {
	if !e.mayPrune() {
		return notApplicable
	}
	if d, refused := e.checkCommonGuards("deleted", e.Policy.PruneAfter); refused {
		return d
	}
	switch {
	case e.VolumesError != "":
		return newDecision(Refuse, verdict.Unconfirmed, "cannot check for attached volumes: %s", e.VolumesError)
	case len(e.Volumes) > 0:
		return newDecision(Refuse, VolumeAttached, "volumes are attached to it: %s", strings.Join(e.Volumes, ", "))
	}
	if d, refused := e.checkPruneInterval(); refused {
		return d
	}
	return newDecision(Prune, UnknownTimeoutExceeded, "Unknown for %s", e.readyAge().Round(time.Second))
}
