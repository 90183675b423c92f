package bpfmap

import (
	"encoding/binary"
	"encoding/hex"
	"net"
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

// Values of IPField.Peer.
const ownerField, peerField = false, true

// familyAt returns a FamilyField that uses Cilium's values.
func familyAt(offset int) *FamilyField {
	return &FamilyField{Offset: offset, IPv4: familyIPv4, IPv6: familyIPv6}
}

// TestLayoutFindIP checks which IP findIP picks from a key, for each IP encoding and order of fields. A tagged
// field is one that has a family byte.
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

	hash := func(fields ...IPField) Layout { return Layout{IPFields: fields} }
	ipv4At := func(offset int, peer bool) IPField { return IPField{Offset: offset, Size: 4, Peer: peer} }
	untagged := hash(IPField{Offset: 0, Size: 16})
	tagged := hash(IPField{Offset: 0, Size: 16, Family: familyAt(16)})

	type match struct {
		ip   string
		peer bool
	}
	ownerIPv4 := match{ip: "10.0.0.1"}
	ownerIPv6 := match{ip: "fd00::1"}
	noMatch := match{}

	tests := []struct {
		name   string
		layout Layout
		key    string
		filter *dataplane.IPFilter // nil matches any IP
		want   match
	}{
		// The IP is at offset 1, after an unrelated byte.
		{name: "IPv4", layout: hash(ipv4At(1, ownerField)), key: "ff" + ipv4, want: ownerIPv4},
		{name: "unspecified address", layout: hash(ipv4At(0, ownerField)), key: "00000000", want: noMatch},
		{name: "16 bytes", layout: untagged, key: ipv6, want: ownerIPv6},
		{name: "IPv4 in IPv6", layout: untagged, key: mappedIPv4, want: ownerIPv4},

		{name: "tagged IPv4", layout: tagged, key: paddedIPv4 + tagIPv4, want: ownerIPv4},
		{name: "tagged IPv4 with nonzero padding", layout: tagged, key: ipv4 + "000000000000000000000001" + tagIPv4, want: noMatch},
		{name: "tagged IPv6", layout: tagged, key: ipv6 + tagIPv6, want: ownerIPv6},
		{name: "IPv4-mapped address tagged IPv6", layout: tagged, key: mappedIPv4 + tagIPv6, want: noMatch},
		{name: "unknown family", layout: tagged, key: paddedIPv4 + "03", want: noMatch},

		{
			name:   "the owner before the peer",
			layout: hash(ipv4At(0, peerField), ipv4At(4, ownerField)),
			key:    ipv4 + secondIPv4,
			want:   match{ip: "10.0.0.2"},
		},
		{
			name:   "the first of two owners",
			layout: hash(ipv4At(0, ownerField), ipv4At(4, ownerField)),
			key:    ipv4 + secondIPv4,
			want:   ownerIPv4,
		},
		{
			name:   "a peer only",
			layout: hash(ipv4At(0, peerField), ipv4At(4, peerField)),
			key:    ipv4 + secondIPv4,
			want:   match{ip: "10.0.0.1", peer: true},
		},
		{
			name:   "the peer if the filter excludes the owner",
			layout: hash(ipv4At(0, ownerField), ipv4At(4, peerField)),
			key:    ipv4 + secondIPv4,
			filter: testutil.IPFilter("10.0.0.2"),
			want:   match{ip: "10.0.0.2", peer: true},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := noMatch
			if ip, peer, found := test.layout.findIP(unhex(t, test.key), test.filter); found {
				got = match{ip: ip.String(), peer: peer}
			}
			if got != test.want {
				t.Errorf("findIP() = %+v, want %+v", got, test.want)
			}
		})
	}
}

func TestLayoutNewEntry(t *testing.T) {
	layout := Layout{IPFields: []IPField{{Offset: 0, Size: 4}}}
	ip := testutil.IP("10.0.0.1")
	key := append(ip.AsSlice(), 6)

	e := layout.newEntry("map", ip, peerField, key, make([]byte, 8))
	if e.Text != "10.0.0.1 key hex 0a 00 00 01 06" || !e.Peer || e.Protected != "" {
		t.Errorf("got %+v, want an unprotected peer entry whose text shows the key", e)
	}

	layout.InterfaceOffset = new(4)
	e = layout.newEntry("map", ip, ownerField, key, slices.Concat(u32(0), u32(42)))
	if e.Interface != 42 || e.Peer || e.Protected != "" {
		t.Errorf("got %+v, want an unprotected owner entry on interface 42", e)
	}
	if e = layout.newEntry("map", ip, ownerField, key, slices.Concat(u32(42), u32(0))); e.Protected == "" {
		t.Errorf("got %+v, want an entry without an interface to be protected", e)
	}
}

