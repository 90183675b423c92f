package report

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

// maxNodeReads limits the Nodes that are read in one HeartbeatInterval, because thousands can be down at once.
const maxNodeReads = 10

// unservedNodes tracks the nodes whose agent pods are not ready. The zero value has none.
type unservedNodes struct {
	byName   map[string]*unservedNode
	lastRead time.Time // when the last batch of Nodes was read
}

type unservedNode struct {
	readAfter time.Time      // when its Node should next be read
	state     v1alpha1.State // Pending, NotSwept, or empty if there is nothing to scrub
}

// findAbsentAgents returns the states for status.absentAgents. An agent whose pod is not ready
// matters only if it has kernel tables to scrub, because the other agents take over the rest of its work.
func (r *Reporter) findAbsentAgents(ctx context.Context, in *syncInput) map[string]v1alpha1.State {
	unserved := map[string]*unservedNode{}
	if len(in.LinuxTables)+len(in.WindowsTables) > 0 {
		for name := range r.opts.Elector.NotServing() {
			// A new pod has as long to become ready as a new owner has to take over.
			unserved[name] = cmp.Or(r.unserved.byName[name], &unservedNode{readAfter: in.now.Local.Add(handOverTimeout), state: v1alpha1.Pending})
		}
	}
	r.unserved.byName = unserved
	r.readUnservedNodes(ctx, in)

	absent := map[string]v1alpha1.State{}
	for name, node := range unserved {
		if node.state != "" {
			absent[name] = node.state
		}
	}
	for _, name := range in.state.Unreachable {
		absent[name] = v1alpha1.AgentsUnreachable
	}
	return absent
}

// setAbsentAgents keeps the finding of a former owner until this one has read the Node itself.
func setAbsentAgents(s *v1alpha1.SweepReportStatus, in *syncInput) {
	absent := maps.Clone(in.absent)
	for name, state := range absent {
		if state == v1alpha1.Pending && s.AbsentAgents[name] == v1alpha1.NotSwept {
			absent[name] = v1alpha1.NotSwept
		}
	}
	s.AbsentAgents = absent
}

// readUnservedNodes reads the Nodes that have been due for the longest time. One that cannot be read keeps its state.
func (r *Reporter) readUnservedNodes(ctx context.Context, in *syncInput) {
	nodes, now := r.unserved.byName, in.now.Local
	var due []string
	for name, node := range nodes {
		// An agent that has checked its tables is about to be ready. It keeps its state until then, because it may crash again.
		member, isMember := r.opts.Cluster.Member(name)
		hasCheckedTables := isMember && member.Kernel != gossip.KernelPending
		if !hasCheckedTables && !now.Before(node.readAfter) {
			due = append(due, name)
		}
	}
	if len(due) == 0 || now.Sub(r.unserved.lastRead) < v1alpha1.HeartbeatInterval {
		return
	}
	r.unserved.lastRead = now
	slices.SortFunc(due, func(a, b string) int { return nodes[a].readAfter.Compare(nodes[b].readAfter) })

	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	for _, name := range due[:min(len(due), maxNodeReads)] {
		var node corev1.Node
		if err := r.opts.Client.Get(ctx, kube.Ref{Resource: kube.Nodes, Name: name}, &node); err == nil || kube.IsNotFound(err) {
			nodes[name].state = stateWithoutAgent(&node, in)
		}
		nodes[name].readAfter = now
	}
}

// stateWithoutAgent returns NotSwept for a Node that runs pods, and "" if there is nothing to scrub, because the Node is down
// or its OS has no tables.
func stateWithoutAgent(node *corev1.Node, in *syncInput) v1alpha1.State {
	tables := in.LinuxTables
	if node.Labels[corev1.LabelOSStable] == string(corev1.Windows) {
		tables = in.WindowsTables
	}
	if len(tables) == 0 {
		return ""
	}
	for _, condition := range node.Status.Conditions {
		if condition.Type != corev1.NodeReady || condition.Status != corev1.ConditionTrue {
			continue
		}
		if in.age(condition.LastTransitionTime) < v1alpha1.HeartbeatInterval/2 {
			return v1alpha1.Pending // after a reboot, the Node is Ready before its pods are
		}
		return v1alpha1.NotSwept
	}
	return ""
}
