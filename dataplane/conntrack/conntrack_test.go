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

// tupleOf is a direction as the kernel lists it.
func tupleOf(kind uint16, protocol byte, source, destination string) []byte {
	a, b := netip.MustParseAddrPort(source), netip.MustParseAddrPort(destination)
	from, to := uint16(ctaV4Source), uint16(ctaV4Destination)
	if a.Addr().Is6() {
		from, to = ctaV6Source, ctaV6Destination
	}
	ends := slices.Concat(testutil.Attr(from, a.Addr().AsSlice()...), testutil.Attr(to, b.Addr().AsSlice()...))
	proto := slices.Concat(testutil.Attr(ctaProtoNumber, protocol),
		testutil.Attr(ctaSourcePort, binary.BigEndian.AppendUint16(nil, a.Port())...),
		testutil.Attr(ctaDestinationPort, binary.BigEndian.AppendUint16(nil, b.Port())...))
	return testutil.Attr(kind|nfnetlink.AttrNested, slices.Concat(testutil.Attr(ctaTupleIP|nfnetlink.AttrNested, ends...),
		testutil.Attr(ctaTupleProto|nfnetlink.AttrNested, proto...))...)
}

func started(at time.Time) []byte {
	return testutil.Attr(ctaTimestamp|nfnetlink.AttrNested,
		testutil.Attr(ctaTimestampStart, binary.BigEndian.AppendUint64(nil, uint64(at.UnixNano()))...)...)
}

func TestParseFlow(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	message := slices.Concat(
		tupleOf(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"),
		tupleOf(ctaTupleReply, protocolTCP, "10.0.0.1:8443", "10.0.0.8:4000"),
		testutil.Attr(3, 0, 0, 1, 0x8e), testutil.Attr(ctaID, 1, 2, 3, 4), testutil.Attr(ctaZone, 0, 7), started(at),
	)
	f, err := parseFlow(message, true)
	if err != nil {
		t.Fatal(err)
	}
	if text := f.text(); text != "tcp 10.0.0.8:4000 > 10.96.0.1:443 (10.0.0.1:8443)" || !f.started.Equal(at) {
		t.Errorf("got %s, begun %s", text, f.started)
	}
	if want := slices.Concat(tupleOf(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"),
		testutil.Attr(ctaID, 1, 2, 3, 4), testutil.Attr(ctaZone, 0, 7)); !slices.Equal(f.name, want) {
		t.Errorf("its name is %x, want %x", f.name, want)
	}
	for address, want := range map[string]bool{"10.0.0.8": true, "10.0.0.1": true, "10.96.0.1": false,
		"10.0.0.9": false, "fd00::1": false} {
		if a, is := f.endOf(testutil.IPFilter(address)); is != want || is && a != testutil.IP(address) {
			t.Errorf("%s is an end of it: %v, %s", address, is, a)
		}
	}
	for size := range len(message) {
		_, _ = parseFlow(message[:size], true) // must not panic
	}
	if _, err := parseFlow(tupleOf(ctaTupleOrig, protocolTCP, "10.0.0.8:4000", "10.96.0.1:443"), false); err == nil {
		t.Error("a connection with one direction was taken")
	}
}

func FuzzParseFlow(f *testing.F) {
	f.Add(slices.Concat(tupleOf(ctaTupleOrig, 17, "[fd00::1]:1", "[fd00::2]:2"),
		tupleOf(ctaTupleReply, 17, "[fd00::2]:2", "[fd00::1]:1"), started(time.Unix(1, 0))))
	f.Add(slices.Concat(tupleOf(ctaTupleOrig, 6, "10.0.0.1:1", "10.0.0.2:2"),
		tupleOf(ctaTupleReply, 6, "10.0.0.2:2", "10.0.0.1:1"), testutil.Attr(ctaID, 1, 2, 3, 4)))
	f.Fuzz(func(t *testing.T, message []byte) {
		flow, err := parseFlow(message, true)
		if err != nil {
			return
		}
		_ = flow.text()
		if a, is := flow.endOf(nil); is {
			if !a.IsValid() || a.IsUnspecified() || a.Is4In6() {
				t.Errorf("an end is %s", a)
			}
			if b, again := flow.endOf(dataplane.NewIPFilter(a)); !again || b != a {
				t.Errorf("%s is found (%v), looked for %s", b, again, a)
			}
			_ = flow.entry(a, 2)
		}
	})
}