// referenceFindIPs is a naive reference implementation of findIP. It returns all IPs in key, in field order. The
// IPs of peer fields go into peers, and all other IPs go into owners.
func referenceFindIPs(l *Layout, key []byte) (owners, peers []netip.Addr) {
	for _, field := range l.IPFields {
		ip, ok := referenceDecodeIP(field, key)
		if !ok || ip.IsUnspecified() {
			continue
		}
		if !field.Peer {
			owners = append(owners, ip)
		} else {
			peers = append(peers, ip)
		}
	}
	return owners, peers
}

// referenceDecodeIP is a naive decoder for the IP in a field of key. ok is false if the field does not encode a valid IP.
func referenceDecodeIP(field IPField, key []byte) (ip netip.Addr, ok bool) {
	raw := key[field.Offset : field.Offset+field.Size]
	if field.Size == 4 {
		return netip.AddrFrom4([4]byte(raw)), true
	}
	ipv6 := netip.AddrFrom16([16]byte(raw))
	if field.Family == nil {
		return ipv6.Unmap(), true
	}

	switch key[field.Family.Offset] {
	case field.Family.IPv4:
		zeroPadded := [12]byte(raw[4:]) == [12]byte{}
		return netip.AddrFrom4([4]byte(raw[:4])), zeroPadded
	case field.Family.IPv6:
		return ipv6, !ipv6.Is4In6()
	default:
		return netip.Addr{}, false
	}
}

// FuzzLayout builds layouts with a source and an owner IP field from arbitrary offsets and sizes. For each one that passes
// validation, it runs checkFindIP.
func FuzzLayout(f *testing.F) {
	const absent = -1 // any negative number omits a family field
	f.Add(
		0, 4, absent, // source: a plain IPv4 address
		4, 16, 20, // owner: an IPv6 address, followed by its family
		unhex(f, "0a000001 fd000000000000000000000000000001 02"), // key: 10.0.0.1, fd00::1, family
		[]byte{1, 2, 3, 4}) // an arbitrary value
	f.Add(
		8, 16, 7, // source: an IPv4 address in 16 bytes, preceded by its family
		8, 16, 7, // owner: the same field
		unhex(f, "40000000 00000001 0a010203 000000000000000000000000"), // key: padding, family, 10.1.2.3
		[]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12})                   // an arbitrary value

	newField := func(offset, size, familyOffset int, peer bool) IPField {
		field := IPField{Offset: offset, Size: size, Peer: peer}
		if familyOffset >= 0 && size == net.IPv6len {
			field.Family = familyAt(familyOffset)
		}
		return field
	}
	f.Fuzz(func(t *testing.T,
		sourceOffset, sourceSize, sourceFamilyOffset int,
		ownerOffset, ownerSize, ownerFamilyOffset int,
		key, value []byte,
	) {
		// The interface reuses the offset of an IP field.
		layout := Layout{
			IPFields: []IPField{
				newField(sourceOffset, sourceSize, sourceFamilyOffset, peerField),
				newField(ownerOffset, ownerSize, ownerFamilyOffset, ownerField),
			},
			InterfaceOffset: new(sourceOffset),
		}
		m := MapProperties{Type: MapHash, KeySize: len(key), ValueSize: len(value)}

		// The kernel rejects maps with empty keys or values.
		if len(key) == 0 || len(value) == 0 || len(layout.validateFor(m, nil)) > 0 {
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

	ip, peer, found := layout.findIP(key, nil)
	if wantFound := len(candidates) > 0; found != wantFound {
		t.Fatalf("%+v %x: findIP() found an IP: %v, but the key contains %v", layout, key, found, candidates)
	}
	if !found {
		return
	}
	isOwner, wantOwner := !peer, len(owners) > 0
	if ip != candidates[0] || isOwner != wantOwner {
		t.Fatalf("%+v %x: findIP() = %v, %v, want the first of owners %v or peers %v", layout, key, ip, peer, owners, peers)
	}

	for _, candidate := range candidates {
		filter := dataplane.NewIPFilter(candidate)
		got, _, ok := layout.findIP(key, filter)
		if !ok || got != candidate || !layout.mayMatch(key, filter) {
			t.Errorf("%s does not match its own filter", candidate)
		}
	}
	_ = layout.newEntry("map", ip, peer, key, value)
}
