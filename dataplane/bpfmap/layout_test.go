package bpfmap

import (
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// unhex decodes hexadecimal text, ignoring spaces.
func unhex(t testing.TB, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// u32 encodes a host-endian uint32.
func u32(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// Values of the family byte in Cilium's keys.
const (
	familyIPv4 = 1
	familyIPv6 = 2
)

// familyAt returns a FamilyField that uses Cilium's values.
func familyAt(offset int) *FamilyField {
	return &FamilyField{Offset: offset, IPv4: familyIPv4, IPv6: familyIPv6}
}

// TestLayoutFindIP checks which IP findIP picks from a key, for each IP encoding, prefix length and order of roles. A tagged
// field is one that has a family byte, and a peer is an IP in any role other than RoleOwner.
func TestLayoutFindIP(t *testing.T) {
	// Parts of keys, in hexadecimal.
	const (
		ipv4       = "0a000001"                          // 10.0.0.1
		secondIPv4 = "0a000002"                          // 10.0.0.2
		paddedIPv4 = "0a000001 000000000000000000000000" // 10.0.0.1 in a 16-byte field
		mappedIPv4 = "00000000000000000000ffff0a000001"  // ::ffff:10.0.0.1
		ipv6       = "fd000000000000000000000000000001"  // fd00::1
		tagIPv4    = "01"
		tagIPv6    = "02"
	)
	// A trie key starts with a prefix length, which is the layout's BaseBits plus the significant bits of the IP.
	const baseBits = 32
	prefix := func(ipBits uint32) string { return hex.EncodeToString(u32(baseBits + ipBits)) }

	hash := func(fields ...IPField) Layout { return Layout{IPFields: fields} }
	trie := func(fields ...IPField) Layout {
		return Layout{IPFields: fields, PrefixLength: &PrefixLengthField{Offset: 0, BaseBits: baseBits}}
	}
	ipv4At := func(offset int, role Role) IPField { return IPField{Offset: offset, Size: 4, Role: role} }
	untagged := hash(IPField{Offset: 0, Size: 16, Role: RoleOwner})
	tagged := hash(IPField{Offset: 0, Size: 16, Family: familyAt(16), Role: RoleOwner})
	ipv4Trie := trie(ipv4At(4, RoleOwner))
	untaggedTrie := trie(IPField{Offset: 4, Size: 16, Role: RoleOwner})
	taggedTrie := trie(IPField{Offset: 4, Size: 16, Family: familyAt(20), Role: RoleOwner})

	type match struct {
		ip   string
		role Role
	}
	ownerIPv4 := match{ip: "10.0.0.1", role: RoleOwner}
	ownerIPv6 := match{ip: "fd00::1", role: RoleOwner}
	noMatch := match{}

	tests := []struct {
		name   string
		layout Layout
		key    string
		filter *dataplane.IPFilter // nil matches any IP
		want   match
	}{
		// The IP is at offset 1, after an unrelated byte.
		{name: "IPv4", layout: hash(ipv4At(1, RoleOwner)), key: "ff" + ipv4, want: ownerIPv4},
		{name: "unspecified address", layout: hash(ipv4At(0, RoleOwner)), key: "00000000", want: noMatch},
		{name: "16 bytes", layout: untagged, key: ipv6, want: ownerIPv6},
		{name: "IPv4 in IPv6", layout: untagged, key: mappedIPv4, want: ownerIPv4},

		{name: "tagged IPv4", layout: tagged, key: paddedIPv4 + tagIPv4, want: ownerIPv4},
		{name: "tagged IPv4 with nonzero padding", layout: tagged, key: ipv4 + "000000000000000000000001" + tagIPv4, want: noMatch},
		{name: "tagged IPv6", layout: tagged, key: ipv6 + tagIPv6, want: ownerIPv6},
		{name: "IPv4-mapped address tagged IPv6", layout: tagged, key: mappedIPv4 + tagIPv6, want: noMatch},
		{name: "unknown family", layout: tagged, key: paddedIPv4 + "03", want: noMatch},

		// In a trie, a key matches only if its prefix covers exactly one IP.
		{name: "host entry", layout: ipv4Trie, key: prefix(32) + ipv4, want: ownerIPv4},
		{name: "network", layout: ipv4Trie, key: prefix(31) + "0a000000", want: noMatch},
		{name: "longer than a host", layout: ipv4Trie, key: prefix(40) + ipv4, want: noMatch},
		{name: "host entry of IPv4 in 16 bytes", layout: taggedTrie, key: prefix(32) + paddedIPv4 + tagIPv4, want: ownerIPv4},
		{name: "IPv4 with the length of IPv6", layout: taggedTrie, key: prefix(128) + paddedIPv4 + tagIPv4, want: noMatch},
		{name: "host entry of IPv6", layout: taggedTrie, key: prefix(128) + ipv6 + tagIPv6, want: ownerIPv6},
		{name: "IPv6 subnet with host bits set", layout: taggedTrie, key: prefix(32) + mappedIPv4 + tagIPv6, want: noMatch},
		// Without a family byte, a host prefix covers all 128 bits, even for an IPv4-mapped address.
		{name: "host entry of IPv4 in IPv6", layout: untaggedTrie, key: prefix(128) + mappedIPv4, want: ownerIPv4},
		{name: "network of IPv4 in IPv6", layout: untaggedTrie, key: prefix(32) + mappedIPv4, want: noMatch},

		{
			name:   "the owner before the peer",
			layout: hash(ipv4At(0, RoleSource), ipv4At(4, RoleOwner)),
			key:    ipv4 + secondIPv4,
			want:   match{ip: "10.0.0.2", role: RoleOwner},
		},
		{
			name:   "the first of two owners",
			layout: hash(ipv4At(0, RoleOwner), ipv4At(4, RoleOwner)),
			key:    ipv4 + secondIPv4,
			want:   ownerIPv4,
		},
		{
			name:   "a peer only",
			layout: hash(ipv4At(0, RoleSource), ipv4At(4, RoleDestination)),
			key:    ipv4 + secondIPv4,
			want:   match{ip: "10.0.0.1", role: RoleSource},
		},
		{
			name:   "the peer if the filter excludes the owner",
			layout: hash(ipv4At(0, RoleOwner), ipv4At(4, RoleSource)),
			key:    ipv4 + secondIPv4,
			filter: testutil.IPFilter("10.0.0.2"),
			want:   match{ip: "10.0.0.2", role: RoleSource},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := noMatch
			if ip, role, found := test.layout.findIP(unhex(t, test.key), test.filter); found {
				got = match{ip: ip.String(), role: role}
			}
			if got != test.want {
				t.Errorf("findIP() = %+v, want %+v", got, test.want)
			}
		})
	}
}

// TestLayoutNewEntry checks the text, interface and Peer flag of an entry, and that KeepIf rules can protect it based on
// its key or its value.
func TestLayoutNewEntry(t *testing.T) {
	// The key is an IPv4 address and a kind byte. The value is a flags word and an interface index.
	const protectedKind, protectedFlag, interfaceIndex = 0x07, 0x10, 42
	layout := Layout{
		IPFields:       []IPField{{Offset: 0, Size: 4, Role: RoleOwner}},
		OwnerInterface: &InterfaceField{Offset: 4},
		KeepIf: []KeepBits{
			{In: InKey, Offset: 4, Size: 1, Mask: 0xff, Equals: protectedKind},
			{In: InValue, Offset: 0, Size: 4, Mask: protectedFlag, Equals: protectedFlag},
		},
	}
	ip := testutil.IP("10.0.0.1")
	const plainKind, unrelatedFlags = 0x06, 0x21
	plainKey := append(ip.AsSlice(), plainKind)
	protectedKey := append(ip.AsSlice(), protectedKind)
	plainValue := slices.Concat(u32(0), u32(interfaceIndex))
	protectedValue := slices.Concat(u32(unrelatedFlags|protectedFlag), u32(interfaceIndex))

	t.Run("owner protected by its value", func(t *testing.T) {
		e := layout.newEntry("map", ip, RoleOwner, plainKey, protectedValue)
		if want := "10.0.0.1 key hex 0a 00 00 01 06"; e.Text != want {
			t.Errorf("got text %q, want %q", e.Text, want)
		}
		if e.Interface != interfaceIndex || e.Peer {
			t.Errorf("got %+v, want an owner entry on interface %d", e, interfaceIndex)
		}
		// The message shows the whole flags word, unrelatedFlags|protectedFlag.
		if want := "the value has 0x31 at offset 0"; !strings.Contains(e.Protected, want) {
			t.Errorf("got Protected %q, want it to contain %q", e.Protected, want)
		}
	})
	t.Run("unprotected peer", func(t *testing.T) {
		e := layout.newEntry("map", ip, RoleSource, plainKey, plainValue)
		if e.Protected != "" || !e.Peer {
			t.Errorf("got %+v, want an unprotected peer entry", e)
		}
	})
	t.Run("owner protected by its key", func(t *testing.T) {
		e := layout.newEntry("map", ip, RoleOwner, protectedKey, plainValue)
		if !strings.Contains(e.Protected, "key") {
			t.Errorf("got %+v, want an entry that is protected by its key", e)
		}
	})
}

// referenceFindIPs is a naive reference implementation of findIP. It returns all host IPs in key, in field order. The
// IPs of RoleOwner fields go into owners, and all other IPs go into peers.
func referenceFindIPs(l *Layout, key []byte) (owners, peers []netip.Addr) {
	for _, field := range l.IPFields {
		ip, hostBits, ok := referenceDecodeIP(field, key)
		if !ok || ip.IsUnspecified() {
			continue
		}
		if l.PrefixLength != nil {
			prefixLength := binary.NativeEndian.Uint32(key[l.PrefixLength.Offset:])
			if prefixLength != uint32(l.PrefixLength.BaseBits+hostBits) {
				continue
			}
		}
		if field.Role == RoleOwner {
			owners = append(owners, ip)
		} else {
			peers = append(peers, ip)
		}
	}
	return owners, peers
}

// referenceDecodeIP is a naive decoder for the IP in a field of key. hostBits is the prefix length of a trie key for
// that single IP, excluding BaseBits. ok is false if the field does not encode a valid IP.
func referenceDecodeIP(field IPField, key []byte) (ip netip.Addr, hostBits int, ok bool) {
	raw := key[field.Offset : field.Offset+field.Size]
	if field.Size == 4 {
		return netip.AddrFrom4([4]byte(raw)), 32, true
	}
	ipv6 := netip.AddrFrom16([16]byte(raw))
	if field.Family == nil {
		return ipv6.Unmap(), 128, true
	}

	switch key[field.Family.Offset] {
	case field.Family.IPv4:
		zeroPadded := [12]byte(raw[4:]) == [12]byte{}
		return netip.AddrFrom4([4]byte(raw[:4])), 32, zeroPadded
	case field.Family.IPv6:
		return ipv6, 128, !ipv6.Is4In6()
	default:
		return netip.Addr{}, 0, false
	}
}

// FuzzLayout builds layouts with a source and an owner IP field from arbitrary offsets and sizes. For each one that passes
// checkSizes, it runs checkFindIP.
func FuzzLayout(f *testing.F) {
	const absent = -1 // any negative offset omits a family or prefix length field
	f.Add(
		0, 4, absent, // source: a plain IPv4 address
		4, 16, 20, // owner: an IPv6 address, followed by its family
		absent, 0, // no prefix length
		unhex(f, "0a000001 fd000000000000000000000000000001 02"), // key: 10.0.0.1, fd00::1, family
		[]byte{1, 2, 3, 4}) // an arbitrary value
	f.Add(
		8, 16, 7, // source: an IPv4 address in 16 bytes, preceded by its family
		8, 16, 7, // owner: the same field
		0, 32, // a prefix length at the start, with 32 base bits
		unhex(f, "40000000 00000001 0a010203 000000000000000000000000"), // key: prefix length 64, family, 10.1.2.3
		[]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12})                   // an arbitrary value

	newField := func(offset, size, familyOffset int, role Role) IPField {
		field := IPField{Offset: offset, Size: size, Role: role}
		if familyOffset >= 0 && size == ipv6Size {
			field.Family = familyAt(familyOffset)
		}
		return field
	}
	f.Fuzz(func(t *testing.T,
		sourceOffset, sourceSize, sourceFamilyOffset int,
		ownerOffset, ownerSize, ownerFamilyOffset int,
		prefixOffset, baseBits int,
		key, value []byte,
	) {
		// The interface and KeepIf fields reuse the numbers of the IP fields. 16 is not a valid KeepIf size.
		layout := Layout{
			IPFields: []IPField{
				newField(sourceOffset, sourceSize, sourceFamilyOffset, RoleSource),
				newField(ownerOffset, ownerSize, ownerFamilyOffset, RoleOwner),
			},
			OwnerInterface: &InterfaceField{Offset: sourceOffset},
		}
		if sourceSize != ipv6Size && ownerSize != ipv6Size {
			layout.KeepIf = []KeepBits{
				{In: InKey, Offset: sourceOffset, Size: ownerSize, Mask: 0xff, Equals: 1},
				{In: InValue, Offset: ownerOffset, Size: sourceSize, Mask: 0xff, Equals: 1},
			}
		}
		if prefixOffset >= 0 {
			// Keep BaseBits small and non-negative, so that a host prefix length fits in a uint32.
			layout.PrefixLength = &PrefixLengthField{Offset: prefixOffset, BaseBits: baseBits & 0xffff}
		}

		if err := layout.checkSizes(len(key), len(value)); err != nil {
			return
		}
		checkFindIP(t, &layout, key, value)
	})
}

// checkFindIP checks three properties of a layout and a key:
//   - findIP agrees with referenceFindIPs.
//   - A filter for any one IP in the key matches the key.
//   - newEntry does not panic.
func checkFindIP(t *testing.T, layout *Layout, key, value []byte) {
	t.Helper()
	owners, peers := referenceFindIPs(layout, key)
	candidates := slices.Concat(owners, peers) // in findIP's order of preference

	ip, role, found := layout.findIP(key, nil)
	if wantFound := len(candidates) > 0; found != wantFound {
		t.Fatalf("%+v %x: findIP() found an IP: %v, but the key contains %v", layout, key, found, candidates)
	}
	if !found {
		return
	}
	isOwner, wantOwner := role == RoleOwner, len(owners) > 0
	if ip != candidates[0] || isOwner != wantOwner {
		t.Fatalf("%+v %x: findIP() = %v, %v, want the first of owners %v or peers %v", layout, key, ip, role, owners, peers)
	}

	for _, candidate := range candidates {
		filter := dataplane.NewIPFilter(candidate)
		got, _, ok := layout.findIP(key, filter)
		if !ok || got != candidate || !layout.mayMatch(key, filter) {
			t.Errorf("%s does not match its own filter", candidate)
		}
	}
	_ = layout.newEntry("map", ip, role, key, value)
}
