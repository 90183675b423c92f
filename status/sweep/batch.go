package sweep

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// writeWindow is the maximum time from the final live read to the completion of a write.
	writeWindow = 6 * time.Second
	// minWriteTime is how much of writeWindow must remain for a write to be attempted. With less, it would often time out.
	minWriteTime = 500 * time.Millisecond
	// maxFinalConfirmationAge is how long the result of a live read can be reused as the final check before a write.
	maxFinalConfirmationAge = time.Second
	// confirmBudget is how long a batch keeps starting live reads. Together with maxFinalConfirmationAge and
	// kube.CheckTimeout, it normally leaves at least 1s of writeWindow. Otherwise, timeLeftToWrite may prevent the write.
	confirmBudget = 2 * time.Second
	// objectBatchDuration is how much of writeWindow a batch of objects may take at the target's delete rate.
	objectBatchDuration = 3 * time.Second
	// maxBacklogAge is how long one list of objects is used for successive batches. Preconditions make that safe.
	maxBacklogAge = 5 * time.Minute
)

// selectBatch chooses the items to remove in this reconcile from the items whose grace period has expired. A batch is
// limited both in items and in entries, because one item can consist of many entries. An item that does not fit is
// marked as deferred (batchFull). An item that is too large for any batch is kept and reported as an error.
func (r *run) selectBatch(expired []*item) []*item {
	maxItems := r.maxBatchItems()
	entriesLeft := status.MaxRemovalsLimit

	// Items that failed before come last, so that they cannot starve the others.
	sortByLastFailure(expired)
	var batch []*item
	for _, it := range expired {
		switch {
		case it.Size > status.MaxRemovalsLimit:
			err := status.Errorf(status.Invalid, "%s has %d entries of %s, more than one write can remove; remove them by hand",
				r.key, it.Size, it.Node)
			it.decision = verdict.Keep.Because(verdict.Unconfirmed, err.Error())
			r.addError(err)
		case len(batch) == maxItems || it.Size > entriesLeft:
			it.decision = batchFull
		default:
			batch = append(batch, it)
			entriesLeft -= it.Size
		}
	}
	return batch
}

// maxBatchItems returns how many items may be removed now: none until the next batch is due, and then up to MaxRemovals.
// Objects are deleted one at a time at a limited rate, so a batch of objects must also fit in objectBatchDuration.
func (r *run) maxBatchItems() int {
	if r.now().Before(r.state.nextBatch) {
		return 0
	}
	if r.target.Objects == nil {
		return r.target.MaxRemovals // a single patch removes all entries of a batch, so no delete rate applies
	}
	deletesPerSecond := cmp.Or(r.target.Objects.DeletesPerSecond, status.DefaultDeletesPerSecond)
	return min(r.target.MaxRemovals, deletesPerSecond*int(objectBatchDuration.Seconds()))
}

// confirmBatch asks the API server once more whether the nodes of the items are absent. It returns a batch of the items
// whose nodes are confirmed absent. The batch allows the store to write only within writeWindow of the confirmation.
func (r *run) confirmBatch(ctx context.Context, items []*item) status.Batch {
	confirmed, confirmations := r.confirmAbsence(ctx, items, maxFinalConfirmationAge, deadline.Of(confirmBudget))
	batch := status.Batch{
		TimeLeft: func(it *status.Item) time.Duration {
			return r.timeLeftToWrite(it, confirmations[it.Node].Time)
		},
	}
	for _, it := range confirmed {
		batch.Items = append(batch.Items, it.Item)
		batch.Reason = it.decision.Reason // the same for all stale items of a target
	}
	return batch
}

