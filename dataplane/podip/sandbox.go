package podip

import (
	"net/netip"
	"slices"
	"time"
)

// Sandbox is a pod sandbox as reported by the container runtime.
type Sandbox struct {
	Pod   PodRef
	IPs   []netip.Addr // empty for host-network sandboxes
	Ready bool         // false if it has stopped, although a container may still run in it
	// Created is by the node's clock, and zero if unknown. Runtimes differ in whether it is before or after the CNI plugins ran.
	Created time.Time
}

// HasIP reports whether the sandbox holds ip.
func (s *Sandbox) HasIP(ip netip.Addr) bool { return slices.Contains(s.IPs, ip) }

// BelongsTo reports whether s is a sandbox of p. It compares names, because a mirror pod's UID differs from its static
// pod's.
func (s *Sandbox) BelongsTo(p *Pod) bool {
	return s.Pod.Namespace == p.Namespace && s.Pod.Name == p.Name
}
