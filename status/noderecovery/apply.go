package noderecovery

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// action is a pending write to a Node.
type action struct {
	index    int // into run.nodes
	decision Decision
	evidence Evidence
}

// outcome is the decision that is reported for a Node.
type outcome struct {
	Decision
	applied bool // the Node was tainted, untainted or deleted accordingly
}

// applyActions revalidates and applies the actions in order, and records each outcome in the report. It stops once the
// Node list is too old to act on (see maxListAge).
func (r *run) applyActions(ctx context.Context, actions []action) {
	for _, a := range actions {
		if ctx.Err() != nil {
			return
		}
		if r.Now().Sub(r.startTime) > maxListAge {
			r.report.AddMessage(status.Unavailable,
				"evaluating Nodes took too long; the remaining actions are deferred to the next list")
			return
		}

		d, valid := r.revalidateAction(ctx, a)
		applied := false
		if valid {
			d, applied = r.applyDecision(ctx, &r.nodes[a.index], d)
		}
		r.recordFinding(a.index, outcome{Decision: d, applied: applied})

		// List again soon after a write, because another action may follow. Also list again after a conflict, which has
		// the reason Modified. Do so only for the Node's first refusal, because an admission policy may reject the
		// write forever.
		name := r.nodes[a.index].Name
		isFirstConflict := d.Reason == verdict.Modified && r.observations.lastRefused(name).IsZero()
		if applied || isFirstConflict {
			r.scheduleListBy(r.Now())
		}
		// Recording a refusal lets other Nodes go first next time. A rate-limited Node keeps its place, because it only
		// has to wait for the prune interval.
		if !applied && d.Reason != RateLimited {
			r.observations.recordRefusal(name, r.Now())
		}
	}
}

// revalidateAction reads the Node again, stores the Node in r.nodes, and repeats the decision. Before the taint or
// deletion of an Unknown Node, it also pings the Node's agent and rereads the Node's Lease.
//
// If the action may proceed, revalidateAction returns the original decision and true. Otherwise, it returns a decision
// that explains why not, and false.
func (r *run) revalidateAction(ctx context.Context, a action) (result Decision, ok bool) {
	name := r.nodes[a.index].Name
	nodeIsUnknown := a.decision.Reason == UnknownTimeoutExceeded
	if nodeIsUnknown && r.Members != nil {
		responded := r.Members.Ping(ctx, name)
		if responded {
			r.observations.observeAlive(name, r.Now())
			return newDecision(Refuse, verdict.AgentRunning, "its agent responds, so the machine is running"), false
		}
	}

	node, err := getNode(ctx, r.client, name)
	if kube.IsNotFound(err) {
		return alreadyDeleted, false
	}
	if err != nil {
		r.addError(err)
		return notApplied(err), false
	}
	if !r.observations.isUnchanged(&node) {
		return newDecision(verdict.Keep, verdict.Modified,
			"its condition changed before the write, or the observation was interrupted"), false
	}
	r.nodes[a.index] = node

	e := a.evidence
	if nodeIsUnknown {
		if err := r.pollLease(ctx, name); err != nil {
			r.addError(err)
			return notApplied(err), false
		}
		e.Lease = r.observations.leaseState(name, r.Now())
	}
	r.refreshEvidence(&e, a.index)
	if latest := Decide(e); latest.Verdict != a.decision.Verdict {
		return latest, false
	}
	return a.decision, true
}

// refreshEvidence updates e, the evidence for r.nodes[i], without sending requests. The update picks up the effects of
// this run's earlier actions. For example, an earlier deletion starts a new prune interval.
func (r *run) refreshEvidence(e *Evidence, i int) {
	current := r.cachedEvidence(i)
	e.Node = current.Node
	e.AgentAlive = current.AgentAlive
	e.Observed = current.Observed
	e.Counts = current.Counts
	e.Paused = current.Paused
	e.LastDeletionTime = current.LastDeletionTime
	e.ReportError = current.ReportError
	e.ServerNow = current.ServerNow
}

