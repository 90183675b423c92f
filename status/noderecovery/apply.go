package noderecovery

import (
	"context"
	"time"

	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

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

// applyActions revalidates and applies the actions in order, and records each outcome in the report. It stops once the
// Node list is too old to act on (see maxListAge).
func (r *run) applyActions(ctx context.Context, actions []action) {
	for _, a := range actions {
		if ctx.Err() != nil {
			return
		}
		if r.Now().Sub(r.startTime) > maxListAge {
			r.report.AddMessage(status.Unavailable, "evaluating Nodes took too long; the remaining actions are deferred to the next list")
			return
		}
		d, ok := r.revalidateAction(ctx, a)
		done := false
		if ok {
			d, done = r.applyDecision(ctx, &r.nodes[a.index], d)
		}
		r.recordFinding(a.index, d, done)
		name := r.nodes[a.index].Name
		// Relist soon, because another action may follow. Retry a conflict early only once, since it may be a rejection
		// by an admission policy.
		isFirstConflict := d.Reason == verdict.Modified && r.observations.lastRefused(name).IsZero()
		if done || isFirstConflict {
			r.listBefore(r.Now())
		}
		if !done && d.Reason != RateLimited {
			r.observations.recordRefusal(name, r.Now())
		}
	}
}

// revalidateAction repeats a decision with live reads, and updates the Node in r.nodes. It returns the original decision
// and true if the action may proceed, and otherwise a decision that explains why not.
func (r *run) revalidateAction(ctx context.Context, a action) (Decision, bool) {
	name := r.nodes[a.index].Name
	e := a.evidence
	isUnknown := a.decision.Reason == UnknownTimeoutExceeded
	if isUnknown && r.Members != nil && r.Members.Ping(ctx, name) {
		r.observations.observeAlive(name, r.Now())
		return newDecision(Refuse, verdict.AgentRunning, "its agent responds, so the machine is running"), false
	}

	node, err := getNode(ctx, r.client, name, r.Policy.UnhealthyConditions)
	if kube.IsNotFound(err) {
		return alreadyDeleted, false
	}
	if err != nil {
		r.addError(err)
		return notApplied(err), false
	}
	if observed := r.observations.byNode[name]; observed == nil || !observed.matchesReady(&node) || !observed.matchesUnhealthy(&node) {
		return newDecision(verdict.Keep, verdict.Modified, "its condition changed before the write, or the observation was interrupted"), false
	}
	r.nodes[a.index] = node

	if isUnknown {
		if err := r.pollLease(ctx, name); err != nil {
			r.addError(err)
			return notApplied(err), false
		}
		e.Lease = r.observations.leaseState(name, r.Now())
	}
	current := r.cachedEvidence(a.index) // reflects earlier actions of this run
	e.Node = node
	e.AgentAlive = current.AgentAlive
	e.Observed = current.Observed
	e.UnhealthyObserved = current.UnhealthyObserved
	e.Counts = current.Counts
	e.Paused = current.Paused
	e.LastDeletionTime = current.LastDeletionTime
	e.ReportError = current.ReportError
	e.ServerNow = current.ServerNow
	if latest := Decide(e); latest.Verdict != a.decision.Verdict {
		return latest, false
	}
	return a.decision, true
}

// applyDecision logs a revalidated decision and taints, untaints or deletes the Node. It returns d and true if the write
// succeeded, and otherwise a decision that explains why not.
func (r *run) applyDecision(ctx context.Context, node *NodeView, d Decision) (Decision, bool) {
	if d.Verdict == Prune {
		if refusal, ok := r.recordDeletion(ctx); !ok {
			return refusal, false
		}
	}

	log := r.log.With(zap.String("key", node.Name), zap.String("uid", node.UID),
		zap.String("resourceVersion", node.ResourceVersion), zap.String("reason", string(d.Reason)))
	verifyLog, err := r.LogVerifier.Begin()
	if err != nil {
		return notApplied(err), false
	}
	log.Info("applying node action", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", node.Labels), zap.Any("taints", node.Taints))
	if err := verifyLog(); err != nil {
		return notApplied(err), false
	}

	switch d.Verdict {
	case Taint:
		err = taintNode(ctx, r.client, node, r.serverNow())
	case Untaint:
		err = untaintNode(ctx, r.client, node)
	default:
		err = deleteNode(ctx, r.client, node)
	}
	if kube.IsAmbiguous(err) && r.wasApplied(ctx, d.Verdict, node) {
		err = nil // only the response was lost
	}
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

// recordDeletion writes the time of an upcoming deletion to the SweepReport, so that concurrent pruners delete at most
// one Node per interval. If that fails, it returns a refusal and false.
func (r *run) recordDeletion(ctx context.Context) (Decision, bool) {
	next := r.state
	next.LastDeletionTime = metav1.NewMicroTime(r.serverNow().Truncate(time.Microsecond))
	if r.updateState(ctx, next) {
		return Decision{}, true
	}
	if r.paused != "" {
		return newDecision(Refuse, Paused, "paused: %s", r.paused), false
	}
	return newDecision(Refuse, ReportUnavailable, "the deletion could not be recorded in the SweepReport, so it was skipped: %s", r.stateError), false
}

var alreadyDeleted = newDecision(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")

// notApplied returns the decision for an action that an error prevented.
func notApplied(err error) Decision {
	return newDecision(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
}

// wasApplied reads the Node to determine whether an ambiguous write succeeded.
func (r *run) wasApplied(ctx context.Context, v verdict.Verdict, prev *NodeView) bool {
	current, err := getNode(ctx, r.client, prev.Name, nil)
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
	hasTaint := current.ownTaintIndex() >= 0
	wantTaint := v == Taint
	return hasTaint == wantTaint
}

// deleteNode deletes a Node, with UID and resourceVersion preconditions.
func deleteNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	ctx, cancel := context.WithTimeout(ctx, nodeWriteTimeout)
	defer cancel()
	return c.Delete(ctx, nodeRef(n.Name), types.UID(n.UID), n.ResourceVersion)
}
