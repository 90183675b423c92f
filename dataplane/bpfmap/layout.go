package bpfmap

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"github.com/unstale/unstale/dataplane"
)

// Layout describes the relevant fields of a BPF map's keys and values. Offsets and sizes are in bytes.
type Layout struct {
	Expect         Expect
	IPFields       []IPField
	PrefixLength   *PrefixLengthField // required for LPM tries
	KeepIf         []KeepBits
	OwnerInterface *InterfaceField
}

// MapType is a BPF map type.
type MapType string

// Supported map types.
const (
	MapHash    MapType = "Hash"
	MapLRUHash MapType = "LRUHash"
	MapLPMTrie MapType = "LPMTrie"
)

// Expect lists the properties a map must have to be read or modified. Zero values match any map.
type Expect struct {
	Type               MapType
	KeySize, ValueSize int
	Name               string
}

// IPField locates a 4-byte or 16-byte IP in the key, in network byte order.
type IPField struct {
	Offset, Size int
	Family       *FamilyField
	Role         Role
}

// Role describes how an IP relates to its entry.
type Role string

// Valid roles. Only a RoleOwner IP makes an entry eligible for removal.
const (
	RoleOwner       Role = "Owner"
	RoleSource      Role = "Source"
	RoleDestination Role = "Destination"
)

// FamilyField locates the key byte that holds the family of a 16-byte IPField. IPv4 uses the first 4 bytes.
type FamilyField struct {
	Offset     int
	IPv4, IPv6 uint8
}

// PrefixLengthField locates the prefix length, a host-endian uint32, in an LPM trie key. The prefix length of a host
// entry is BaseBits plus the bit length of its IP.
type PrefixLengthField struct{ Offset, BaseBits int }

// KeepBits protects an entry if the host-endian integer at Offset, ANDed with Mask, is equal to Equals.
type KeepBits struct {
	In           EntryPart
	Offset, Size int
	Mask, Equals uint64
}

// EntryPart selects the key or the value of an entry.
type EntryPart string

// Valid EntryPart values.
const (
	InKey   EntryPart = "Key"
	InValue EntryPart = "Value"
)

// InterfaceField locates an interface index, a host-endian uint32, in the value.
type InterfaceField struct{ Offset int }

// Field sizes in bytes.
const (
	ipv4Size, ipv6Size = 4, 16
	uint32Size         = 4
)

// checkSizes returns an error for the first field that is invalid or exceeds the given sizes, in bytes.
func (l *Layout) checkSizes(keySize, valueSize int) error {
	checkBounds := func(field string, offset, size int, part EntryPart) error {
		partSize := keySize
		if part == InValue {
			partSize = valueSize
		}
		if offset < 0 || size < 0 || offset > partSize-size {
			return fmt.Errorf("%s at offset %d with %d bytes does not fit in the map's %s of %d bytes", field,
				offset, size, strings.ToLower(string(part)), partSize)
		}
		return nil
	}
	for _, f := range l.IPFields {
		if f.Size != ipv4Size && f.Size != ipv6Size {
			return fmt.Errorf("invalid IP field size %d: must be 4 or 16", f.Size)
		}
		if err := checkBounds("IP field", f.Offset, f.Size, InKey); err != nil {
			return err
		}
		if f.Family != nil && f.Size != ipv6Size {
			return fmt.Errorf("a %d-byte IP field cannot have a family", f.Size)
		}
		if f.Family != nil {
			if err := checkBounds("IP family", f.Family.Offset, 1, InKey); err != nil {
				return err
			}
		}
	}
	if l.PrefixLength != nil {
		if err := checkBounds("prefix length", l.PrefixLength.Offset, uint32Size, InKey); err != nil {
			return err
		}
	}
	for _, k := range l.KeepIf {
		if k.Size != 1 && k.Size != 2 && k.Size != 4 && k.Size != 8 {
			return fmt.Errorf("invalid keepIf size %d: must be 1, 2, 4 or 8", k.Size)
		}
		if err := checkBounds("keepIf field", k.Offset, k.Size, k.In); err != nil {
			return err
		}
	}
	if l.OwnerInterface != nil {
		return checkBounds("interface index", l.OwnerInterface.Offset, uint32Size, InValue)
	}
	return nil
}

