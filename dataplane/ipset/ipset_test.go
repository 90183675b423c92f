package ipset

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// encodeMember encodes an entry as in a kernel dump, where the nested IP lacks NLA_F_NET_BYTEORDER.
func encodeMember(text string, extra ...byte) []byte {
	ip := testutil.IP(text)
	kind := uint16(ipsetAttrIPv4)
	if ip.Is6() {
		kind = ipsetAttrIPv6
	}
	return append(nfnetlink.AppendAttr(nil, ipsetAttrIP|nfnetlink.AttrNested,
		nfnetlink.AppendAttr(nil, kind, ip.AsSlice())), extra...)
}

func TestParseMember(t *testing.T) {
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
		{encodeMember("10.0.0.1"), "10.0.0.1", true},
		{encodeMember("10.0.0.1", testutil.Attr(ipsetAttrCIDR, 32)...), "10.0.0.1", true},
		{encodeMember("10.0.0.0", testutil.Attr(ipsetAttrCIDR, 24)...), "10.0.0.0/24", false},
		{encodeMember("10.0.0.1", testutil.Attr(ipsetAttrCADTFlags|nfnetlink.AttrNetByteOrder, 0, 0, 0,
			ipsetFlagNoMatch)...), "10.0.0.1", false},
		{encodeMember("0.0.0.0"), "0.0.0.0", false},
		{encodeMember("fd00::1", testutil.Attr(ipsetAttrCIDR, 128)...), "fd00::1", true},
		{encodeMember("fd00::", testutil.Attr(ipsetAttrCIDR, 64)...), "fd00::/64", false},
		{encodeMember("10.0.0.1", port(6, 80)...), "10.0.0.1,tcp:80", true},
		{encodeMember("10.0.0.1", port(1, 0x0800)...), "10.0.0.1,icmp:8/0", true},
		{encodeMember("fd00::1", port(58, 0x8000)...), "fd00::1,icmpv6:128/0", true},
		{encodeMember("fd00::1", port(1, 0x0800)...), "fd00::1,1:2048", true},
		{encodeMember("10.0.0.1", append(port(17, 53), second...)...), "10.0.0.1,udp:53,10.0.0.2", true},
	} {
		m, err := parseMember(test.data)
		if err != nil {
			t.Errorf("%s: %v", test.text, err)
			continue
		}
		ip, host := m.matchHostIP(nil)
		if m.format() != test.text || host != test.host {
			t.Errorf("got %s (%v), want %s (%v)", m.format(), host, test.text, test.host)
		}
		if host && !testutil.IPFilter(ip.String()).Has(ip) {
			t.Errorf("%s: IP %s does not match its own filter", test.text, ip)
		}
		if _, ok := m.matchHostIP(testutil.IPFilter("10.9.9.9", "fd99::9")); ok {
			t.Errorf("%s matched an unrelated filter", test.text)
		}
	}
}

func TestSplitAttrs(t *testing.T) {
	data := encodeMember("10.0.0.1")
	for _, extra := range [][]byte{
		testutil.Attr(ipsetAttrCIDR, 32), testutil.Attr(ipsetAttrTimeout|nfnetlink.AttrNetByteOrder, 0, 0, 0, 9),
		testutil.Attr(ipsetAttrLineNo, 1, 0, 0, 0),
		testutil.Attr(ipsetAttrBytes|nfnetlink.AttrNetByteOrder, 0, 0, 0, 0, 0, 0, 0, 7), testutil.Attr(ipsetAttrPad),
		testutil.Attr(26, 'c', 0),
	} {
		data = append(data, extra...)
	}
	key, value := splitAttrs(data)
	// Requests require NLA_F_NET_BYTEORDER on the IP.
	wantKey := append(testutil.Attr(ipsetAttrIP|nfnetlink.AttrNested,
		testutil.Attr(ipsetAttrIPv4|nfnetlink.AttrNetByteOrder, 10, 0, 0, 1)...),
		testutil.Attr(ipsetAttrCIDR, 32)...)
	wantValue := append(append(testutil.Attr(ipsetAttrTimeout|nfnetlink.AttrNetByteOrder, 0, 0, 0, 9),
		testutil.Attr(ipsetAttrBytes|nfnetlink.AttrNetByteOrder, 0, 0, 0, 0, 0, 0, 0, 7)...), testutil.Attr(26, 'c', 0)...)
	if !bytes.Equal(key, wantKey) || !bytes.Equal(value, wantValue) {
		t.Errorf("key = %x, want %x\nvalue = %x, want %x", key, wantKey, value, wantValue)
	}
}

