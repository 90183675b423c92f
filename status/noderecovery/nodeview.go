package noderecovery

import (
	"context"
	"errors"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
)

// nodePageSize keeps pages small. A full Node with its image list takes 10 to 30 kB.
const nodePageSize = 100

// newNodeView returns the view of a Node. Of several unhealthy conditions, it picks the one that expires first.
func newNodeView(node *corev1.Node, unhealthy []Condition) (NodeView, error) {
	if node.Name == "" || node.UID == "" || node.ResourceVersion == "" {
		return NodeView{}, errors.New("a Node has no name, UID or resourceVersion")
	}
	n := NodeView{
		Name: node.Name, UID: string(node.UID), ResourceVersion: node.ResourceVersion,
		Labels: node.Labels, Annotations: node.Annotations, Finalizers: node.Finalizers,
		ProviderID: node.Spec.ProviderID, Taints: node.Spec.Taints, Deleted: node.DeletionTimestamp != nil,
	}
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			n.Ready, n.ReadySince = c.Status, c.LastTransitionTime.Time
		}
		for _, configured := range unhealthy {
			if configured.Type == c.Type && configured.Status == c.Status && (n.Unhealthy == Condition{} ||
				c.LastTransitionTime.Add(configured.After).Before(n.UnhealthySince.Add(n.Unhealthy.After))) {
				n.Unhealthy, n.UnhealthySince = configured, c.LastTransitionTime.Time
				n.UnhealthyHeartbeat = c.LastHeartbeatTime.Time
			}
		}
	}
	return n, nil
}

// getNode reads a Node from the API server.
func getNode(ctx context.Context, c *kube.Client, name string, unhealthy []Condition) (NodeView, error) {
	var node corev1.Node
	if err := getObject(ctx, c, nodeRef(name), &node); err != nil {
		return NodeView{}, err
	}
	return newNodeView(&node, unhealthy)
}

// listNodes returns all Nodes, or an error.
func listNodes(ctx context.Context, c *kube.Client, unhealthy []Condition) ([]NodeView, error) {
	var nodes []NodeView
	err := retryRead(ctx, func() error {
		nodes = nil
		return kube.Each(ctx, c, nodeRef(""), metav1.ListOptions{Limit: nodePageSize}, func(node *corev1.Node) error {
			n, err := newNodeView(node, unhealthy)
			nodes = append(nodes, n)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return nodes, nil
}

// zone returns "region/zone", or "" if the Node has no zone label.
func (n *NodeView) zone() string {
	zone := n.Labels[corev1.LabelTopologyZone]
	if zone == "" {
		return ""
	}
	return n.Labels[corev1.LabelTopologyRegion] + "/" + zone
}

// nodeCounts summarizes one list of Nodes.
type nodeCounts struct {
	counts     ClusterCounts
	zones      map[string][2]int // total and unhealthy Nodes of each zone
	readyNames []string
}

func countNodes(nodes []NodeView) nodeCounts {
	c := nodeCounts{zones: map[string][2]int{}}
	c.counts.Total = len(nodes)
	for i := range nodes {
		n := &nodes[i]
		zone := c.zones[n.zone()]
		zone[0]++
		switch {
		case n.Ready != corev1.ConditionTrue || n.Unhealthy != Condition{}:
			c.counts.Unhealthy++
			zone[1]++
		default:
			c.readyNames = append(c.readyNames, n.Name)
			if n.isEtcdMember() && !n.Deleted {
				c.counts.ReadyEtcd++
			}
		}
		c.zones[n.zone()] = zone
	}
	return c
}

// forNode returns the counts for the cluster and the Node's zone.
func (c *nodeCounts) forNode(n *NodeView) ClusterCounts {
	counts := c.counts
	if n.zone() != "" {
		zone := c.zones[n.zone()]
		counts.ZoneTotal, counts.ZoneUnhealthy = zone[0], zone[1]
	}
	return counts
}

// removeNode subtracts a deleted unhealthy Node.
func (c *nodeCounts) removeNode(n *NodeView) {
	c.counts.Total--
	c.counts.Unhealthy--
	zone := c.zones[n.zone()]
	c.zones[n.zone()] = [2]int{zone[0] - 1, zone[1] - 1}
}

// minListInterval returns the minimum time between Node lists, which limits the average to 80 Nodes per second.
func minListInterval(nodes int) time.Duration {
	return max(15*time.Second, time.Duration(nodes)*time.Second/80)
}
