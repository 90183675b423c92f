package ipset

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// listed is an entry as the kernel lists it: its address within a nest, without the flag of the byte order there.
func listed(address string, more ...byte) []byte {
	a := testutil.IP(address)
	kind := uint16(ipsetAttrIPv4)
	if a.Is6() {
		kind = ipsetAttrIPv6
	}
	return append(nfnetlink.AppendAttr(nil, ipsetAttrIP|nfnetlink.AttrNested, nfnetlink.AppendAttr(nil, kind, a.AsSlice())), more...)
}

func TestMember(t *testing.T) {
	port := func(proto byte, port uint16) []byte {
		return append(testutil.Attr(ipsetAttrPort|nfnetlink.AttrNetByteOrder, binary.BigEndian.AppendUint16(nil, port)...),
			testutil.Attr(ipsetAttrProto, proto)...)
	}
	second := testutil.Attr(ipsetAttrIP2|nfnetlink.AttrNested, testutil.Attr(ipsetAttrIPv4, 10, 0, 0, 2)...)
	for _, test := range []struct {
		data []byte
		text string
		host bool
	}{
		{listed("10.0.0.1"), "10.0.0.1", true},
		{listed("10.0.0.1", testutil.Attr(ipsetAttrCIDR, 32)...), "10.0.0.1", true},
		{listed("10.0.0.0", testutil.Attr(ipsetAttrCIDR, 24)...), "10.0.0.0/24", false},
		{listed("10.0.0.1", testutil.Attr(ipsetAttrFlagsOf|nfnetlink.AttrNetByteOrder, 0, 0, 0, ipsetFlagNoMatch)...), "10.0.0.1", false},
		{listed("0.0.0.0"), "0.0.0.0", false},
		{listed("fd00::1", testutil.Attr(ipsetAttrCIDR, 128)...), "fd00::1", true},
		{listed("fd00::", testutil.Attr(ipsetAttrCIDR, 64)...), "fd00::/64", false},
		{listed("10.0.0.1", port(6, 80)...), "10.0.0.1,tcp:80", true},
		{listed("10.0.0.1", port(1, 0x0800)...), "10.0.0.1,icmp:8/0", true},
		{listed("fd00::1", port(58, 0x8000)...), "fd00::1,icmpv6:128/0", true},
		{listed("fd00::1", port(1, 0x0800)...), "fd00::1,1:2048", true},
		{listed("10.0.0.1", append(port(17, 53), second...)...), "10.0.0.1,udp:53,10.0.0.2", true},
	} {
		m, err := parseMember(test.data)
		if err != nil {
			t.Errorf("%s: %v", test.text, err)
			continue
		}
		a, host := m.hostOf(nil)
		if m.text() != test.text || host != test.host {
			t.Errorf("got %s (%v), want %s (%v)", m.text(), host, test.text, test.host)
		}
		if host && !testutil.IPFilter(a.String()).Has(a) {
			t.Errorf("%s: the address is %s", test.text, a)
		}
		if _, wanted := m.hostOf(testutil.IPFilter("10.9.9.9", "fd99::9")); wanted {
			t.Errorf("%s was taken for another address", test.text)
		}
	}
}

func TestMemberParts(t *testing.T) {
	data := listed("10.0.0.1")
	for _, more := range [][]byte{
		testutil.Attr(ipsetAttrCIDR, 32), testutil.Attr(ipsetAttrTimeout|nfnetlink.AttrNetByteOrder, 0, 0, 0, 9), testutil.Attr(ipsetAttrLineNo, 1, 0, 0, 0),
		testutil.Attr(ipsetAttrBytes|nfnetlink.AttrNetByteOrder, 0, 0, 0, 0, 0, 0, 0, 7), testutil.Attr(ipsetAttrPad), testutil.Attr(26, 'c', 0),
	} {
		data = append(data, more...)
	}
	key, value := parts(data)
	// Given to the kernel, an address needs the flag.
	wantKey := append(testutil.Attr(ipsetAttrIP|nfnetlink.AttrNested, testutil.Attr(ipsetAttrIPv4|nfnetlink.AttrNetByteOrder, 10, 0, 0, 1)...),
		testutil.Attr(ipsetAttrCIDR, 32)...)
	wantValue := append(append(testutil.Attr(ipsetAttrTimeout|nfnetlink.AttrNetByteOrder, 0, 0, 0, 9),
		testutil.Attr(ipsetAttrBytes|nfnetlink.AttrNetByteOrder, 0, 0, 0, 0, 0, 0, 0, 7)...), testutil.Attr(26, 'c', 0)...)
	if !bytes.Equal(key, wantKey) || !bytes.Equal(value, wantValue) {
		t.Errorf("the key is %x, want %x\nthe value is %x, want %x", key, wantKey, value, wantValue)
	}
}

