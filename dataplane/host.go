package dataplane

import "net/netip"

// A HostState is the node's own network at one moment.
type HostState struct {
	IPs        map[netip.Addr]string // with the name of their interface
	Interfaces map[uint32]bool       // the indexes of those that exist
}
