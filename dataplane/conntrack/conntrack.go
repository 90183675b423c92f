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

// TargetName is the target name for Table.
const TargetName = "conntrack"

// These sysctls make the kernel record more about each connection that begins while they are 1.
const (
	TimestampSysctl = "net.netfilter.nf_conntrack_timestamp"
	CountersSysctl  = "net.netfilter.nf_conntrack_acct"
)

// Attribute types from linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaTupleOrig     = 1 // enum ctattr_type
	ctaTupleReply    = 2
	ctaStatus        = 3
	ctaProtoInfo     = 4
	ctaCountersOrig  = 9
	ctaCountersReply = 10
	ctaID            = 12
	ctaZone          = 18
	ctaTimestamp     = 20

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

type flow struct {
	original, reply tuple
	started         time.Time // zero if timestamps are disabled
	// These are the payloads of attributes, or nil. They are parsed only for the few flows that match.
	status, protocolInfo, originalCounters, replyCounters []byte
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
		case ctaStatus:
			f.status = value
		case ctaProtoInfo:
			f.protocolInfo = value
		case ctaCountersOrig:
			f.originalCounters = value
		case ctaCountersReply:
			f.replyCounters = value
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

// parse fills t from the payload of CTA_TUPLE_ORIG or CTA_TUPLE_REPLY.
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

func (t *tuple) parseProtocol(kind uint16, value, _ []byte) (err error) {
	switch kind {
	case ctaProtoNumber:
		if len(value) != 1 {
			return nfnetlink.ErrMalformed
		}
		t.protocol = value[0]
	case ctaSourcePort:
		t.sourcePort, err = nfnetlink.CheckSize(value, 2)
	case ctaDestinationPort:
		t.destinationPort, err = nfnetlink.CheckSize(value, 2)
	}
	return err
}

func parseStart(b []byte) (time.Time, error) {
	var start time.Time
	err := nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		if kind != ctaTimestampStart {
			return nil
		}
		if len(value) != 8 {
			return nfnetlink.ErrMalformed
		}
		start = time.Unix(0, int64(binary.BigEndian.Uint64(value)))
		return nil
	})
	return start, err
}

// visitIPs calls visit for each distinct source IP that matches the filter, or only for the first if the filter is nil. The
// sources of the original and the reply tuple are the real endpoints of the connection, even under NAT. The unspecified
// address never matches.
func (f *flow) visitIPs(filter *dataplane.IPFilter, visit func(netip.Addr)) {
	var visited netip.Addr
	for _, source := range [][]byte{f.original.source, f.reply.source} {
		// Fast path: reject an IPv4 address without converting it.
		if len(source) == net.IPv4len && !filter.Has4([net.IPv4len]byte(source)) {
			continue
		}
		ip, _ := netip.AddrFromSlice(source)
		ip = ip.Unmap()
		if ip.IsUnspecified() || ip == visited || !filter.Has(ip) {
			continue
		}
		if visit(ip); filter == nil {
			return
		}
		visited = ip
	}
}

// format returns the original tuple, followed by the reply source if DNAT changed the destination.
func (f *flow) format() string {
	source := formatAddrPort(f.original.source, f.original.sourcePort)
	destination := formatAddrPort(f.original.destination, f.original.destinationPort)
	protocol, ok := protocolNames[f.original.protocol]
	if !ok {
		protocol = "protocol " + strconv.Itoa(int(f.original.protocol))
	}
	text := protocol + " " + source + " > " + destination
	if replySource := formatAddrPort(f.reply.source, f.reply.sourcePort); replySource != destination {
		text += " (" + replySource + ")"
	}
	return text
}

func formatAddrPort(rawIP, port []byte) string {
	ip, _ := netip.AddrFromSlice(rawIP)
	if port == nil {
		return ip.String()
	}
	return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(port)).String()
}

// protocolNames maps IANA protocol numbers to names.
var protocolNames = map[byte]string{1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp", 136: "udplite"}

// newEntry returns an Entry whose Key is the address family byte, followed by the result of extractKey.
func (f *flow) newEntry(ip netip.Addr, family byte, keyAttrs []byte) dataplane.Entry {
	return dataplane.Entry{
		Table:      TargetName,
		IP:         ip,
		Text:       f.format(),
		Key:        append([]byte{family}, keyAttrs...),
		Connection: f.connection(),
	}
}
