package dataplane

import "net/netip"

// HostState is a snapshot of the node's IPs and host routes.
type HostState struct {
	IPs map[netip.Addr]string // interface name by IP
	// SandboxIPs maps the destination of each on-link /32 or /128 route in the main table to its interface name. Routed CNI
	// plugins create one per sandbox. It is empty on Windows.
	SandboxIPs map[netip.Addr]string
}
