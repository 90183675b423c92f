package sweep

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
)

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

// updateCandidates starts the grace period of each newly stale item, and discards that of each item that is no longer
// stale. It restarts the period if the item was modified, or if the node may have existed since the last reconcile.
func (r *run) updateCandidates(stale []*item) {
	previous := r.state.candidates
	current := make(map[string]*candidate, len(stale))
	now := r.now()
	for _, it := range r.snapshot.items {
		switch c := previous[it.ID]; {
		case c == nil:
		case it.decision.Reason == verdict.Unconfirmed: // for example, because the watch is down
			current[it.ID] = c
		case it.class == v1alpha1.Blocked && now.Before(c.holdEnd): // only the hold continues
			current[it.ID] = &candidate{found: c.found, holdEnd: c.holdEnd}
		}
	}
	for _, it := range stale {
		it.candidate = previous[it.ID]
		if it.candidate == nil {
			it.candidate = &candidate{}
		}
		if it.candidate.observe(it.Hash, it.observation.Epoch, now) {
			it.candidate.recordRestart(it.observation.Gap, now)
		}
		it.candidate.gracePeriod = gracePeriodAfter(r.target.GracePeriod, r.recentRemovals(it))
		current[it.ID] = it.candidate
	}

	r.state.candidates = current
}

// applyHold delays the removal of the stale items if their share, or the drop in the number of Nodes within
// HoldDuration, exceeds maxStale. A hold ends HoldDuration after the Node was deleted or, if that time is unknown, after
// the item was first found stale. A started hold continues even if the share drops, or the key gets another owner.
//
// It returns the cause if any item is held beyond its grace period, and otherwise "".
func (r *run) applyHold(stale []*item) string {
	if len(stale) == 0 || r.target.MaxStale >= unlimitedMaxStale {
		return ""
	}
	now := r.now()
	cause := r.maxStaleExcess()
	exceeded := cause != ""
	// The items of a mass deletion can become stale only after replacements have joined, for example once their agents stop.
	lastDrop := r.tracker.LastDrop(now.Add(-HoldDuration), func(drop, left int) bool { return exceedsMaxStale(&r.target, drop, left) })

	held := false
	for _, it := range stale {
		c := it.candidate
		// Held does not say for which resource the hold started, so it counts only if the key had another owner then.
		inherited := it.observation.Held && (it.observation.Skewed || !it.observation.DeletionTime.After(r.state.ownedSince))
		wasInDrop := !it.observation.DeletionTime.IsZero() && !it.observation.DeletionTime.After(lastDrop)
		isHeldAlready := inherited || now.Before(c.holdEnd)
		if exceeded || wasInDrop || isHeldAlready {
			start := it.observation.DeletionTime
			if start.IsZero() {
				start = c.found
			}
			c.holdEnd = start.Add(HoldDuration)
		}
		held = held || c.holdEnd.After(latest(now, c.graceEnd()))
	}
	if !held {
		return ""
	}
	return cmp.Or(cause, fmt.Sprintf("a deletion of Nodes within the last hour exceeded maxStale: %d%%", r.target.MaxStale))
}

// maxStaleExcess describes the share that exceeds maxStale now, or returns "" if none does.
func (r *run) maxStaleExcess() string {
	staleItems, liveItems := r.snapshot.stale, r.snapshot.live
	lostNodes, liveNodes := r.tracker.CountNodes(r.now().Add(-HoldDuration))
	var share string
	switch {
	case exceedsMaxStale(&r.target, staleItems, liveItems):
		share = fmt.Sprintf("%d of %d %s are stale", staleItems, staleItems+liveItems, r.target.Kind())
		if len(r.target.Nodes) > 0 {
			share = fmt.Sprintf("%d of all %d %s have no Node", staleItems, staleItems+liveItems, r.target.Kind())
		}
	case exceedsMaxStale(&r.target, lostNodes, liveNodes):
		share = fmt.Sprintf("%d of %d Nodes were deleted within an hour", lostNodes, lostNodes+liveNodes)
	default:
		return ""
	}
	return fmt.Sprintf("%s, which exceeds maxStale: %d%%", share, r.target.MaxStale)
}

// wouldHold returns what applyHold would return for items that were found just now. It starts no grace period and no hold.
func (r *run) wouldHold(stale []*item) string {
	now := r.now()
	trial := make([]*item, len(stale))
	for i, it := range stale {
		c := &candidate{found: now, start: now, gracePeriod: r.target.GracePeriod}
		trial[i] = &item{observation: it.observation, candidate: c}
	}
	return r.applyHold(trial)
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// filterExpired returns the items whose waits are over. It marks the others, and requeues for the shortest wait.
func (r *run) filterExpired(stale []*item) []*item {
	var expired []*item
	for _, it := range stale {
		decision, remaining := it.candidate.remainingWait(r.now())
		if remaining > 0 {
			it.decision = decision
			r.requeue(remaining)
			if state, cause := it.candidate.standstill(r.now()); cause != "" && !strings.Contains(r.report.Message, cause) {
				r.report.AddMessage(state, fmt.Sprintf("the grace period of %s keeps restarting, because %s", it.Node, cause))
			}
			continue
		}
		expired = append(expired, it)
	}
	return expired
}

// recentRemovals returns how many times in a row the item was removed and then recreated. The count restarts at zero if
// the node has existed since the last removal, or if the item did not become stale again within maxGracePeriod.
func (r *run) recentRemovals(it *item) int {
	value, ok := r.removals.Get(itemKey{r.key, it.ID})
	if !ok {
		return 0
	}
	removals := value.(removalCount)
	nodeReturned := it.observation.DeletionTime.After(removals.last)
	removedLongAgo := it.candidate.start.Sub(removals.last) >= maxGracePeriod
	if nodeReturned || removedLongAgo {
		return 0
	}
	return removals.count
}
