package liveness

import (
	"cmp"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status/kube"
)

const (
	// maxDeletedNodesBytes bounds the deleted Nodes in a SweepReport, which shares etcd's limit of 1.5 MiB with up to
	// 5,000 agents. deletedNodeOverhead is the JSON size of an item without its names.
	maxDeletedNodesBytes = 256 << 10
	deletedNodeOverhead  = 120
	// reservedBytes is the part of that bound that only control plane Nodes may use, so that the churn of workers does not
	// displace them while their locks wait for a person.
	reservedBytes = maxDeletedNodesBytes / 32
)

func (r *record) setObserved(deletionTime time.Time, now kube.Time) {
	r.deletionTime, r.timestamp = deletionTime, timestampOf(deletionTime, now)
}

func (r *record) setReported(node *v1alpha1.DeletedNode, now kube.Time) {
	r.deletionTime, r.timestamp = localTimeOf(node.DeletionTime.Time, now), node.DeletionTime.Time
	r.nodeCount = node.NodeCount
	r.skewed = r.skewed || node.DeletionTime.Sub(now.Earlier()) > timePrecision
}

// DeletedNodes returns the latest deletions, newest first, as many as fit in a SweepReport.
func (t *Tracker) DeletedNodes() []v1alpha1.DeletedNode {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var nodes []v1alpha1.DeletedNode
	size := 0
	for _, r := range t.nodes.deletions() {
		if size > maxDeletedNodesBytes-reservedBytes && !r.controlPlane {
			continue
		}
		node := v1alpha1.DeletedNode{
			Name: r.names[0], DeletionTime: metav1.NewTime(r.timestamp), NodeCount: r.nodeCount, Held: r.held, ControlPlane: r.controlPlane,
		}
		if len(r.names) > 1 {
			node.Hostname = slices.Max(r.names[1:]) // all agents must choose the same one
		}
		size += deletedNodeOverhead + len(node.Name) + len(node.Hostname)
		if size > maxDeletedNodesBytes {
			break
		}
		nodes = append(nodes, node)
	}
	return nodes
}

// Merge records what agents have stored in a SweepReport. Call it before Run if possible, so that the first list is compared with
// the latest number of Nodes, and again before each write of DeletedNodes and NodeHistory.
func (t *Tracker) Merge(s *v1alpha1.SweepReportStatus) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addDeletedNodesLocked(s.DeletedNodes)
	t.history.merge(s, t.Now())
}

// AddDeletions is like Merge, but leaves out the number of Nodes. It is for a process that cannot store the drop that it would
// find, and so would date it anew on each run.
func (t *Tracker) AddDeletions(s *v1alpha1.SweepReportStatus) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addDeletedNodesLocked(s.DeletedNodes)
	t.history.addReported(s, t.Now())
}

// addDeletedNodesLocked ignores the deletions of Nodes that exist. Of two deletions of the same name, the later one counts.
func (t *Tracker) addDeletedNodesLocked(nodes []v1alpha1.DeletedNode) {
	now := t.Now()
	for _, node := range nodes {
		known := t.nodes.records[node.Name]
		if node.DeletionTime.IsZero() {
			continue
		}
		if known != nil && known.live {
			// An inherited Node may be gone by now. But a deletion from before the end of its watch is that of an earlier Node.
			if t.inheritedAsOf.IsZero() || now.Later().Sub(node.DeletionTime.Time) >= now.Local.Sub(t.inheritedAsOf) {
				continue
			}
			known.live = false
			t.nodes.live--
		}
		r := t.nodes.add(node.Name, node.Hostname)
		if known == nil || (node.Held && !r.held) {
			sleep.Wake(t.changed)
		}
		r.held = r.held || node.Held
		r.controlPlane = r.controlPlane || node.ControlPlane
		switch {
		case isFarAhead(node.DeletionTime.Time, now):
			r.setObserved(cmp.Or(r.deletionTime, now.Local), now)
			r.skewed = true
		case node.DeletionTime.After(r.timestamp):
			r.setReported(&node, now)
		case node.DeletionTime.Time.Equal(r.timestamp):
			r.nodeCount = max(r.nodeCount, node.NodeCount)
		}
	}
}

// Inherit copies the deleted Nodes and the drops of a stopped Tracker into a new one, before Merge and Run. If the previous watch
// worked within the DropWindow, it copies the existing Nodes too, so that the first list reveals which of them were deleted meanwhile.
func (t *Tracker) Inherit(previous *Tracker) {
	previous.mu.RLock()
	defer previous.mu.RUnlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inheritedAsOf = cmp.Or(previous.inheritedAsOf, previous.downSince) // a Tracker that has never listed has seen nothing itself
	isRecent := t.clock.Since(t.inheritedAsOf) < DropWindow

	t.history = previous.history
	t.history.listedAt, t.history.hasMerged = time.Time{}, false
	if !isRecent {
		t.history = history{dropLog: previous.history.dropLog}
	}
	for name, old := range previous.nodes.records {
		if old.live && !isRecent {
			continue
		}
		r := t.nodes.add(name, old.names[1:]...)
		r.controlPlane = old.controlPlane
		t.setLocked(t.nodes, r, old.live)
		r.deletionTime, r.timestamp = old.deletionTime, old.timestamp
		r.epoch, r.nodeCount, r.held, r.skewed = 0, old.nodeCount, old.held, old.skewed
	}
}

// SetHeld records that a maxStale hold has started for a deleted Node, so that DeletedNodes passes that on.
func (t *Tracker) SetHeld(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := cmp.Or(t.nodes.find(name), t.nodes.findByPrefix(name)); r != nil && !r.live {
		r.held = true
	}
}
