package liveness

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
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
	if got := tracker.Lookup("skewed").DeletionTime; !got.Equal(skewed) {
		t.Errorf("got %v for skewed, want %v", got, skewed)
	}
}
