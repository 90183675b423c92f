package stuck

import (
	"fmt"
	"maps"
	"slices"
	"sort"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// markOutages sets Outage for the Nodes that became Unknown together with many others of the cluster or of their zone. Node
// recovery's maxUnhealthy does not fit here, because it also counts Nodes that are joining, or that died long ago.
func (c *cluster) markOutages() {
	byZone := map[string][]*Node{}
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

func (c *cluster) markOutagesAmong(nodes []*Node, where string) {
	var silent []*Node
	ready := 0
	for _, n := range nodes {
		if n.Ready.Status == corev1.ConditionTrue {
			ready++
		} else if n.State == Unknown && !n.Parked {
			silent = append(silent, n)
		}
	}
	slices.SortFunc(silent, func(a, b *Node) int { return a.Ready.Since.Compare(b.Ready.Since) })
	firstSince := func(t time.Time) int {
		return sort.Search(len(silent), func(i int) bool { return !silent[i].Ready.Since.Before(t) })
	}
	for _, n := range silent {
		together := silent[firstSince(n.Ready.Since.Add(-shortTime)):firstSince(n.Ready.Since.Add(shortTime))]
		if isOutage(len(together), ready) {
			n.Outage = fmt.Sprintf("%d of %d Nodes%s stopped reporting together", len(together), len(nodes), where)
		}
	}
}

// isOutage takes the number of Nodes that stopped reporting together, and of those that are Ready.
func isOutage(silent, ready int) bool {
	isLargeShare := silent > 2 && 100*silent > 40*(silent+ready)
	noneIsLeft := silent > 1 && ready == 0
	return isLargeShare || noneIsLeft
}