// timeLeftToWrite returns how much time remains to complete the removal of an item. The removal must complete within
// writeWindow of confirmedAt, when the API server confirmed the absence of the item's node. A result of zero forbids
// the write. The result is zero if:
//   - so little time remains that the write would probably time out;
//   - the watch is failing; or
//   - the node may have returned.
func (r *run) timeLeftToWrite(it *status.Item, confirmedAt time.Time) time.Duration {
	timeLeft := deadline.Of(writeWindow) - r.now().Sub(confirmedAt)
	observation := r.tracker.Lookup(it.Node)
	if timeLeft < minWriteTime || observation.Err != nil {
		return 0
	}
	// The epoch increases whenever the node may have existed.
	if observation.Epoch > r.state.candidates[it.ID].epoch {
		return 0
	}
	return timeLeft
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
			r.markRemoved(it, now)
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
			it.decision = batchFull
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

// markRemoved records that an item was removed, and discards the item's grace period. It also counts the removal in
// r.removals, so that a recreated item gets a longer grace period.
func (r *run) markRemoved(it *item, now time.Time) {
	it.removed = true
	key := r.itemKeyOf(it)
	r.removals.Add(key, removalCount{count: r.recentRemovals(it) + 1, last: now})
	delete(r.state.candidates, it.ID)
	delete(r.approved, key) // an approval covers only one removal
	if r.state.fullList != nil {
		r.state.fullList.named-- // so that later partial reads do not count the object as kept
	}
}

// batchProgress counts, by outcome, the items whose grace period has expired.
type batchProgress struct {
	removed  int
	changed  int // items that were modified between the read and the write
	deferred int // items that wait for a later batch
	untried  int // deferred items that have never failed
}

// countProgress summarizes what happened in this reconcile to the items whose grace period has expired.
func countProgress(expired []*item) batchProgress {
	var p batchProgress
	for _, it := range expired {
		switch {
		case it.removed:
			p.removed++
		case it.decision.Reason == verdict.Modified:
			p.changed++
		case it.decision.Reason == verdict.BatchFull:
			p.deferred++
			if it.candidate.lastFailure.IsZero() {
				p.untried++
			}
		}
	}
	return p
}

// scheduleBacklog requests another reconcile if work remains after this batch. For a target of objects, it also saves the
// remaining items as the key's backlog, so that the next batch does not have to list them again.
func (r *run) scheduleBacklog(expired []*item) {
	progress := countProgress(expired)
	if progress.deferred == 0 {
		r.state.retries = 0 // nothing is left to retry, for example because another agent removed the items
	}
	failed := r.result.Report.State.Failed()
	untilNextBatch := r.state.nextBatch.Sub(r.now())

	// After a failure, retries are normally left to the caller's backoff. But batches continue as long as they reach
	// individual items, so that a few failing items do not delay the items that were never tried.
	reachesUntriedItems := progress.untried > 0 && (r.hasOutcomes || untilNextBatch > 0)
	hasNextBatch := (progress.deferred > 0 && !failed) || reachesUntriedItems
	// Removals free memory for the stale items that the read could only count.
	hasRoomForOmitted := progress.removed > 0 && r.snapshot.hasOmittedStaleItems()
	// Items that were modified before the write must be read again to restart their grace period.
	hasModifiedItems := progress.changed > 0
	if hasNextBatch || hasModifiedItems {
		r.result.requeueAfter(max(untilNextBatch, retryDelay))
	} else if hasRoomForOmitted {
		r.result.requeueAfter(retryDelay)
	}

	// Only a list of objects can be reused. Deleting an object leaves the preconditions of other objects valid, but
	// removing entries changes the resource that holds the other entries. Any outcome other than removed or deferred
	// calls for a new list.
	isRecentObjectList := r.target.Objects != nil && r.now().Sub(r.snapshot.time) < maxBacklogAge
	allRemovedOrDeferred := progress.removed+progress.deferred == len(expired)
	if hasNextBatch && isRecentObjectList && allRemovedOrDeferred {
		r.state.backlog = r.snapshot.toBacklog()
	} else if r.snapshot.reused && !failed {
		// The backlog is used up. List again, because more Nodes may have been deleted since the backlog was read.
		r.result.requeueAfter(retryDelay)
	}
}

// toBacklog returns a copy of the snapshot without the removed items, for use by the next reconcile.
func (s *snapshot) toBacklog() *snapshot {
	backlog := *s
	backlog.items = slices.DeleteFunc(slices.Clone(s.items), func(it *item) bool { return it.removed })
	backlog.reused = true
	return &backlog
}
