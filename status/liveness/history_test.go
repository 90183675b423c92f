package liveness

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// nodeNamed returns a Node whose age follows from its name: "ancient" Nodes are the oldest, and "new" ones the youngest. A "next"
// Node is created just now.
func nodeNamed(name string) metav1.PartialObjectMetadata {
	prefix, _, _ := strings.Cut(name, "-")
	year := cmp.Or(map[string]int{"ancient": 1980, "new": 1999}[prefix], 1990)
	created := metav1.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
	if prefix == "next" {
		created = metav1.Now()
	}
	return metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Name: name, CreationTimestamp: created}}
}

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, "-", i))
	}
	return names
}

func applyList(tracker *Tracker, names ...string) {
	var nodes []metav1.PartialObjectMetadata
	for _, name := range names {
		nodes = append(nodes, nodeNamed(name))
	}
	tracker.replaceLocked(nodes)
}

// successorOf returns the Tracker that replaces one whose watch ends now.
func successorOf(previous *Tracker) *Tracker {
	previous.downSince = time.Now()
	next := NewTracker(nil, nil)
	next.Inherit(previous)
	return next
}

func reportOf(tracker *Tracker) *v1alpha1.SweepReportStatus {
	return &v1alpha1.SweepReportStatus{LastHeartbeatTime: metav1.Now(), DeletedNodes: tracker.DeletedNodes(), NodeHistory: tracker.NodeHistory()}
}

// reportOfNodes returns the report of an agent that has listed the named Nodes.
func reportOfNodes(names ...string) *v1alpha1.SweepReportStatus {
	tracker := NewTracker(nil, nil)
	applyList(tracker, names...)
	return reportOf(tracker)
}

func reportOfDrops(drops ...v1alpha1.NodeDrop) *v1alpha1.SweepReportStatus {
	return &v1alpha1.SweepReportStatus{NodeHistory: v1alpha1.NodeHistory{Drops: drops}}
}

func dropAt(age time.Duration, from, to int64) v1alpha1.NodeDrop {
	return v1alpha1.NodeDrop{DeletionTime: metav1.NewTime(time.Now().Add(-age)), From: from, To: to}
}

// describeDrops returns the drops like this: "20>9 9>8".
func describeDrops(tracker *Tracker) string {
	var drops []string
	for _, drop := range tracker.NodeHistory().Drops {
		drops = append(drops, fmt.Sprint(drop.From, ">", drop.To))
	}
	return strings.Join(drops, " ")
}

// describeExcess returns the last loss of more than half of the Nodes and its age, or "".
func describeExcess(tracker *Tracker) string {
	excess, found := tracker.LastExcess(func(lost, left int) bool { return lost > left })
	if !found {
		return ""
	}
	return fmt.Sprint(excess.From, ">", excess.To, " ", time.Since(excess.Time))
}

