package noderecovery

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// ActionReasons names the completed actions in Events and in the history.
var ActionReasons = map[verdict.Verdict]verdict.Reason{Taint: "NodeTainted", Untaint: "NodeUntainted", Prune: "NodeDeleted"}

// action is a pending write to a Node.
type action struct {
	index    int // into run.nodes
	decision Decision
	evidence Evidence
}

// applyActions revalidates and applies the actions in order, and records each outcome in the report. Once the Node list is too
// old to act on, it only announces the remaining ones.
func (r *run) applyActions(ctx context.Context, actions []action) {
	for i, a := range actions {
		if ctx.Err() != nil {
			return
		}
		if r.Now().Sub(r.startTime) > maxEvidenceAge {
			// The pings of a full batch take about that long, so it is a failure only if no action had its chance.
			state := status.OK
			if i == 0 {
				state = status.Unavailable
			}
			r.report.AddMessage(state, "evaluating Nodes took too long; the remaining actions are deferred to the next list")
			r.announce(&a.evidence.Node, upcomingActions(a.evidence, a.decision))
			r.ListSoon()
			continue
		}

		d, valid := r.revalidateAction(ctx, a)
		upcoming := upcomingActions(a.evidence, d) // a failed write is retried, so it stays announced
		applied := false
		if valid {
			d, applied = r.applyDecision(ctx, &r.nodes[a.index], d)
		}
		r.recordFinding(a.index, d, applied)
		if applied {
			upcoming = slices.DeleteFunc(upcoming, func(u v1alpha1.UpcomingAction) bool { return u.Action == string(d.Verdict) })
		}
		if d != alreadyDeleted {
			r.announce(&a.evidence.Node, upcoming)
		}

		// List again soon after a write, because another action may follow, and after a conflict.
		if applied || d.Reason == verdict.Modified {
			r.ListSoon()
		}
		if !applied && d.Reason != RateLimited { // a rate-limited Node only has to wait
			r.endTurn(r.nodes[a.index].Name)
		}
	}
}

// announce adds a Node's upcoming actions to the report. A cordoned Node is probably rebooting as planned, so its actions do not
// count toward the alert.
func (r *run) announce(node *NodeView, actions []v1alpha1.UpcomingAction) {
	r.report.AddUpcoming(actions...)
	if !node.hasTaint(corev1.TaintNodeUnschedulable) {
		r.report.UnplannedActions += len(actions)
	}
	// Not every run repeats a denied action, because of the turns and the prune interval. The target must not look OK in between.
	if o := r.observations.byNode[node.Name]; o != nil && len(actions) > 0 && actions[0].Action == string(o.deniedAction) {
		r.addError(o.denial)
	}
}

