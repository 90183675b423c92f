package conntrack

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// encodeTuple encodes a tuple attribute as in a kernel dump.
func encodeTuple(kind uint16, protocol byte, source, destination string) []byte {
	a, b := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
	from, to := uint16(ctaV4Source), uint16(ctaV4Destination)
	if a.Addr().Is6() {
		from, to = ctaV6Source, ctaV6Destination
	}
	ips := slices.Concat(testutil.Attr(from, a.Addr().AsSlice()...), testutil.Attr(to, b.Addr().AsSlice()...))
	proto := slices.Concat(testutil.Attr(ctaProtoNumber, protocol),
		testutil.Attr(ctaSourcePort, binary.BigEndian.AppendUint16(nil, a.Port())...),
		testutil.Attr(ctaDestinationPort, binary.BigEndian.AppendUint16(nil, b.Port())...))
	return testutil.Attr(kind|nfnetlink.AttrNested, slices.Concat(testutil.Attr(ctaTupleIP|nfnetlink.AttrNested, ips...),
		testutil.Attr(ctaTupleProto|nfnetlink.AttrNested, proto...))...)
}

func encodeTimestamp(at time.Time) []byte {
	return testutil.Attr(ctaTimestamp|nfnetlink.AttrNested,
		testutil.Attr(ctaTimestampStart, binary.BigEndian.AppendUint64(nil, uint64(at.UnixNano()))...)...)
}

func TestParseFlow(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	message := slices.Concat(
		encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"),
		encodeTuple(ctaTupleReply, protocolTCP, "10.0.0.1:8443", "10.0.0.8:4000"),
		testutil.Attr(3, 0, 0, 1, 0x8e), testutil.Attr(ctaID, 1, 2, 3, 4), testutil.Attr(ctaZone, 0, 7),
		encodeTimestamp(at),
	)
	f, err := parseFlow(message, true)
	if err != nil {
		t.Fatal(err)
	}
	if text := f.format(); text != "tcp 10.0.0.8:4000 > 10.96.0.1:443 (10.0.0.1:8443)" || !f.started.Equal(at) {
		t.Errorf("unexpected flow %s with start time %s", text, f.started)
	}
	if want := slices.Concat(encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"),
		testutil.Attr(ctaID, 1, 2, 3, 4), testutil.Attr(ctaZone, 0, 7)); !slices.Equal(f.key, want) {
		t.Errorf("key = %x, want %x", f.key, want)
	}
	for ip, want := range map[string]bool{"10.0.0.8": true, "10.0.0.1": true, "10.96.0.1": false,
		"10.0.0.9": false, "fd00::1": false} {
		if got, ok := f.matchIP(testutil.IPFilter(ip)); ok != want || ok && got != testutil.IP(ip) {
			t.Errorf("matchIP(%s) = %s, %v, want a match: %v", ip, got, ok, want)
		}
	}
	for size := range len(message) {
		_, _ = parseFlow(message[:size], true) // must not panic
	}
	if _, err := parseFlow(encodeTuple(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"), false); err == nil {
		t.Error("expected an error for a flow without a reply tuple")
	}
}

func FuzzParseFlow(f *testing.F) {
	f.Add(slices.Concat(encodeTuple(ctaTupleOrig, 17, "[fd00::1]:1", "[fd00::2]:2"),
		encodeTuple(ctaTupleReply, 17, "[fd00::2]:2", "[fd00::1]:1"), encodeTimestamp(time.Unix(1, 0))))
	f.Add(slices.Concat(encodeTuple(ctaTupleOrig, 6, "10.0.0.1:1", "10.0.0.2:2"),
		encodeTuple(ctaTupleReply, 6, "10.0.0.2:2", "10.0.0.1:1"), testutil.Attr(ctaID, 1, 2, 3, 4)))
	f.Fuzz(func(t *testing.T, message []byte) {
		flow, err := parseFlow(message, true)
		if err != nil {
			return
		}
		_ = flow.format()
		if ip, ok := flow.matchIP(nil); ok {
			if !ip.IsValid() || ip.IsUnspecified() || ip.Is4In6() {
				t.Errorf("matched invalid IP %s", ip)
			}
			if b, ok := flow.matchIP(dataplane.NewIPFilter(ip)); !ok || b != ip {
				t.Errorf("matchIP() = %s, %v, want %s, true", b, ok, ip)
			}
			_ = flow.newEntry(ip, 2)
		}
	})
}