func TestFirstListFindsDrop(t *testing.T) {
	old := numbered("old", 20)
	replaced := slices.Concat(old[:9], numbered("new", 11))
	for name, tc := range map[string]struct {
		own, reported []string // the Nodes that this agent and the SweepReport have last counted
		gap           time.Duration
		alter         func(*v1alpha1.SweepReportStatus)
		listed        []string
		want          string
	}{
		"nothing is known":                  {listed: old[:9]},
		"Nodes are missing":                 {reported: old, listed: old[:9], want: "20>9"},
		"Nodes were replaced":               {reported: old, listed: replaced, want: "20>9"},
		"Nodes were added":                  {reported: old[:9], listed: replaced},
		"own count":                         {own: old, listed: replaced, want: "20>9"},
		"own count of an hour ago":          {own: old, gap: time.Hour, listed: replaced},
		"old Nodes have returned":           {own: old, listed: slices.Concat(old[:9], numbered("ancient", 11)), want: "20>9"},
		"the report has seen the additions": {own: old, reported: replaced, listed: replaced[1:], want: "20>19"},
		"the report has seen the deletions": {own: old, reported: old[:12], listed: old[:11], want: "12>11"},
		"the report is outdated":            {own: replaced, reported: old, listed: replaced},
		"the report is nearly an hour old":  {reported: old, gap: time.Hour - time.Second, listed: replaced, want: "20>9"},
		"the report is an hour old":         {reported: old, gap: time.Hour, listed: replaced},
		"the report is far ahead": {own: old, reported: old[:9], listed: replaced, want: "20>9", alter: func(s *v1alpha1.SweepReportStatus) {
			s.NodeHistory.NewestTime = metav1.NewTime(time.Now().Add(11 * time.Minute))
		}},
		"the report has lost its time": {reported: old, listed: old, alter: func(s *v1alpha1.SweepReportStatus) {
			s.NodeHistory.NewestTime = metav1.Time{}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				previous, report := NewTracker(nil, nil), reportOfNodes(tc.reported...)
				applyList(previous, tc.own...)
				previous.Merge(&v1alpha1.SweepReportStatus{})
				previous.downSince = time.Now()
				if tc.alter != nil {
					tc.alter(report)
				}
				time.Sleep(tc.gap)

				tracker := NewTracker(nil, nil)
				tracker.Inherit(previous)
				tracker.Merge(report)
				applyList(tracker, tc.listed...)
				framework.Equal(t, describeDrops(tracker), tc.want)
				framework.Equal(t, tracker.NodeHistory().Count, int64(len(tc.listed)))
			})
		})
	}
}

// TestReportIsReadAfterFirstList verifies that an agent that could not read the report in time still finds the drop, and dates it
// to its list.
func TestReportIsReadAfterFirstList(t *testing.T) {
	old := numbered("old", 20)
	for name, tc := range map[string]struct {
		reported   []string
		isReloaded bool
		want       string
	}{
		"the count is from before the list": {reported: old, want: "20>9 1m0s"},
		"a reload comes first":              {reported: old, isReloaded: true, want: "20>9 1m0s"},
		"the newest Nodes were deleted":     {reported: slices.Concat(old[:9], numbered("new", 11)), want: "20>9 1m0s"},
		"the count is from after the list":  {reported: slices.Concat(old[:9], numbered("next", 11))},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tracker := NewTracker(nil, nil)
				applyList(tracker, old[:9]...)
				time.Sleep(time.Minute)
				if tc.isReloaded {
					tracker = successorOf(tracker)
				}
				tracker.Merge(reportOfNodes(tc.reported...))
				framework.Equal(t, describeExcess(tracker), tc.want)
			})
		})
	}
}

// TestOwnCountWaitsForReport verifies that a drop from an agent's own count holds at once, but is withdrawn if the report then
// shows that others have watched meanwhile.
func TestOwnCountWaitsForReport(t *testing.T) {
	old := numbered("old", 20)
	replaced := slices.Concat(old[:9], numbered("new", 11))
	for want, reported := range map[string][]string{"20>9 0s": nil, "": replaced} {
		synctest.Test(t, func(t *testing.T) {
			tracker := NewTracker(nil, nil)
			tracker.Merge(&v1alpha1.SweepReportStatus{})
			applyList(tracker, old...)
			tracker = successorOf(tracker)
			applyList(tracker, replaced...)
			framework.Equal(t, describeExcess(tracker), "20>9 0s")
			tracker.Merge(reportOfNodes(reported...))
			framework.Equal(t, describeExcess(tracker), want)
		})
	}
}

