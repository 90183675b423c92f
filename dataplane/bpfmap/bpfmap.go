package bpfmap

import (
	"cmp"
	"fmt"
	"net"
	"path"
	"slices"

	"k8s.io/apimachinery/pkg/util/validation/field"
)

// Table selects pinned BPF maps that share a layout. It is safe for concurrent use.
type Table struct {
	// PinPath is the absolute path of the pinned map. It may be a glob pattern. Required.
	PinPath string `json:"pinPath"`
	Layout  `json:",inline"`
}

// Layout describes the keys and values of a BPF map. Offsets and sizes are in bytes.
type Layout struct {
	// Expect lists the properties that a map must have to be scanned.
	Expect MapProperties `json:"expect"`
	// IPFields locates the pod IPs in the key. Required.
	IPFields []IPField `json:"ipFields,omitempty"`
	// PrefixBaseBits is the number of prefix bits in the key of an LPM trie that are not part of the IP. The prefix length
	// of a single IP is this number plus 32 for IPv4, or plus 128 for IPv6. Must be a multiple of 8. Required if
	// expect.type is LPMTrie, and forbidden otherwise.
	PrefixBaseBits *int `json:"prefixBaseBits,omitempty"`
	// KeepIf lists conditions that protect an entry. The entry is kept if any of them matches.
	KeepIf []KeepBits `json:"keepIf,omitempty"`
	// InterfaceOffset is the position in the value, in bytes, of the index of the pod's host interface, a 32-bit integer in
	// host byte order. Optional.
	InterfaceOffset *int `json:"interfaceOffset,omitempty"`
}

// MapType is a BPF map type.
type MapType string

// Supported map types.
const (
	MapHash    MapType = "Hash"
	MapLRUHash MapType = "LRUHash"
	MapLPMTrie MapType = "LPMTrie"
)

// MapProperties lists the properties that a BPF map must have to be scanned. Unset fields match any map.
type MapProperties struct {
	// Type is Hash, LRUHash or LPMTrie.
	Type MapType `json:"type"`
	// KeySize is the size of a key, in bytes.
	KeySize int `json:"keySize"`
	// ValueSize is the size of a value, in bytes.
	ValueSize int `json:"valueSize"`
	// Name is the map's name in the kernel. Must be at most 15 characters long.
	Name string `json:"name"`
}

// IPField locates an IP, in network byte order, in the key of a BPF map.
type IPField struct {
	// Offset is the position in the key, in bytes. Defaults to 0.
	Offset int `json:"offset"`
	// Size is the length of the field in bytes: 4 or 16. Required.
	Size int `json:"size"`
	// Family locates the IP family, for a 16-byte field that holds either an IPv6 address or, in its first 4 bytes, an IPv4
	// address.
	Family *FamilyField `json:"family,omitempty"`
	// Peer marks the IP of a remote peer. An entry is removed only if the released IP is in a field without this mark.
	// Defaults to false.
	Peer bool `json:"peer,omitempty"`
}

// FamilyField describes the byte of a key that identifies the IP family.
type FamilyField struct {
	// Offset is the position in the key, in bytes. Must be outside the IP. Defaults to 0.
	Offset int `json:"offset"`
	// IPv4 is the value that marks a 32-bit address. Must be between 0 and 255. Defaults to 0.
	IPv4 uint8 `json:"ipv4"`
	// IPv6 is the value that marks a 128-bit address. Must be between 0 and 255, and differ from IPv4. Defaults to 0.
	IPv6 uint8 `json:"ipv6"`
}

// KeepBits protects an entry if a masked integer in its key or value, in host byte order, equals a given number.
type KeepBits struct {
	// In is the part of the entry that holds the integer: Key or Value. Required.
	In EntryPart `json:"in"`
	// Offset is the position of the integer, in bytes. Defaults to 0.
	Offset int `json:"offset"`
	// Size is the length of the integer in bytes: 1, 2, 4 or 8. Required.
	Size int `json:"size"`
	// Mask selects the bits to compare. If 0 or unset, all bits are compared.
	Mask uint64 `json:"mask,omitempty"`
	// Equals is the number that the masked integer must equal. Must have no bits outside the mask. Defaults to 0.
	Equals uint64 `json:"equals"`
}

// EntryPart selects the key or the value of an entry.
type EntryPart string

// Valid EntryPart values.
const (
	InKey   EntryPart = "Key"
	InValue EntryPart = "Value"
)

const (
	maxNameLength = 15 // BPF_OBJ_NAME_LEN (linux/bpf.h) minus the terminating NUL
	uint32Size    = 4  // of an interface index, and of the prefix length with which the key of a trie starts
)

// Validate checks the table as far as that is possible without opening a map.
func (t *Table) Validate(fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	// Match reports a malformed pattern even if the name does not match.
	if _, err := path.Match(t.PinPath, ""); err != nil {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("pinPath"), t.PinPath, err.Error()))
	} else if !path.IsAbs(t.PinPath) {
		const detail = "must be an absolute path, such as /sys/fs/bpf/tc/globals/cilium_lxc"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("pinPath"), t.PinPath, detail))
	}

	expect, expectPath := t.Expect, fldPath.Child("expect")
	if types := []MapType{MapHash, MapLRUHash, MapLPMTrie}; expect.Type != "" && !slices.Contains(types, expect.Type) {
		allErrs = append(allErrs, field.NotSupported(expectPath.Child("type"), expect.Type, types))
	}
	if expect.KeySize < 0 {
		allErrs = append(allErrs, field.Invalid(expectPath.Child("keySize"), expect.KeySize, "must not be negative"))
	}
	if expect.ValueSize < 0 {
		allErrs = append(allErrs, field.Invalid(expectPath.Child("valueSize"), expect.ValueSize, "must not be negative"))
	}
	if len(expect.Name) > maxNameLength {
		allErrs = append(allErrs, field.TooLong(expectPath.Child("name"), expect.Name, maxNameLength))
	}
	return append(allErrs, t.validateFor(expect, fldPath)...)
}

