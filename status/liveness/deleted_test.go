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
	tracker.Merge(&v1alpha1.SweepReportStatus{DeletedNodes: newestFirst})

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
	tracker.Merge(&v1alpha1.SweepReportStatus{DeletedNodes: nodes})
	tracker.nodes.prune(now)

	next := NewTracker(nil, nil)
	next.Merge(&v1alpha1.SweepReportStatus{DeletedNodes: tracker.DeletedNodes()})
	if server, worker := next.Lookup("server"), next.Lookup("worker"); !server.WasControlPlane || worker.WasNode {
		t.Errorf("got %+v and %+v, want only the server to be remembered", server, worker)
	}
}

func TestMergeLimitsImplausibleTimes(t *testing.T) {
	tracker := NewTracker(nil, nil)
	skewed := time.Now().Add(time.Minute)
	tracker.Merge(&v1alpha1.SweepReportStatus{DeletedNodes: []v1alpha1.DeletedNode{
		{Name: "next-year", DeletionTime: metav1.NewTime(time.Now().AddDate(1, 0, 0))},
		{Name: "no-time"},
		{Name: "skewed", DeletionTime: metav1.NewTime(skewed)},
	}})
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
			reader.Merge(reportOf(writer))
			writer.Merge(reportOf(reader))

			framework.Equal(t, reportOf(reader), reportOf(writer))
			drop, _ := reader.LastExcess(func(int, int) bool { return true })
			framework.Equal(t, time.Since(drop.Time).Round(time.Minute), tc.wantAge)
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

// TestReportedDeletionOfInheritedNode has a Tracker inherit a Node from one whose watch ended a minute ago. Its first list lacks
// that Node.
func TestReportedDeletionOfInheritedNode(t *testing.T) {
	const gap = time.Minute
	for name, tc := range map[string]struct {
		age, wantAge time.Duration
		isReplaced   bool // by a third Tracker, before the first list
	}{
		"after the watch":              {age: gap - time.Second, wantAge: gap - time.Second},
		"after the watch and a reload": {age: gap - time.Second, wantAge: gap - time.Second, isReplaced: true},
		"during the watch":             {age: gap},
		"in the future":                {age: -time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tracker := NewTracker(nil, nil)
				applyList(tracker, "deleted", "returned")
				tracker = successorOf(tracker)
				time.Sleep(gap)
				if tc.isReplaced {
					tracker = successorOf(tracker)
				}
				at := metav1.NewTime(time.Now().Add(-tc.age))
				report := &v1alpha1.SweepReportStatus{DeletedNodes: []v1alpha1.DeletedNode{
					{Name: "deleted", DeletionTime: at}, {Name: "returned", DeletionTime: at},
				}}
				tracker.Merge(report)
				applyList(tracker, "returned")
				tracker.Merge(report)

				framework.Equal(t, time.Since(tracker.Lookup("deleted").DeletionTime), tc.wantAge)
				framework.Equal(t, tracker.Lookup("returned").Node, "returned")
			})
		})
	}
}
