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

const (
	// maxStartConfirmationAge is how long one live read can be reused to start grace periods in other resources.
	maxStartConfirmationAge = 5 * time.Second
	// unlimitedBudget lets confirmAbsence take as long as it needs.
	unlimitedBudget time.Duration = 0
)

// itemKey identifies an item within a target.
type itemKey struct {
	resource types.NamespacedName
	id       string
}

func (r *run) itemKeyOf(it *item) itemKey { return itemKey{resource: r.key, id: it.ID} }

// removalCount records how often an item was removed without its node returning in between.
type removalCount struct {
	count int
	last  time.Time
}

// updateCandidates brings the key's candidates up to date with this read. A candidate tracks the grace period of one
// stale item. updateCandidates:
//   - creates a candidate for each newly stale item;
//   - discards the candidate of an item that is no longer stale;
//   - cancels the grace period if the item was modified, or if the node may have existed since the last reconcile.
func (r *run) updateCandidates(stale []*item) {
	// An item that is stale at the first evaluation may have become stale while another agent owned the key.
	// applyHold uses this to continue a maxStale hold that the other agent started.
	isFirstEvaluation := !r.state.evaluated
	previous := r.state.candidates
	current := make(map[string]*candidate, len(stale))
	for _, it := range stale {
		c := previous[it.ID]
		if c == nil {
			c = &candidate{inherited: isFirstEvaluation}
		}
		current[it.ID] = c
	}

	for _, it := range r.snapshot.items {
		// An item that cannot be classified, for example because the watch is down, keeps its candidate.
		if c := previous[it.ID]; c != nil && it.decision.Reason == verdict.Unconfirmed {
			current[it.ID] = c
		}
		it.candidate = current[it.ID]
		if it.candidate != nil {
			it.candidate.observe(it.Hash, it.observation.Epoch)
		}
	}

	r.state.candidates = current
	if !r.result.Report.State.Failed() {
		r.state.evaluated = true
	}
}

// applyHold delays the removal of the stale items by HoldDuration if their share exceeds the target's maxStale. During
// this hold, the report has the state TooManyStale. A started hold continues even if the share drops.
func (r *run) applyHold(stale []*item) {
	now := r.now()
	staleCount, liveCount := r.snapshot.stale, r.snapshot.live
	// A hold would add nothing to a grace period that is at least as long.
	holdAddsDelay := r.target.GracePeriod < HoldDuration
	exceeded := len(stale) > 0 && holdAddsDelay && exceedsMaxStale(&r.target, staleCount, liveCount)

	anyHeld := false
	for _, it := range stale {
		if exceeded || r.hasActiveHold(it, now) {
			r.updateHoldEnd(it, now)
			anyHeld = anyHeld || now.Before(it.candidate.holdEnd)
		}
	}

	// In Report mode, nothing is removed when the hold expires, so the state lasts as long as the limit is exceeded.
	if anyHeld || (exceeded && r.target.Mode != status.Enforce) {
		r.result.Report.AddMessage(status.TooManyStale, fmt.Sprintf(
			"%d of %d %s are stale and exceeded maxStale: %d%%, so removals are held for %s; if the nodes are gone for good, approve their removal with the sweep command",
			staleCount, staleCount+liveCount, r.target.Kind(), r.target.MaxStale, HoldDuration))
	}
}

// hasActiveHold reports whether the item has an unexpired maxStale hold, started either by this Reconciler or by the
// agent that owned the key before.
func (r *run) hasActiveHold(it *item, now time.Time) bool {
	if now.Before(it.candidate.holdEnd) {
		return true
	}
	// The History records holds by node, and does not say which resource exceeded maxStale. An inherited item therefore
	// continues any hold of its node, unless the target has no maxStale limit. An item is inherited if it was already
	// stale when this Reconciler first read the key.
	mayInheritHold := it.candidate.inherited && r.target.MaxStale < unlimitedMaxStale
	return mayInheritHold && r.opts.History.isHeld(it.Node, now)
}

// updateHoldEnd starts or continues the maxStale hold of an item, and records the hold in the History. The hold counts
// from the earliest start that the item or the History has recorded since the node was last seen. If neither has such a
// start, the hold starts now.
func (r *run) updateHoldEnd(it *item, now time.Time) {
	start := now
	if previousEnd := it.candidate.holdEnd; !previousEnd.IsZero() {
		previousStart := previousEnd.Add(-HoldDuration)
		if previousStart.After(it.observation.LastSeen) {
			start = previousStart
		}
	}
	earliestStart := r.opts.History.recordHold(it.Node, start, now)
	it.candidate.holdEnd = earliestStart.Add(HoldDuration)
}