// TestAgentsAgreeOnCount has one agent that has seen a Node come and go, and one that has only listed afterward.
func TestAgentsAgreeOnCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := numbered("old", 5)
		watching, late := NewTracker(nil, nil), NewTracker(nil, nil)
		applyList(watching, old...)
		for _, event := range []watch.EventType{watch.Added, watch.Modified, watch.Deleted} {
			framework.Equal(t, watching.applyEvent(new(nodeNamed("next")), event), nil)
		}
		framework.Equal(t, describeDrops(watching), "6>5")

		late.Merge(reportOf(watching))
		applyList(late, old[1:]...)
		framework.Equal(t, late.NodeHistory().Count, 4)
		framework.Equal(t, watching.applyEvent(new(nodeNamed(old[0])), watch.Deleted), nil)
		watching.Merge(reportOf(late))
		framework.Equal(t, late.NodeHistory(), watching.NodeHistory())
	})
}

// TestStalledWatchKeepsLaterCount verifies that an agent passes on a count that its watch has not reached, and does not take it for
// its own.
func TestStalledWatchKeepsLaterCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, stalled := numbered("old", 3), NewTracker(nil, nil)
		applyList(stalled, old...)
		time.Sleep(time.Minute)
		report := reportOfNodes(slices.Concat(old, numbered("next", 12))...)
		stalled.Merge(report)
		framework.Equal(t, stalled.NodeHistory(), report.NodeHistory)

		for _, name := range numbered("next", 13) {
			framework.Equal(t, stalled.applyEvent(new(nodeNamed(name)), watch.Added), nil)
		}
		framework.Equal(t, stalled.NodeHistory().Count, 16)
	})
}

// TestAddDeletionsTakesNoCount verifies that the CLI finds no drop of its own, but does compare the recorded ones with its list.
func TestAddDeletionsTakesNoCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, report := NewTracker(nil, nil), reportOfNodes(numbered("old", 20)...)
		tracker.AddDeletions(report)
		applyList(tracker, numbered("old", 9)...)
		framework.Equal(t, describeExcess(tracker), "")

		tracker.AddDeletions(reportOfDrops(dropAt(time.Minute, 20, 19)))
		framework.Equal(t, describeExcess(tracker), "20>9 0s")
	})
}

func TestLastExcess(t *testing.T) {
	const minute = time.Minute
	synctest.Test(t, func(t *testing.T) {
		for name, tc := range map[string]struct {
			drops []v1alpha1.NodeDrop
			want  string
		}{
			"half is left":              {[]v1alpha1.NodeDrop{dropAt(minute, 20, 10)}, ""},
			"drops add up":              {[]v1alpha1.NodeDrop{dropAt(60*minute, 20, 19), dropAt(minute, 10, 9)}, "20>9 1m0s"},
			"drops are an hour apart":   {[]v1alpha1.NodeDrop{dropAt(61*minute, 20, 19), dropAt(minute, 10, 9)}, ""},
			"the peak is two hours old": {[]v1alpha1.NodeDrop{dropAt(118*minute, 20, 19), dropAt(59*minute, 10, 9), dropAt(0, 30, 29)}, "20>9 59m0s"},
			"the excess is an hour old": {[]v1alpha1.NodeDrop{dropAt(60*minute, 20, 9)}, ""},
			"the last excess counts":    {[]v1alpha1.NodeDrop{dropAt(9*minute, 20, 9), dropAt(5*minute, 9, 8), dropAt(minute, 30, 29)}, "20>8 5m0s"},
			"growth within a minute":    {[]v1alpha1.NodeDrop{dropAt(50*time.Second, 10, 9), dropAt(10*time.Second, 30, 29)}, ""},
			"drops of the same second":  {[]v1alpha1.NodeDrop{dropAt(minute, 10, 9), dropAt(minute, 20, 19)}, "20>9 1m0s"},
			"a time is far ahead":       {[]v1alpha1.NodeDrop{dropAt(minute, 20, 19), dropAt(-1000*time.Hour, 10, 9)}, "20>9 0s"},
			"a time is missing":         {[]v1alpha1.NodeDrop{{From: 20, To: 9}}, ""},
			"numbers are out of range":  {[]v1alpha1.NodeDrop{dropAt(minute, math.MaxInt64, math.MinInt64)}, "2147483647>0 1m0s"},
			"an increase is not a drop": {[]v1alpha1.NodeDrop{dropAt(2*minute, 20, 19), dropAt(minute, 1, 2)}, ""},
		} {
			tracker := NewTracker(nil, nil)
			tracker.Merge(reportOfDrops(tc.drops...))
			if got := describeExcess(tracker); got != tc.want {
				t.Errorf("%s: got %q, want %q", name, got, tc.want)
			}
		}
	})
}

