package sweep

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/objects"
)

// These limits bound memory, at about 500 bytes per item. Further items are only counted. Stale ones are processed once
// earlier ones have been removed.
const (
	maxStalePerTarget = 20000
	maxStalePerKey    = 5000
	// minStalePerKey guarantees progress even if other keys have used up the target's budget.
	minStalePerKey = 10
	// Blocked and unverified items are retained only to explain why they are kept.
	maxKeptPerTarget = 1000
	maxKeptPerKey    = 100
)

// maxStorageCheckBytes bounds the memory of one check for owned storage. It suffices for about 60,000 distinct owners of claims.
const maxStorageCheckBytes = 32 << 20

// ownerLifetime is how long an owner reference normally outlives the object's Node, with a margin. Kubernetes deletes the
// pods of a deleted Node after 40 to 60 seconds, and the garbage collector then drops the references to them.
const ownerLifetime = 2 * time.Minute

type item struct {
	*status.Item
	observation liveness.Observation // what the cache knew about the item's node when it was read
	class       v1alpha1.Class
	decision    verdict.Decision
	candidate   *candidate // nil unless the item is stale and the mode is Enforce
	removed     bool
}

// snapshot is the result of reading one key.
type snapshot struct {
	status.ReadInfo
	items   []*item
	omitted v1alpha1.Counts // the entries of the items that were only counted
	entries int             // total number of entries
	// live and stale count items for maxStale. Items that are kept or belong to no node count as neither.
	live, stale int
}

// budget limits the items that one read holds in memory.
type budget struct {
	stale, maxStale int
	kept, maxKept   int
}

// newBudget gives the run's key the part of the target's limits that other keys have left, within the bounds for one key.
func (r *run) newBudget() budget {
	staleLeft := maxStalePerTarget - int(r.retainedStale.Load()) + r.state.retainedStale
	keptLeft := maxKeptPerTarget - int(r.retainedKept.Load()) + r.state.retainedKept
	return budget{
		stale:    len(r.state.candidates),
		maxStale: min(max(staleLeft, minStalePerKey), maxStalePerKey),
		maxKept:  min(keptLeft, maxKeptPerKey),
	}
}

// retain reports whether an item stays in memory, and charges it to the budget.
func (r *run) retain(it *item, b *budget) bool {
	switch {
	case it.class == v1alpha1.Live:
		return r.opts.AllFindings && (r.opts.OmitLive == nil || !r.opts.OmitLive(it.Node))
	case r.opts.AllFindings:
	case r.state.candidates[it.ID] != nil: // dropping it would discard its grace period
	case it.class == v1alpha1.Stale && b.stale < b.maxStale:
		b.stale++
	case it.class != v1alpha1.Stale && b.kept < b.maxKept:
		b.kept++
	default:
		return false
	}
	return true
}

// read reads and classifies the items of the run's key into r.snapshot, and returns the stale ones. No result of the check for
// owned storage outlives a run, so the run that deletes an object also sees a claim that is newer than the grace period.
func (r *run) read(ctx context.Context) ([]*item, error) {
	stale, err := r.readSnapshot(ctx, &objects.StorageCheck{})
	store, hasObjects := r.store.(*objects.Store)
	if err != nil || len(stale) == 0 || !hasObjects || !r.target.ChecksStorage() {
		return stale, err
	}

	maxBytes := maxStorageCheckBytes
	if r.opts.AllFindings {
		maxBytes = 0
	}
	storage := store.CheckStorage(ctx, maxBytes)
	r.addError(storage.Err)
	isKept := func(it *item) bool {
		keep, _ := storage.Decide(it.Item)
		return keep.Verdict != ""
	}
	if r.snapshot.omitted.Stale == 0 && !slices.ContainsFunc(stale, isKept) {
		return stale, nil
	}
	// Read again, so that the kept objects neither count as stale nor use up the memory for those that can be deleted.
	return r.readSnapshot(ctx, &storage)
}

func (r *run) readSnapshot(ctx context.Context, storage *objects.StorageCheck) ([]*item, error) {
	syncErr := r.tracker.WaitForSync(ctx)

	r.snapshot = snapshot{}
	snap, budget, isSelected := &r.snapshot, r.newBudget(), r.nodeSelector()
	var lookupErr error
	info, err := r.source.Read(ctx, r.key, func(stored *status.Item) {
		it := &item{Item: stored, observation: r.tracker.Lookup(stored.Node)}
		it.class, it.decision = classify(&r.target, stored, it.observation, r.tracker.Now())
		if it.class == v1alpha1.Stale {
			r.keepOwnerOfStorage(it, storage)
		}
		r.requeue(r.recheckAfter(it))
		snap.entries += it.Size()
		snap.countForMaxStale(it, &r.target)
		if it.decision.Reason == verdict.Unconfirmed {
			lookupErr = it.observation.Err
		}
		switch {
		case !isSelected(it): // only now, so that maxStale has counted the other nodes
		case r.retain(it, &budget):
			snap.items = append(snap.items, it)
		default:
			snap.omitted.Add(it.class, it.Size())
		}
	})
	if err != nil {
		return nil, err
	}
	snap.ReadInfo = info
	if r.state.ownedSince.IsZero() {
		r.state.ownedSince = r.now()
	}
	slices.SortFunc(snap.items, func(a, b *item) int { return strings.Compare(a.ID, b.ID) })
	r.setRetained(r.state, len(snap.items)-budget.kept, budget.kept)

	if snap.entries > 0 {
		r.addError(syncErr) // a cache that has not synced can make stale items look live
	}
	r.addError(lookupErr)

	stale := slices.DeleteFunc(slices.Clone(snap.items), func(it *item) bool { return it.class != v1alpha1.Stale })
	explainFinalizers(&r.target, stale)
	return stale, nil
}

func (r *run) keepOwnerOfStorage(it *item, storage *objects.StorageCheck) {
	keep, denied := storage.Decide(it.Item)
	if keep.Verdict != "" {
		it.class, it.decision = v1alpha1.Blocked, keep
	}
	if denied != nil { // an administrator's commands would not show why
		r.report.AddMessage(status.OK, "objects that may own storage are kept: "+denied.Error())
	}
}

// nodeSelector returns a function that reports whether an item belongs to the nodes that the target is limited to, if it is.
func (r *run) nodeSelector() func(*item) bool {
	if len(r.target.Nodes) == 0 {
		return func(*item) bool { return true }
	}
	isNamed := r.tracker.Matcher(r.target.Nodes...)
	return func(it *item) bool { return isNamed(it.Node) || slices.ContainsFunc(r.target.Nodes, it.IsTruncationOf) }
}

// recheckAfter returns when to read a kept item again because its reason can end without an event, or zero if it cannot.
func (r *run) recheckAfter(it *item) time.Duration {
	switch it.decision.Reason {
	case verdict.AgentRunning, verdict.LeaseNotExpired:
		return r.target.GracePeriod
	case verdict.OwnerExists:
		// Each check lists the target's objects, so back off once the owner is overdue.
		since := cmp.Or(it.observation.DeletionTime, r.state.ownedSince, r.now())
		overdue := r.now().Sub(since) - ownerLifetime
		return max(r.target.GracePeriod/2, overdue/4)
	}
	return 0
}

// setRetained records how many items a key holds in memory, including the findings in its last report.
func (r *Reconciler) setRetained(state *keyState, stale, kept int) {
	r.retainedStale.Add(int64(stale - state.retainedStale))
	r.retainedKept.Add(int64(kept - state.retainedKept))
	state.retainedStale, state.retainedKept = stale, kept
}