// mayMatch is a fast prefilter for findIP that compares only the last two bytes of each IP. It has no false negatives.
// The layout must have passed checkSizes.
func (l *Layout) mayMatch(key []byte, filter *dataplane.IPFilter) bool {
	if filter == nil {
		return true
	}
	for i := range l.IPFields {
		f := &l.IPFields[i]
		last := f.Offset + f.Size - 2 // also covers IPv4-mapped IPv6
		if filter.MayEndWith(key[last], key[last+1]) {
			return true
		}
		if f.Family != nil && filter.MayEndWith(key[f.Offset+2], key[f.Offset+3]) { // IPv4 in the first 4 bytes
			return true
		}
	}
	return false
}

// findIP returns the first IP in key that matches filter, preferring RoleOwner fields. Subnet keys never match. The
// layout must have passed checkSizes.
func (l *Layout) findIP(key []byte, filter *dataplane.IPFilter) (ip netip.Addr, role Role, found bool) {
	for i := range l.IPFields {
		f := &l.IPFields[i]
		if f.Role != RoleOwner && found {
			continue
		}
		if match, ok := l.matchField(f, key, filter); ok {
			if f.Role == RoleOwner {
				return match, f.Role, true
			}
			ip, role, found = match, f.Role, true
		}
	}
	return ip, role, found
}

// matchField returns the IP that f locates in key, if it matches filter. It returns false for a key that describes a
// subnet or has an unknown family.
func (l *Layout) matchField(f *IPField, key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	var ip netip.Addr
	is4 := f.Size == ipv4Size
	switch {
	case !is4 && f.Family != nil && key[f.Family.Offset] != f.Family.IPv4 && key[f.Family.Offset] != f.Family.IPv6: // unknown family
		return ip, false
	case is4, f.Family != nil && key[f.Family.Offset] == f.Family.IPv4:
		// An IPv4 address in a 16-byte field must be followed by zeros.
		ipv4 := [ipv4Size]byte(key[f.Offset:])
		if !filter.Has4(ipv4) || !isZero(key[f.Offset+ipv4Size:f.Offset+f.Size]) {
			return ip, false
		}
		ip = netip.AddrFrom4(ipv4)
	default:
		ipv6 := [ipv6Size]byte(key[f.Offset:])
		ip = netip.AddrFrom16(ipv6)
		if ip.Is4In6() {
			if f.Family != nil {
				return ip, false // an IPv4-mapped address is not a valid IPv6 pod IP
			}
			ip = ip.Unmap()
		}
		if !filter.Has(ip) {
			return ip, false
		}
	}
	if l.PrefixLength != nil {
		// Cilium stores IPv4 in a 16-byte field but counts only 32 bits in the prefix length.
		bits := l.PrefixLength.BaseBits + ip.BitLen()
		if f.Size == ipv6Size && f.Family == nil {
			bits = l.PrefixLength.BaseBits + 8*ipv6Size // also covers IPv4-mapped IPv6
		}
		if int64(binary.NativeEndian.Uint32(key[l.PrefixLength.Offset:])) != int64(bits) {
			return ip, false
		}
	}
	return ip, !ip.IsUnspecified()
}

func isZero(b []byte) bool {
	for _, x := range b {
		if x != 0 {
			return false
		}
	}
	return true
}

// newEntry builds the Entry for a key matched by findIP. It copies key and value.
func (l *Layout) newEntry(table string, ip netip.Addr, role Role, key, value []byte) dataplane.Entry {
	e := dataplane.Entry{
		// Text uses bpftool's key syntax.
		Table: table, IP: ip, Peer: role != RoleOwner, Text: fmt.Sprintf("%s key hex % x", ip, key),
		Key: append([]byte(nil), key...), Value: append([]byte(nil), value...),
	}
	for _, k := range l.KeepIf {
		if number, kept := k.matchEntry(key, value); kept {
			e.Protected = fmt.Sprintf("protected by keepIf: the %s has %#x at offset %d", strings.ToLower(string(k.In)), number, k.Offset)
			break
		}
	}
	if l.OwnerInterface != nil {
		e.Interface = binary.NativeEndian.Uint32(value[l.OwnerInterface.Offset:])
	}
	return e
}

// matchEntry returns the integer that k locates in an entry, and whether it protects the entry.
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
	default:
		number = binary.NativeEndian.Uint64(part)
	}
	return number, number&k.Mask == k.Equals
}