// applyDecision logs the revalidated decision d, and then taints, untaints or deletes the Node. If the write succeeds,
// applyDecision returns d and true. Otherwise, it returns a decision that explains the failure, and false.
func (r *run) applyDecision(ctx context.Context, node *NodeView, d Decision) (result Decision, ok bool) {
	if d.Verdict == Prune {
		refusal, recorded := r.recordDeletion(ctx)
		if !recorded {
			return refusal, false
		}
	}

	// The log entry preserves the Node's labels and taints for the operator. If LogVerifier finds that the entry could not
	// be written, the Node is left alone.
	log := r.log.With(
		zap.String("key", node.Name),
		zap.String("uid", node.UID),
		zap.String("resourceVersion", node.ResourceVersion),
		zap.String("reason", string(d.Reason)),
	)
	verifyLog, err := r.LogVerifier.Begin()
	if err != nil {
		return notApplied(err), false
	}
	log.Info("applying node action", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", node.Labels), zap.Any("taints", node.Taints))
	if err := verifyLog(); err != nil {
		return notApplied(err), false
	}

	err = r.writeNode(ctx, node, d.Verdict)
	switch {
	case err == nil:
		log.Info("node action applied", zap.String("verdict", string(d.Verdict)))
		if d.Verdict == Prune {
			r.summary.removeNode(node)
		}
		return d, true
	case kube.IsNotFound(err):
		return alreadyDeleted, false
	case apierrors.IsConflict(err) || apierrors.IsInvalid(err):
		log.Info("node action rejected by a precondition or admission policy", zap.Error(err))
		return newDecision(verdict.Keep, verdict.Modified,
			"not applied, because the Node was modified or an admission policy rejected the request; will retry: %v", err), false
	}
	log.Warn("node action failed", zap.Error(err))
	r.addError(err)
	return notApplied(err), false
}

// writeNode taints, untaints or deletes the Node, depending on v. If the request fails in a way that leaves its effect
// unknown, such as a timeout, writeNode reads the Node and returns nil if the write did take effect.
func (r *run) writeNode(ctx context.Context, node *NodeView, v verdict.Verdict) error {
	var err error
	switch v {
	case Taint:
		err = taintNode(ctx, r.client, node, r.serverNow())
	case Untaint:
		err = untaintNode(ctx, r.client, node)
	case Prune:
		err = deleteNode(ctx, r.client, node)
	default:
		return fmt.Errorf("the verdict %s is not an action", v)
	}
	if kube.IsAmbiguous(err) && r.wasApplied(ctx, v, node) {
		return nil // only the response was lost
	}
	return err
}

// recordDeletion writes the time of an upcoming deletion to the SweepReport. Several agents may run node recovery at
// once, and this record limits them to a total of one deletion per prune interval. recordDeletion returns true on
// success. It returns a refusal and false if recovery is paused or the write fails.
func (r *run) recordDeletion(ctx context.Context) (refusal Decision, ok bool) {
	next := r.state
	next.LastDeletionTime = metav1.NewMicroTime(r.serverNow().Truncate(time.Microsecond))
	updated := r.updateState(ctx, next)
	if updated {
		return Decision{}, true
	}
	if r.paused != "" {
		return newDecision(Refuse, Paused, "paused: %s", r.paused), false
	}
	return newDecision(Refuse, verdict.Unconfirmed,
		"the deletion could not be recorded in the SweepReport, so it was skipped: %s", r.stateError), false
}

// alreadyDeleted is the decision for a Node that another client deleted before the action was applied.
var alreadyDeleted = newDecision(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")

// notApplied returns the decision for an action that an error prevented.
func notApplied(err error) Decision {
	return newDecision(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
}

// wasApplied reads the Node to determine whether an unconfirmed write took effect. The verdict v names the attempted
// action, and prev is the Node before the write. wasApplied returns false if it cannot tell.
func (r *run) wasApplied(ctx context.Context, v verdict.Verdict, prev *NodeView) bool {
	current, err := getNode(ctx, r.client, prev.Name)
	if v == Prune {
		if err != nil {
			return kube.IsNotFound(err)
		}
		// A finalizer may retain the Node, or the kubelet may have registered it again.
		return current.Terminating || current.UID != prev.UID
	}
	if err != nil || current.UID != prev.UID {
		return false
	}
	wantTaint := v == Taint
	return current.hasOwnTaint() == wantTaint
}

// deleteNode deletes a Node, with UID and resourceVersion preconditions.
func deleteNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(nodeWriteTimeout))
	defer cancel()
	return c.Delete(ctx, nodeRef(n.Name), types.UID(n.UID), n.ResourceVersion)
}
