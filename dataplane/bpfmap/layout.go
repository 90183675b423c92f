package bpfmap

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"

	"github.com/unstale/unstale/dataplane"
)

// mayMatch is a fast prefilter for findIP that compares only the last two bytes of each IP. It has no false negatives.
func (l *Layout) mayMatch(key []byte, filter *dataplane.IPFilter) bool {
	if filter == nil {
		return true
	}
	for i := range l.IPFields {
		f := &l.IPFields[i]
		// An IP usually ends where its field does. That includes IPv4-mapped IPv6 addresses.
		fieldEnd := f.Offset + f.Size
		if filter.MayEndWith(key[fieldEnd-2], key[fieldEnd-1]) {
			return true
		}
		// A field with a family stores an IPv4 address in its first 4 bytes instead.
		ipv4End := f.Offset + net.IPv4len
		if f.Family != nil && filter.MayEndWith(key[ipv4End-2], key[ipv4End-1]) {
			return true
		}
	}
	return false
}

// findIP returns an IP in key that matches filter: that of the first matching owner field or, if there is none, that of
// the first matching peer field.
func (l *Layout) findIP(key []byte, filter *dataplane.IPFilter) (ip netip.Addr, peer, found bool) {
	for i := range l.IPFields {
		f := &l.IPFields[i]
		if found && f.Peer {
			continue // only an owner can replace an earlier match
		}
		match, ok := f.match(key, filter)
		if !ok {
			continue
		}
		if !f.Peer {
			return match, false, true
		}
		ip, peer, found = match, true, true
	}
	return ip, peer, found
}

// match returns the IP that f locates in key, if it matches filter. It returns false for the unspecified address,
// and for a key with an unknown family.
func (f *IPField) match(key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	raw := key[f.Offset : f.Offset+f.Size]
	var ip netip.Addr
	switch {
	case f.Family == nil:
		ip, _ = netip.AddrFromSlice(raw)
	case key[f.Family.Offset] == f.Family.IPv4 && [12]byte(raw[4:]) == [12]byte{}:
		ip = netip.AddrFrom4([4]byte(raw))
	case key[f.Family.Offset] == f.Family.IPv6:
		ip = netip.AddrFrom16([16]byte(raw))
		if ip.Is4In6() { // declared to be IPv6, so it is not a valid pod IP
			return netip.Addr{}, false
		}
	default:
		return netip.Addr{}, false
	}
	ip = ip.Unmap()
	return ip, !ip.IsUnspecified() && filter.Has(ip)
}

// newEntry copies key and value.
func (l *Layout) newEntry(table string, ip netip.Addr, peer bool, key, value []byte) dataplane.Entry {
	e := dataplane.Entry{
		Table: table,
		IP:    ip,
		Peer:  peer,
		Text:  fmt.Sprintf("%s key hex % x", ip, key), // bpftool's key syntax
		Key:   bytes.Clone(key),
		Value: bytes.Clone(value),
	}
	if l.InterfaceOffset != nil {
		e.Interface = binary.NativeEndian.Uint32(value[*l.InterfaceOffset:])
		// Every pod has an interface. Cilium's entries for the host and for Ingress have none, and their IPs can come from
		// the same pool as those of pods.
		if e.Interface == 0 {
			e.Protected = "the entry has no interface, so it does not belong to a pod"
		}
	}
	return e
}
