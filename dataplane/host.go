package dataplane

import "net/netip"

// HostState is a snapshot of the IPs that the node's network stack knows to be in use.
type HostState struct {
	IPs map[netip.Addr]string // interface name by IP
	// SandboxIPs maps each IP that seems to belong to a sandbox to the host's interface that leads to it. It is empty on Windows.
	// It has the destination of each host route, which is an on-link /32 or /128 route in the main table. For a veth or netkit link
	// without one, as on a bridge, it has the first eight addresses at the far end, given Linux 4.20 and CAP_NET_ADMIN.
	SandboxIPs map[netip.Addr]string
}
