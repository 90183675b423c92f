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
	// For each Node with a pod to compare, whether any pod matches.
	cidrMatches, hostMatches := map[string]bool{}, map[string]bool{}
	matchingNamespaces := sets.New[string]()
	clusterRanges := sets.New[netip.Prefix]()
	outside := map[*pod]netip.Prefix{} // the podCIDR that the pod's IP would have come from
	nodesByRange := map[netip.Prefix]sets.Set[string]{}
	var otherHost []*pod

	for name, n := range c.nodes {
		for _, cidr := range n.podCIDRs {
			clusterRanges.Insert(clusterRange(cidr))
		}
		for _, p := range c.pods[name] {
			if p.finished() {
				continue
			}
			if p.hostIP.IsValid() && len(n.addresses) > 0 {
				matches := slices.Contains(n.addresses, p.hostIP)
				hostMatches[name] = hostMatches[name] || matches
				if !matches && !p.hostNetwork {
					otherHost = append(otherHost, p)
				}
			}

			i := slices.IndexFunc(n.podCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().BitLen() == p.ip.BitLen() })
			if i < 0 || p.hostNetwork {
				continue
			}
			matches := n.podCIDRs[i].Contains(p.ip)
			cidrMatches[name] = cidrMatches[name] || matches
			if matches {
				matchingNamespaces.Insert(p.namespace)
				continue
			}
			cidr := netip.PrefixFrom(p.ip, n.podCIDRs[i].Bits()).Masked()
			outside[p] = cidr
			if nodesByRange[cidr] == nil {
				nodesByRange[cidr] = sets.New[string]()
			}
			nodesByRange[cidr].Insert(name)
		}
	}

	evidence := map[*pod]string{}
	predatesNode := func(p *pod) bool { return !p.started.IsZero() && p.started.Before(c.nodes[p.node].created) }
	// A kubelet updates the hostIP whenever it syncs a pod, so this finds the pods that the new kubelet has not taken over.
	if isMostlyTrue(hostMatches) {
		for _, p := range otherHost {
			if predatesNode(p) || hostMatches[p.node] {
				evidence[p] = "hostIP " + p.hostIP.String() + " is not an address of the Node"
			}
		}
	}
	if isMostlyTrue(cidrMatches) {
		for p, cidr := range outside {
			// Unlike a separate IP pool, an earlier podCIDR is near the current ones, and served only one node.
			wasPodCIDR := clusterRanges.Has(clusterRange(cidr)) && len(nodesByRange[cidr]) == 1
			if wasPodCIDR && (predatesNode(p) || (cidrMatches[p.node] && matchingNamespaces.Has(p.namespace))) {
				evidence[p] = "IP " + p.ip.String() + " is outside the Node's podCIDRs"
			}
		}
	}
	return evidence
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
