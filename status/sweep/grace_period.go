package sweep

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
)

// maxStartConfirmationAge is how long one live read can start grace periods in different resources.
const maxStartConfirmationAge = 5 * time.Second

// itemKey identifies an item within a target.
type itemKey struct {
	resource types.NamespacedName
	id       string
}

// removalCount records how often an item was removed without its node returning in between.
type removalCount struct {
	count int
	last  time.Time
}

// updateCandidates starts or continues tracking each stale item, and stops tracking the rest. An item that cannot be
// confirmed because the watch is down keeps its candidate.
func (r *run) updateCandidates(stale []*item) {
	candidates := make(map[string]*candidate, len(stale))
	for _, it := range stale {
		candidates[it.ID] = cmp.Or(r.state.candidates[it.ID], &candidate{inherited: !r.state.observed})
	}
	for _, it := range r.snapshot.items {
		if c := r.state.candidates[it.ID]; c != nil && it.decision.Reason == verdict.Unconfirmed {
			candidates[it.ID] = c
		}
		if it.candidate = candidates[it.ID]; it.candidate != nil {
			it.candidate.observe(it.Hash, it.observation.Epoch)
		}
	}
	r.state.candidates = candidates
	r.state.observed = r.state.observed || !r.result.Report.State.Failed()
}

// applyHold delays the removal of the stale items by HoldDuration if they exceed maxStale. Once started, a hold
// continues even if the share of stale items drops.
func (r *run) applyHold(stale []*item) {
	s, now := r.snapshot, r.now()
	exceeded := len(stale) > 0 && exceedsMaxStale(&r.target, s.stale, s.live) && r.target.GracePeriod < HoldDuration
	held := false
	for _, it := range stale {
		c := it.candidate
		// History does not record which resource exceeded maxStale, so a new owner assumes that this one did.
		inheritsHold := c.inherited && r.target.MaxStale < 100 && r.opts.History.isHeld(&r.target, it.Node, now)
		if exceeded || now.Before(c.holdEnd) || inheritsHold {
			holdStart := now
			if start := c.holdEnd.Add(-HoldDuration); !c.holdEnd.IsZero() && start.After(it.observation.LastSeen) {
				holdStart = start
			}
			c.holdEnd = r.opts.History.recordHold(&r.target, it.Node, holdStart, now).Add(HoldDuration)
			held = held || now.Before(c.holdEnd)
		}
	}
	if held || exceeded && r.target.Mode != status.Enforce {
		r.result.Report.AddMessage(status.TooManyStale, fmt.Sprintf(
			"%d of %d %s are stale and exceeded maxStale: %d%%, so removals are held for %s; if the nodes are gone for good, approve their removal with the sweep command",
			s.stale, s.stale+s.live, r.target.Kind(), r.target.MaxStale, HoldDuration))
	}
}

// startGracePeriods starts the grace period of each new candidate whose absence a live read confirms.
func (r *run) startGracePeriods(ctx context.Context, stale []*item) {
	pending := slices.DeleteFunc(slices.Clone(stale), func(it *item) bool { return !it.candidate.start.IsZero() })
	if r.target.Mode == status.Enforce {
		pending, _ = r.confirm(ctx, pending, maxStartConfirmationAge, 0)
	}
	now := r.now()
	for _, it := range pending {
		it.candidate.start = now
		it.candidate.gracePeriod = gracePeriodAfter(r.target.GracePeriod, r.recentRemovals(it))
	}
}

// confirm performs live reads and returns the items that are confirmed to be stale. It updates the other decisions.
func (r *run) confirm(ctx context.Context, items []*item, maxAge, budget time.Duration) ([]*item, map[string]liveness.Confirmation) {
	// Nodes that failed before come last, so that they cannot starve the others.
	sortByLastFailure(items)
	var nodes []string
	seen := sets.New[string]()
	for _, it := range items {
		if !seen.Has(it.Node) {
			seen.Insert(it.Node)
			nodes = append(nodes, it.Node)
		}
	}
	confirmNodes := r.source.Confirm
	if r.onlyApproved { // the batches of an agent are too small to justify a list
		confirmNodes = r.source.ConfirmMany
	}
	results := confirmNodes(ctx, nodes, maxAge, budget)

	var confirmed []*item
	for _, it := range items {
		switch result, ok := results[it.Node]; {
		case !ok:
			it.decision = batchFull
		case result.Err == nil:
			confirmed = append(confirmed, it)
		default:
			if r.evaluate(it); !it.observation.Exists() {
				it.decision = unconfirmed(result.Err)
				r.addError(result.Err)
			}
			if !result.Time.IsZero() {
				it.candidate.lastFailure = result.Time
			}
		}
	}
	return confirmed, results
}

// sortByLastFailure orders items that have never failed first, and the most recently failed last.
func sortByLastFailure(items []*item) {
	slices.SortStableFunc(items, func(a, b *item) int { return a.candidate.lastFailure.Compare(b.candidate.lastFailure) })
}

// filterExpired returns the items that have waited long enough, and requeues the key for the others.
func (r *run) filterExpired(stale []*item) []*item {
	var expired []*item
	for _, it := range stale {
		if it.candidate.start.IsZero() {
			continue
		}
		if decision, remaining := it.candidate.check(r.now()); remaining > 0 {
			it.decision = decision
			r.result.requeueAfter(remaining)
		} else {
			expired = append(expired, it)
		}
	}
	return expired
}

// recentRemovals returns how often the item was removed and recreated since its node was last seen.
func (r *run) recentRemovals(it *item) int {
	value, _ := r.removals.Get(itemKey{r.key, it.ID})
	removals, _ := value.(removalCount)
	if it.observation.LastSeen.After(removals.last) || it.candidate.start.Sub(removals.last) >= maxGracePeriod {
		return 0
	}
	return removals.count
}
