package sweep

import (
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
