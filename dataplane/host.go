package dataplane

import "net/netip"

// HostState is a snapshot of the IPs that the node's network stack knows to be in use.
type HostState struct {
	IPs map[netip.Addr]string // interface name by IP
	// SandboxIPs maps each IP that seems to belong to a sandbox to the name of the host's interface that leads to it. A CNI plugin
	// assigns such an IP before the container runtime lists the sandbox. It is empty on Windows, and has two sources on Linux:
	//   - A host route, which is an on-link /32 or /128 route in the main table. Routed CNI plugins create one per sandbox.
	//   - The first eight addresses at the far end of a veth or netkit link that has no host route, as on a bridge. Reading them
	//     requires Linux 4.20 and CAP_NET_ADMIN, without which they are left out.
	SandboxIPs map[netip.Addr]string
}
