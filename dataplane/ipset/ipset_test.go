package ipset

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// encodeMember encodes an entry with the given IP and further attributes as in a kernel dump, where the nested IP lacks
// NLA_F_NET_BYTEORDER.
func encodeMember(ipText string, attrs ...[]byte) []byte {
	ip := testutil.IP(ipText)
	kind := uint16(ipsetAttrIPv4)
	if ip.Is6() {
		kind = ipsetAttrIPv6
	}
	ipAttr := testutil.NestedAttr(ipsetAttrIP, testutil.Attr(kind, ip.AsSlice()...))
	return append(ipAttr, slices.Concat(attrs...)...)
}

func encodeCIDR(prefixLength byte) []byte { return testutil.Attr(ipsetAttrCIDR, prefixLength) }

// encodePort encodes the port and protocol attributes of an entry.
func encodePort(protocol byte, port uint16) []byte {
	portAttr := testutil.Attr(ipsetAttrPort|nfnetlink.AttrNetByteOrder, binary.BigEndian.AppendUint16(nil, port)...)
	return append(portAttr, testutil.Attr(ipsetAttrProto, protocol)...)
}

// encodeUint32 encodes an attribute with a value in network byte order.
func encodeUint32(kind uint16, value uint32) []byte {
	return testutil.Attr(kind|nfnetlink.AttrNetByteOrder, binary.BigEndian.AppendUint32(nil, value)...)
}

// encodeString encodes an attribute with a NUL-terminated value.
func encodeString(kind uint16, value string) []byte {
	return testutil.Attr(kind, []byte(value+"\x00")...)
}

// TestParseMember checks how each kind of entry is formatted, and whether it stands for a single host.
func TestParseMember(t *testing.T) {
	const tcp, udp = 6, 17
	// The port of an ICMP entry holds the type in its high byte and the code in its low byte.
	const echoRequest, echoRequestV6 = 8 << 8, 128 << 8
	noMatch := encodeUint32(ipsetAttrCADTFlags, ipsetFlagNoMatch)
	secondIP := testutil.NestedAttr(ipsetAttrIP2, testutil.Attr(ipsetAttrIPv4, 10, 0, 0, 2))

	tests := []struct {
		name     string
		data     []byte
		wantText string
		wantHost bool
	}{
		{name: "IPv4", data: encodeMember("10.0.0.1"), wantText: "10.0.0.1", wantHost: true},
		{name: "IPv4 host prefix", data: encodeMember("10.0.0.1", encodeCIDR(32)), wantText: "10.0.0.1", wantHost: true},
		{name: "IPv4 subnet", data: encodeMember("10.0.0.0", encodeCIDR(24)), wantText: "10.0.0.0/24", wantHost: false},
		{name: "nomatch", data: encodeMember("10.0.0.1", noMatch), wantText: "10.0.0.1", wantHost: false},
		{name: "unspecified address", data: encodeMember("0.0.0.0"), wantText: "0.0.0.0", wantHost: false},
		{name: "IPv6 host prefix", data: encodeMember("fd00::1", encodeCIDR(128)), wantText: "fd00::1", wantHost: true},
		{name: "IPv6 subnet", data: encodeMember("fd00::", encodeCIDR(64)), wantText: "fd00::/64", wantHost: false},
		{name: "TCP port", data: encodeMember("10.0.0.1", encodePort(tcp, 80)), wantText: "10.0.0.1,tcp:80", wantHost: true},
		{
			name:     "ICMP",
			data:     encodeMember("10.0.0.1", encodePort(protocolICMP, echoRequest)),
			wantText: "10.0.0.1,icmp:8/0",
			wantHost: true,
		},
		{
			name:     "ICMPv6",
			data:     encodeMember("fd00::1", encodePort(protocolICMPv6, echoRequestV6)),
			wantText: "fd00::1,icmpv6:128/0",
			wantHost: true,
		},
		{
			name:     "ICMP of the wrong family is numeric",
			data:     encodeMember("fd00::1", encodePort(protocolICMP, echoRequest)),
			wantText: "fd00::1,1:2048", // protocolICMP:echoRequest
			wantHost: true,
		},
		{
			name:     "second IP",
			data:     encodeMember("10.0.0.1", encodePort(udp, 53), secondIP),
			wantText: "10.0.0.1,udp:53,10.0.0.2",
			wantHost: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			m, err := parseMember(test.data)
			if err != nil {
				t.Fatal(err)
			}
			if got := m.format(); got != test.wantText {
				t.Errorf("format() = %q, want %q", got, test.wantText)
			}

			ip, isHost := m.matchHostIP(nil) // a nil filter matches any IP
			if isHost != test.wantHost {
				t.Errorf("matchHostIP(nil) matched: %v, want %v", isHost, test.wantHost)
			}
			if isHost && !testutil.IPFilter(ip.String()).Has(ip) {
				t.Errorf("IP %s does not match its own filter", ip)
			}
			if _, ok := m.matchHostIP(testutil.IPFilter("10.9.9.9", "fd99::9")); ok {
				t.Error("entry matched an unrelated filter")
			}
		})
	}
}

