//go:build kernel

package dataplane

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// ReadPeerIPs lets a test remove a link or a namespace after the links were listed, which ReadHost does in the same call.
func ReadPeerIPs(link *netlink.LinkAttrs) ([]netip.Addr, error) {
	return readPeerIPs(link, &replyBuffer{})
}
