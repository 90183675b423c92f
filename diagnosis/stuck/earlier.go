package stuck

import (
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"
)

// podsOfEarlierNodes returns the pods whose addresses belong to an earlier Node of the same name, with the evidence.
//
// A mismatch alone proves nothing. Many network plugins ignore podCIDRs, or use them for only some pods, and virtual
// kubelets report any hostIP. It counts only if the addresses do match on most Nodes, and if the pod either started
// before its Node was created, or has neighbors whose addresses match.
func (c *cluster) podsOfEarlierNodes() map[*pod]string {
	evidence := map[*pod]string{}
	for _, p := range c.podsWithOtherHostIP() {
		evidence[p] = "hostIP " + p.hostIP.String() + " is not an address of the Node"
	}
	for _, p := range c.podsOutsidePodCIDRs() {
		evidence[p] = "IP " + p.ip.String() + " is outside the Node's podCIDRs"
	}
	return evidence
}

// unfinishedPods yields the unfinished pods of the existing Nodes.
func (c *cluster) unfinishedPods(yield func(*node, *pod) bool) {
	for name, n := range c.nodes {
		for _, p := range c.pods[name] {
			if !p.finished() && !yield(n, p) {
				return
			}
		}
	}
}

func (c *cluster) predatesNode(p *pod) bool {
	return !p.started.IsZero() && p.started.Before(c.nodes[p.node].Created)
}

// markOlderPods sets Node.OlderPods. A static pod can start before its Node registers. The start time comes from the node's clock,
// which can be behind, so the times that the API server has set must agree with it.
func (c *cluster) markOlderPods() {
	for n, p := range c.unfinishedPods {
		isStatic := p.mirror || p.controller == nodeKind
		isOlder := c.predatesNode(p) && p.created.Before(n.Created) && p.scheduled.Before(n.Created)
		if isOlder && !isStatic && !p.hostNetwork {
			n.OlderPods = append(n.OlderPods, "Pod "+p.namespace+"/"+p.name)
		}
	}
	for _, n := range c.nodes {
		slices.Sort(n.OlderPods)
	}
}

// podsWithOtherHostIP finds the pods that the new kubelet has not taken over, because a kubelet updates the hostIP whenever it
// syncs a pod.
func (c *cluster) podsWithOtherHostIP() (pods []*pod) {
	hasMatch := map[string]bool{} // for each Node with a pod to compare
	for n, p := range c.unfinishedPods {
		if !p.hostIP.IsValid() || len(n.addresses) == 0 {
			continue
		}
		matches := slices.Contains(n.addresses, p.hostIP)
		hasMatch[n.Name] = hasMatch[n.Name] || matches
		if !matches && !p.hostNetwork {
			pods = append(pods, p)
		}
	}
	if !isMostlyTrue(hasMatch) {
		return nil
	}
	return slices.DeleteFunc(pods, func(p *pod) bool { return !c.predatesNode(p) && !hasMatch[p.node] })
}

func (c *cluster) podsOutsidePodCIDRs() (pods []*pod) {
	hasMatch := map[string]bool{} // for each Node with a pod to compare
	matchingNamespaces := sets.New[string]()
	outside := map[netip.Prefix][]*pod{} // by the podCIDR that their IP would have come from
	for n, p := range c.unfinishedPods {
		i := slices.IndexFunc(n.podCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().BitLen() == p.ip.BitLen() })
		if i < 0 || p.hostNetwork {
			continue
		}
		matches := n.podCIDRs[i].Contains(p.ip)
		hasMatch[n.Name] = hasMatch[n.Name] || matches
		if matches {
			matchingNamespaces.Insert(p.namespace)
		} else {
			cidr := netip.PrefixFrom(p.ip, n.podCIDRs[i].Bits()).Masked()
			outside[cidr] = append(outside[cidr], p)
		}
	}
	if !isMostlyTrue(hasMatch) {
		return nil
	}
	return slices.DeleteFunc(c.podsInEarlierPodCIDRs(outside), func(p *pod) bool {
		neighborsMatch := hasMatch[p.node] && matchingNamespaces.Has(p.namespace)
		return !c.predatesNode(p) && !neighborsMatch
	})
}

// podsInEarlierPodCIDRs returns the pods of those ranges that look like an earlier podCIDR. Unlike a separate IP pool, that is
// near the current ones, and served only one node.
func (c *cluster) podsInEarlierPodCIDRs(byRange map[netip.Prefix][]*pod) (found []*pod) {
	clusterRanges := sets.New[netip.Prefix]()
	for _, n := range c.nodes {
		for _, cidr := range n.podCIDRs {
			clusterRanges.Insert(clusterRange(cidr))
		}
	}
	for cidr, pods := range byRange {
		spansNodes := slices.ContainsFunc(pods, func(p *pod) bool { return p.node != pods[0].node })
		if clusterRanges.Has(clusterRange(cidr)) && !spansNodes {
			found = append(found, pods...)
		}
	}
	return found
}

// clusterRange estimates the range that a podCIDR was allocated from, which the API does not publish. The usual sizes
// are /24 of /16, and /64 of /56.
func clusterRange(podCIDR netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(podCIDR.Addr(), max(podCIDR.Bits()-8, 0)).Masked()
}

// isMostlyTrue reports whether more than half of the values are true, and at least two, because one can be chance.
func isMostlyTrue(byNode map[string]bool) bool {
	count := 0
	for _, value := range byNode {
		if value {
			count++
		}
	}
	return count >= 2 && 2*count > len(byNode)
}
