package podip

import (
	"net/netip"
	"slices"
)

// A Sandbox is what holds a pod's network on this node, by the word of the container runtime.
type Sandbox struct {
	Pod   PodRef
	IPs   []netip.Addr // none of one that has the node's network
	Ready bool         // otherwise it has ended, and its network was not taken down yet
}

func (s *Sandbox) HasIP(a netip.Addr) bool { return slices.Contains(s.IPs, a) }
