package liveness

import (
	"cmp"
	"math"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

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
	// maxClockSkew is how far in the future a reported deletion may be. A later one counts as observed just now:
	// its time could prolong a hold indefinitely, and ignoring it would end the hold.
	maxClockSkew = 10 * time.Minute
	// timePrecision is that of the times in a SweepReport. They are rounded up, so they can be that far in the future.
	timePrecision = time.Second
)

// setObserved dates a deletion that happened at a local time. It takes the later clock and rounds up, so that no wrong clock
// makes another agent end a hold early.
func (r *record) setObserved(deletionTime time.Time, now kube.Time) {
	r.deletionTime = deletionTime
	r.timestamp = now.Later().Add(deletionTime.Sub(now.Local) + timePrecision - 1).Truncate(timePrecision)
}

// setReported takes a deletion that another process has dated. Its age is measured by the earlier clock, for the same reason.
func (r *record) setReported(node *v1alpha1.DeletedNode, now kube.Time) {
	age := now.Earlier().Sub(node.DeletionTime.Time)
	r.deletionTime, r.timestamp = now.Local.Add(-max(age, 0)), node.DeletionTime.Time
	r.nodeCount = int(min(node.NodeCount, math.MaxInt32))
	r.skewed = r.skewed || age < -timePrecision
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
			Name: r.names[0], DeletionTime: metav1.NewTime(r.timestamp), NodeCount: int64(r.nodeCount), Held: r.held, ControlPlane: r.controlPlane,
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

// AddDeletedNodes records deletions that others have observed. It ignores those of Nodes that exist. Of two deletions of
// the same name, the later one counts.
func (t *Tracker) AddDeletedNodes(nodes []v1alpha1.DeletedNode) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.Now()
	for _, node := range nodes {
		known := t.nodes.records[node.Name]
		if (known != nil && known.live) || node.DeletionTime.IsZero() {
			continue
		}
		r := t.nodes.add(node.Name, node.Hostname)
		if known == nil || (node.Held && !r.held) {
			sleep.Wake(t.changed)
		}
		r.held = r.held || node.Held
		r.controlPlane = r.controlPlane || node.ControlPlane
		switch {
		case node.DeletionTime.Sub(now.Later()) > maxClockSkew:
			r.setObserved(cmp.Or(r.deletionTime, now.Local), now)
			r.skewed = true
		case node.DeletionTime.After(r.timestamp):
			r.setReported(&node, now)
		case node.DeletionTime.Time.Before(r.timestamp):
			continue
		}
		r.nodeCount = max(r.nodeCount, int(min(node.NodeCount, math.MaxInt32)))
	}
}

// Inherit copies the deleted Nodes of a stopped Tracker into a new one, before Run. If the previous watch worked after
// the given time, it copies the existing Nodes too, so that the first list reveals which of them were deleted meanwhile.
//
// reported holds the deleted Nodes of the SweepReport, and may be nil. If it has all the deletions that the first list reveals,
// they get its times and counts. It has no other effect: only the list says which Nodes are gone.
func (t *Tracker) Inherit(previous *Tracker, watchedSince time.Time, reported []v1alpha1.DeletedNode) {
	previous.mu.RLock()
	defer previous.mu.RUnlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.gapStart = cmp.Or(previous.gapStart, previous.downSince) // a Tracker that has never listed has not ended its gap
	t.reportedInGap = map[string]v1alpha1.DeletedNode{}
	now := t.Now()
	for _, node := range reported {
		age := now.Later().Sub(node.DeletionTime.Time)
		isAfterWatch := age < now.Local.Sub(t.gapStart) // an earlier record is about an earlier Node of that name
		isInFuture := age < -timePrecision
		if isAfterWatch && !isInFuture && node.NodeCount > 0 {
			t.reportedInGap[node.Name] = node
		}
	}
	for name, old := range previous.nodes.records {
		if old.live && previous.downSince.Before(watchedSince) {
			continue
		}
		r := t.nodes.add(name, old.names[1:]...)
		r.controlPlane = old.controlPlane
		t.setLocked(t.nodes, r, old.live)
		r.deletionTime, r.timestamp = old.deletionTime, old.timestamp
		r.epoch, r.nodeCount, r.held, r.skewed = 0, old.nodeCount, old.held, old.skewed
		if previous.nodes.aheadOfWatch.Has(old) {
			t.nodes.aheadOfWatch.Insert(r)
		}
	}
}

// deleteMissedLocked records the deletions that a list has revealed. Unless others have reported all of them, it guesses that
// all happened just now. It never mixes the two, because a reported count includes the Nodes that joined during the gap and a
// guessed one does not, so that a mixture would look like a drop.
func (t *Tracker) deleteMissedLocked(names []string) {
	allReported := sets.KeySet(t.reportedInGap).HasAll(names...)
	for _, name := range names {
		r := t.nodes.records[name]
		t.setLocked(t.nodes, r, false)
		if allReported {
			node := t.reportedInGap[name]
			r.setReported(&node, t.Now())
		}
	}
	t.gapStart, t.reportedInGap = time.Time{}, nil // a later list ends another gap
}

// SetHeld records that a maxStale hold has started for a deleted Node, so that DeletedNodes passes that on.
func (t *Tracker) SetHeld(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := cmp.Or(t.nodes.find(name), t.nodes.findByPrefix(name)); r != nil && !r.live {
		r.held = true
	}
}

// CountNodes returns by how much the number of Nodes has dropped from its peak after the given time, and the number that
// exist. A deletion that was reported without a number of Nodes adds one to the drop.
func (t *Tracker) CountNodes(since time.Time) (drop, live int) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	peak := t.nodes.live
	for _, r := range t.nodes.records {
		if r.deletionTime.After(since) {
			peak = max(peak, r.nodeCount)
			if r.nodeCount <= 0 {
				drop++
			}
		}
	}
	return drop + peak - t.nodes.live, t.nodes.live
}

// LastDrop returns the time of the latest deletion after since that left too few Nodes, or zero if there is none. exceeds
// decides that from the drop since the peak, and the number of Nodes that were left. Nodes that join later make no difference.
func (t *Tracker) LastDrop(since time.Time, exceeds func(drop, left int) bool) (last time.Time) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var recent []*record
	for _, r := range t.nodes.records {
		if r.deletionTime.After(since) && r.nodeCount > 0 {
			recent = append(recent, r)
		}
	}
	slices.SortFunc(recent, func(a, b *record) int { return cmp.Or(a.timestamp.Compare(b.timestamp), b.nodeCount-a.nodeCount) })
	peak := 0
	var latest time.Time // the local times can be out of order, because each was converted when it was read
	for _, r := range recent {
		peak = max(peak, r.nodeCount)
		if r.deletionTime.After(latest) {
			latest = r.deletionTime
		}
		if left := r.nodeCount - 1; exceeds(peak-left, left) {
			last = latest
		}
	}
	return last
}
