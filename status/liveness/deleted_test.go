package liveness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestDeletedNodesAreBounded verifies that the newest deletions are reported first, and only as many as fit.
func TestDeletedNodesAreBounded(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	var newestFirst []v1alpha1.DeletedNode
	for i := range 5000 {
		newestFirst = append(newestFirst, v1alpha1.DeletedNode{
			Name:         fmt.Sprint(strings.Repeat("n", i%200), "-", i),
			Hostname:     fmt.Sprint("host-", i),
			DeletionTime: metav1.NewTime(now.Add(-time.Duration(i) * time.Second)),
			NodeCount:    5000,
			Held:         true,
			ControlPlane: true,
		})
	}
	tracker := NewTracker(nil, nil)
	tracker.AddDeletedNodes(newestFirst)

	got := tracker.DeletedNodes()
	if !slices.Equal(got, newestFirst[:len(got)]) {
		t.Error("the deleted Nodes are not the newest ones in order")
	}
	encoded, err := json.Marshal(got)
	if size := len(encoded); err != nil || size > maxDeletedNodesBytes || size < maxDeletedNodesBytes/2 {
		t.Errorf("got %d bytes and error %v, want nearly %d", size, err, maxDeletedNodesBytes)
	}
}

func TestChurnDisplacesNoControlPlaneNode(t *testing.T) {
	now := time.Now()
	lastWeek := metav1.NewTime(now.AddDate(0, 0, -7))
	nodes := []v1alpha1.DeletedNode{{Name: "server", DeletionTime: lastWeek, ControlPlane: true}, {Name: "worker", DeletionTime: lastWeek}}
	for i := range minDeletions {
		nodes = append(nodes, v1alpha1.DeletedNode{Name: fmt.Sprint("spot-", i), DeletionTime: metav1.NewTime(now)})
	}
	tracker := NewTracker(nil, nil)
	tracker.AddDeletedNodes(nodes)
	tracker.nodes.prune(now)

	next := NewTracker(nil, nil)
	next.AddDeletedNodes(tracker.DeletedNodes())
	if server, worker := next.Lookup("server"), next.Lookup("worker"); !server.WasControlPlane || worker.WasNode {
		t.Errorf("got %+v and %+v, want only the server to be remembered", server, worker)
	}
}

func TestAddDeletedNodesLimitsImplausibleTimes(t *testing.T) {
	tracker := NewTracker(nil, nil)
	skewed := time.Now().Add(time.Minute)
	tracker.AddDeletedNodes([]v1alpha1.DeletedNode{
		{Name: "next-year", DeletionTime: metav1.NewTime(time.Now().AddDate(1, 0, 0))},
		{Name: "no-time"},
		{Name: "skewed", DeletionTime: metav1.NewTime(skewed)},
	})
	if got := tracker.DeletedNodes(); len(got) != 2 || tracker.Lookup("next-year").DeletionTime.After(time.Now()) {
		t.Errorf("got %v, want skewed, and next-year with the current time", got)
	}
	if o := tracker.Lookup("skewed"); o.DeletionTime.After(time.Now()) || !o.Skewed || !tracker.DeletedNodes()[0].DeletionTime.Time.Equal(skewed) {
		t.Errorf("got %+v and %v, want skewed to count as just deleted, and to be passed on unchanged", o, tracker.DeletedNodes())
	}
}

// TestWrongClockMakesNoDeletionOlder has one Tracker date a deletion, and another read that half an hour later. Each has a
// Date header that is off, by which its own clock could be as well.
func TestWrongClockMakesNoDeletionOlder(t *testing.T) {
	const off, age = 7 * time.Minute, 30 * time.Minute
	for _, tc := range []struct{ writer, reader, wantAge time.Duration }{
		{wantAge: age},
		{writer: -off, wantAge: age},
		{reader: off, wantAge: age},
		{writer: off, wantAge: age - off},
		{reader: -off, wantAge: age - off},
		{reader: -10 * off, wantAge: 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			writer, reader := newTrackerWithDate(t, tc.writer), newTrackerWithDate(t, tc.reader)
			applyList(writer, "deleted", "live")
			applyList(writer, "live")
			time.Sleep(age)
			reader.AddDeletedNodes(writer.DeletedNodes())
			writer.AddDeletedNodes(reader.DeletedNodes())

			framework.Equal(t, reader.DeletedNodes(), writer.DeletedNodes())
			framework.Equal(t, time.Since(writer.Lookup("deleted").DeletionTime), age)
			framework.Equal(t, time.Since(reader.Lookup("deleted").DeletionTime).Round(time.Minute), tc.wantAge)
		})
	}
}

// newTrackerWithDate returns a Tracker whose client has seen a Date header that is offset ahead of the local clock.
func newTrackerWithDate(t *testing.T, offset time.Duration) *Tracker {
	client, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Date", time.Now().Add(offset).UTC().Format(http.TimeFormat))
	}), "test")
	framework.Equal(t, err, nil)
	_, _ = client.GetRaw(t.Context(), kube.Ref{Resource: kube.Nodes, Name: "any"})
	return NewTracker(client, nil)
}