// TestSplitAttrs checks that the IP and CIDR go into the key, that extensions go into the value, and that line numbers and
// padding are dropped.
func TestSplitAttrs(t *testing.T) {
	const ipsetAttrComment = 26
	cidr := encodeCIDR(32)
	timeout := encodeUint32(ipsetAttrTimeout, 9)
	lineNo := testutil.Attr(ipsetAttrLineNo, 1, 0, 0, 0)
	byteCounter := testutil.Attr(ipsetAttrBytes|nfnetlink.AttrNetByteOrder, binary.BigEndian.AppendUint64(nil, 7)...)
	padding := testutil.Attr(ipsetAttrPad)
	comment := encodeString(ipsetAttrComment, "c")

	key, value := splitAttrs(encodeMember("10.0.0.1", cidr, timeout, lineNo, byteCounter, padding, comment))

	// Requests require NLA_F_NET_BYTEORDER on the IP.
	flaggedIP := testutil.NestedAttr(ipsetAttrIP, testutil.Attr(ipsetAttrIPv4|nfnetlink.AttrNetByteOrder, 10, 0, 0, 1))
	if want := slices.Concat(flaggedIP, cidr); !bytes.Equal(key, want) {
		t.Errorf("key = %x, want %x", key, want)
	}
	if want := slices.Concat(timeout, byteCounter, comment); !bytes.Equal(value, want) {
		t.Errorf("value = %x, want %x", value, want)
	}
}

// TestParseSetMessage checks that a dump message yields the set's header and entries, and that a set name is required.
func TestParseSetMessage(t *testing.T) {
	protocol := testutil.Attr(ipsetAttrProtocol, ipsetProtocol)
	// The netmask attribute makes this a masked set.
	header := testutil.NestedAttr(ipsetAttrData, encodeUint32(ipsetAttrMaxElem, 65536), testutil.Attr(ipsetAttrNetmask, 24))
	entries := testutil.NestedAttr(ipsetAttrADT,
		testutil.NestedAttr(ipsetAttrData, encodeMember("10.0.0.1")),
		testutil.NestedAttr(ipsetAttrData, encodeMember("10.0.0.2")))
	message := slices.Concat(
		protocol,
		encodeString(ipsetAttrSetName, "name"),
		encodeString(ipsetAttrTypeName, "hash:ip"),
		header,
		entries)

	m, err := parseSetMessage(message)
	if err != nil {
		t.Fatal(err)
	}
	if m.name != "name" || m.typeName != "hash:ip" || m.maxElem != 65536 || !m.masked {
		t.Errorf("parseSetMessage() = %+v, want a masked hash:ip set with maxelem 65536", m)
	}
	count := 0
	err = forEachEntry(m.entries, func([]byte) error {
		count++
		return nil
	})
	if err != nil || count != 2 {
		t.Errorf("got %d entries, error %v; want 2 entries", count, err)
	}

	// A truncated message must either fail to parse or include the set name.
	for size := range len(message) {
		truncated, err := parseSetMessage(message[:size])
		if err == nil && truncated.name != "name" {
			t.Errorf("truncated to %d bytes: unexpected message %+v", size, truncated)
		}
	}
	if _, err := parseSetMessage(protocol); err == nil {
		t.Error("expected an error for a message without a set name")
	}
}

