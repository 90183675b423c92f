package dataplane

import (
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/vishvananda/netlink"
)

// ReadHost lists the IPs and interfaces in the caller's network namespace.
func ReadHost() (HostState, error) {
	s := HostState{IPs: map[netip.Addr]string{}, Interfaces: map[uint32]bool{}}
	links, err := netlink.LinkList()
	if err != nil {
		return s, fmt.Errorf("list interfaces: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
		s.Interfaces[uint32(l.Attrs().Index)] = true
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return s, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		if ip, ok := netip.AddrFromSlice(a.IP); ok {
			s.IPs[ip.Unmap()] = names[a.LinkIndex]
		}
	}
	return s, nil
}

// BootID returns an identifier that changes on every boot. See boot_id in random(4).
func BootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}
