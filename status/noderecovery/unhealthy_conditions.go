package noderecovery

import (
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/verdict"
)

// Condition is a Node condition that causes a running Node to be deleted, so that its machine is replaced.
type Condition struct {
	Type   corev1.NodeConditionType
	Status corev1.ConditionStatus
	After  time.Duration // how long the condition must last
}

// String returns the condition as TYPE=STATUS.
func (c Condition) String() string { return fmt.Sprintf("%s=%s", c.Type, c.Status) }

// maxHeartbeatAge is the age at which a condition is outdated. Kubelets and node-problem-detector refresh conditions
// every 5 minutes.
const maxHeartbeatAge = time.Hour

// needsReplacement reports whether the Node may have to be deleted for one of the policy's unhealthy conditions. The
// argument d is the decision for the Ready condition alone. If needsReplacement returns true, decideUnhealthy overrides
// d.
//
// The Node must have opted in. Its kubelet must be running, because nothing updates the conditions of an Unknown Node.
// A deletion in progress or an untaint takes precedence over the replacement.
func (e *Evidence) needsReplacement(d Decision) bool {
	n := &e.Node
	isUnhealthy := n.Unhealthy != Condition{}
	kubeletRunning := n.Ready == corev1.ConditionTrue || n.Ready == corev1.ConditionFalse
	otherActionPending := n.Terminating || d.Verdict == Untaint
	return isUnhealthy && kubeletRunning && e.mayPrune() && !otherActionPending
}

// decideUnhealthy returns the decision for a running Node that has one of the policy's unhealthy conditions. It returns
// Prune only if all of the following hold:
//   - The condition is still being reported, and has lasted long enough.
//   - All guards pass.
//   - Deleting the Node also terminates the Node's machine.
func (e *Evidence) decideUnhealthy() Decision {
	if d, exempt := e.checkExemptions(); exempt {
		return d
	}
	condition := e.Node.Unhealthy
	heartbeat := e.Node.UnhealthyHeartbeat
	if !heartbeat.IsZero() && e.ServerNow.Sub(heartbeat) > maxHeartbeatAge {
		return newDecision(Refuse, ConditionOutdated, "%s, but the condition has had no heartbeat since %s",
			condition, heartbeat.UTC().Format(time.RFC3339))
	}
	if d, refused := e.checkGossipMajority(); refused {
		return d
	}

	age := e.unhealthyAge()
	summary := fmt.Sprintf("%s for %s", condition, age.Round(time.Second))
	if remaining := condition.After - age; remaining > 0 {
		d := newDecision(verdict.Keep, BelowThreshold, "%s as observed by this agent; it is deleted after %s",
			summary, condition.After)
		return d.withNotBefore(e.serverTimeAfter(remaining))
	}

	if d, refused := e.checkClusterGuards(); refused {
		return d
	}
	if d, refused := e.checkZone(); refused {
		return d
	}
	if e.Lease == LeasePending {
		// The Lease does not matter for a running Node. However, LeasePending can also mean that gatherEvidence sent no
		// requests. The infrastructure is then unchecked, and the next check would wrongly report it as missing.
		return newDecision(verdict.Keep, LeaseObservationPending, "%s; waiting for a second observation", summary)
	}
	if d, refused := e.checkMachineTermination(summary); refused {
		return d
	}
	if d, refused := e.checkPruneInterval(); refused {
		return d
	}
	return newDecision(Prune, UnhealthyTimeoutExceeded, "%s", summary)
}

// checkMachineTermination returns a refusal and true unless deleting the Node is known to terminate its machine. summary
// describes the Node's unhealthy condition, for use in messages.
func (e *Evidence) checkMachineTermination(summary string) (refusal Decision, refused bool) {
	switch e.Infrastructure {
	case InfrastructureDeletedWithNode: // the machine exists, and a Node finalizer should terminate it
		return e.checkFinalizer()
	case InfrastructureNone:
		return newDecision(Refuse, NoInfrastructure,
			"%s; no known controller terminates its machine, so repair or replace it yourself", summary), true
	case InfrastructureExists:
		return newDecision(Refuse, MachineExists,
			"%s; deleting the Node would not terminate its machine, so repair or replace it yourself: %s",
			summary, e.InfrastructureMessage), true
	default: // any other state is inconclusive, even InfrastructureDeleted, which contradicts the running kubelet
		return newDecision(Refuse, MachineUnconfirmed, "%s; cannot confirm that deleting the Node terminates its machine: %s",
			summary, e.InfrastructureMessage), true
	}
}
