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

// ReadHost lists the IPs in the caller's network namespace, and those of the sandboxes that are attached to it. On error, the
// result holds whatever was read up to that point.
func ReadHost() (HostState, error) {
	host := HostState{IPs: map[netip.Addr]string{}, SandboxIPs: map[netip.Addr]string{}}

	links, err := netlink.LinkList()
	if err != nil {
		return host, fmt.Errorf("list interfaces: %w", err)
	}
	namesByIndex := map[int]string{}
	for _, link := range links {
		attrs := link.Attrs()
		namesByIndex[attrs.Index] = attrs.Name
	}

	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return host, fmt.Errorf("list addresses: %w", err)
	}
	for _, addr := range addrs {
		if ip, ok := netip.AddrFromSlice(addr.IP); ok {
			host.IPs[ip.Unmap()] = namesByIndex[addr.LinkIndex]
		}
	}

	hasHostRoute := map[int]bool{} // by link index
	err = netlink.RouteListFilteredIter(netlink.FAMILY_ALL, &netlink.Route{}, 0, func(route netlink.Route) bool {
		if ip, ok := hostRouteDestination(&route); ok {
			// The interface has no name if it was created after the links were listed.
			host.SandboxIPs[ip] = cmp.Or(namesByIndex[route.LinkIndex], fmt.Sprint("if", route.LinkIndex))
			hasHostRoute[route.LinkIndex] = true
		}
		return true
	})
	if err != nil {
		return host, fmt.Errorf("list routes: %w", err)
	}

	var buffer replyBuffer // shared, because a node can have hundreds of links
	for _, link := range links {
		attrs := link.Attrs()
		// For other types, such as macvlan, ParentIndex is not the far end of the link.
		hasPeer := link.Type() == "veth" || link.Type() == "netkit"
		// Skip a routed link, because a pod can change its own addresses, but not the host's routes.
		if !hasPeer || hasHostRoute[attrs.Index] {
			continue
		}
		ips, err := readPeerIPs(attrs, &buffer)
		if err != nil {
			return host, fmt.Errorf("list addresses behind interface %s: %w", attrs.Name, err)
		}
		for _, ip := range ips {
			host.SandboxIPs[ip] = attrs.Name
		}
	}
	return host, nil
}

// hostRouteDestination returns the destination of a unicast route to a single IP without a gateway.
func hostRouteDestination(route *netlink.Route) (netip.Addr, bool) {
	onLink := route.Gw == nil && route.Via == nil && route.LinkIndex != 0
	if route.Dst == nil || route.Type != unix.RTN_UNICAST || !onLink {
		return netip.Addr{}, false
	}
	ip, ok := netip.AddrFromSlice(route.Dst.IP)
	prefixBits, addressBits := route.Dst.Mask.Size()
	if !ok || prefixBits != addressBits {
		return netip.Addr{}, false
	}
	return ip.Unmap(), true
}

// BootID returns an identifier that changes on every boot. See boot_id in random(4).
func BootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}