// findAttrs returns the payloads of the top-level attributes in b that have the given type.
func findAttrs(t *testing.T, b []byte, wantKind uint16) [][]byte {
	t.Helper()
	var payloads [][]byte
	err := nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		if kind == wantKind {
			payloads = append(payloads, value)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return payloads
}

// TestEntriesRequest checks the line numbers that identify a failed entry, both in a request and in the kernel's error.
func TestEntriesRequest(t *testing.T) {
	t.Run("entries are numbered from 1", func(t *testing.T) {
		keys := [][]byte{encodeMember("10.0.0.1"), encodeMember("10.0.0.2")}
		request := newEntriesRequest("name", keys)

		var lineNos []uint32
		for _, batch := range findAttrs(t, request[nfnetlink.SizeofNfgenmsg:], ipsetAttrADT) {
			for _, entry := range findAttrs(t, batch, ipsetAttrData) {
				for _, lineNo := range findAttrs(t, entry, ipsetAttrLineNo) {
					lineNos = append(lineNos, binary.NativeEndian.Uint32(lineNo))
				}
			}
		}
		if !slices.Equal(lineNos, []uint32{1, 2}) {
			t.Errorf("line numbers = %v, want [1 2]", lineNos)
		}
		if !bytes.Equal(keys[0], encodeMember("10.0.0.1")) {
			t.Error("newEntriesRequest modified its input")
		}
	})

	t.Run("an error echoes the failed line number", func(t *testing.T) {
		// The payload of an error is an errno, followed by the request with the failed line number filled in.
		const sizeofErrno, sizeofNlmsghdr = 4, 16
		errnoAndNlmsghdr := make([]byte, sizeofErrno+sizeofNlmsghdr)
		failedLineNo := testutil.Attr(ipsetAttrLineNo, binary.NativeEndian.AppendUint32(nil, 7)...)
		payload := slices.Concat(errnoAndNlmsghdr, newRequest("name"), failedLineNo)

		if lineNo, ok := parseErrorLineNo(payload); lineNo != 7 || !ok {
			t.Errorf("parseErrorLineNo() = %d, %v, want 7, true", lineNo, ok)
		}
		for size := range len(payload) {
			parseErrorLineNo(payload[:size]) // must not panic
		}
	})
}

// FuzzParseSetMessage checks that parsing never panics, and that every entry that parses passes checkMember.
func FuzzParseSetMessage(f *testing.F) {
	setName := encodeString(ipsetAttrSetName, "a")
	entry := testutil.NestedAttr(ipsetAttrData, encodeMember("10.0.0.1", encodeCIDR(32)))
	header := testutil.NestedAttr(ipsetAttrData, encodeUint32(ipsetAttrMaxElem, 256))
	f.Add(slices.Concat(setName, testutil.NestedAttr(ipsetAttrADT, entry)))
	f.Add(slices.Concat(setName, header))
	f.Add([]byte{4, 0, 1, 0, 3, 0, 1, 0}) // an empty attribute, then one that is shorter than its header

	f.Fuzz(func(t *testing.T, message []byte) {
		set, err := parseSetMessage(message)
		if err != nil {
			return
		}
		_ = forEachEntry(set.entries, func(data []byte) error {
			m, err := parseMember(data)
			if err != nil {
				return err
			}
			checkMember(t, m, data)
			return nil
		})
	})
}

// checkMember checks four properties of m, which was parsed from data:
//   - The IP is normalized.
//   - A filter matches m only if the filter contains the IP.
//   - format does not panic.
//   - The key that splitAttrs extracts from data parses to the same IP and port.
func checkMember(t *testing.T, m member, data []byte) {
	t.Helper()
	if ip, isHost := m.matchHostIP(nil); isHost {
		if !ip.IsValid() || ip.Is4In6() {
			t.Errorf("invalid host IP %v", ip)
		}
		const filterIP = "10.0.0.1" // the IP in the seed corpus, so that both outcomes occur
		_, matched := m.matchHostIP(testutil.IPFilter(filterIP))
		if wantMatch := ip == testutil.IP(filterIP); matched != wantMatch {
			t.Errorf("unexpected filter result for %s: %v", ip, matched)
		}
	}
	_ = m.format() // must not panic

	key, _ := splitAttrs(data)
	reparsed, err := parseMember(key)
	if err != nil || !bytes.Equal(reparsed.ip, m.ip) || !bytes.Equal(reparsed.port, m.port) {
		t.Errorf("key %x of entry %x does not round-trip: got %+v, %v", key, data, reparsed, err)
	}
}
