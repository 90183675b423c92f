package sweep

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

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
	// OverLimit describes each resource or set of objects whose stale share exceeds the target's MaxStale. Execute does
	// not enforce that limit.
	OverLimit []string

	client  *kube.Client
	tracker *liveness.Tracker
	targets []plannedTarget
}

// plannedTarget holds the removals of one target. Add builds a new one for each attempt, so that a retry counts nothing
// twice.
type plannedTarget struct {
	status.Target
	items     approvedItems
	size      int      // number of entries or objects
	overLimit []string // this target's elements of Plan.OverLimit
}

// approvedItems maps the items that may be removed to the hash that they had in the plan.
type approvedItems map[itemKey][sha256.Size]byte

// NewPlan returns an empty plan. The tracker must be running, or loaded if the plan will not be executed.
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
	var planned plannedTarget
	attempt := func() Result {
		planned = plannedTarget{Target: r.target, items: approvedItems{}}
		return r.inspect(ctx, planned.addStaleItems)
	}
	// If the last target failed despite retries, the cause is probably not transient.
	var result Result
	if n := len(p.Reports); n > 0 && p.Reports[n-1].State == status.Unavailable {
		result = attempt()
	} else {
		result = retryUnavailable(ctx, attempt)
	}
	if target.Objects != nil {
		p.Objects += planned.size
	} else {
		p.Entries += planned.size
	}
	p.Reports = append(p.Reports, result.Report)
	p.OverLimit = append(p.OverLimit, planned.overLimit...)
	p.targets = append(p.targets, planned)
	return nil
}

// addStaleItems plans the removal of one resource's stale items, unless the target is in Report mode. If they
// exceed maxStale, it also records the resource in overLimit.
func (t *plannedTarget) addStaleItems(r *run, stale []*item) {
	if t.Mode != status.Enforce {
		return
	}
	for _, it := range stale {
		t.items[itemKey{r.key, it.ID}] = it.Hash
		t.size += it.Size
	}
	if s := r.snapshot; exceedsMaxStale(&t.Target, s.stale, s.live) {
		ref := kube.Ref{Resource: t.Resource, Namespace: r.key.Namespace, Name: r.key.Name}
		t.overLimit = append(t.overLimit, fmt.Sprintf("%s: %d of %d %s are stale, which exceeds maxStale: %d%%", ref, s.stale, s.stale+s.live, t.Kind(), t.MaxStale))
	}
}

// retryUnavailable repeats a pass with unavailableBackoff while the target is Unavailable, and returns the last result.
func retryUnavailable(ctx context.Context, pass func() Result) Result {
	backoff := unavailableBackoff
	for {
		result := pass()
		if result.Report.State != status.Unavailable || backoff.Steps == 0 {
			return result
		}
		if err := kube.Sleep(ctx, backoff.Step()); err != nil {
			return result
		}
	}
}

// Size returns the number of entries and objects that the plan removes.
func (p *Plan) Size() int { return p.Entries + p.Objects }

// filterApproved drops the stale items that the user has not approved in their current form.
func (r *run) filterApproved(stale []*item) []*item {
	if !r.onlyApproved {
		return stale
	}
	return slices.DeleteFunc(stale, func(it *item) bool {
		switch hash, ok := r.approved[itemKey{r.key, it.ID}]; {
		case !ok:
			it.decision = verdict.Keep.Because(verdict.NotApproved, "not part of the approved plan")
		case hash != it.Hash:
			it.decision = verdict.Keep.Because(verdict.NotApproved, "modified after the plan was created")
		default:
			return false
		}
		return true
	})
}
