package sweep

import (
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

// updateCandidates updates the grace period state (the candidate) that is stored for each item between reconciles. It
// creates the state for newly stale items, and discards it for items that are no longer stale. If an item cannot be
// classified, for example because the watch is down, its state is preserved.
func (r *run) updateCandidates(stale []*item) {
	// Until the key has been evaluated successfully, a stale item may have become stale under a previous owner.
	// applyHold uses this to continue a maxStale delay that the previous owner started.
	isFirstEvaluation := !r.state.observed
	candidates := make(map[string]*candidate, len(stale))
	for _, it := range stale {
		c := r.state.candidates[it.ID]
		if c == nil {
			c = &candidate{inherited: isFirstEvaluation}
		}
		candidates[it.ID] = c
	}
	for _, it := range r.snapshot.items {
		if c := r.state.candidates[it.ID]; c != nil && it.decision.Reason == verdict.Unconfirmed {
			candidates[it.ID] = c
		}
		it.candidate = candidates[it.ID]
		if it.candidate != nil {
			it.candidate.observe(it.Hash, it.observation.Epoch)
		}
	}
	r.state.candidates = candidates
	if !r.result.Report.State.Failed() {
		r.state.observed = true
	}
}

// applyHold delays the removal of the stale items by HoldDuration if they exceed maxStale. Once started, a hold
// continues even if the share of stale items drops.
func (r *run) applyHold(stale []*item) {
	s := r.snapshot
	now := r.now()
	exceeded := len(stale) > 0 && exceedsMaxStale(&r.target, s.stale, s.live) && r.target.GracePeriod < HoldDuration
	anyDelayed := false
	for _, it := range stale {
		c := it.candidate
		// History does not record which resource exceeded maxStale, so a new owner assumes that this one did.
		inheritsHold := c.inherited && r.target.MaxStale < 100 && r.opts.History.isHeld(&r.target, it.Node, now)
		if exceeded || now.Before(c.holdEnd) || inheritsHold {
			holdStart := now
			// Keep the start of an earlier hold, unless the node has been seen since then.
			previousStart := c.holdEnd.Add(-HoldDuration)
			if !c.holdEnd.IsZero() && previousStart.After(it.observation.LastSeen) {
				holdStart = previousStart
			}
			c.holdEnd = r.opts.History.recordHold(&r.target, it.Node, holdStart, now).Add(HoldDuration)
			anyDelayed = anyDelayed || now.Before(c.holdEnd)
		}
	}
	if anyDelayed || (exceeded && r.target.Mode != status.Enforce) {
		r.result.Report.AddMessage(status.TooManyStale, fmt.Sprintf(
			"%d of %d %s are stale and exceeded maxStale: %d%%, so removals are held for %s; if the nodes are gone for good, approve their removal with the sweep command",
			s.stale, s.stale+s.live, r.target.Kind(), r.target.MaxStale, HoldDuration))
	}
}

// startGracePeriods starts the grace period of each stale item that has none running. In Enforce mode, a live read must
// first confirm that the item's node is absent.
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

// confirm checks with live reads that the nodes of the items are absent. It returns the items for which that is the
// case, and the results by node name. For each of the other items, it updates the decision to explain why not.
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
		result, ok := results[it.Node]
		switch {
		case !ok:
			it.decision = batchFull
		case result.Err == nil:
			confirmed = append(confirmed, it)
		default:
			r.evaluate(it) // the live read may have found the node
			if !it.observation.Exists() {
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