// validateFor checks the layout against the type and sizes of a map: the expected ones, in which 0 is an unknown size, or
// those of an open map. After the latter check, keys and values can be indexed without checking their length.
func (l *Layout) validateFor(m MapProperties, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if len(l.IPFields) == 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("ipFields"), "must have at least one item, such as {offset: 0, size: 16}"))
	}
	for i, ip := range l.IPFields {
		allErrs = append(allErrs, ip.validate(m.KeySize, fldPath.Child("ipFields").Index(i))...)
	}

	base, basePath := l.PrefixBaseBits, fldPath.Child("prefixBaseBits")
	keyBits := 8 * (m.KeySize - uint32Size)
	switch {
	case base == nil && m.Type == MapLPMTrie:
		allErrs = append(allErrs, field.Required(basePath, "an LPMTrie needs it to distinguish single IPs from CIDRs"))
	case base == nil:
	case m.Type != MapLPMTrie:
		allErrs = append(allErrs, field.Forbidden(basePath, "requires expect.type LPMTrie"))
	case *base < 0 || *base%8 != 0:
		allErrs = append(allErrs, field.Invalid(basePath, *base, "must be a non-negative multiple of 8"))
	case len(l.IPFields) != 1:
		allErrs = append(allErrs, field.Forbidden(basePath, "requires exactly one item in ipFields"))
	case m.KeySize > 0 && *base > keyBits-8*l.IPFields[0].Size:
		detail := fmt.Sprintf("the prefix of a single IP would have %d bits, but the key has only %d", *base+8*l.IPFields[0].Size, keyBits)
		allErrs = append(allErrs, field.Invalid(basePath, *base, detail))
	}

	for i, keep := range l.KeepIf {
		allErrs = append(allErrs, keep.validate(m, fldPath.Child("keepIf").Index(i))...)
	}
	if l.InterfaceOffset != nil {
		allErrs = append(allErrs, validateOffset(*l.InterfaceOffset, uint32Size, m.ValueSize, fldPath.Child("interfaceOffset"))...)
	}
	return allErrs
}

func (f *IPField) validate(keySize int, fldPath *field.Path) field.ErrorList {
	if f.Size != net.IPv4len && f.Size != net.IPv6len {
		return field.ErrorList{field.Invalid(fldPath.Child("size"), f.Size, "must be 4 or 16")}
	}
	allErrs := validateOffset(f.Offset, f.Size, keySize, fldPath.Child("offset"))
	if f.Family == nil {
		return allErrs
	}

	family, familyPath := f.Family, fldPath.Child("family")
	if f.Size == net.IPv4len {
		allErrs = append(allErrs, field.Forbidden(familyPath, "must not be set with size 4, which is always IPv4"))
	}
	allErrs = append(allErrs, validateOffset(family.Offset, 1, keySize, familyPath.Child("offset"))...)
	if family.Offset >= f.Offset && family.Offset-f.Offset < f.Size {
		allErrs = append(allErrs, field.Invalid(familyPath.Child("offset"), family.Offset, "must not overlap the IP"))
	}
	if family.IPv4 == family.IPv6 {
		allErrs = append(allErrs, field.Invalid(familyPath.Child("ipv6"), family.IPv6, "must differ from ipv4"))
	}
	return allErrs
}

func (k *KeepBits) validate(m MapProperties, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	partSize := m.ValueSize
	if k.In == InKey {
		partSize = m.KeySize
	} else if k.In != InValue {
		allErrs = append(allErrs, field.NotSupported(fldPath.Child("in"), k.In, []EntryPart{InKey, InValue}))
	}
	if !slices.Contains([]int{1, 2, 4, 8}, k.Size) {
		return append(allErrs, field.Invalid(fldPath.Child("size"), k.Size, "must be 1, 2, 4 or 8"))
	}
	allErrs = append(allErrs, validateOffset(k.Offset, k.Size, partSize, fldPath.Child("offset"))...)

	switch {
	case k.Mask>>(8*k.Size) != 0:
		detail := fmt.Sprintf("must fit in %d bytes", k.Size)
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mask"), fmt.Sprintf("%#x", k.Mask), detail))
	case k.Equals&^k.mask() != 0: // the rule could never match
		detail := fmt.Sprintf("must have no bits outside the mask %#x", k.mask())
		allErrs = append(allErrs, field.Invalid(fldPath.Child("equals"), fmt.Sprintf("%#x", k.Equals), detail))
	}
	return allErrs
}

func (k *KeepBits) mask() uint64 {
	return cmp.Or(k.Mask, ^uint64(0)>>(64-8*k.Size))
}

// validateOffset checks that a field fits in a key or value of partSize bytes, where 0 is an unknown size.
func validateOffset(offset, size, partSize int, fldPath *field.Path) field.ErrorList {
	switch {
	case offset < 0:
		return field.ErrorList{field.Invalid(fldPath, offset, "must not be negative")}
	case partSize > 0 && offset > partSize-size:
		detail := fmt.Sprintf("the %d-byte field at this offset does not fit in %d bytes", size, partSize)
		return field.ErrorList{field.Invalid(fldPath, offset, detail)}
	}
	return nil
}
