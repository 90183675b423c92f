package dataplane

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ReadHost lists the IPs, interfaces and host routes in the caller's network namespace.
func ReadHost() (HostState, error) {
	host := HostState{IPs: map[netip.Addr]string{}, Interfaces: map[uint32]bool{}, Routes: map[netip.Addr]string{}}
	links, err := netlink.LinkList()
	if err != nil {
		return host, fmt.Errorf("list interfaces: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
		host.Interfaces[uint32(l.Attrs().Index)] = true
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return host, fmt.Errorf("list addresses: %w", err)
	}
	for _, addr := range addrs {
		if ip, ok := netip.AddrFromSlice(addr.IP); ok {
			host.IPs[ip.Unmap()] = names[addr.LinkIndex]
		}
	}
	err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, &netlink.Route{}, 0, func(r netlink.Route) bool {
		if r.Dst == nil || r.Type != unix.RTN_UNICAST || r.Gw != nil || r.Via != nil || r.LinkIndex == 0 {
			return true
		}
		ip, ok := netip.AddrFromSlice(r.Dst.IP)
		ones, bits := r.Dst.Mask.Size()
		if ok && ones == bits { // a route to a single IP
			// The interface may be newer than the list of links.
			host.Routes[ip.Unmap()] = cmp.Or(names[r.LinkIndex], fmt.Sprint("if", r.LinkIndex))
		}
		return true
	})
	if err != nil {
		return host, fmt.Errorf("list routes: %w", err)
	}
	return host, nil
}

// BootID returns an identifier that changes on every boot. See boot_id in random(4).
func BootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}
