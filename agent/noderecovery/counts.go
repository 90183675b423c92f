package noderecovery

import (
	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/status/kube"
)

// ClusterCounts holds the Node counts for the cluster-wide guards.
type ClusterCounts struct {
	Total, Unhealthy int // unhealthy Nodes are not Ready
	HighWaterMark    int // largest Total observed
	ReadyEtcd        int // Ready Nodes with the etcd role
	ZoneTotal        int // Nodes in this Node's zone; 0 if it has no zone
	ZoneUnhealthy    int
	// ReadyMembers is the number of Ready Nodes whose agent is a live gossip member.
	ReadyMembers int
}

// inMinority reports whether at most half of the Ready Nodes have a live agent. This agent may then be cut off from the
// others, so a missing agent does not indicate a failed machine. If no Node is Ready, another guard applies.
func (c ClusterCounts) inMinority() bool {
	ready := c.Total - c.Unhealthy
	return ready > 0 && 2*c.ReadyMembers <= ready
}

// clusterSummary summarizes one list of Nodes.
type clusterSummary struct {
	counts       ClusterCounts
	zones        map[string]zoneCounts // by NodeView.zone
	healthyNames []string
}

type zoneCounts struct{ total, unhealthy int }

// countNodes sets all counts but HighWaterMark and ReadyMembers.
func countNodes(nodes []NodeView) clusterSummary {
	c := clusterSummary{zones: map[string]zoneCounts{}}
	c.counts.Total = len(nodes)
	for i := range nodes {
		n := &nodes[i]
		zone := c.zones[n.zone()]
		zone.total++
		if n.Ready != corev1.ConditionTrue {
			c.counts.Unhealthy++
			zone.unhealthy++
		} else {
			c.healthyNames = append(c.healthyNames, n.Name)
			if value, ok := n.Labels[kube.EtcdRole]; ok && value != "false" && !n.Terminating {
				c.counts.ReadyEtcd++
			}
		}
		c.zones[n.zone()] = zone
	}
	return c
}

// forNode returns the counts for the cluster and the Node's zone. The zone counts are zero if the Node has no zone label.
func (c *clusterSummary) forNode(n *NodeView) ClusterCounts {
	counts := c.counts
	if n.zone() != "" {
		zone := c.zones[n.zone()]
		counts.ZoneTotal, counts.ZoneUnhealthy = zone.total, zone.unhealthy
	}
	return counts
}

// removeNode updates the counts after an unhealthy Node was deleted.
func (c *clusterSummary) removeNode(n *NodeView) {
	c.counts.Total--
	c.counts.Unhealthy--
	zone := c.zones[n.zone()]
	c.zones[n.zone()] = zoneCounts{total: zone.total - 1, unhealthy: zone.unhealthy - 1}
}