// startGracePeriods starts the grace period of each stale item that has none running. In Enforce mode, a live read must
// first confirm that the item's node is absent.
func (r *run) startGracePeriods(ctx context.Context, stale []*item) {
	pending := slices.DeleteFunc(slices.Clone(stale), func(it *item) bool { return it.candidate.started() })
	if r.target.Mode == status.Enforce {
		pending, _ = r.confirmAbsence(ctx, pending, maxStartConfirmationAge, unlimitedBudget)
	}
	now := r.now()
	for _, it := range pending {
		it.candidate.start = now
		it.candidate.gracePeriod = gracePeriodAfter(r.target.GracePeriod, r.recentRemovals(it))
	}
}

// confirmAbsence asks the API server whether the nodes of the items are absent. It returns the items whose nodes are
// confirmed absent, and the results by node name. Every other item gets a decision that explains why it is not
// confirmed.
//
// confirmAbsence reuses confirmations that are less than maxAge old. If the budget is positive, no further check starts
// after that much time.
func (r *run) confirmAbsence(
	ctx context.Context, items []*item, maxAge, budget time.Duration,
) ([]*item, map[string]liveness.Confirmation) {
	// Nodes that failed before come last, so that they cannot starve the others.
	sortByLastFailure(items)
	confirmNodes := r.tracker.Confirm
	if r.onlyApproved {
		// ConfirmMany may list all Nodes, which pays off only for the large batches of a plan.
		confirmNodes = r.tracker.ConfirmMany
	}
	results := confirmNodes(ctx, uniqueNodes(items), maxAge, budget)

	var confirmed []*item
	for _, it := range items {
		result, checked := results[it.Node]
		switch {
		case !checked:
			it.decision = batchFull // the budget ran out, or ctx is done
		case result.Err != nil:
			r.recordFailedConfirmation(it, result)
		default:
			confirmed = append(confirmed, it)
		}
	}
	return confirmed, results
}

// recordFailedConfirmation updates an item whose live read failed or found the node. If the cache has learned of the
// node in the meantime, the item is simply live. Otherwise, it is kept as Unconfirmed, and the error is reported.
func (r *run) recordFailedConfirmation(it *item, result liveness.Confirmation) {
	r.evaluate(it)
	if !it.observation.Exists() {
		it.decision = unconfirmed(result.Err)
		r.addError(result.Err)
	}
	requestWasSent := !result.Time.IsZero()
	if requestWasSent {
		it.candidate.lastFailure = result.Time
	}
}

// uniqueNodes returns the node names of the items, in order and without duplicates.
func uniqueNodes(items []*item) []string {
	var nodes []string
	seen := sets.New[string]()
	for _, it := range items {
		if !seen.Has(it.Node) {
			seen.Insert(it.Node)
			nodes = append(nodes, it.Node)
		}
	}
	return nodes
}

// sortByLastFailure orders items that have never failed first, and the most recently failed last.
func sortByLastFailure(items []*item) {
	slices.SortStableFunc(items, func(a, b *item) int { return a.candidate.lastFailure.Compare(b.candidate.lastFailure) })
}

// filterExpired returns the stale items whose grace period and maxStale hold have both expired. An item that still has
// time left is marked as waiting. filterExpired requests a reconcile for the end of the shortest wait.
func (r *run) filterExpired(stale []*item) []*item {
	var expired []*item
	for _, it := range stale {
		if !it.candidate.started() {
			continue // the absence of the node was not confirmed, and the decision already explains why
		}
		decision, remaining := it.candidate.remainingWait(r.now())
		if remaining > 0 {
			it.decision = decision
			r.result.requeueAfter(remaining)
			continue
		}
		expired = append(expired, it)
	}
	return expired
}

// recentRemovals returns how many times in a row the item was removed and then recreated. The count restarts at zero if
// the node has existed since the last removal, or if the item did not become stale again within maxGracePeriod.
func (r *run) recentRemovals(it *item) int {
	value, ok := r.removals.Get(r.itemKeyOf(it))
	if !ok {
		return 0
	}
	removals := value.(removalCount)
	nodeReturned := it.observation.LastSeen.After(removals.last)
	removedLongAgo := it.candidate.start.Sub(removals.last) >= maxGracePeriod
	if nodeReturned || removedLongAgo {
		return 0
	}
	return removals.count
}
