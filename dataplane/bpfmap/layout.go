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
	Addresses      []AddressField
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

// AddressField locates a 4-byte or 16-byte IP in the key, in network byte order.
type AddressField struct {
	Offset, Size int
	Family       *FamilyField
	Role         Role
}

// Role describes how an IP relates to its entry.
type Role string

// Address roles. Only a RoleOwner IP makes an entry eligible for removal.
const (
	RoleOwner       Role = "Owner"
	RoleSource      Role = "Source"
	RoleDestination Role = "Destination"
)

// FamilyField locates the key byte that holds the family of a 16-byte AddressField. IPv4 uses the first 4 bytes.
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
	checkBounds := func(op string, offset, size int, part EntryPart) error {
		partSize := keySize
		if part == InValue {
			partSize = valueSize
		}
		if offset < 0 || size < 0 || offset > partSize-size {
			return fmt.Errorf("%s at offset %d with %d bytes does not fit in the map's %s of %d bytes", op,
				offset, size, strings.ToLower(string(part)), partSize)
		}
		return nil
	}
	for _, a := range l.Addresses {
		if a.Size != ipv4Size && a.Size != ipv6Size {
			return fmt.Errorf("invalid address size %d: must be 4 or 16", a.Size)
		}
		if err := checkBounds("address", a.Offset, a.Size, InKey); err != nil {
			return err
		}
		if a.Family != nil && a.Size != ipv6Size {
			return fmt.Errorf("a %d-byte address cannot have a family", a.Size)
		}
		if a.Family != nil {
			if err := checkBounds("address family", a.Family.Offset, 1, InKey); err != nil {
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
	for i := range l.Addresses {
		f := &l.Addresses[i]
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
func (l *Layout) findIP(key []byte, filter *dataplane.IPFilter) (a netip.Addr, role Role, found bool) {
	for i := range l.Addresses {
		f := &l.Addresses[i]
		if f.Role != RoleOwner && found {
			continue
		}
		if address, ok := l.matchField(f, key, filter); ok {
			if f.Role == RoleOwner {
				return address, f.Role, true
			}
			a, role, found = address, f.Role, true
		}
	}
	return a, role, found
}

// matchField returns the IP in f if it matches filter and key is a host entry.
func (l *Layout) matchField(f *AddressField, key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	var a netip.Addr
	switch is4 := f.Size == ipv4Size; {
	case !is4 && f.Family != nil && key[f.Family.Offset] != f.Family.IPv4 && key[f.Family.Offset] != f.Family.IPv6:
		return a, false
	case is4, f.Family != nil && key[f.Family.Offset] == f.Family.IPv4:
		ipv4 := [ipv4Size]byte(key[f.Offset:])
		if !filter.Has4(ipv4) || !isZero(key[f.Offset+ipv4Size:f.Offset+f.Size]) {
			return a, false
		}
		a = netip.AddrFrom4(ipv4)
	default:
		ipv6 := [ipv6Size]byte(key[f.Offset:])
		a = netip.AddrFrom16(ipv6)
		if a.Is4In6() {
			if f.Family != nil {
				return a, false // an IPv4-mapped address is not a valid IPv6 pod IP
			}
			a = a.Unmap()
		}
		if !filter.Has(a) {
			return a, false
		}
	}
	if l.PrefixLength != nil {
		// Cilium stores IPv4 in a 16-byte field but counts only 32 bits in the prefix length.
		bits := l.PrefixLength.BaseBits + a.BitLen()
		if f.Size == ipv6Size && f.Family == nil {
			bits = l.PrefixLength.BaseBits + 8*ipv6Size // also covers IPv4-mapped IPv6
		}
		if int64(binary.NativeEndian.Uint32(key[l.PrefixLength.Offset:])) != int64(bits) {
			return a, false
		}
	}
	return a, !a.IsUnspecified()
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
func (l *Layout) newEntry(table string, a netip.Addr, role Role, key, value []byte) dataplane.Entry {
	e := dataplane.Entry{
		// Text uses bpftool's key syntax.
		Table: table, IP: a, Peer: role != RoleOwner, Text: fmt.Sprintf("%s key hex % x", a, key),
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

func (k *KeepBits) matchEntry(key, value []byte) (number uint64, ok bool) {
	part := key
	if k.In == InValue {
		part = value
	}
	switch part = part[k.Offset:]; k.Size {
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
