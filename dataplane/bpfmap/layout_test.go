package bpfmap

import (
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane/internal/testutil"
)

func unhex(t testing.TB, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestLayoutFindIP(t *testing.T) {
	owner := func(offset, size int) IPField { return IPField{Offset: offset, Size: size, Role: RoleOwner} }
	tagged := []IPField{{Offset: 0, Size: 16, Family: &FamilyField{16, 1, 2}, Role: RoleOwner}}
	trie := func(fields ...IPField) Layout {
		return Layout{IPFields: fields, PrefixLength: &PrefixLengthField{0, 32}}
	}
	prefix := func(n uint32) string { return hex.EncodeToString(binary.NativeEndian.AppendUint32(nil, n)) }
	for _, test := range []struct {
		name   string
		layout Layout
		key    string
		want   string // empty if no match is expected
	}{
		{"IPv4", Layout{IPFields: []IPField{owner(1, 4)}}, "ff 0a000001", "10.0.0.1 Owner"},
		{"unspecified address", Layout{IPFields: []IPField{owner(0, 4)}}, "00000000", ""},
		{"16 bytes", Layout{IPFields: []IPField{owner(0, 16)}}, "fd000000000000000000000000000001",
			"fd00::1 Owner"},
		{"IPv4 in IPv6", Layout{IPFields: []IPField{owner(0, 16)}}, "00000000000000000000ffff0a000001",
			"10.0.0.1 Owner"},
		{"tagged IPv4", Layout{IPFields: tagged}, "0a000001 000000000000000000000000 01", "10.0.0.1 Owner"},
		{"tagged IPv4 with nonzero padding", Layout{IPFields: tagged}, "0a000001 000000000000000000000001 01", ""},
		{"tagged IPv6", Layout{IPFields: tagged}, "fd000000000000000000000000000001 02", "fd00::1 Owner"},
		{"IPv4-mapped address tagged IPv6", Layout{IPFields: tagged}, "00000000000000000000ffff0a000001 02", ""},
		{"unknown family", Layout{IPFields: tagged}, "0a000001 000000000000000000000000 03", ""},
		{"host entry", trie(owner(4, 4)), prefix(64) + "0a000001", "10.0.0.1 Owner"},
		{"network", trie(owner(4, 4)), prefix(63) + "0a000000", ""},
		{"longer than a host", trie(owner(4, 4)), prefix(72) + "0a000001", ""},
		{"host entry of IPv4 in 16 bytes", trie(IPField{4, 16, &FamilyField{20, 1, 2}, RoleOwner}), prefix(64) +
			"0a000001 000000000000000000000000 01", "10.0.0.1 Owner"},
		{"IPv4 with the length of IPv6", trie(IPField{4, 16, &FamilyField{20, 1, 2}, RoleOwner}), prefix(160) +
			"0a000001 000000000000000000000000 01", ""},
		{"host entry of IPv6", trie(IPField{4, 16, &FamilyField{20, 1, 2}, RoleOwner}), prefix(160) +
			"fd000000000000000000000000000001 02", "fd00::1 Owner"},
		{"IPv6 subnet with host bits set",
			trie(IPField{4, 16, &FamilyField{20, 1, 2}, RoleOwner}), prefix(64) +
				"00000000000000000000ffff0a000001 02", ""},
		{"host entry of IPv4 in IPv6", trie(owner(4, 16)), prefix(160) + "00000000000000000000ffff0a000001",
			"10.0.0.1 Owner"},
		{"network of IPv4 in IPv6", trie(owner(4, 16)), prefix(64) + "00000000000000000000ffff0a000001", ""},
		{"the owner before the peer",
			Layout{IPFields: []IPField{{0, 4, nil, RoleSource}, {4, 4, nil, RoleOwner}}}, "0a000001 0a000002",
			"10.0.0.2 Owner"},
		{"the first of two owners", Layout{IPFields: []IPField{owner(0, 4), owner(4, 4)}}, "0a000001 0a000002",
			"10.0.0.1 Owner"},
		{"a peer only", Layout{IPFields: []IPField{{0, 4, nil, RoleSource}, {4, 4, nil, RoleDestination}}},
			"0a000001 0a000002", "10.0.0.1 Source"},
	} {
		ip, role, found := test.layout.findIP(unhex(t, test.key), nil)
		got := ""
		if found {
			got = ip.String() + " " + string(role)
		}
		if got != test.want {
			t.Errorf("%s: got %q, want %q", test.name, got, test.want)
		}
	}
	both := Layout{IPFields: []IPField{{0, 4, nil, RoleOwner}, {4, 4, nil, RoleSource}}}
	if ip, role, found := both.findIP(unhex(t, "0a000001 0a000002"), testutil.IPFilter("10.0.0.2")); !found ||
		ip != testutil.IP("10.0.0.2") || role != RoleSource {
		t.Errorf("findIP() = %v, %v, %v, want source 10.0.0.2", ip, role, found)
	}
}

func TestLayoutNewEntry(t *testing.T) {
	l := Layout{
		IPFields: []IPField{{0, 4, nil, RoleOwner}}, OwnerInterface: &InterfaceField{4},
		KeepIf: []KeepBits{{InKey, 4, 1, 0xff, 7}, {InValue, 0, 4, 0x10, 0x10}},
	}
	value := slices.Concat(binary.NativeEndian.AppendUint32(nil, 0x31), binary.NativeEndian.AppendUint32(nil, 42))
	e := l.newEntry("map", testutil.IP("10.0.0.1"), RoleOwner, unhex(t, "0a000001 06"), value)
	if want := "10.0.0.1 key hex 0a 00 00 01 06"; e.Text != want {
		t.Errorf("got text %q, want %q", e.Text, want)
	}
	if e.Interface != 42 || e.Peer || !strings.Contains(e.Protected, "the value has 0x31 at offset 0") {
		t.Errorf("got %+v, want an owner entry on interface 42 that is protected by its value", e)
	}
	value[0], value[1], value[2], value[3] = 0, 0, 0, 0
	if e := l.newEntry("map", testutil.IP("10.0.0.1"), RoleSource, unhex(t, "0a000001 06"), value); e.Protected != "" ||
		!e.Peer {
		t.Errorf("got %+v, want an unprotected peer entry", e)
	}
	e = l.newEntry("map", testutil.IP("10.0.0.1"), RoleOwner, unhex(t, "0a000001 07"), value)
	if !strings.Contains(e.Protected, "key") {
		t.Errorf("got %+v, want an entry that is protected by its key", e)
	}
}

// referenceFindIPs is a naive reference implementation of findIP.
func referenceFindIPs(l *Layout, key []byte) (owners, peers []string) {
	for _, f := range l.IPFields {
		part := key[f.Offset : f.Offset+f.Size]
		text := ""
		switch {
		case f.Size == 4:
			text = netip.AddrFrom4([4]byte(part)).String()
		case f.Family == nil:
			text = netip.AddrFrom16([16]byte(part)).Unmap().String()
		case key[f.Family.Offset] == f.Family.IPv4 && strings.Trim(string(part[4:]), "\x00") == "":
			text = netip.AddrFrom4([4]byte(part[:4])).String()
		case key[f.Family.Offset] == f.Family.IPv4:
		case key[f.Family.Offset] == f.Family.IPv6 && !netip.AddrFrom16([16]byte(part)).Is4In6():
			text = netip.AddrFrom16([16]byte(part)).String()
		}
		if text == "" || text == "0.0.0.0" || text == "::" {
			continue
		}
		if l.PrefixLength != nil {
			bits := 128
			if f.Size == 4 || f.Family != nil && key[f.Family.Offset] == f.Family.IPv4 {
				bits = 32
			}
			if binary.NativeEndian.Uint32(key[l.PrefixLength.Offset:]) != uint32(l.PrefixLength.BaseBits+bits) {
				continue
			}
		}
		if f.Role == RoleOwner {
			owners = append(owners, text)
		} else {
			peers = append(peers, text)
		}
	}
	return owners, peers
}

// FuzzLayout checks that a valid layout never panics and that findIP agrees with referenceFindIPs.
func FuzzLayout(f *testing.F) {
	f.Add(0, 4, -1, 4, 16, 20, -1, 0,
		[]byte("\x0a\x00\x00\x01\xfd\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01\x02"),
		[]byte{1, 2, 3, 4})
	f.Add(8, 16, 7, 8, 16, 7, 0, 32,
		[]byte("\x40\x00\x00\x00\x00\x00\x00\x01\x0a\x01\x02\x03\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"),
		[]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12})
	f.Fuzz(func(t *testing.T, offset1, size1, family1, offset2, size2, family2, prefix, base int, key, value []byte) {
		field := func(offset, size, family int, role Role) IPField {
			f := IPField{Offset: offset, Size: size, Role: role}
			if family >= 0 && size == 16 {
				f.Family = &FamilyField{family, 1, 2}
			}
			return f
		}
		l := Layout{
			IPFields: []IPField{field(offset1, size1, family1, RoleSource),
				field(offset2, size2, family2, RoleOwner)},
			KeepIf:         []KeepBits{{InKey, offset1, size2, 0xff, 1}, {InValue, offset2, size1, 0xff, 1}},
			OwnerInterface: &InterfaceField{offset1},
		}
		if size1 == 16 || size2 == 16 {
			l.KeepIf = nil
		}
		if prefix >= 0 {
			l.PrefixLength = &PrefixLengthField{prefix, base & 0xffff}
		}
		if l.checkSizes(len(key), len(value)) != nil {
			return
		}
		owners, peers := referenceFindIPs(&l, key)
		ip, role, found := l.findIP(key, nil)
		want := append(slices.Clone(owners), peers...)
		if found != (len(want) > 0) {
			t.Fatalf("%+v %x: findIP() found an IP: %v, but the key contains %v", l, key, found, want)
		}
		wantOwner := len(owners) > 0
		if found && (ip.String() != want[0] || (role == RoleOwner) != wantOwner) {
			t.Fatalf("%+v %x: findIP() = %v, %v, %v, want the first of owners %v or peers %v", l, key, ip, role, found,
				owners, peers)
		}
		if !found {
			return
		}
		for _, text := range want {
			ip := testutil.IP(text)
			filter := testutil.IPFilter(text)
			if b, _, ok := l.findIP(key, filter); !ok || b != ip || !l.mayMatch(key, filter) {
				t.Errorf("%s does not match its own filter", ip)
			}
		}
		_ = l.newEntry("map", ip, role, key, value)
	})
}
