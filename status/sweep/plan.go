package sweep

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// Plan is a set of removals for a user to review. Execute removes nothing outside of it.
type Plan struct {
	// Reports has one element for each target, and lists all findings unless OmitLive is set.
	Reports []status.TargetReport
	// Tally counts the removals. Targets in Report mode contribute none.
	Tally status.Tally
	// OverLimit describes each resource or set of objects that exceeds maxStale, or whose removals agents hold. Those of one
	// target are sorted by their share of stale items, highest first.
	OverLimit []OverLimit
	// SkipOverLimit leaves those out, for a plan that nobody is going to review. Set it before Add.
	SkipOverLimit bool
	// OmitLive makes the reports only count the live items, which saves most of their memory. Execute still lists those of a node
	// that has returned since the plan. Set it before Add.
	OmitLive bool

	client  *kube.Client
	tracker *liveness.Tracker
	targets []plannedTarget
}

// OverLimit says why the removals from one resource or set of objects need a review.
type OverLimit struct {
	Target string // name of the target
	IsLock bool   // the target is a lock
	Kind   HoldKind
	// Message names the resource and the cause. It can be the same for several targets.
	Message string

	staleShare float64 // from 0 to 1
}

type plannedTarget struct {
	status.Target
	items approvedItems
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
	r, err := NewReconciler(p.client, p.tracker, target, Options{AllFindings: true, OmitLive: func(string) bool { return p.OmitLive }})
	if err != nil {
		return err
	}

	var (
		approved  approvedItems
		size      int
		overLimit []OverLimit
	)
	addStaleItems := func(r *run, stale []*item) {
		if r.target.Mode != status.Enforce {
			return
		}
		cause, kind := r.overLimit(stale)
		if cause != "" {
			message := fmt.Sprintf("%s: %s", r.ref(), cause)
			share := float64(r.snapshot.stale) / float64(r.snapshot.stale+r.snapshot.live)
			overLimit = append(overLimit, OverLimit{Target: target.Name, IsLock: target.Lock, Kind: kind, Message: message, staleShare: share})
		}
		for _, it := range stale {
			if cause != "" && p.SkipOverLimit {
				it.decision = verdict.Keep.Because(verdict.NotApproved, cause)
				continue
			}
			approved[itemKey{r.key, it.ID}] = it.Hash
			size += it.Size()
		}
	}
	attempt := func() status.TargetReport {
		approved, size, overLimit = approvedItems{}, 0, nil
		return r.inspectEachKey(ctx, addStaleItems)
	}

	if n := len(p.Reports); n > 0 && p.Reports[n-1].State == status.Unavailable {
		// Retries did not help the previous target, so the cause is probably not transient.
		p.Reports = append(p.Reports, attempt())
	} else {
		p.Reports = append(p.Reports, retryUnavailable(ctx, attempt))
	}
	p.Tally.Add(size, target.Objects != nil)
	slices.SortFunc(overLimit, func(a, b OverLimit) int {
		return cmp.Or(cmp.Compare(b.staleShare, a.staleShare), cmp.Compare(a.Message, b.Message))
	})
	p.OverLimit = append(p.OverLimit, overLimit...)
	p.targets = append(p.targets, plannedTarget{Target: r.target, items: approved})
	return nil
}

func (r *run) ref() kube.Ref {
	return kube.Ref{Resource: r.target.Resource, Namespace: r.key.Namespace, Name: r.key.Name}
}

// retryUnavailable repeats pass while its result is Unavailable, and returns the last result.
func retryUnavailable(ctx context.Context, pass func() status.TargetReport) status.TargetReport {
	backoff := unavailableBackoff
	for {
		report := pass()
		if report.State != status.Unavailable || backoff.Steps == 0 || sleep.For(ctx, backoff.Step()) != nil {
			return report
		}
	}
}

// filterApproved drops the items that are not in the plan being executed, or have changed since, and marks them.
func (r *run) filterApproved(stale []*item) []*item {
	if !r.onlyApproved {
		return stale
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var approved []*item
	for _, it := range stale {
		hash, ok := r.approved[itemKey{r.key, it.ID}]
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
