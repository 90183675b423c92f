package bpfmap

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strings"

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
// the first matching peer field. Subnet keys never match.
func (l *Layout) findIP(key []byte, filter *dataplane.IPFilter) (ip netip.Addr, peer, found bool) {
	for i := range l.IPFields {
		f := &l.IPFields[i]
		if found && f.Peer {
			continue // only an owner can replace an earlier match
		}
		match, ok := l.matchField(f, key, filter)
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

// matchField returns the IP that f locates in key, if it matches filter. It returns false for the unspecified address,
// and for a key that describes a subnet or has an unknown family.
func (l *Layout) matchField(f *IPField, key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	var ip netip.Addr
	var ok bool
	switch {
	case f.Size == net.IPv4len, f.Family != nil && key[f.Family.Offset] == f.Family.IPv4:
		// A 4-byte field, or a 16-byte field whose family byte says IPv4.
		ip, ok = f.matchIPv4(key, filter)
	case f.Family == nil, key[f.Family.Offset] == f.Family.IPv6:
		// A 16-byte field that has no family byte, or whose family byte says IPv6.
		ip, ok = f.matchIPv6(key, filter)
	default: // unknown family
		return netip.Addr{}, false
	}

	if !ok || ip.IsUnspecified() || l.isSubnetKey(f, key, ip) {
		return netip.Addr{}, false
	}
	return ip, true
}

// matchIPv4 returns the IPv4 address in the first 4 bytes of the field, if it matches filter. In a 16-byte field, the
// address must be followed by zeros.
func (f *IPField) matchIPv4(key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	ipv4 := [net.IPv4len]byte(key[f.Offset:])
	if !filter.Has4(ipv4) {
		return netip.Addr{}, false
	}
	padding := key[f.Offset+net.IPv4len : f.Offset+f.Size]
	return netip.AddrFrom4(ipv4), isZero(padding)
}

// matchIPv6 returns the address in a 16-byte field, if the filter matches the address. matchIPv6 converts an
// IPv4-mapped address to IPv4. If the field has a family byte, an IPv4-mapped address never matches: the byte declares
// the address to be IPv6, so it is not a valid pod IP.
func (f *IPField) matchIPv6(key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	ip := netip.AddrFrom16([net.IPv6len]byte(key[f.Offset:]))
	if ip.Is4In6() && f.Family != nil {
		return netip.Addr{}, false
	}
	ip = ip.Unmap()
	return ip, filter.Has(ip)
}

// isSubnetKey reports whether the prefix length in key differs from the prefix length of a single host. ip is the
// address in field f of the key. The field and the address determine how many bits a single host has.
func (l *Layout) isSubnetKey(f *IPField, key []byte, ip netip.Addr) bool {
	if l.PrefixBaseBits == nil {
		return false
	}

	// With a family byte, an IPv4 address counts as 32 bits even in a 16-byte field, as in Cilium's maps. Without one, the
	// whole field counts, even if it holds an IPv4-mapped address.
	ipBits := ip.BitLen()
	if f.Family == nil {
		ipBits = 8 * f.Size
	}
	prefixLength := binary.NativeEndian.Uint32(key)
	return int64(prefixLength) != int64(*l.PrefixBaseBits+ipBits)
}

func isZero(b []byte) bool {
	for _, x := range b {
		if x != 0 {
			return false
		}
	}
	return true
}

// newEntry builds the Entry for a key matched by findIP, and marks it as protected if a KeepIf rule applies. It copies
// key and value.
func (l *Layout) newEntry(table string, ip netip.Addr, peer bool, key, value []byte) dataplane.Entry {
	e := dataplane.Entry{
		Table: table,
		IP:    ip,
		Peer:  peer,
		Text:  fmt.Sprintf("%s key hex % x", ip, key), // bpftool's key syntax
		Key:   append([]byte(nil), key...),
		Value: append([]byte(nil), value...),
	}
	for _, keep := range l.KeepIf {
		if number, protected := keep.matchEntry(key, value); protected {
			partName := strings.ToLower(string(keep.In))
			e.Protected = fmt.Sprintf("protected by keepIf: the %s has %#x at offset %d", partName, number, keep.Offset)
			break
		}
	}
	if l.InterfaceOffset != nil {
		e.Interface = binary.NativeEndian.Uint32(value[*l.InterfaceOffset:])
	}
	return e
}

// matchEntry reads the integer that k describes from an entry's key or value. ok is true if that integer marks the
// entry as protected.
func (k *KeepBits) matchEntry(key, value []byte) (number uint64, ok bool) {
	part := key
	if k.In == InValue {
		part = value
	}
	part = part[k.Offset:]
	switch k.Size {
	case 1:
		number = uint64(part[0])
	case 2:
		number = uint64(binary.NativeEndian.Uint16(part))
	case 4:
		number = uint64(binary.NativeEndian.Uint32(part))
	default: // 8
		number = binary.NativeEndian.Uint64(part)
	}
	return number, number&k.mask() == k.Equals
}
