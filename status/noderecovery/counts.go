package noderecovery

import (
	corev1 "k8s.io/api/core/v1"
)

// ClusterCounts holds the Node counts for the cluster-wide guards.
type ClusterCounts struct {
	Total, Unhealthy int // unhealthy Nodes are not Ready or have a configured condition
	HighWaterMark    int // largest Total observed
	ReadyEtcd        int // Ready Nodes with the etcd role
	ZoneTotal        int // Nodes in this Node's zone; 0 if it has no zone
	ZoneUnhealthy    int
	// ReadyMembers is the number of Ready Nodes whose agent is a live gossip member.
	ReadyMembers int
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