// revalidateAction reads the Node again, and repeats the decision. Before a taint or deletion, it also pings the Node's
// agent, and reads the Lease and the pause again. If the action must not proceed, it returns the reason and false.
func (r *run) revalidateAction(ctx context.Context, a action) (result Decision, ok bool) {
	name := r.nodes[a.index].Name
	// The ping of a dead machine takes seconds, so skip it if an earlier action has found the pause or started the prune interval.
	if latest := r.decideAgain(a); latest.Verdict == Refuse {
		return latest, false
	}
	mustBeDown := a.decision.Verdict != Untaint
	if mustBeDown && r.Members != nil && r.Members.Ping(ctx, name) {
		r.observations.observeAlive(name, r.Now())
		return newDecision(Refuse, verdict.AgentRunning, "its agent responds, so the machine is running"), false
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

	if mustBeDown {
		if err := r.pollLease(ctx, name); err != nil {
			r.addError(err)
			return notApplied(err), false
		}
		r.readPause(ctx)
	}
	if latest := r.decideAgain(a); latest.Verdict != a.decision.Verdict {
		return latest, false
	}
	return a.decision, true
}

// decideAgain repeats the decision for an action with what the run has learned since. It sends no requests.
func (r *run) decideAgain(a action) Decision {
	e := r.cachedEvidence(a.index)
	e.Lease = r.observations.leaseState(e.Node.Name, r.Now())
	e.MachineEvidence = a.evidence.MachineEvidence
	return Decide(e)
}

// applyDecision logs d, and then writes the Node. If that fails, it returns the reason and false.
func (r *run) applyDecision(ctx context.Context, node *NodeView, d Decision) (result Decision, ok bool) {
	if d.Verdict == Prune {
		// Several pruners may run at once. This record limits them to a total of one deletion per pruneInterval.
		next := r.state
		next.LastDeletionTime = metav1.NewMicroTime(r.ServerNow().Truncate(time.Microsecond))
		if !r.writeState(ctx, next) {
			if r.paused != "" {
				return newDecision(Refuse, Paused, "paused: %s", r.paused), false
			}
			return newDecision(Refuse, verdict.Unconfirmed,
				"the deletion could not be recorded in the SweepReport, so it was skipped: %s", r.stateError), false
		}
	}

	// The log entry preserves the Node's labels and taints for the operator.
	log := r.log.With(
		zap.String("key", node.Name),
		zap.String("uid", node.UID),
		zap.String("resourceVersion", node.ResourceVersion),
		zap.String("reason", string(d.Reason)),
	)
	log.Info("applying node action", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", node.Labels), zap.Any("taints", node.Taints))

	err := r.writeNode(ctx, node, d.Verdict)
	status.AddToHistory(r.History, err, ActionReasons[d.Verdict], status.UndoRecord{
		TypeMeta: status.UndoRecordType,
		Time:     r.client.Timestamp().UTC(),
		Target:   v1alpha1.RecoveryTarget,
		Node:     node.Name,
		Object:   status.ObjectRef{Version: kube.Nodes.Version, Resource: kube.Nodes.Resource, Name: node.Name, UID: types.UID(node.UID)},
	})
	r.observations.observeDenial(node.Name, "", nil)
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
		// A failed precondition has the same codes as a denial by a policy or a webhook. If the Node is unchanged, it was a denial.
		switch current, getErr := getNode(ctx, r.client, node.Name); {
		case kube.IsNotFound(getErr):
			return alreadyDeleted, false
		case getErr != nil:
			err = getErr
		case current.ResourceVersion != node.ResourceVersion:
			log.Info("node action rejected by a precondition", zap.Error(err))
			return newDecision(verdict.Keep, verdict.Modified, "not applied, because the Node was modified; will retry"), false
		}
	}
	log.Warn("node action failed", zap.Error(err))
	r.addError(err)
	if kube.IsDenied(err) {
		r.observations.observeDenial(node.Name, d.Verdict, err)
	}
	return notApplied(err), false
}

var alreadyDeleted = newDecision(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")

func notApplied(err error) Decision {
	return newDecision(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
}

// writeNode taints, untaints or deletes the Node, provided that it is unchanged. If the outcome is unknown, as after a
// timeout, writeNode reads the Node, and returns nil if the write took effect.
func (r *run) writeNode(ctx context.Context, node *NodeView, v verdict.Verdict) error {
	var err error
	switch v {
	case Taint:
		err = taintNode(ctx, r.client, node, r.ServerNow())
	case Untaint:
		err = untaintNode(ctx, r.client, node)
	case Prune:
		deleteCtx, cancel := context.WithTimeout(ctx, deadline.Of(writeTimeout))
		err = r.client.Delete(deleteCtx, nodeRef(node.Name), types.UID(node.UID), node.ResourceVersion)
		cancel()
	default:
		return fmt.Errorf("the verdict %s is not an action", v)
	}
	if !kube.IsAmbiguous(err) {
		return err
	}

	ctx, cancel := kube.ReadBackContext(ctx)
	defer cancel()
	var applied bool
	if v == Prune {
		applied = r.client.IsDeleted(ctx, nodeRef(node.Name), types.UID(node.UID))
	} else if current, getErr := getNode(ctx, r.client, node.Name); getErr == nil {
		applied = current.UID == node.UID && current.hasOwnTaint() == (v == Taint)
	}
	if applied {
		return nil
	}
	return err
}
