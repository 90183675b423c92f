package sweep

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/objects"
)

const (
	// writeWindow is the maximum time from the start of the oldest confirming GET of a Node to the completion of a write.
	// The GETs may take half of it.
	writeWindow = 2 * liveness.MaxConfirmTime
	// minWriteTime is how much of writeWindow must remain for a write to be attempted. With less, it would often time out.
	minWriteTime = 500 * time.Millisecond
	// maxLargeBatchBytes limits the entries of a batch that exceeds status.BaseBatchSize. Its patch then stays below the 1 MiB
	// that many gateways allow.
	maxLargeBatchBytes = 128 << 10
)

// selectBatch chooses the items to remove in this reconcile. A batch is limited both in items and in entries, because
// one item can consist of many entries. Each write of a shared resource rewrites all of it, so small entries go in large batches.
func (r *run) selectBatch(expired []*item) []*item {
	maxItems := min(r.target.MaxRemovals, liveness.MaxConfirmNames)
	if r.target.Objects != nil || r.state.hasLargeBatchFailed {
		maxItems = min(maxItems, status.BaseBatchSize)
	}
	if r.now().Before(r.state.nextBatch) {
		maxItems = 0
	}
	entriesLeft, bytesLeft := status.MaxRemovalsLimit, maxLargeBatchBytes

	// Items that failed before come last, so that they cannot starve the others.
	slices.SortStableFunc(expired, func(a, b *item) int { return a.candidate.lastFailure.Compare(b.candidate.lastFailure) })
	var batch []*item
	for _, it := range expired {
		switch {
		case it.Size() > status.MaxRemovalsLimit:
			err := status.Errorf(status.Invalid, "%s has %d entries of %s, more than one write can remove; remove them by hand",
				cache.ObjectName(r.key), it.Size(), it.Node)
			it.decision = verdict.Keep.Because(verdict.Unconfirmed, err.Error())
			r.addError(err)
		case len(batch) == maxItems || it.Size() > entriesLeft || len(batch) >= status.BaseBatchSize && it.Bytes > bytesLeft:
			it.decision = deferral
		default:
			batch = append(batch, it)
			entriesLeft, bytesLeft = entriesLeft-it.Size(), bytesLeft-it.Bytes
		}
	}
	return batch
}

// checkHistory reports whether the removal of the items could be recorded. If not, that is the error of the target. It also checks
// without items, because ClearNodes and node recovery do not wait for the history, and would otherwise lose their records unnoticed.
func (r *run) checkHistory(ctx context.Context, items []*item) bool {
	if r.opts.Undo.History == nil {
		return true
	}
	err := r.opts.Undo.History.Check(ctx)
	if err == nil {
		return true
	}
	err = fmt.Errorf("sweeps remove nothing, because the history cannot be saved: %w", err)
	r.addError(err)
	for _, it := range items {
		it.decision = verdict.Keep.Because(verdict.Unconfirmed, err.Error())
	}
	return false
}

// removeBatch backs up the selected items if they are objects, confirms that their Nodes are gone, and removes them. The backup
// comes first, because it can take longer than a confirmation lasts.
func (r *run) removeBatch(ctx context.Context, selected, expired []*item) {
	outcomes := map[string]verdict.Decision{}
	var err error
	if store, hasObjects := r.store.(*objects.Store); hasObjects {
		items := make([]*status.Item, len(selected))
		for i, it := range selected {
			items[i] = it.Item
		}
		items, outcomes, err = store.BackUp(ctx, items)
		selected = slices.DeleteFunc(selected, func(it *item) bool { return !slices.Contains(items, it.Item) })
	}

	var batch status.Batch
	if len(selected) > 0 {
		batch = r.confirmBatch(ctx, selected)
	}
	if len(batch.Items) > 0 {
		removals, removeErr := r.store.Remove(ctx, batch)
		if removeErr != nil && len(batch.Items) > status.BaseBatchSize {
			// A gateway, a webhook or the deadline may allow only less. Any other error recurs with the next batch.
			r.state.hasLargeBatchFailed, removeErr = true, nil
		}
		maps.Copy(outcomes, removals)
		err = cmp.Or(err, removeErr)
	}
	if len(batch.Items) > 0 || len(outcomes) > 0 {
		r.recordOutcomes(expired, outcomes, err)
	}
}