// TestFirstListTakesReportedDeletions has a Tracker inherit the Nodes a, b, c and d from one whose watch ended a minute ago. Its first
// list lacks a and b. The report always has a valid record of a.
func TestFirstListTakesReportedDeletions(t *testing.T) {
	const gap = time.Minute
	for name, tc := range map[string]struct {
		age       time.Duration // of the other record
		node      string
		nodeCount int64
		wantTaken bool
	}{
		"all are reported":     {node: "b", age: time.Second, nodeCount: 19, wantTaken: true},
		"one is missing":       {node: "other", age: time.Second, nodeCount: 19},
		"just after the watch": {node: "b", age: gap - time.Second, nodeCount: 19, wantTaken: true},
		"not after the watch":  {node: "b", age: gap, nodeCount: 19},
		"rounded up":           {node: "b", age: -time.Second, nodeCount: 19, wantTaken: true},
		"in the future":        {node: "b", age: -2 * time.Second, nodeCount: 19},
		"without a Node count": {node: "b", age: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				reported := []v1alpha1.DeletedNode{
					{Name: "a", DeletionTime: metav1.NewTime(time.Now().Add(-10 * time.Second)), NodeCount: 20},
					{Name: tc.node, DeletionTime: metav1.NewTime(time.Now().Add(-tc.age)), NodeCount: tc.nodeCount},
				}
				tracker := inheritNodes(time.Now().Add(-gap), reported, "a", "b", "c", "d")
				applyList(tracker, "c", "d")

				wantA, wantB, wantPeak := time.Now(), time.Now(), 4
				if tc.wantTaken {
					wantA, wantB, wantPeak = reported[0].DeletionTime.Time, time.Now().Add(-max(tc.age, 0)), 20
				}
				a, b := tracker.Lookup("a").DeletionTime, tracker.Lookup("b").DeletionTime
				if drop, live := tracker.CountNodes(time.Time{}); !a.Equal(wantA) || !b.Equal(wantB) || drop+live != wantPeak {
					t.Errorf("got the times %v and %v and the peak %d, want %v, %v and %d", a, b, drop+live, wantA, wantB, wantPeak)
				}
			})
		})
	}
}

// TestOnlyListsRevealDeletions verifies that Inherit takes nothing from the report but the time and count of what the first list lacks.
func TestOnlyListsRevealDeletions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		earlier := metav1.NewTime(time.Now().Add(-time.Second))
		tracker := inheritNodes(time.Now().Add(-time.Minute), []v1alpha1.DeletedNode{
			{Name: "deleted", Hostname: "alias", DeletionTime: earlier, NodeCount: 3},
			{Name: "returned", DeletionTime: earlier, NodeCount: 100},
			{Name: "never-seen", DeletionTime: earlier, NodeCount: 100},
		}, "deleted", "returned", "live")
		applyList(tracker, "returned", "live")

		want := []v1alpha1.DeletedNode{{Name: "deleted", DeletionTime: earlier, NodeCount: 3}}
		if got := tracker.DeletedNodes(); !equality.Semantic.DeepEqual(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}

		applyList(tracker, "live")
		if got := tracker.Lookup("returned").DeletionTime; !got.Equal(time.Now()) {
			t.Errorf("got %v for a deletion that the second list has revealed, want the current time", got)
		}
	})
}

// TestGapEndsWithList replaces a Tracker again, as a reload can during its first list. A record from before that counts only if
// the replaced Tracker has not seen the Node since.
func TestGapEndsWithList(t *testing.T) {
	for name, hasListed := range map[string]bool{"listed": true, "not listed": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				now := time.Now()
				replaced := inheritNodes(now.Add(-time.Hour), nil, "deleted", "live")
				if hasListed {
					applyList(replaced, "deleted", "live")
				}
				replaced.downSince = now // as Run sets it

				recorded := metav1.NewTime(now.Add(-time.Minute))
				tracker := NewTracker(nil, nil)
				tracker.Inherit(replaced, time.Time{}, []v1alpha1.DeletedNode{{Name: "deleted", DeletionTime: recorded, NodeCount: 2}})
				applyList(tracker, "live")
				if isTaken := tracker.Lookup("deleted").DeletionTime.Equal(recorded.Time); isTaken == hasListed {
					t.Errorf("the record is taken: %t, want %t", isTaken, !hasListed)
				}
			})
		})
	}
}

// inheritNodes returns the successor of a Tracker that has watched the named Nodes until watchEnd.
func inheritNodes(watchEnd time.Time, reported []v1alpha1.DeletedNode, names ...string) *Tracker {
	previous, next := NewTracker(nil, nil), NewTracker(nil, nil)
	applyList(previous, names...)
	previous.downSince = watchEnd
	next.Inherit(previous, time.Time{}, reported)
	return next
}

func applyList(tracker *Tracker, names ...string) {
	nodes := make([]metav1.PartialObjectMetadata, len(names))
	for i, name := range names {
		nodes[i].Name = name
	}
	tracker.replaceLocked(nodes)
}
