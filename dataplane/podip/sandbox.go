package podip

import (
	"net/netip"
	"slices"
)

// Sandbox is a pod sandbox as reported by the container runtime.
type Sandbox struct {
	Pod   PodRef
	IPs   []netip.Addr // empty for host-network sandboxes
	Ready bool         // false if it has stopped but its network has not been torn down
}

// HasIP reports whether the sandbox holds a.
func (s *Sandbox) HasIP(a netip.Addr) bool { return slices.Contains(s.IPs, a) }
