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
	ipv4Size   = 4
	ipv6Size   = 16
	familySize = 1
	uint32Size = 4
)

// checkSizes checks the layout against a map's key size and value size, in bytes. It returns an error for the first
// field that is invalid or does not fit. After a successful check, the other methods can index keys and values without
// checking their length.
func (l *Layout) checkSizes(keySize, valueSize int) error {
	for i := range l.IPFields {
		if err := l.IPFields[i].validate(keySize); err != nil {
			return err
		}
	}

	if l.PrefixLength != nil {
		if err := checkBounds("prefix length", l.PrefixLength.Offset, uint32Size, InKey, keySize); err != nil {
			return err
		}
	}

	for _, keep := range l.KeepIf {
		if keep.Size != 1 && keep.Size != 2 && keep.Size != 4 && keep.Size != 8 {
			return fmt.Errorf("invalid keepIf size %d: must be 1, 2, 4 or 8", keep.Size)
		}
		partSize := keySize
		if keep.In == InValue {
			partSize = valueSize
		}
		if err := checkBounds("keepIf field", keep.Offset, keep.Size, keep.In, partSize); err != nil {
			return err
		}
	}

	if l.OwnerInterface != nil {
		return checkBounds("interface index", l.OwnerInterface.Offset, uint32Size, InValue, valueSize)
	}
	return nil
}

// validate returns an error if f has an invalid size, or if the IP or its family byte does not fit in the key.
func (f *IPField) validate(keySize int) error {
	if f.Size != ipv4Size && f.Size != ipv6Size {
		return fmt.Errorf("invalid IP field size %d: must be 4 or 16", f.Size)
	}
	if err := checkBounds("IP field", f.Offset, f.Size, InKey, keySize); err != nil {
		return err
	}

	if f.Family == nil {
		return nil
	}
	if f.Size != ipv6Size {
		return fmt.Errorf("a %d-byte IP field cannot have a family", f.Size)
	}
	return checkBounds("IP family", f.Family.Offset, familySize, InKey, keySize)
}

// checkBounds returns an error if a field of size bytes at offset does not fit in a key or value of partSize bytes.
func checkBounds(fieldName string, offset, size int, part EntryPart, partSize int) error {
	if offset < 0 || size < 0 || offset > partSize-size {
		return fmt.Errorf("%s at offset %d with %d bytes does not fit in the map's %s of %d bytes",
			fieldName, offset, size, strings.ToLower(string(part)), partSize)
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
		// An IP usually ends where its field does. That includes IPv4-mapped IPv6 addresses.
		fieldEnd := f.Offset + f.Size
		if filter.MayEndWith(key[fieldEnd-2], key[fieldEnd-1]) {
			return true
		}
		// A field with a family stores an IPv4 address in its first 4 bytes instead.
		ipv4End := f.Offset + ipv4Size
		if f.Family != nil && filter.MayEndWith(key[ipv4End-2], key[ipv4End-1]) {
			return true
		}
	}
	return false
}

// findIP returns an IP in key that matches filter, and the role of its field. It picks the first matching RoleOwner
// field or, if there is none, the first matching field of any other role. Subnet keys never match. The layout must have
// passed checkSizes.
func (l *Layout) findIP(key []byte, filter *dataplane.IPFilter) (ip netip.Addr, role Role, found bool) {
	for i := range l.IPFields {
		field := &l.IPFields[i]
		if found && field.Role != RoleOwner {
			continue // only an owner can replace an earlier match
		}
		match, ok := l.matchField(field, key, filter)
		if !ok {
			continue
		}
		if field.Role == RoleOwner {
			return match, RoleOwner, true
		}
		ip, role, found = match, field.Role, true
	}
	return ip, role, found
}

// matchField returns the IP that f locates in key, if it matches filter. It returns false for the unspecified address,
// and for a key that describes a subnet or has an unknown family.
func (l *Layout) matchField(f *IPField, key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	var ip netip.Addr
	var ok bool
	switch {
	case f.Size == ipv4Size, f.Family != nil && key[f.Family.Offset] == f.Family.IPv4:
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
	ipv4 := [ipv4Size]byte(key[f.Offset:])
	if !filter.Has4(ipv4) {
		return netip.Addr{}, false
	}
	padding := key[f.Offset+ipv4Size : f.Offset+f.Size]
	return netip.AddrFrom4(ipv4), isZero(padding)
}

// matchIPv6 returns the address in a 16-byte field, if the filter matches the address. matchIPv6 converts an
// IPv4-mapped address to IPv4. If the field has a family byte, an IPv4-mapped address never matches: the byte declares
// the address to be IPv6, so it is not a valid pod IP.
func (f *IPField) matchIPv6(key []byte, filter *dataplane.IPFilter) (netip.Addr, bool) {
	ip := netip.AddrFrom16([ipv6Size]byte(key[f.Offset:]))
	if ip.Is4In6() && f.Family != nil {
		return netip.Addr{}, false
	}
	ip = ip.Unmap()
	return ip, filter.Has(ip)
}

// isSubnetKey reports whether the prefix length in key differs from the prefix length of a single host. ip is the
// address in field f of the key. The field and the address determine how many bits a single host has.
func (l *Layout) isSubnetKey(f *IPField, key []byte, ip netip.Addr) bool {
	if l.PrefixLength == nil {
		return false
	}

	// With a family byte, an IPv4 address counts as 32 bits even in a 16-byte field, as in Cilium's maps. Without one, the
	// whole field counts, even if it holds an IPv4-mapped address.
	ipBits := ip.BitLen()
	if f.Family == nil {
		ipBits = 8 * f.Size
	}
	prefixLength := binary.NativeEndian.Uint32(key[l.PrefixLength.Offset:])
	return int64(prefixLength) != int64(l.PrefixLength.BaseBits+ipBits)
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
func (l *Layout) newEntry(table string, ip netip.Addr, role Role, key, value []byte) dataplane.Entry {
	e := dataplane.Entry{
		Table: table,
		IP:    ip,
		Peer:  role != RoleOwner,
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
	if l.OwnerInterface != nil {
		e.Interface = binary.NativeEndian.Uint32(value[l.OwnerInterface.Offset:])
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
	default: // 8, the only other size that checkSizes allows
		number = binary.NativeEndian.Uint64(part)
	}
	return number, number&k.Mask == k.Equals
}
