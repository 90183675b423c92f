package conntrack

import (
	"bytes"
	"encoding/binary"
	"net"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

// From nfnetlink_conntrack.h, nf_conntrack_common.h and nf_conntrack_tcp.h in linux/netfilter.
const (
	ctaCountersPackets = 1 // enum ctattr_counters
	ctaCountersBytes   = 2

	ctaProtoInfoTCP = 1 // enum ctattr_protoinfo

	ctaTCPState         = 1 // enum ctattr_protoinfo_tcp
	ctaTCPFlagsOriginal = 4

	statusSeenReply = 1 << 1 // enum ip_conntrack_status
	statusOffload   = 1 << 14

	tcpSynSent            = 1 // enum tcp_conntrack
	tcpEstablished        = 3
	tcpFlagBeLiberal      = 0x08 // IP_CT_TCP_FLAG_*
	tcpFlagUnacknowledged = 0x10
)

// isOpenDNAT reports whether DNAT changed the flow's destination and, for TCP, whether the connection is established or
// its SYN is unanswered. It compares the tuples, because an entry that was inserted through netlink has no NAT status.
func (f *flow) isOpenDNAT() bool {
	unchanged := bytes.Equal(f.reply.source, f.original.destination) && bytes.Equal(f.reply.sourcePort, f.original.destinationPort)
	if unchanged || f.reply.sourcePort == nil {
		return false
	}
	// The kernel omits the TCP state while a connection is in a flowtable, which takes only established ones.
	return f.original.protocol != protocolTCP || f.hasStatus(statusOffload) || f.hasTCPState(tcpEstablished) || f.hasTCPState(tcpSynSent)
}

func (f *flow) hasTCPState(state byte) bool {
	return bytes.Equal(f.tcpAttr(ctaTCPState), []byte{state})
}

func (f *flow) connection() *dataplane.Connection {
	c := &dataplane.Connection{TCP: f.original.protocol == protocolTCP, Started: f.started, Packets: f.packets(), Bypassed: f.hasStatus(statusOffload)}
	flags := f.tcpAttr(ctaTCPFlagsOriginal)
	switch {
	case f.hasTCPState(tcpSynSent):
		c.Opening, c.Unacknowledged = true, true
	case len(flags) == 0:
	case !f.hasStatus(statusSeenReply):
		// Conntrack has picked the connection up in the middle, as after a removal. A retransmission does not set the flag then.
		c.Unacknowledged = true
	default:
		c.Unacknowledged = flags[0]&tcpFlagUnacknowledged != 0
		// A connection leaves its flowtable whenever it is idle, and only this flag shows that it has been in one.
		c.Bypassed = c.Bypassed || flags[0]&tcpFlagBeLiberal != 0
	}
	return c
}

func (f *flow) packets() *dataplane.PacketCounts {
	client, server := findAttr(f.originalCounters, ctaCountersPackets), findAttr(f.replyCounters, ctaCountersPackets)
	clientBytes := findAttr(f.originalCounters, ctaCountersBytes)
	if len(client) != 8 || len(server) != 8 || len(clientBytes) != 8 {
		return nil
	}
	ipHeader := uint64(20)
	if len(f.original.source) == net.IPv6len {
		ipHeader = 40
	}
	counts := &dataplane.PacketCounts{Client: binary.BigEndian.Uint64(client), Server: binary.BigEndian.Uint64(server)}
	counts.ClientBytes = binary.BigEndian.Uint64(clientBytes) - counts.Client*ipHeader
	return counts
}

func (f *flow) hasStatus(bit uint32) bool {
	return len(f.status) == 4 && binary.BigEndian.Uint32(f.status)&bit != 0
}

func (f *flow) tcpAttr(kind uint16) []byte {
	return findAttr(findAttr(f.protocolInfo, ctaProtoInfoTCP), kind)
}

// findAttr returns the payload of an attribute, or nil if b has none or is malformed before it.
func findAttr(b []byte, want uint16) []byte {
	for len(b) > 0 {
		kind, value, rest, err := nfnetlink.NextAttr(b)
		if err != nil || kind == want {
			return value
		}
		b = rest
	}
	return nil
}
