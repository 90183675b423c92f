package sweep

import (
	"context"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/verdict"
)

// These limits bound memory, at about 500 bytes per item. Further items are only counted, and are processed once earlier
// ones have been removed.
const (
	maxItemsPerTarget = 20000
	maxItemsPerKey    = 5000
	// minItemsPerKey guarantees progress even if other keys have used up the target's budget.
	minItemsPerKey = 10
	// maxKeptPerKey limits the findings that explain why an item without a live node is kept.
	maxKeptPerKey = 100
)

// item is a status.Item under evaluation.
type item struct {
	*status.Item
	observation liveness.Observation // what the cache knows about the item's node
	decision    verdict.Decision
	candidate   *candidate // grace period state; nil unless the item is stale, or was before it became Unconfirmed
	removed     bool
	class       countClass
}

// countClass is how an item counts toward the target's maxStale limit.
type countClass int

const (
	notCounted countClass = iota
	countedLive
	countedStale
)

// snapshot is the result of reading one key.
type snapshot struct {
	status.ReadInfo
	time    time.Time
	items   []*item
	omitted map[verdict.Decision]int // findings of the items that were only counted, by verdict and reason
	entries int                      // total number of entries
	// live and stale are the item counts for maxStale. Protected items count as neither.
	live, stale int
	reused      bool // the snapshot is the backlog of an earlier reconcile
}

// fullList summarizes the last complete list of a target of objects. With it, later reads can list only the objects of
// deleted nodes, and still report totals.
type fullList struct {
	time      time.Time
	epoch     uint64           // liveness epoch at the start of the list, to find the nodes that were deleted since
	absent    sets.Set[string] // nodes that had objects but did not exist
	named     int              // objects with a node name, less those removed since
	unnamed   int              // objects without a node name
	protected int              // protected objects of existing nodes, which do not count toward maxStale
}

// read reads and classifies the items of the run's key, and stores them in r.snapshot. If the previous reconcile left a
// backlog of objects, the backlog becomes the snapshot, and no request is sent.
func (r *run) read(ctx context.Context) error {
	syncErr := r.tracker.WaitForSync(ctx)
	if r.state.backlog != nil {
		r.snapshot = r.state.backlog
		r.state.backlog = nil
		return nil
	}

	snap := &snapshot{time: r.now(), omitted: map[verdict.Decision]int{}}
	list := &fullList{time: snap.time, epoch: r.tracker.Epoch(), absent: sets.New[string]()}
	allowsPartialReads := r.target.Objects != nil // entries share one resource, which is always read in full
	shouldRetain := r.newRetentionFilter()
	info, err := r.store.Read(ctx, r.key, r.nodesToRead(), func(stored *status.Item) {
		it := &item{Item: stored}
		r.evaluate(it)
		snap.entries += it.Size
		snap.count(it)
		if allowsPartialReads {
			allowsPartialReads = list.add(it)
		}
		if shouldRetain(it) {
			snap.items = append(snap.items, it)
		} else {
			snap.omit(it.decision, len(it.Paths))
		}
	})
	if err != nil {
		r.state.fullList = nil
		return err
	}
	snap.ReadInfo = info
	snap.sortAndDeduplicate()
	r.snapshot = snap

	// A cache that has not synced can make stale items look live. That is a failure only if there are items, which a
	// partial read cannot rule out.
	mayHaveItems := snap.entries > 0 || info.Partial
	if mayHaveItems {
		r.addError(syncErr)
	}

	// A partial read takes its totals from the summary of the last full list. A complete read replaces or clears the
	// summary. Without a summary, the next read is complete too.
	switch {
	case info.Partial:
		r.countUnreadItems()
	case allowsPartialReads && list.named > 0:
		r.state.fullList = list
	default:
		r.state.fullList = nil
	}
	return nil
}

// sortAndDeduplicate sorts the items by ID and drops duplicates. An object can appear twice if it is relabeled between
// two of the lists that make up a partial read.
func (s *snapshot) sortAndDeduplicate() {
	slices.SortFunc(s.items, func(a, b *item) int { return strings.Compare(a.ID, b.ID) })
	s.items = slices.CompactFunc(s.items, func(a, b *item) bool { return a.ID == b.ID })
}

// newRetentionFilter returns a filter for the items of one read. The filter returns true to keep an item in memory, and
// false to only count the item. With AllFindings, the filter keeps every item. Otherwise, it only counts live items,
// and keeps other items up to the memory limits.
func (r *run) newRetentionFilter() func(*item) bool {
	// This key may use the part of the target's limit that other keys have left, within the bounds for one key.
	usedByOtherKeys := int(r.retained.Load()) - r.state.retained
	itemLimit := min(max(maxItemsPerTarget-usedByOtherKeys, minItemsPerKey), maxItemsPerKey)
	// Items that already have a candidate are always retained, so their share is deducted up front.
	capacityLeft := map[verdict.Verdict]int{
		verdict.Keep:   maxKeptPerKey,
		verdict.Remove: itemLimit - len(r.state.candidates),
	}
	return func(it *item) bool {
		switch {
		case r.opts.AllFindings:
			return true
		case it.Node == "" || it.observation.Exists():
			return false
		case r.state.candidates[it.ID] != nil:
			return true // dropping the item would discard its grace period
		}
		capacityLeft[it.decision.Verdict]--
		return capacityLeft[it.decision.Verdict] >= 0
	}
}

// evaluate looks up the item's node in the cache and in the History, and sets the item's observation and decision. It
// sends no requests.
func (r *run) evaluate(it *item) {
	now := r.now()
	it.observation = r.tracker.Lookup(it.Node)
	it.observation.Known = r.opts.History.observe(&r.target, it.Item, it.observation, now)
	it.decision = classify(&r.target, it.Item, it.observation, now)
}

