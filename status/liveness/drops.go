package liveness

import (
	"cmp"
	"math"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

const (
	// DropWindow is the time within which the drops in the number of Nodes add up, and for which their sum then matters.
	DropWindow = time.Hour
	// dropRetention is how long before the newest drop an older one can still matter.
	dropRetention = 2*DropWindow + maxClockSkew
)

// Drop is a decrease in the number of Nodes.
type Drop struct {
	// Time is when the number reached To, by the local clock.
	Time     time.Time
	From, To int

	timestamp time.Time // the same moment as the SweepReport has it
}

// compareDrops is a total order, so that agents agree on the drops in whichever order they learn of them.
func compareDrops(a, b Drop) int {
	return cmp.Or(a.timestamp.Compare(b.timestamp), b.From-a.From, b.To-a.To)
}

// dropLog holds the recent drops. It never combines two, because the cluster may have grown between them.
type dropLog struct {
	drops []Drop // sorted by compareDrops
	// latestRedated is the latest time that was too far ahead. Its author keeps reporting it, and it must count only once.
	latestRedated time.Time
}

// addObserved records a drop that happened at a local time, unless the number has not decreased.
func (l *dropLog) addObserved(from, to int, at time.Time, now kube.Time) {
	if to < from {
		l.add(Drop{Time: at, From: from, To: max(to, 0), timestamp: timestampOf(at, now)})
	}
}

// addReported records the drops of a SweepReport.
func (l *dropLog) addReported(s *v1alpha1.SweepReportStatus, now kube.Time) {
	var (
		drops         []Drop
		newest        time.Time
		latestRedated = l.latestRedated
	)
	for _, reported := range reportedDrops(s) {
		timestamp := reported.DeletionTime.Time
		if isFarAhead(timestamp, now) {
			if !timestamp.After(latestRedated) {
				continue
			}
			l.latestRedated = latest(l.latestRedated, timestamp)
			timestamp = timestampOf(now.Local, now)
		}
		drop := Drop{Time: localTimeOf(timestamp, now), From: clampCount(reported.From), To: clampCount(reported.To), timestamp: timestamp}
		if drop.To < drop.From && !timestamp.IsZero() {
			drops, newest = append(drops, drop), latest(newest, timestamp)
		}
	}
	// By a clock that is far behind, a drop that has expired here would look new.
	l.add(slices.DeleteFunc(drops, func(drop Drop) bool { return newest.Sub(drop.timestamp) > dropRetention })...)
}

// reportedDrops includes those that the deleted Nodes imply, which are all that a report from before the node history has.
func reportedDrops(s *v1alpha1.SweepReportStatus) []v1alpha1.NodeDrop {
	drops := slices.Clone(s.NodeHistory.Drops)
	for _, node := range s.DeletedNodes {
		if node.NodeCount > 0 {
			drops = append(drops, v1alpha1.NodeDrop{DeletionTime: node.DeletionTime, From: node.NodeCount, To: node.NodeCount - 1})
		}
	}
	return drops
}

func (l *dropLog) add(drops ...Drop) {
	all := slices.Concat(l.drops, drops)
	slices.SortStableFunc(all, compareDrops) // a known drop comes first, and so keeps its local time
	all = slices.CompactFunc(all, func(a, b Drop) bool { return compareDrops(a, b) == 0 })

	var newest time.Time
	for _, drop := range all {
		newest = latest(newest, drop.Time)
	}
	l.drops = thin(slices.DeleteFunc(all, func(drop Drop) bool { return newest.Sub(drop.Time) > dropRetention }))
}

// thin bounds sorted drops to three a minute: the one from the highest number, the one to the lowest, and the last. Ties are
// broken so that a high number comes before a low one.
func thin(drops []Drop) []Drop {
	var kept []Drop
	for len(drops) > 0 {
		minute := drops[0].timestamp.Truncate(time.Minute)
		highest, lowest, last := 0, 0, 0
		for i := 0; i < len(drops) && drops[i].timestamp.Sub(minute) < time.Minute; i++ {
			if drops[i].From > drops[highest].From {
				highest = i
			}
			if drops[i].To <= drops[lowest].To {
				lowest = i
			}
			last = i
		}
		for _, i := range slices.Compact([]int{min(highest, lowest), max(highest, lowest), last}) {
			kept = append(kept, drops[i])
		}
		drops = drops[last+1:]
	}
	return kept
}

func (l *dropLog) report() []v1alpha1.NodeDrop {
	var drops []v1alpha1.NodeDrop
	for _, drop := range l.drops {
		drops = append(drops, v1alpha1.NodeDrop{DeletionTime: metav1.NewTime(drop.timestamp), From: int64(drop.From), To: int64(drop.To)})
	}
	return drops
}

// lastExcess compares each drop of the last DropWindow with the highest number in the DropWindow up to it. It returns the latest
// one that exceeds, with that number as From.
func lastExcess(drops []Drop, now time.Time, exceeds func(lost, left int) bool) (last Drop, found bool) {
	for i, drop := range slices.Backward(drops) {
		// The local times can be out of order, because each was converted when it was read.
		if now.Sub(drop.Time) >= DropWindow || !drop.Time.After(last.Time) {
			continue
		}
		for _, earlier := range drops[:i] {
			if earlier.From > drop.From && drop.Time.Sub(earlier.Time) < DropWindow {
				drop.From = earlier.From
			}
		}
		if exceeds(drop.From-drop.To, drop.To) {
			last, found = drop, true
		}
	}
	return last, found
}

// clampCount keeps the arithmetic on a reported number from overflowing.
func clampCount(n int64) int { return int(min(max(n, 0), math.MaxInt32)) }

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
