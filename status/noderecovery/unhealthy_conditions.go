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

// needsReplacement reports whether the Node is opted in, running, and has a configured unhealthy condition, in which
// case decideUnhealthy overrides d. It is false for Unknown Nodes, whose other conditions are no longer updated.
func (e *Evidence) needsReplacement(d Decision) bool {
	n := &e.Node
	isUnhealthy := n.Unhealthy != Condition{}
	kubeletRunning := n.Ready == corev1.ConditionTrue || n.Ready == corev1.ConditionFalse
	return isUnhealthy && kubeletRunning && e.mayPrune() && !n.Terminating && d.Verdict != Untaint
}

// decideUnhealthy returns the decision for a running Node with a configured unhealthy condition. It returns Prune only
// if deleting the Node also terminates its machine.
func (e *Evidence) decideUnhealthy() Decision {
	n := &e.Node
	age := max(min(e.ServerNow.Sub(n.UnhealthySince), e.UnhealthyObserved), 0)
	if d, exempt := e.checkExemptions(); exempt {
		return d
	}
	d, minority := e.checkGossipMajority()
	switch remaining := n.Unhealthy.After - age; {
	case !n.UnhealthyHeartbeat.IsZero() && e.ServerNow.Sub(n.UnhealthyHeartbeat) > maxHeartbeatAge:
		return newDecision(Refuse, ConditionOutdated, "%s, but the condition has had no heartbeat since %s", n.Unhealthy,
			n.UnhealthyHeartbeat.UTC().Format(time.RFC3339))
	case minority:
		return d
	case remaining > 0:
		return newDecision(verdict.Keep, BelowThreshold, "%s for %s as observed by this agent; it is deleted after %s",
			n.Unhealthy, age.Round(time.Second), n.Unhealthy.After).withNotBefore(e.serverTimeAfter(remaining))
	}
	if d, refused := e.checkClusterGuards(); refused {
		return d
	}
	if d, refused := e.checkZone(); refused {
		return d
	}
	switch {
	case e.Lease == LeasePending: // the infrastructure may not have been checked either
		return newDecision(verdict.Keep, LeaseObservationPending, "%s for %s; waiting for a second observation", n.Unhealthy,
			age.Round(time.Second))
	case e.Infrastructure == InfrastructureDeletedWithNode:
	case e.Infrastructure == InfrastructureUnknown || e.Infrastructure == InfrastructureDeleted:
		return newDecision(Refuse, MachineUnconfirmed, "%s for %s; cannot confirm that deleting the Node terminates its machine: %s",
			n.Unhealthy, age.Round(time.Second), e.InfrastructureMessage)
	case e.Infrastructure == InfrastructureNone:
		return newDecision(Refuse, NoInfrastructure, "%s for %s; no known controller terminates its machine, so repair or replace it yourself", n.Unhealthy, age.Round(time.Second))
	default:
		return newDecision(Refuse, MachineExists, "%s for %s; deleting the Node would not terminate its machine, so repair or replace it yourself: %s", n.Unhealthy, age.Round(time.Second), e.InfrastructureMessage)
	}
	if d, refused := e.checkFinalizer(); refused {
		return d
	}
	if d, refused := e.checkPruneInterval(); refused {
		return d
	}
	return newDecision(Prune, UnhealthyTimeoutExceeded, "%s for %s", n.Unhealthy, age.Round(time.Second))
}