// confirmBatch checks the items against the API server. It returns a batch of those that are confirmed and still stale,
// which the store may write only within writeWindow of that check.
//
// A node registers before it writes anything, so any list that starts after an item was last seen to change has its Node.
func (r *run) confirmBatch(ctx context.Context, items []*item) status.Batch {
	var graceStart time.Time
	names := make([]string, len(items))
	for i, it := range items {
		graceStart = latest(graceStart, it.candidate.start)
		names[i] = it.Node
	}
	confirmed, err := r.tracker.Confirm(ctx, graceStart, names...)
	r.addError(err)

	batch := status.Batch{
		Reason: verdict.NodeNotFound,
		TimeLeft: func(it *status.Item) time.Duration {
			timeLeft := deadline.Of(writeWindow) - r.now().Sub(confirmed.Time)
			if timeLeft < minWriteTime || !r.isStillStale(it) {
				return 0
			}
			return timeLeft
		},
	}
	for i, it := range items {
		switch {
		case err != nil:
			it.decision = unconfirmed(err)
		case !confirmed.Absent.Has(it.Node):
			it.decision = deferral
			if i < status.BaseBatchSize { // the others may have had no GET, so they keep their place
				it.candidate.lastFailure = r.now()
			}
		case r.isStillStale(it.Item):
			batch.Items = append(batch.Items, it.Item)
		default:
			it.decision = deferral // the next reconcile finds out what has changed
		}
	}
	return batch
}

// isStillStale reports whether the cache is current, and has shown no sign of the node since the grace period started.
func (r *run) isStillStale(it *status.Item) bool {
	o := r.tracker.Lookup(it.Node)
	class, _ := classify(&r.target, it, o, r.tracker.Now())
	return class == v1alpha1.Stale && o.Epoch <= r.state.candidates[it.ID].epoch
}

// recordOutcomes updates the items with the results of Store.Remove, and sets the earliest time of the next batch.
// expired holds all items whose grace period has expired, whether or not they were in the batch.
func (r *run) recordOutcomes(expired []*item, outcomes map[string]verdict.Decision, err error) {
	r.addError(err)
	r.hasOutcomes = len(outcomes) > 0
	batchFailed := err != nil && !r.hasOutcomes

	now := r.now()
	for _, it := range expired {
		outcome, hasOutcome := outcomes[it.ID]
		switch {
		case outcome.Verdict == verdict.Remove:
			it.removed = true
			key := itemKey{r.key, it.ID}
			r.removals.Add(key, removalCount{count: r.recentRemovals(it) + 1, last: now})
			delete(r.state.candidates, it.ID)
			r.mu.Lock()
			delete(r.approved, key) // an approval covers only one removal
			r.mu.Unlock()
		case hasOutcome:
			// The store tried this item, but did not remove it.
			it.decision = outcome
			it.candidate.lastFailure = now
		case it.decision.Verdict != verdict.Remove:
			// The item was not in the batch, and its decision already explains why.
		case batchFailed:
			// The write failed as a whole. Recording that moves the item behind the others in the next batch.
			it.candidate.lastFailure = now
		default:
			// The store skipped the item or lost a race with another writer, so a later batch retries it.
			it.decision = deferral
		}
	}

	// Report batches that repeatedly have no effect, because no error would reveal them.
	if r.hasOutcomes || err != nil {
		r.state.retries = 0
	} else {
		r.state.retries++
	}
	if r.state.retries >= maxRetries {
		r.addError(fmt.Errorf("%d or more writes in a row lost a race with another writer or took too long", maxRetries))
	}

	// The batches of an approved plan are not paced, because the user has already reviewed the items.
	if !r.onlyApproved {
		// A partial batch incurs a proportional delay, which keeps the average rate at MaxRemovals per BatchInterval.
		delay := BatchInterval * time.Duration(len(outcomes)) / time.Duration(r.target.MaxRemovals)
		r.state.nextBatch = now.Add(delay)
	}
}

// scheduleNextBatch requests another reconcile if work remains after this batch.
func (r *run) scheduleNextBatch(expired []*item) {
	var removed, deferred, untried, changed bool
	for _, it := range expired {
		switch {
		case it.removed:
			removed = true
		case it.decision.Reason == verdict.Deferred:
			deferred = true
			untried = untried || it.candidate.lastFailure.IsZero()
		case it.decision.Reason != verdict.Unconfirmed && it.decision.Verdict != verdict.Remove:
			changed = true // it was modified or deleted after it was read
		}
	}
	if !deferred {
		// Nothing is left to retry, for example because another agent removed the items.
		r.state.retries, r.state.hasLargeBatchFailed = 0, false
	}
	untilNextBatch := r.state.nextBatch.Sub(r.now())

	// After a failure, retries are normally left to the caller's backoff. But batches continue as long as they reach
	// individual items, so that a few failing items do not delay the items that were never tried.
	hasNextBatch := deferred && !r.report.State.Failed()
	continuesAfterFailure := untried && (r.hasOutcomes || untilNextBatch > 0)
	if hasNextBatch || continuesAfterFailure || changed {
		r.requeue(max(untilNextBatch, retryDelay))
	} else if removed && r.snapshot.omitted.Stale > 0 {
		r.requeue(retryDelay) // there is now room in memory for stale items that the read could only count
	}
}