func TestSetMessage(t *testing.T) {
	entries := append(testutil.Attr(ipsetAttrData|nfnetlink.AttrNested, listed("10.0.0.1")...),
		testutil.Attr(ipsetAttrData|nfnetlink.AttrNested, listed("10.0.0.2")...)...)
	message := testutil.Attr(ipsetAttrProtocol, ipsetProtocol)
	message = nfnetlink.AppendAttr(message, ipsetAttrSetName, []byte("name\x00"))
	message = nfnetlink.AppendAttr(message, ipsetAttrTypeName, []byte("hash:ip\x00"))
	message = nfnetlink.AppendAttr(message, ipsetAttrData|nfnetlink.AttrNested, append(testutil.Attr(ipsetAttrMaxElem|nfnetlink.AttrNetByteOrder, 0, 1, 0, 0),
		testutil.Attr(ipsetAttrNetmask, 24)...))
	message = nfnetlink.AppendAttr(message, ipsetAttrADT|nfnetlink.AttrNested, entries)
	m, err := parseSetMessage(message)
	if err != nil || m.name != "name" || m.kind != "hash:ip" || m.maxElem != 65536 || !m.masked {
		t.Errorf("got %+v, %v", m, err)
	}
	n := 0
	if err := eachEntry(m.entries, func([]byte) error { n++; return nil }); err != nil || n != 2 {
		t.Errorf("%d entries, %v", n, err)
	}
	// Cut anywhere, it is an error or a message without what was cut off.
	for size := range len(message) {
		cut, err := parseSetMessage(message[:size])
		if err == nil && cut.name != "name" {
			t.Errorf("cut to %d bytes: %+v", size, cut)
		}
	}
	if _, err := parseSetMessage(testutil.Attr(ipsetAttrProtocol, 6)); err == nil {
		t.Error("a message without a name was taken")
	}
}

func TestEntriesRequest(t *testing.T) {
	keys := [][]byte{listed("10.0.0.1"), listed("10.0.0.2")}
	b := entriesRequest("name", keys, 1)
	var numbers []uint32
	for rest := b[4:]; len(rest) > 0; {
		kind, value, next, err := nfnetlink.NextAttr(rest)
		if err != nil {
			t.Fatal(err)
		}
		if kind == ipsetAttrADT {
			err = eachEntry(value, func(data []byte) error {
				for len(data) > 0 {
					kind, value, rest, err := nfnetlink.NextAttr(data)
					if err != nil {
						return err
					}
					if kind == ipsetAttrLineNo {
						numbers = append(numbers, binary.NativeEndian.Uint32(value))
					}
					data = rest
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		rest = next
	}
	if len(numbers) != 2 || numbers[0] != 1 || numbers[1] != 2 {
		t.Errorf("the entries' numbers are %v", numbers)
	}
	if string(keys[0]) != string(listed("10.0.0.1")) {
		t.Error("the request changed the key that it was made of")
	}

	// The kernel's error has the request, with the number filled in: errno, nlmsghdr, nfgenmsg, attributes.
	answer := append(append(make([]byte, 20), request("name")...), testutil.Attr(ipsetAttrLineNo, 7, 0, 0, 0)...)
	if binary.NativeEndian.Uint16([]byte{1, 0}) == 1 {
		if at, numbered := stoppedAt(answer); at != 7 || !numbered {
			t.Errorf("stopped at %d (%v)", at, numbered)
		}
	}
	for size := range len(answer) {
		stoppedAt(answer[:size]) // must not panic
	}
}

// Whatever bytes come, nothing panics, and what is reported of an entry can be given back to the kernel.
func FuzzParseSetMessage(f *testing.F) {
	f.Add(nfnetlink.AppendAttr(nfnetlink.AppendAttr(nil, ipsetAttrSetName, []byte("a\x00")), ipsetAttrADT|nfnetlink.AttrNested,
		testutil.Attr(ipsetAttrData|nfnetlink.AttrNested, listed("10.0.0.1", testutil.Attr(ipsetAttrCIDR, 32)...)...)))
	f.Add(nfnetlink.AppendAttr(nfnetlink.AppendAttr(nil, ipsetAttrSetName, []byte("a\x00")), ipsetAttrData|nfnetlink.AttrNested,
		testutil.Attr(ipsetAttrMaxElem|nfnetlink.AttrNetByteOrder, 0, 0, 1, 0)))
	f.Add([]byte{4, 0, 1, 0, 3, 0, 1, 0})
	f.Fuzz(func(t *testing.T, message []byte) {
		m, err := parseSetMessage(message)
		if err != nil {
			return
		}
		_ = eachEntry(m.entries, func(data []byte) error {
			member, err := parseMember(data)
			if err != nil {
				return err
			}
			a, host := member.hostOf(nil)
			if host && (!a.IsValid() || a.Is4In6()) {
				t.Errorf("the address is %v", a)
			}
			if wanted := (dataplane.NewIPFilter(netip.MustParseAddr("10.0.0.1"))); host {
				if _, is := member.hostOf(wanted); is != (a == netip.MustParseAddr("10.0.0.1")) {
					t.Errorf("%s is wanted: %v", a, is)
				}
			}
			_ = member.text()
			key, _ := parts(data)
			again, err := parseMember(key)
			if err != nil || !bytes.Equal(again.ip, member.ip) || !bytes.Equal(again.port, member.port) {
				t.Errorf("the key %x of %x reads as %+v: %v", key, data, again, err)
			}
			return nil
		})
	})
}
