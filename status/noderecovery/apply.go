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

// applyDecisions applies the decisions in order, until the Node list is older than maxListAge.
func (p *run) applyDecisions(ctx context.Context, order []int, decisions []Decision, evidence map[int]Evidence) {
	for _, i := range order {
		if ctx.Err() != nil {
			return
		}
		if p.Now().Sub(p.startTime) > maxListAge {
			p.report.AddMessage(status.Unavailable,
				"evaluating Nodes took too long; the remaining actions are deferred to the next list")
			return
		}
		d, done := p.applyDecision(ctx, i, decisions[i], evidence[i])
		p.recordFinding(i, d, done)
		name := p.nodes[i].Name
		// Relist soon, because another action may follow. Retry a conflict early only once, since it may be a rejection
		// by an admission policy.
		if done || d.Reason == verdict.Modified && p.observations.lastRefused(name).IsZero() {
			p.listBefore(p.Now())
		}
		if !done && d.Reason != RateLimited {
			p.observations.recordRefusal(name, p.Now())
		}
	}
}

// applyDecision revalidates a decision with live reads and performs the write. It returns the final decision and
// whether it was applied.
func (p *run) applyDecision(ctx context.Context, i int, d Decision, e Evidence) (Decision, bool) {
	listed := &p.nodes[i]
	skip := func(v verdict.Verdict, r verdict.Reason, format string, args ...any) (Decision, bool) {
		return newDecision(v, r, format, args...), false
	}
	if d.Reason == UnknownTimeoutExceeded && p.Members != nil && p.Members.Ping(ctx, listed.Name) {
		p.observations.observeAlive(listed.Name, p.Now())
		return skip(Refuse, verdict.AgentRunning, "its agent responds, so the machine is running")
	}
	fresh, err := getNode(ctx, p.client, listed.Name, p.Policy.UnhealthyConditions)
	if err != nil {
		if kube.IsNotFound(err) {
			return skip(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")
		}
		p.addError(err)
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	// The UID and conditions must match the observation.
	if prev := p.observations.byNode[listed.Name]; prev == nil || !prev.matchesReady(&fresh) || !prev.matchesUnhealthy(&fresh) {
		return skip(verdict.Keep, verdict.Modified,
			"its condition changed before the write, or the observation was interrupted")
	}
	p.nodes[i] = fresh
	if d.Reason == UnknownTimeoutExceeded {
		if err := p.pollLease(ctx, listed.Name); err != nil {
			p.addError(err)
			return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
		}
		e.Lease = p.observations.leaseState(listed.Name, p.Now())
	}
	now := p.cachedEvidence(i) // reflects earlier actions of this run
	e.Node, e.Member, e.Observed, e.Counts = fresh, now.Member, now.Observed, now.Counts
	e.UnhealthyObserved, e.Paused = now.UnhealthyObserved, now.Paused
	e.LastDeletionTime, e.ReportError, e.ServerNow = now.LastDeletionTime, now.ReportError, now.ServerNow
	if latest := Decide(e); latest.Verdict != d.Verdict {
		return latest, false
	}
	log := p.log.With(zap.String("key", fresh.Name), zap.String("uid", fresh.UID),
		zap.String("resourceVersion", fresh.ResourceVersion), zap.String("reason", string(d.Reason)))
	if d.Verdict == Prune {
		// Record the deletion first, so that concurrent pruners delete at most one Node per interval.
		next := p.state
		next.LastDeletionTime = metav1.NewMicroTime(p.serverNow().Truncate(time.Microsecond))
		switch {
		case p.updateState(ctx, next):
		case p.paused != "":
			return skip(Refuse, Paused, "paused: %s", p.paused)
		default:
			return skip(Refuse, ReportUnavailable,
				"the deletion could not be recorded in the SweepReport, so it was skipped: %s", p.stateError)
		}
	}
	verifyLog, err := p.LogVerifier.Begin()
	if err != nil {
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	log.Info("applying node action", zap.String("verdict", string(d.Verdict)), zap.String("message", d.Message),
		zap.Any("labels", fresh.Labels), zap.Any("taints", fresh.Taints))
	if err := verifyLog(); err != nil {
		return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
	}
	switch d.Verdict {
	case Taint:
		err = taintNode(ctx, p.client, &fresh, p.serverNow())
	case Untaint:
		err = untaintNode(ctx, p.client, &fresh)
	default:
		err = deleteNode(ctx, p.client, &fresh)
	}
	if kube.IsAmbiguous(err) && p.wasApplied(ctx, d.Verdict, &fresh) {
		err = nil // only the response was lost
	}
	switch {
	case err == nil:
		log.Info("node action applied", zap.String("verdict", string(d.Verdict)))
		if d.Verdict == Prune {
			p.nodeCounts.removeNode(&fresh)
		}
		return d, true
	case kube.IsNotFound(err):
		return skip(verdict.Keep, verdict.DeletionInProgress, "the Node was deleted by another client")
	case apierrors.IsConflict(err) || apierrors.IsInvalid(err):
		log.Info("node action rejected by a precondition or admission policy", zap.Error(err))
		return skip(verdict.Keep, verdict.Modified,
			"not applied, because the Node was modified or an admission policy rejected the request; will retry: %v", err)
	}
	log.Warn("node action failed", zap.Error(err))
	p.addError(err)
	return skip(verdict.Keep, verdict.Unconfirmed, "not applied: %v", err)
}

// wasApplied reads the Node to determine whether an ambiguous write succeeded.
func (p *run) wasApplied(ctx context.Context, action verdict.Verdict, prev *NodeView) bool {
	current, err := getNode(ctx, p.client, prev.Name, nil)
	if action == Prune { // a finalizer may retain the Node
		return kube.IsNotFound(err) || err == nil && (current.Deleted || current.UID != prev.UID)
	}
	return err == nil && current.UID == prev.UID && (current.ownTaintIndex() >= 0) == (action == Taint)
}

// deleteNode deletes a Node, with UID and resourceVersion preconditions.
func deleteNode(ctx context.Context, c *kube.Client, n *NodeView) error {
	ctx, cancel := context.WithTimeout(ctx, nodeWriteTimeout)
	defer cancel()
	return c.Delete(ctx, nodeRef(n.Name), types.UID(n.UID), n.ResourceVersion)
}
