package conntrack

import (
	"encoding/binary"
	"net/netip"
	"reflect"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// encodeTuple encodes a tuple attribute as in a kernel dump. source and destination have the form address:port.
func encodeTuple(kind uint16, protocol byte, source, destination string) []byte {
	src, dst := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
	srcKind, dstKind := uint16(ctaV4Source), uint16(ctaV4Destination)
	if src.Addr().Is6() {
		srcKind, dstKind = ctaV6Source, ctaV6Destination
	}
	encodePort := func(port uint16) []byte { return binary.BigEndian.AppendUint16(nil, port) }

	ips := testutil.NestedAttr(ctaTupleIP,
		testutil.Attr(srcKind, src.Addr().AsSlice()...),
		testutil.Attr(dstKind, dst.Addr().AsSlice()...))
	ports := testutil.NestedAttr(ctaTupleProto,
		testutil.Attr(ctaProtoNumber, protocol),
		testutil.Attr(ctaSourcePort, encodePort(src.Port())...),
		testutil.Attr(ctaDestinationPort, encodePort(dst.Port())...))
	return testutil.NestedAttr(kind, ips, ports)
}

// encodeTimestamp encodes the CTA_TIMESTAMP attribute of a connection that started at the given time.
func encodeTimestamp(started time.Time) []byte {
	unixNanos := binary.BigEndian.AppendUint64(nil, uint64(started.UnixNano()))
	return testutil.NestedAttr(ctaTimestamp, testutil.Attr(ctaTimestampStart, unixNanos...))
}

// TestParseFlow parses a connection from the client 10.0.0.8 to the Service 10.96.0.1, whose backend is 10.0.0.1.
func TestParseFlow(t *testing.T) {
	started := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	original := encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443")
	reply := encodeTuple(ctaTupleReply, protocolTCP, "10.0.0.1:8443", "10.0.0.8:4000")
	// The next three values are arbitrary. The key must include the ID and the zone, but not the status.
	status := testutil.Attr(ctaStatus, 0, 0, 1, 0x8e)
	id := testutil.Attr(ctaID, 1, 2, 3, 4)
	zone := testutil.Attr(ctaZone, 0, 7)
	message := slices.Concat(original, reply, status, id, zone, encodeTimestamp(started))

	f, err := parseFlow(message)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := f.format(), "tcp 10.0.0.8:4000 > 10.96.0.1:443 (10.0.0.1:8443)"; got != want {
		t.Errorf("format() = %q, want %q", got, want)
	}
	if !f.started.Equal(started) {
		t.Errorf("started = %s, want %s", f.started, started)
	}
	if got, want := extractKey(message), slices.Concat(original, id, zone); !slices.Equal(got, want) {
		t.Errorf("extractKey() = %x, want %x", got, want)
	}

	t.Run("only the client and the backend match", func(t *testing.T) {
		var got []string
		filter := testutil.IPFilter("10.0.0.8", "10.0.0.1", "10.96.0.1", "10.0.0.9", "fd00::1")
		f.visitIPs(filter, func(ip netip.Addr) { got = append(got, ip.String()) })
		if want := []string{"10.0.0.8", "10.0.0.1"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
	t.Run("a truncated message does not panic", func(*testing.T) {
		for size := range len(message) {
			_, _ = parseFlow(message[:size])
			_ = extractKey(message[:size])
		}
	})
	t.Run("the reply tuple is required", func(t *testing.T) {
		if _, err := parseFlow(original); err == nil {
			t.Error("expected an error for a flow without a reply tuple")
		}
	})
}

// TestConnection has the attributes with which Linux dumps a connection through a Service.
func TestConnection(t *testing.T) {
	const flagsOriginal, flagsReply = 4, 5 // CTA_PROTOINFO_TCP_FLAGS_*
	tcp := func(original, reply byte) []byte {
		return testutil.NestedAttr(ctaProtoInfo, testutil.NestedAttr(ctaProtoInfoTCP,
			testutil.Attr(ctaTCPState, tcpEstablished), testutil.Attr(flagsOriginal, original, 0), testutil.Attr(flagsReply, reply, 0)))
	}
	counter := func(kind uint16, packets, size uint64) []byte {
		return testutil.NestedAttr(kind,
			testutil.Attr(ctaCountersPackets, binary.BigEndian.AppendUint64(nil, packets)...),
			testutil.Attr(ctaCountersBytes, binary.BigEndian.AppendUint64(nil, size)...))
	}
	for name, test := range map[string]struct {
		status     uint32
		attributes []byte
		want       dataplane.Connection
	}{
		"idle":                      {0x1ae, tcp(0x23, 0x23), dataplane.Connection{}},
		"the client waits":          {0x1ae, tcp(0x33, 0x23), dataplane.Connection{Unacknowledged: true}},
		"the server waits":          {0x1ae, tcp(0x23, 0x33), dataplane.Connection{}},
		"picked up, with no answer": {0x1a8, tcp(0x0a, 0x0a), dataplane.Connection{Unacknowledged: true}},
		"connecting": {
			0x1a8, testutil.NestedAttr(ctaProtoInfo, testutil.NestedAttr(ctaProtoInfoTCP, testutil.Attr(ctaTCPState, tcpSynSent))),
			dataplane.Connection{Unacknowledged: true, Opening: true},
		},
		"in a flowtable":     {0x41ae, nil, dataplane.Connection{Bypassed: true}},
		"was in a flowtable": {0x1ae, tcp(0x3b, 0x2b), dataplane.Connection{Unacknowledged: true, Bypassed: true}},
		"counted": {
			0x1ae, slices.Concat(tcp(0x23, 0x23), counter(ctaCountersOrig, 11, 588), counter(ctaCountersReply, 10, 536)),
			dataplane.Connection{Packets: &dataplane.PacketCounts{Client: 11, Server: 10, ClientBytes: 368}},
		},
	} {
		f, err := parseFlow(slices.Concat(
			encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"),
			encodeTuple(ctaTupleReply, protocolTCP, "10.0.0.1:8443", "10.0.0.8:4000"),
			testutil.Attr(ctaStatus, binary.BigEndian.AppendUint32(nil, test.status)...), test.attributes))
		if err != nil || !f.isOpenDNAT() {
			t.Fatalf("%s: the connection is not found; error: %v", name, err)
		}
		if test.want.TCP = true; !reflect.DeepEqual(*f.connection(), test.want) {
			t.Errorf("%s: got %+v, want %+v", name, *f.connection(), test.want)
		}
	}
}

// FuzzParseFlow checks that no message causes a panic, and that a matched IP is normalized and matches its own filter.
func FuzzParseFlow(f *testing.F) {
	const protocolUDP = 17
	f.Add(slices.Concat(
		encodeTuple(ctaTupleOrig, protocolUDP, "[fd00::1]:1", "[fd00::2]:2"),
		encodeTuple(ctaTupleReply, protocolUDP, "[fd00::2]:2", "[fd00::1]:1"),
		encodeTimestamp(time.Unix(1, 0))))
	f.Add(slices.Concat(
		encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.1:1", "10.0.0.2:2"),
		encodeTuple(ctaTupleReply, protocolTCP, "10.0.0.2:2", "10.0.0.1:1"),
		testutil.Attr(ctaID, 1, 2, 3, 4)))

	f.Fuzz(func(t *testing.T, message []byte) {
		parsed, err := parseFlow(message)
		if err != nil {
			return
		}
		_ = parsed.format()
		key := extractKey(message)

		parsed.visitIPs(nil, func(ip netip.Addr) { // a nil filter matches any IP
			if !ip.IsValid() || ip.IsUnspecified() || ip.Is4In6() {
				t.Errorf("matched invalid IP %s", ip)
			}
			var got []netip.Addr
			parsed.visitIPs(dataplane.NewIPFilter(ip), func(ip netip.Addr) { got = append(got, ip) })
			if !slices.Equal(got, []netip.Addr{ip}) {
				t.Errorf("got %s, want only %s", got, ip)
			}
			_ = parsed.newEntry(ip, syscall.AF_INET, key)
		})
	})
}
