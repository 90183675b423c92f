package sweep

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// writeWindow is the maximum time from the final live read to the completion of a write.
	writeWindow = 6 * time.Second
	// minWriteTime is how much of writeWindow must remain for a write to be attempted. With less, it would often time out.
	minWriteTime = 500 * time.Millisecond
	// maxFinalConfirmationAge and confirmBudget, plus kube.CheckTimeout, leave at least 1s of writeWindow.
	maxFinalConfirmationAge = time.Second
	confirmBudget           = 2 * time.Second
	// deleteSecondsPerBatch sizes a batch of objects so that it fits in writeWindow at the target's delete rate.
	deleteSecondsPerBatch = 3
	// maxBacklogAge is how long one list of objects is used for successive batches. Preconditions make that safe.
	maxBacklogAge = 5 * time.Minute
)

// selectBatch takes the items whose grace period has expired, and returns as many as the batch limits allow. It defers
// the rest to a later batch.
func (r *run) selectBatch(expired []*item) []*item {
	maxItems := r.target.MaxRemovals
	maxEntries := status.MaxRemovalsLimit
	if objects := r.target.Objects; objects != nil {
		maxItems = min(maxItems, deleteSecondsPerBatch*cmp.Or(objects.DeletesPerSecond, status.DefaultDeletesPerSecond))
	}
	if r.now().Before(r.state.nextBatch) {
		maxItems = 0
	}
	sortByLastFailure(expired)
	var batch []*item
	for _, it := range expired {
		switch {
		case it.Size > status.MaxRemovalsLimit:
			err := status.Errorf(status.Invalid, "%s has %d entries of %s, more than one write can remove; remove them by hand", r.key, it.Size, it.Node)
			it.decision = verdict.Keep.Because(verdict.Unconfirmed, err.Error())
			r.addError(err)
		case len(batch) == maxItems || it.Size > maxEntries:
			it.decision = batchFull
		default:
			batch = append(batch, it)
			maxEntries -= it.Size
		}
	}
	return batch
}

// confirmBatch repeats the live reads, and returns a batch of the confirmed items that expires after writeWindow.
func (r *run) confirmBatch(ctx context.Context, items []*item) status.Batch {
	confirmed, confirmations := r.confirm(ctx, items, maxFinalConfirmationAge, confirmBudget)
	batch := status.Batch{TimeLeft: func(it *status.Item) time.Duration {
		left := writeWindow - r.now().Sub(confirmations[it.Node].Time)
		o := r.source.Lookup(it.Node)
		// The write must not start if it would probably time out, the watch is failing, or the node may have returned.
		if left < minWriteTime || o.Err != nil || o.Epoch > r.state.candidates[it.ID].epoch {
			return 0
		}
		return left
	}}
	for _, it := range confirmed {
		batch.Items = append(batch.Items, it.Item)
		batch.Reason = it.decision.Reason
	}
	return batch
}

// recordOutcomes updates the items with the result of Store.Remove. It stops tracking the removed items, records
// failures, and sets the earliest time of the next batch.
func (r *run) recordOutcomes(expired []*item, outcomes map[string]verdict.Decision, err error) {
	r.addError(err)
	now := r.now()
	for _, it := range expired {
		outcome, hasOutcome := outcomes[it.ID]
		switch {
		case outcome.Verdict == verdict.Remove:
			it.removed = true
			r.removals.Add(itemKey{r.key, it.ID}, removalCount{r.recentRemovals(it) + 1, now})
			delete(r.state.candidates, it.ID)
			delete(r.approved, itemKey{r.key, it.ID}) // an approval covers one removal
			if r.state.fullList != nil {
				r.state.fullList.named--
			}
		case hasOutcome:
			it.decision = outcome
			it.candidate.lastFailure = now
		case it.decision.Verdict != verdict.Remove: // not in the batch
		case err != nil && len(outcomes) == 0:
			it.candidate.lastFailure = now
		default:
			it.decision = batchFull
		}
	}

	r.state.retries++
	if len(outcomes) > 0 || err != nil {
		r.state.retries = 0
	}
	if r.state.retries >= maxRetries {
		r.addError(fmt.Errorf("%d or more writes in a row lost a race with another writer or took too long", maxRetries))
	}
	r.hasOutcomes = len(outcomes) > 0
	if !r.onlyApproved { // a user who has reviewed the items needs no time to intervene
		// A partial batch incurs a proportional delay, which keeps the average rate at MaxRemovals per BatchInterval.
		r.state.nextBatch = now.Add(BatchInterval * time.Duration(len(outcomes)) / time.Duration(r.target.MaxRemovals))
	}
}

// batchProgress counts, by outcome, the items whose grace period has expired.
type batchProgress struct {
	removed, changed, deferred int
	untried                    int // deferred items that have never failed
}

func countProgress(expired []*item) (p batchProgress) {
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

// scheduleBacklog requeues the key if more items can be removed. For an objects target, it saves the remaining items so
// that the next batch needs no list.
func (r *run) scheduleBacklog(expired []*item) {
	s := r.snapshot
	p := countProgress(expired)
	if p.deferred == 0 {
		r.state.retries = 0 // for example, a second owner won the race and removed the items
	}
	failed := r.result.Report.State.Failed()
	untilNextBatch := r.state.nextBatch.Sub(r.now())
	// After a failure, the caller's backoff applies, unless batches are still reaching untried items.
	reachesUntriedItems := p.untried > 0 && (r.hasOutcomes || untilNextBatch > 0)
	hasNextBatch := (p.deferred > 0 && !failed) || reachesUntriedItems
	hasOmittedItems := p.removed > 0 && s.omitted[verdict.Wait.Because(verdict.BatchFull, "")] > 0
	if hasNextBatch || p.changed > 0 {
		r.result.requeueAfter(max(untilNextBatch, retryDelay))
	} else if hasOmittedItems {
		r.result.requeueAfter(retryDelay)
	}

	// Unlike entries, objects are independent of each other, so deleting some leaves the others' preconditions valid.
	reusable := r.target.Objects != nil && r.now().Sub(s.time) < maxBacklogAge && p.removed+p.deferred == len(expired)
	if hasNextBatch && reusable {
		backlog := *s
		backlog.items = slices.DeleteFunc(slices.Clone(s.items), func(it *item) bool { return it.removed })
		backlog.reused = true
		r.state.backlog = &backlog
	} else if s.reused && !failed {
		r.result.requeueAfter(retryDelay) // the backlog lacks the objects of nodes that were deleted since it was read
	}
}
