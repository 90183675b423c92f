package stuck

import (
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// maxOutage is longer than a network or a data center takes to be repaired, even over holidays.
const maxOutage = 7 * 24 * time.Hour

// markOutages sets Outage for the Nodes that became Unknown together with many others of the cluster or of their zone. Node
// recovery's maxUnhealthy does not fit here, because it also counts Nodes that are joining, or that died long ago.
func (c *cluster) markOutages() {
	byZone := map[string][]*node{}
	for _, n := range c.nodes {
		if n.zone != "" {
			byZone[n.zone] = append(byZone[n.zone], n)
		}
	}
	c.markOutagesAmong(slices.Collect(maps.Values(c.nodes)), "")
	for zone, nodes := range byZone { // a zone is the more useful answer, and so comes later
		c.markOutagesAmong(nodes, " in zone "+zone)
	}
}

func (c *cluster) markOutagesAmong(nodes []*node, where string) {
	var silent []*node
	ready := 0
	for _, n := range nodes {
		if n.Ready.Status == corev1.ConditionTrue {
			ready++
		} else if n.State == Unknown && !n.Parked {
			silent = append(silent, n)
		}
	}
	slices.SortFunc(silent, func(a, b *node) int { return a.Ready.Since.Compare(b.Ready.Since) })
	firstSince := func(t time.Time) int {
		return sort.Search(len(silent), func(i int) bool { return !silent[i].Ready.Since.Before(t) })
	}
	inUse := make([]bool, len(silent))
	for i, n := range silent {
		inUse[i] = c.mayBeInUse(n)
	}
	for _, n := range silent {
		from, to := firstSince(n.Ready.Since.Add(-shortTime)), firstSince(n.Ready.Since.Add(shortTime))
		// A control plane Node that is only cut off may still be a member of etcd.
		isRetired := c.isOlder(n.Ready.Since, maxOutage) && !n.ControlPlane && !slices.Contains(inUse[from:to], true)
		if isOutage(to-from, ready) && !isRetired {
			n.Outage = fmt.Sprintf("%d of %d Nodes%s stopped reporting together", to-from, len(nodes), where)
		}
	}
}

// mayBeInUse is false only if the Node is known to have neither workload pods nor volumes.
func (c *cluster) mayBeInUse(n *node) bool {
	hasVolumes := len(c.attachments[n.Name])+len(c.localVolumes[n.Name]) > 0
	return !c.complete || hasVolumes || slices.ContainsFunc(c.pods[n.Name], (*pod).isWorkload)
}

// isOutage takes the number of Nodes that stopped reporting together, and of those that are Ready.
func isOutage(silent, ready int) bool {
	isLargeShare := silent > 2 && 100*silent > 40*(silent+ready)
	noneIsLeft := silent > 1 && ready == 0
	return isLargeShare || noneIsLeft
}
