package conntrack

import (
	"encoding/binary"
	"net"
	"net/netip"
	"strconv"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

// Table is the conntrack table of the caller's network namespace. An entry belongs to a pod if the pod IP is the source
// of the original or reply tuple, which also holds under NAT. Cilium's eBPF conntrack maps are not covered, because
// their keys do not identify an owner. A Table is safe for concurrent use.
type Table struct{}

// TargetName is the target name for Table.
const TargetName = "conntrack"

// Attribute types from linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaTupleOrig  = 1 // enum ctattr_type
	ctaTupleReply = 2
	ctaID         = 12
	ctaZone       = 18
	ctaTimestamp  = 20

	ctaTupleIP    = 1 // enum ctattr_tuple
	ctaTupleProto = 2

	ctaV4Source      = 1 // enum ctattr_ip
	ctaV4Destination = 2
	ctaV6Source      = 3
	ctaV6Destination = 4

	ctaProtoNumber     = 1 // enum ctattr_l4proto
	ctaSourcePort      = 2
	ctaDestinationPort = 3

	ctaTimestampStart = 1 // enum ctattr_tstamp

	protocolTCP = 6
)

// tuple is one direction of a connection.
type tuple struct {
	source, destination         []byte // 4 or 16 bytes
	protocol                    byte
	sourcePort, destinationPort []byte // 2 bytes; nil if the protocol has no ports
}

// flow is a parsed conntrack entry.
type flow struct {
	original, reply tuple
	started         time.Time // zero if timestamps are disabled
}

// parseFlow parses the attributes of a dump message. It returns nfnetlink.ErrMalformed unless both tuples are present
// and valid. It does not allocate: the tuples alias b.
func parseFlow(b []byte) (flow, error) {
	var f flow
	err := nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) (err error) {
		switch kind {
		case ctaTupleOrig:
			err = f.original.parse(value)
		case ctaTupleReply:
			err = f.reply.parse(value)
		case ctaTimestamp:
			f.started, err = parseStart(value)
		}
		return err
	})
	if err != nil {
		return flow{}, err
	}
	if f.original.source == nil || f.reply.source == nil {
		return flow{}, nfnetlink.ErrMalformed
	}
	return f, nil
}

// extractKey returns a copy of the attributes that identify a flow in a delete request: the original tuple, the zone
// and the ID. b must have been validated by parseFlow.
func extractKey(b []byte) []byte {
	var key []byte
	_ = nfnetlink.ForEachAttr(b, func(kind uint16, _, raw []byte) error { // validated by parseFlow
		if kind == ctaTupleOrig || kind == ctaID || kind == ctaZone {
			key = append(key, raw...)
		}
		return nil
	})
	return key
}

// parse fills t from the payload of CTA_TUPLE_ORIG or CTA_TUPLE_REPLY. It returns nfnetlink.ErrMalformed unless the
// tuple has a source and a destination of the same IP family.
func (t *tuple) parse(b []byte) error {
	err := nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		switch kind {
		case ctaTupleIP:
			return nfnetlink.ForEachAttr(value, t.parseIP)
		case ctaTupleProto:
			return nfnetlink.ForEachAttr(value, t.parseProtocol)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if t.source == nil || len(t.source) != len(t.destination) {
		return nfnetlink.ErrMalformed
	}
	return nil
}

// parseIP stores one attribute of CTA_TUPLE_IP in t. It is a callback for nfnetlink.ForEachAttr.
func (t *tuple) parseIP(kind uint16, value, _ []byte) (err error) {
	switch kind {
	case ctaV4Source:
		t.source, err = nfnetlink.CheckSize(value, net.IPv4len)
	case ctaV4Destination:
		t.destination, err = nfnetlink.CheckSize(value, net.IPv4len)
	case ctaV6Source:
		t.source, err = nfnetlink.CheckSize(value, net.IPv6len)
	case ctaV6Destination:
		t.destination, err = nfnetlink.CheckSize(value, net.IPv6len)
	}
	return err
}

// parseProtocol stores one attribute of CTA_TUPLE_PROTO in t. It is a callback for nfnetlink.ForEachAttr.
func (t *tuple) parseProtocol(kind uint16, value, _ []byte) (err error) {
	const protocolSize, portSize = 1, 2
	switch kind {
	case ctaProtoNumber:
		if len(value) != protocolSize {
			return nfnetlink.ErrMalformed
		}
		t.protocol = value[0]
	case ctaSourcePort:
		t.sourcePort, err = nfnetlink.CheckSize(value, portSize)
	case ctaDestinationPort:
		t.destinationPort, err = nfnetlink.CheckSize(value, portSize)
	}
	return err
}

// parseStart returns the start time in the payload of CTA_TIMESTAMP, or the zero time if there is none.
func parseStart(b []byte) (time.Time, error) {
	const timestampSize = 8
	var start time.Time
	err := nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		if kind != ctaTimestampStart {
			return nil
		}
		if len(value) != timestampSize {
			return nfnetlink.ErrMalformed
		}
		unixNanos := int64(binary.BigEndian.Uint64(value))
		start = time.Unix(0, unixNanos)
		return nil
	})
	return start, err
}

// matchIP returns the first source IP that matches the filter. It tries the original tuple, and then the reply tuple.
// The two sources are the real endpoints of the connection, even under NAT. The unspecified address never matches.
func (f *flow) matchIP(filter *dataplane.IPFilter) (netip.Addr, bool) {
	for _, source := range [][]byte{f.original.source, f.reply.source} {
		// Fast path: reject an IPv4 address without converting it.
		if len(source) == net.IPv4len && !filter.Has4([net.IPv4len]byte(source)) {
			continue
		}
		ip, _ := netip.AddrFromSlice(source)
		ip = ip.Unmap()
		if !ip.IsUnspecified() && filter.Has(ip) {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// format returns the original tuple, followed by the reply source if DNAT changed the destination.
func (f *flow) format() string {
	source := formatAddrPort(f.original.source, f.original.sourcePort)
	destination := formatAddrPort(f.original.destination, f.original.destinationPort)
	text := formatProtocol(f.original.protocol) + " " + source + " > " + destination
	if replySource := formatAddrPort(f.reply.source, f.reply.sourcePort); replySource != destination {
		text += " (" + replySource + ")"
	}
	return text
}

// formatAddrPort formats a raw IP and a big-endian port, which may be nil.
func formatAddrPort(rawIP, port []byte) string {
	ip, _ := netip.AddrFromSlice(rawIP)
	if port == nil {
		return ip.String()
	}
	return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(port)).String()
}

// protocolNames maps IANA protocol numbers to names.
var protocolNames = map[byte]string{1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp", 136: "udplite"}

func formatProtocol(n byte) string {
	if name, ok := protocolNames[n]; ok {
		return name
	}
	return "protocol " + strconv.Itoa(int(n))
}

// newEntry builds the Entry for a flow that matched ip. The Entry's Key is the address family byte, followed by
// keyAttrs. keyAttrs comes from extractKey, and identifies the flow in a later delete request.
func (f *flow) newEntry(ip netip.Addr, family byte, keyAttrs []byte) dataplane.Entry {
	return dataplane.Entry{
		Table:      TargetName,
		IP:         ip,
		Text:       f.format(),
		Key:        append([]byte{family}, keyAttrs...),
		Connection: &dataplane.Connection{TCP: f.original.protocol == protocolTCP, Started: f.started},
	}
}
