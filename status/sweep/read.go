package sweep

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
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

// read reads and classifies the items of the run's key into r.snapshot, and returns the stale ones.
func (r *run) read(ctx context.Context) ([]*item, error) {
	syncErr := r.tracker.WaitForSync(ctx)

	// This key may use the part of the target's limits that other keys have left, within the bounds for one key.
	staleLimit := maxStalePerTarget - int(r.retainedStale.Load()) + r.state.retainedStale
	staleLimit = min(max(staleLimit, minStalePerKey), maxStalePerKey)
	keptLimit := min(maxKeptPerTarget-int(r.retainedKept.Load())+r.state.retainedKept, maxKeptPerKey)
	retainedStale, retainedKept := len(r.state.candidates), 0

	snap := &r.snapshot
	info, err := r.source.Read(ctx, r.key, func(stored *status.Item) {
		it := &item{Item: stored, observation: r.tracker.Lookup(stored.Node)}
		it.class, it.decision = classify(&r.target, stored, it.observation, r.now())
		snap.entries += it.Size()
		r.requeue(r.recheckAfter(it))
		switch {
		case it.observation.Exists():
			snap.live++
		case it.class == v1alpha1.Stale || it.decision.Reason == verdict.Unconfirmed:
			// The cache may recover during the read and allow removals, so an unconfirmed item counts as stale.
			snap.stale++
		case (it.decision == neverSeen || it.decision == maybeShortened) && len(r.target.Nodes) > 0:
			snap.stale++ // otherwise, naming the nodes one at a time would never exceed maxStale
		}

		switch {
		case r.opts.AllFindings:
		case it.class != v1alpha1.Live && r.state.candidates[it.ID] != nil: // dropping it would discard its grace period
		case it.class == v1alpha1.Stale && retainedStale < staleLimit:
			retainedStale++
		case it.class != v1alpha1.Stale && it.class != v1alpha1.Live && retainedKept < keptLimit:
			retainedKept++
		default:
			snap.omitted.Add(it.class, it.Size())
			return
		}
		snap.items = append(snap.items, it)
	})
	if err != nil {
		return nil, err
	}
	snap.ReadInfo = info
	if r.state.ownedSince.IsZero() {
		r.state.ownedSince = r.now()
	}
	slices.SortFunc(snap.items, func(a, b *item) int { return strings.Compare(a.ID, b.ID) })
	r.setRetained(r.state, len(snap.items)-retainedKept, retainedKept)
	if snap.entries > 0 {
		r.addError(syncErr) // a cache that has not synced can make stale items look live
	}

	var stale []*item
	for _, it := range snap.items {
		switch {
		case it.class == v1alpha1.Stale:
			stale = append(stale, it)
		case it.decision.Reason == verdict.Unconfirmed:
			r.addError(it.observation.Err)
		}
	}
	if len(r.target.Nodes) > 0 { // only now, so that maxStale has counted the other nodes
		isNamed := r.tracker.Matcher(r.target.Nodes...)
		isOther := func(it *item) bool {
			return !isNamed(it.Node) && !slices.ContainsFunc(r.target.Nodes, it.IsTruncationOf)
		}
		snap.items = slices.DeleteFunc(snap.items, isOther)
		stale = slices.DeleteFunc(stale, isOther)
	}
	explainFinalizers(&r.target, stale)
	return stale, nil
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
