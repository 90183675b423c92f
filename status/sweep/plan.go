package sweep

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
)

// Plan is a set of removals for a user to review. Execute removes nothing outside of it.
type Plan struct {
	// Reports has one element for each target, and lists all findings.
	Reports []status.TargetReport
	// Entries and Objects count the removals. Targets in Report mode contribute none.
	Entries, Objects int
	// OverLimit describes each resource or set of objects that exceeds maxStale, or whose removals agents hold.
	OverLimit []string
	// SkipOverLimit leaves those resources out of the plan. Set it before Add if nobody is going to review the plan.
	SkipOverLimit bool

	client  *kube.Client
	tracker *liveness.Tracker
	targets []plannedTarget
}

// plannedTarget holds the removals of one target. Add builds a new one for each attempt, so that a retry counts nothing
// twice.
type plannedTarget struct {
	status.Target
	skipOverLimit bool
	items         approvedItems
	size          int      // number of entries or objects
	overLimit     []string // this target's elements of Plan.OverLimit
}

// approvedItems maps the items that may be removed to the hash that they had in the plan.
type approvedItems map[itemKey][sha256.Size]byte

// NewPlan returns an empty plan. Executing the plan requires a running tracker (Tracker.Run). For a plan that is only
// displayed, Tracker.Load is enough.
func NewPlan(client *kube.Client, tracker *liveness.Tracker) *Plan {
	return &Plan{Reports: []status.TargetReport{}, client: client, tracker: tracker}
}

// Add evaluates a target and adds its stale items to the plan. It writes nothing. Failed requests are part of the
// target's report, so an error means that the target is invalid.
func (p *Plan) Add(ctx context.Context, target status.Target) error {
	r, err := NewReconciler(p.client, p.tracker, target, Options{AllFindings: true})
	if err != nil {
		return err
	}

	var planned plannedTarget // the removals that the latest attempt found
	attempt := func() status.TargetReport {
		planned = plannedTarget{Target: r.target, skipOverLimit: p.SkipOverLimit, items: approvedItems{}}
		return r.inspect(ctx, planned.addStaleItems)
	}
	var report status.TargetReport
	if p.lastTargetUnavailable() {
		// Retries did not help an earlier target, so the cause is probably not transient.
		report = attempt()
	} else {
		report = retryUnavailable(ctx, attempt)
	}

	if target.Objects != nil {
		p.Objects += planned.size
	} else {
		p.Entries += planned.size
	}
	p.Reports = append(p.Reports, report)
	p.OverLimit = append(p.OverLimit, planned.overLimit...)
	p.targets = append(p.targets, planned)
	return nil
}

// lastTargetUnavailable reports whether the most recently added target is in the state Unavailable.
func (p *Plan) lastTargetUnavailable() bool {
	return len(p.Reports) > 0 && p.Reports[len(p.Reports)-1].State == status.Unavailable
}

// addStaleItems plans the removal of one resource's stale items. It does nothing if the target is in Report mode.
func (t *plannedTarget) addStaleItems(r *run, stale []*item) {
	if t.Mode != status.Enforce || len(stale) == 0 {
		return
	}
	// An excess counts however old the deletions seem, because the agents that recorded them may have stopped since.
	cause := cmp.Or(r.maxStaleExcess(), r.wouldHold(stale))
	if cause != "" {
		ref := kube.Ref{Resource: t.Resource, Namespace: r.key.Namespace, Name: r.key.Name}
		t.overLimit = append(t.overLimit, fmt.Sprintf("%s: %s", ref, cause))
	}
	for _, it := range stale {
		if cause != "" && t.skipOverLimit {
			it.decision = verdict.Keep.Because(verdict.NotApproved, cause)
			continue
		}
		t.items[r.itemKeyOf(it)] = it.Hash
		t.size += it.Size()
	}
}

// retryUnavailable calls the pass function repeatedly while the result has the state Unavailable. It gives up when
// unavailableBackoff is exhausted or ctx is done. It returns the last result.
func retryUnavailable(ctx context.Context, pass func() status.TargetReport) status.TargetReport {
	backoff := unavailableBackoff
	for {
		report := pass()
		if report.State != status.Unavailable || backoff.Steps == 0 || sleep.For(ctx, backoff.Step()) != nil {
			return report
		}
	}
}

// Size returns the number of entries and objects that the plan removes.
func (p *Plan) Size() int { return p.Entries + p.Objects }

// filterApproved returns the stale items that are in the approved plan and have not changed since the approval. It
// marks the other items as NotApproved. If the Reconciler is not executing a plan, filterApproved returns all items.
func (r *run) filterApproved(stale []*item) []*item {
	if !r.onlyApproved {
		return stale
	}
	var approved []*item
	for _, it := range stale {
		hash, ok := r.approved[r.itemKeyOf(it)]
		switch {
		case !ok:
			it.decision = verdict.Keep.Because(verdict.NotApproved, "not part of the approved plan")
		case hash != it.Hash:
			it.decision = verdict.Keep.Because(verdict.NotApproved, "modified after the plan was created")
		default:
			approved = append(approved, it)
		}
	}
	return approved
}