// TestNodeCountsAreDrops reads the deletions that an agent without a node history has stored.
func TestNodeCountsAreDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := metav1.NewTime(time.Now().Add(-time.Minute))
		stored := []v1alpha1.DeletedNode{{Name: "a", DeletionTime: at, NodeCount: 10}, {Name: "b", DeletionTime: at, NodeCount: 20}}
		tracker := NewTracker(nil, nil)
		tracker.Merge(&v1alpha1.SweepReportStatus{DeletedNodes: stored})
		framework.Equal(t, describeExcess(tracker), "20>9 1m0s")
		framework.Equal(t, tracker.DeletedNodes(), stored)
	})
}

// TestDropFromFarAheadCountsOnce has an agent with a wrong clock report the same drop for hours.
func TestDropFromFarAheadCountsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, report := NewTracker(nil, nil), reportOfDrops(dropAt(-24*time.Hour, 20, 9))
		tracker.Merge(report)
		framework.Equal(t, time.Until(tracker.NodeHistory().Drops[0].DeletionTime.Time), 0)
		time.Sleep(time.Hour)
		tracker.Merge(report)
		framework.Equal(t, describeExcess(tracker), "")
	})
}

// TestWrongClockKeepsDrops verifies that a clock that is a day off neither expires a recent drop nor revives an expired one.
func TestWrongClockKeepsDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ahead := newTrackerWithDate(t, 24*time.Hour)
		ahead.Merge(reportOfDrops(dropAt(time.Minute, 20, 9)))
		applyList(ahead, numbered("old", 30)...)
		applyList(ahead, numbered("old", 29)...)
		framework.Equal(t, describeExcess(ahead), "20>9 1m0s")

		behind := newTrackerWithDate(t, -24*time.Hour)
		behind.Merge(reportOfDrops(dropAt(5*time.Hour, 20, 9), dropAt(time.Minute, 30, 29)))
		framework.Equal(t, describeExcess(behind), "")
	})
}

// TestDropsAreThinned passes random drops of three hours to agents in different orders.
func TestDropsAreThinned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(1, 2))
		var drops []v1alpha1.NodeDrop
		for range 2000 {
			from := 4990 + random.Int64N(10)
			drops = append(drops, dropAt(time.Duration(random.IntN(3*3600))*time.Second, from, from-1-random.Int64N(3)))
		}
		// Neither end of this loss is the first or the last drop of its minute.
		drops = append(drops, dropAt(100*time.Second, 6000, 5999), dropAt(90*time.Second, 2901, 2900), dropAt(61*time.Second, 5000, 4999))

		atOnce, inParts := NewTracker(nil, nil), NewTracker(nil, nil)
		atOnce.Merge(reportOfDrops(drops...))
		for part := range slices.Chunk(drops, 7) {
			inParts.Merge(reportOfDrops(part...))
		}
		framework.Equal(t, inParts.NodeHistory(), atOnce.NodeHistory())
		framework.Equal(t, describeExcess(atOnce), "6000>2900 1m30s")

		encoded, err := json.Marshal(atOnce.NodeHistory())
		if n := len(atOnce.NodeHistory().Drops); err != nil || n > 3*131 || len(encoded) > 32<<10 {
			t.Errorf("got %d drops in %d bytes and error %v, want at most three for each of 131 minutes", n, len(encoded), err)
		}
	})
}