func TestParseSetMessage(t *testing.T) {
	entries := append(testutil.Attr(ipsetAttrData|nfnetlink.AttrNested, encodeMember("10.0.0.1")...),
		testutil.Attr(ipsetAttrData|nfnetlink.AttrNested, encodeMember("10.0.0.2")...)...)
	message := testutil.Attr(ipsetAttrProtocol, ipsetProtocol)
	message = nfnetlink.AppendAttr(message, ipsetAttrSetName, []byte("name\x00"))
	message = nfnetlink.AppendAttr(message, ipsetAttrTypeName, []byte("hash:ip\x00"))
	message = nfnetlink.AppendAttr(message, ipsetAttrData|nfnetlink.AttrNested,
		append(testutil.Attr(ipsetAttrMaxElem|nfnetlink.AttrNetByteOrder, 0, 1, 0, 0),
			testutil.Attr(ipsetAttrNetmask, 24)...))
	message = nfnetlink.AppendAttr(message, ipsetAttrADT|nfnetlink.AttrNested, entries)
	m, err := parseSetMessage(message)
	if err != nil || m.name != "name" || m.typeName != "hash:ip" || m.maxElem != 65536 || !m.masked {
		t.Errorf("parseSetMessage() = %+v, %v, want a masked hash:ip set with maxelem 65536", m, err)
	}
	n := 0
	if err := forEachEntry(m.entries, func([]byte) error { n++; return nil }); err != nil || n != 2 {
		t.Errorf("got %d entries, error %v; want 2 entries", n, err)
	}
	// A truncated message must either fail to parse or include the set name.
	for size := range len(message) {
		truncated, err := parseSetMessage(message[:size])
		if err == nil && truncated.name != "name" {
			t.Errorf("truncated to %d bytes: unexpected message %+v", size, truncated)
		}
	}
	if _, err := parseSetMessage(testutil.Attr(ipsetAttrProtocol, 6)); err == nil {
		t.Error("expected an error for a message without a set name")
	}
}

func TestEntriesRequest(t *testing.T) {
	keys := [][]byte{encodeMember("10.0.0.1"), encodeMember("10.0.0.2")}
	b := newEntriesRequest("name", keys, 1)
	var numbers []uint32
	for rest := b[4:]; len(rest) > 0; {
		kind, value, next, err := nfnetlink.NextAttr(rest)
		if err != nil {
			t.Fatal(err)
		}
		if kind == ipsetAttrADT {
			err = forEachEntry(value, func(data []byte) error {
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
		t.Errorf("line numbers = %v, want [1 2]", numbers)
	}
	if string(keys[0]) != string(encodeMember("10.0.0.1")) {
		t.Error("newEntriesRequest modified its input")
	}

	// An error payload echoes the request with the failed line number: errno, nlmsghdr, nfgenmsg, attributes.
	response := slices.Concat(make([]byte, 20), newRequest("name"),
		testutil.Attr(ipsetAttrLineNo, binary.NativeEndian.AppendUint32(nil, 7)...))
	if lineNo, ok := parseErrorLineNo(response); lineNo != 7 || !ok {
		t.Errorf("parseErrorLineNo() = %d, %v, want 7, true", lineNo, ok)
	}
	for size := range len(response) {
		parseErrorLineNo(response[:size]) // must not panic
	}
}

// FuzzParseSetMessage checks that parsing never panics and that entry keys round-trip.
func FuzzParseSetMessage(f *testing.F) {
	f.Add(nfnetlink.AppendAttr(nfnetlink.AppendAttr(nil, ipsetAttrSetName, []byte("a\x00")),
		ipsetAttrADT|nfnetlink.AttrNested,
		testutil.Attr(ipsetAttrData|nfnetlink.AttrNested,
			encodeMember("10.0.0.1", testutil.Attr(ipsetAttrCIDR, 32)...)...)))
	f.Add(nfnetlink.AppendAttr(nfnetlink.AppendAttr(nil, ipsetAttrSetName, []byte("a\x00")),
		ipsetAttrData|nfnetlink.AttrNested,
		testutil.Attr(ipsetAttrMaxElem|nfnetlink.AttrNetByteOrder, 0, 0, 1, 0)))
	f.Add([]byte{4, 0, 1, 0, 3, 0, 1, 0})
	f.Fuzz(func(t *testing.T, message []byte) {
		m, err := parseSetMessage(message)
		if err != nil {
			return
		}
		_ = forEachEntry(m.entries, func(data []byte) error {
			member, err := parseMember(data)
			if err != nil {
				return err
			}
			ip, host := member.matchHostIP(nil)
			if host && (!ip.IsValid() || ip.Is4In6()) {
				t.Errorf("invalid host IP %v", ip)
			}
			if filter := testutil.IPFilter("10.0.0.1"); host {
				if _, ok := member.matchHostIP(filter); ok != (ip == netip.MustParseAddr("10.0.0.1")) {
					t.Errorf("unexpected filter result for %s: %v", ip, ok)
				}
			}
			_ = member.format()
			key, _ := splitAttrs(data)
			reparsed, err := parseMember(key)
			if err != nil || !bytes.Equal(reparsed.ip, member.ip) || !bytes.Equal(reparsed.port, member.port) {
				t.Errorf("key %x of entry %x does not round-trip: got %+v, %v", key, data, reparsed, err)
			}
			return nil
		})
	})
}
