package dataplane

import "net/netip"

// HostState is a snapshot of the node's IPs and network interfaces.
type HostState struct {
	IPs        map[netip.Addr]string // interface name by IP
	Interfaces map[uint32]bool       // set of interface indexes
}
