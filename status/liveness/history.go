package liveness

import (
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

// census is the number of Nodes at one moment, and the latest creationTimestamp until then. It needs no names to tell how many
// of those Nodes a later list lacks, because their replacements are newer.
type census struct {
	count  int
	newest time.Time
}

// isLaterThan relies on the fact that a number can only fall while no Node is created. The zero census is never later.
func (c census) isLaterThan(other census) bool {
	return c.newest.After(other.newest) || c.newest.Equal(other.newest) && !c.newest.IsZero() && c.count < other.count
}

// survivors returns how many Nodes of a list, given by their creationTimestamps, the census can have counted.
func (c census) survivors(created []time.Time) int {
	survivors := 0
	for _, at := range created {
		if !at.After(c.newest) {
			survivors++
		}
	}
	return survivors
}

func censusOf(created []time.Time) census {
	c := census{count: len(created)}
	for _, at := range created {
		c.newest = latest(c.newest, at)
	}
	return c
}

// history follows the number of Nodes, through the watch and across its gaps. The lists of Confirm must not change it, because
// they can be ahead of the watch. It is not safe for concurrent use.
type history struct {
	census
	dropLog
	// isReported is true if the census comes from the SweepReport, so that the Tracker does not know the names in it.
	isReported bool
	// reported is the census of the SweepReport at the last merge.
	reported census
	// listedAt is the time of the last list, for comparison with creationTimestamps. It is zero before the first one.
	listedAt time.Time
	// hasMerged is false until the SweepReport has been read. A first list before that waits in unmerged, because the report
	// may have a later census to compare it with.
	hasMerged bool
	unmerged  *nodeListing
}

// nodeListing is what a list has shown.
type nodeListing struct {
	at      time.Time
	created []time.Time
	// before is the census that the list has replaced, and survivors is how many of its Nodes were left.
	before    census
	survivors int
}

func (h *history) nodeAdded(created time.Time) {
	h.count++
	h.newest = latest(h.newest, created)
}

func (h *history) nodeDeleted(now kube.Time) {
	h.addObserved(h.count, h.count-1, now.Local, now)
	h.count = max(h.count-1, 0)
}

// listed takes the creationTimestamps in a list, and the number of known names that it lacks. The order of the missed events is
// unknown, so the deletions count as one drop before all additions. Replacements then cannot hide a mass deletion.
func (h *history) listed(created []time.Time, missing int, now kube.Time) {
	survivors := h.survivors(created)
	if !h.isReported {
		survivors = min(survivors, h.count-missing) // an etcd restore brings back old Nodes, which look like survivors
	}
	if !h.hasMerged && h.unmerged == nil {
		h.unmerged = &nodeListing{at: now.Local, created: created, before: h.census, survivors: survivors}
	} else {
		h.addObserved(h.count, survivors, now.Local, now)
	}
	h.census, h.isReported, h.listedAt = censusOf(created), false, timestampOf(now.Local, now)
	h.adoptNewest()
}

// adoptNewest keeps the newest time from going back if its Node was deleted before the list. A reported time that is still later
// then means that the watch is behind.
func (h *history) adoptNewest() {
	if !h.reported.newest.After(h.listedAt) {
		h.newest = latest(h.newest, h.reported.newest)
	}
}

// merge takes the drops of a SweepReport, and its census as the one that the first list is compared with.
func (h *history) merge(s *v1alpha1.SweepReportStatus, now kube.Time) {
	h.addReported(s, now)
	var reported census
	if HasUsableCount(s, now) {
		reported = census{count: clampCount(s.NodeHistory.Count), newest: s.NodeHistory.NewestTime.Time}
	}

	switch list := h.unmerged; {
	case list == nil:
	case !reported.isLaterThan(list.before):
		h.addObserved(list.before.count, list.survivors, list.at, now)
	case !reported.newest.After(timestampOf(list.at, now)): // otherwise, another agent has been counting
		h.addObserved(reported.count, reported.survivors(list.created), list.at, now)
	}
	h.reported, h.hasMerged, h.unmerged = reported, true, nil

	if h.listedAt.IsZero() && reported.isLaterThan(h.census) {
		h.census, h.isReported = reported, true
	}
	h.adoptNewest()
}

// HasUsableCount reports whether the number of Nodes in a SweepReport is plausible, and recent enough that a lower one would
// be a drop within the DropWindow.
func HasUsableCount(s *v1alpha1.SweepReportStatus, now kube.Time) bool {
	heartbeat, newest := s.LastHeartbeatTime.Time, s.NodeHistory.NewestTime.Time
	return now.Earlier().Sub(heartbeat) < DropWindow && !newest.IsZero() && !isFarAhead(newest, now)
}

// NodeHistory returns the number of Nodes and its recent drops, for a SweepReport. Call Merge first.
func (t *Tracker) NodeHistory() v1alpha1.NodeHistory {
	t.mu.RLock()
	defer t.mu.RUnlock()
	current := t.history.census
	if t.history.reported.newest.After(current.newest) {
		current = t.history.reported // a stalled watch must not overwrite a later count
	}
	return v1alpha1.NodeHistory{Count: int64(current.count), NewestTime: metav1.NewTime(current.newest), Drops: t.history.report()}
}

// LastExcess returns the latest time within the DropWindow at which the cluster had lost too many Nodes within the DropWindow
// before it. exceeds decides that. Nodes that have joined or returned since make no difference.
func (t *Tracker) LastExcess(exceeds func(lost, left int) bool) (excess Drop, found bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	h, now := &t.history, t.Now()
	log := h.dropLog
	if list := h.unmerged; list != nil {
		log.addObserved(list.before.count, list.survivors, list.at, now)
	}
	drops := log.drops
	// The agents may have died before they recorded the last deletions.
	if n := len(drops); n > 0 && !h.listedAt.IsZero() && h.count < drops[n-1].To {
		drops = append(slices.Clip(drops), Drop{Time: now.Local, From: h.count, To: h.count})
	}
	return lastExcess(drops, now.Local, exceeds)
}