// findStale returns the stale items of the snapshot. It leaves out the items that checkBlockers or guardLastFinalizer
// keeps. If an item cannot be classified, findStale adds an error to the report.
func (r *run) findStale(ctx context.Context) []*item {
	var stale []*item
	for _, it := range r.snapshot.items {
		// Classify the item again, because the decision from a backlog or a slow read may be out of date.
		r.evaluate(it)
		r.snapshot.count(it)

		switch {
		case it.decision.Verdict == verdict.Remove:
			blocked := r.checkBlockers(ctx, it)
			if !blocked {
				stale = append(stale, it)
			}
		case it.decision.Reason == verdict.Unconfirmed:
			r.addError(it.observation.Err)
		case it.decision.Reason == verdict.AgentRunning:
			// If the agent is still running after a grace period, the reason changes to AgentWithoutNode.
			r.result.requeueAfter(r.target.GracePeriod)
		}
	}
	return guardLastFinalizer(&r.target, stale)
}

// checkBlockers reports whether a stale item must be kept for now, for example because one of its owners exists. A
// blocked item gets the decision to keep it, and no longer counts toward maxStale.
func (r *run) checkBlockers(ctx context.Context, it *item) bool {
	if it.CheckBlockers == nil {
		return false
	}
	decision, err := it.CheckBlockers(ctx)
	r.addError(err)
	if decision.Verdict == "" {
		return false
	}

	it.decision = decision
	r.snapshot.countAs(it, notCounted)
	if err == nil {
		r.result.requeueAfter(r.target.GracePeriod) // blockers are not watched, so poll them
	}
	return true
}

// count updates the snapshot's numbers of live and stale items from the item's current decision. They determine whether
// the target's MaxStale limit is exceeded. Protected items, and names that no Node could have, count as neither.
func (s *snapshot) count(it *item) {
	isProtected := it.Protection.Verdict != ""
	switch {
	case it.decision.Verdict == verdict.Remove:
		s.countAs(it, countedStale)
	case it.decision.Reason == verdict.Unconfirmed:
		// The cache may recover later in this run and allow removals, so assume that the item is stale.
		s.countAs(it, countedStale)
	case !isProtected && (it.observation.Exists() || isValidNodeName(it.Node)):
		// This includes items that are kept although no Node has their name, for example because their agent is running.
		s.countAs(it, countedLive)
	default:
		s.countAs(it, notCounted)
	}
}

// countAs moves the item from its previous class to the given class, and updates s.live and s.stale accordingly.
func (s *snapshot) countAs(it *item, class countClass) {
	switch it.class {
	case countedLive:
		s.live--
	case countedStale:
		s.stale--
	}
	switch class {
	case countedLive:
		s.live++
	case countedStale:
		s.stale++
	}
	it.class = class
}

// omit adds a number of findings to the counts of findings that are not kept in memory. The counts are by verdict and
// reason. This reconcile cannot remove an omitted item, so a Remove decision counts as deferred (batchFull).
func (s *snapshot) omit(decision verdict.Decision, findings int) {
	if decision.Verdict == verdict.Remove {
		decision = batchFull
	}
	if findings > 0 {
		withoutMessage := verdict.Decision{Verdict: decision.Verdict, Reason: decision.Reason}
		s.omitted[withoutMessage] += findings
	}
}

// hasOmittedStaleItems reports whether the read found more stale items than it could keep in memory.
func (s *snapshot) hasOmittedStaleItems() bool {
	return s.omitted[verdict.Decision{Verdict: verdict.Wait, Reason: verdict.BatchFull}] > 0
}

// add counts an object in the summary of a full list. It reports whether later reads can still be partial, that is,
// list only the objects of deleted nodes. The result is false if:
//   - the object refers to its Node by an alias, which a selector for the Node's name would miss; or
//   - there are too many absent nodes to remember.
func (l *fullList) add(it *item) bool {
	if it.Node == "" {
		l.unnamed++
		return true
	}
	usesAlias := it.observation.Node != "" && it.observation.Node != it.Node
	if usesAlias {
		return false
	}

	l.named++
	isProtected := it.Protection.Verdict != ""
	if !it.observation.Exists() {
		l.absent.Insert(it.Node)
	} else if isProtected {
		l.protected++
	}
	return len(l.absent) <= maxItemsPerKey
}

// nodesToRead returns the nodes whose objects the next read must list: the nodes that were absent at the last full
// list, and the nodes that were deleted since. A nil result means that the read must list all items. The result is nil
// if there is no recent full list, or if the watch may have missed a deletion.
func (r *run) nodesToRead() sets.Set[string] {
	list := r.state.fullList
	if list == nil || r.now().Sub(list.time) >= r.opts.FullListInterval {
		return nil
	}
	deleted, complete := r.tracker.DeletedSince(list.epoch)
	if !complete {
		return nil
	}
	return list.absent.Union(sets.New(deleted...))
}

// countUnreadItems counts the objects that a partial read skipped as kept, so that the report and the maxStale limit
// still cover the whole target. The number of skipped objects is derived from the last full list.
func (r *run) countUnreadItems() {
	snap, list := r.snapshot, r.state.fullList
	unread := max(0, list.named-snap.entries)
	// Protected objects appear in the report as kept, but do not count toward maxStale.
	snap.live += max(0, unread-list.protected)

	snap.omit(verdict.Decision{Verdict: verdict.Keep, Reason: verdict.NodeExists}, unread)
	snap.omit(verdict.Decision{Verdict: verdict.Keep, Reason: verdict.NoNodeName}, list.unnamed)
}
