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
	observation liveness.Observation
	decision    verdict.Decision
	candidate   *candidate // nil unless the item is stale
	removed     bool
	live, stale int // contribution to the snapshot's counts, 0 or 1
}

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

// fullList summarizes the last complete read of a target of objects, so that later reads can be partial.
type fullList struct {
	time      time.Time
	epoch     uint64
	absent    sets.Set[string] // nodes that had objects but did not exist
	named     int              // objects with a node name, less those removed since
	unnamed   int
	protected int // named objects that do not count toward maxStale
}

// read reads and classifies the items of the run's key, and stores them in r.snapshot. It reuses the backlog of the
// previous reconcile if there is one.
func (r *run) read(ctx context.Context) error {
	syncErr := r.source.WaitForSync(ctx)
	if r.state.backlog != nil {
		r.snapshot, r.state.backlog = r.state.backlog, nil
		return nil
	}

	s := &snapshot{time: r.now(), omitted: map[verdict.Decision]int{}}
	list := &fullList{time: s.time, epoch: r.source.Epoch(), absent: sets.New[string]()}
	selectable := r.target.Objects != nil
	shouldRetain := r.newRetentionFilter()

	info, err := r.store.Read(ctx, r.key, r.nodesToRead(), func(stored *status.Item) {
		it := &item{Item: stored}
		r.evaluate(it)
		s.entries += it.Size
		s.count(it)
		selectable = selectable && list.add(it)
		if shouldRetain(it) {
			s.items = append(s.items, it)
		} else {
			s.omit(it.decision, len(it.Paths))
		}
	})
	if err != nil {
		r.state.fullList = nil
		return err
	}
	// An object can appear twice if it is relabeled between two partial lists.
	slices.SortFunc(s.items, func(a, b *item) int { return strings.Compare(a.ID, b.ID) })
	s.items = slices.CompactFunc(s.items, func(a, b *item) bool { return a.ID == b.ID })
	s.ReadInfo, r.snapshot = info, s
	if s.entries > 0 || info.Partial { // an outdated cache can make stale items look live
		r.addError(syncErr)
	}

	switch {
	case info.Partial:
		r.countUnreadItems()
	case selectable && list.named > 0:
		r.state.fullList = list
	default:
		r.state.fullList = nil
	}
	return nil
}

// newRetentionFilter returns a function that selects the items of one read to hold in memory.
func (r *run) newRetentionFilter() func(*item) bool {
	available := maxItemsPerTarget - int(r.retained.Load()) + r.state.retained
	capacity := map[verdict.Verdict]int{
		verdict.Keep:   maxKeptPerKey,
		verdict.Remove: min(max(available, minItemsPerKey), maxItemsPerKey) - len(r.state.candidates),
	}
	return func(it *item) bool {
		switch {
		case r.opts.AllFindings:
			return true
		case it.Node == "" || it.observation.Exists():
			return false
		case r.state.candidates[it.ID] != nil:
			return true
		}
		capacity[it.decision.Verdict]--
		return capacity[it.decision.Verdict] >= 0
	}
}

// evaluate looks up the item's node and classifies the item.
func (r *run) evaluate(it *item) {
	now := r.now()
	it.observation = r.source.Lookup(it.Node)
	it.observation.Known = r.opts.History.observe(&r.target, it.Item, it.observation, now)
	it.decision = classify(&r.target, it.Item, it.observation, now)
}

// findStale classifies the items again, and returns those that are stale and not blocked. It records failed checks, and
// requeues the key for items that a running agent or a blocker protects.
func (r *run) findStale(ctx context.Context) []*item {
	var stale []*item
	for _, it := range r.snapshot.items {
		// A backlog or a slow read may be out of date.
		r.evaluate(it)
		r.snapshot.count(it)
		if it.decision.Verdict != verdict.Remove {
			switch it.decision.Reason {
			case verdict.Unconfirmed:
				r.addError(it.observation.Err)
			case verdict.AgentRunning:
				r.result.requeueAfter(r.target.GracePeriod)
			}
			continue
		}
		if it.CheckBlockers != nil {
			decision, err := it.CheckBlockers(ctx)
			r.addError(err)
			if decision.Verdict != "" {
				it.decision = decision
				r.snapshot.setCounts(it, 0, 0)
				if err == nil {
					r.result.requeueAfter(r.target.GracePeriod) // blockers are not watched
				}
				continue
			}
		}
		stale = append(stale, it)
	}
	return guardLastFinalizer(&r.target, stale)
}

// count updates the snapshot's numbers of live and stale items from the item's current decision. They determine whether
// the target's MaxStale limit is exceeded.
func (s *snapshot) count(it *item) {
	switch {
	case it.decision.Verdict == verdict.Remove:
		s.setCounts(it, 0, 1)
	case it.decision.Reason == verdict.Unconfirmed:
		s.setCounts(it, 0, 1) // the cache may recover before the item is evaluated again
	case it.Protection.Verdict == "" && (it.observation.Exists() || isValidNodeName(it.Node)):
		s.setCounts(it, 1, 0)
	default:
		s.setCounts(it, 0, 0)
	}
}

// setCounts replaces the item's contribution to the live and stale counts.
func (s *snapshot) setCounts(it *item, live, stale int) {
	s.live += live - it.live
	s.stale += stale - it.stale
	it.live, it.stale = live, stale
}

// omit counts the findings of an item that is not retained. A stale item counts as deferred to a later batch.
func (s *snapshot) omit(d verdict.Decision, findings int) {
	if d.Verdict == verdict.Remove {
		d = batchFull
	}
	if findings > 0 {
		s.omitted[d.Verdict.Because(d.Reason, "")] += findings
	}
}

// add records an item. It returns false if selecting by node name could later miss stale objects.
func (l *fullList) add(it *item) bool {
	switch o := &it.observation; {
	case it.Node == "":
		l.unnamed++
		return true
	case o.Node != "" && o.Node != it.Node:
		return false
	case o.Exists() && it.Protection.Verdict != "":
		l.protected++
	case !o.Exists():
		l.absent.Insert(it.Node)
	}
	l.named++
	return len(l.absent) <= maxItemsPerKey
}

// nodesToRead returns the only nodes that can have stale objects, or nil if all items must be read.
func (r *run) nodesToRead() sets.Set[string] {
	list := r.state.fullList
	if list == nil || r.now().Sub(list.time) >= r.opts.FullListInterval {
		return nil
	}
	deleted, complete := r.source.DeletedSince(list.epoch)
	if !complete {
		return nil
	}
	return list.absent.Union(sets.New(deleted...))
}

// countUnreadItems completes a partial snapshot with the counts of the last full list.
func (r *run) countUnreadItems() {
	s, list := r.snapshot, r.state.fullList
	reason := verdict.NodeExists
	if r.target.LivenessSource != nil {
		reason = verdict.PodExists
	}
	unread := max(0, list.named-s.entries)
	s.live += max(0, unread-list.protected)
	s.omit(verdict.Keep.Because(reason, ""), unread)
	s.omit(verdict.Keep.Because(verdict.NoNodeName, ""), list.unnamed)
}
