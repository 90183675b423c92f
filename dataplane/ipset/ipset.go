package ipset

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

// Table selects ipsets by name and type. The first IP of an entry is treated as the pod IP. Each call opens its own
// netlink socket, so a Table is safe for concurrent use.
type Table struct {
	// NamePattern selects the sets by name.
	NamePattern *regexp.Regexp
	// Types lists the set types to read, such as "hash:ip". Sets with a netmask or bitmask are always skipped.
	Types []string
	// ExcludeMaxElem excludes sets with this maxelem. Zero excludes no sets.
	ExcludeMaxElem uint32
}

// Constants from linux/netfilter/ipset/ip_set.h. The definitions in vishvananda/netlink/nl are incomplete and partly
// incorrect.
const (
	ipsetProtocol = 6 // IPSET_PROTOCOL_MIN

	ipsetAttrProtocol = 1 // command attributes
	ipsetAttrSetName  = 2
	ipsetAttrTypeName = 3
	ipsetAttrFamily   = 5
	ipsetAttrFlags    = 6
	ipsetAttrData     = 7
	ipsetAttrADT      = 8
	ipsetAttrLineNo   = 9

	ipsetAttrInitVal = 17 // set header attributes
	ipsetAttrMaxElem = 19
	ipsetAttrNetmask = 20
	ipsetAttrBitmask = 12

	ipsetAttrIP        = 1 // entry attributes
	ipsetAttrCIDR      = 3
	ipsetAttrPort      = 4
	ipsetAttrTimeout   = 6
	ipsetAttrProto     = 7
	ipsetAttrCADTFlags = 8
	ipsetAttrIP2       = 20
	ipsetAttrBytes     = 24 // first extension attribute
	ipsetAttrPad       = 30

	ipsetAttrIPv4, ipsetAttrIPv6 = 1, 2 // IP attributes

	ipsetFlagListHeader = 1 << 2 // list request flag
	ipsetFlagNoMatch    = 1 << 2 // entry flag
)

// setMessage is one message of a dump. It holds a set header, a batch of entries, or both.
type setMessage struct {
	name     string
	typeName string // such as "hash:ip"; only set in the first message of a set
	maxElem  uint32
	initVal  uint32 // random hash seed, which identifies the set across renames; 0 before Linux 5.11
	masked   bool   // the set has a netmask or bitmask
	entries  []byte // one nested attribute per entry
}

// parseSetMessage parses the attributes of a dump message. It returns nfnetlink.ErrMalformed on invalid input.
func parseSetMessage(b []byte) (m setMessage, err error) {
	err = nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		switch kind {
		case ipsetAttrSetName:
			m.name = parseCString(value)
		case ipsetAttrTypeName:
			m.typeName = parseCString(value)
		case ipsetAttrData:
			return m.parseHeader(value)
		case ipsetAttrADT:
			m.entries = value
		}
		return nil
	})
	if err == nil && m.name == "" {
		err = nfnetlink.ErrMalformed
	}
	return m, err
}

// parseHeader fills in the properties of the set from the payload of IPSET_ATTR_DATA.
func (m *setMessage) parseHeader(b []byte) error {
	return nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		switch kind {
		case ipsetAttrMaxElem:
			if len(value) < 4 {
				return nfnetlink.ErrMalformed
			}
			m.maxElem = binary.BigEndian.Uint32(value)
		case ipsetAttrInitVal:
			if len(value) < 4 {
				return nfnetlink.ErrMalformed
			}
			m.initVal = binary.BigEndian.Uint32(value)
		case ipsetAttrNetmask, ipsetAttrBitmask:
			m.masked = true
		}
		return nil
	})
}

func parseCString(b []byte) string {
	text, _, _ := strings.Cut(string(b), "\x00")
	return text
}

// forEachEntry calls fn for each entry in setMessage.entries and stops at the first error.
func forEachEntry(entries []byte, fn func(data []byte) error) error {
	return nfnetlink.ForEachAttr(entries, func(kind uint16, data, _ []byte) error {
		if kind != ipsetAttrData {
			return nil
		}
		return fn(data)
	})
}

// member is a parsed ipset entry. Absent attributes are nil.
type member struct {
	ip, ip2     []byte // 4 or 16 bytes
	cidr        []byte
	port, proto []byte
	flags       uint32
}

// parseMember parses the attributes of an entry. The result aliases data.
func parseMember(data []byte) (m member, err error) {
	err = nfnetlink.ForEachAttr(data, func(kind uint16, value, _ []byte) (err error) {
		switch kind {
		case ipsetAttrIP:
			m.ip, err = parseIP(value)
		case ipsetAttrIP2:
			m.ip2, err = parseIP(value)
		case ipsetAttrCIDR:
			m.cidr, err = nfnetlink.CheckSize(value, 1)
		case ipsetAttrPort:
			m.port, err = nfnetlink.CheckSize(value, 2)
		case ipsetAttrProto:
			m.proto, err = nfnetlink.CheckSize(value, 1)
		case ipsetAttrCADTFlags:
			if value, err = nfnetlink.CheckSize(value, 4); err == nil {
				m.flags = binary.BigEndian.Uint32(value)
			}
		}
		return err
	})
	if err == nil && m.ip == nil {
		err = nfnetlink.ErrMalformed
	}
	return m, err
}

// parseIP returns the 4 or 16 bytes of the IP that is nested in an IPSET_ATTR_IP or IPSET_ATTR_IP2 payload.
func parseIP(b []byte) ([]byte, error) {
	kind, value, _, err := nfnetlink.NextAttr(b)
	switch {
	case err != nil:
		return nil, err
	case kind == ipsetAttrIPv4 && len(value) == net.IPv4len, kind == ipsetAttrIPv6 && len(value) == net.IPv6len:
		return value, nil
	}
	return nil, nfnetlink.ErrMalformed
}

// matchHostIP returns the first IP of the entry if it matches filter. Subnets, nomatch entries and the unspecified
// address never match.
func (m *member) matchHostIP(filter *dataplane.IPFilter) (netip.Addr, bool) {
	var ip netip.Addr
	bits := 8 * len(m.ip)
	isSubnet := m.cidr != nil && int(m.cidr[0]) != bits
	isNoMatch := m.flags&ipsetFlagNoMatch != 0
	if isSubnet || isNoMatch {
		return ip, false
	}
	if len(m.ip) == net.IPv4len {
		ipv4 := [net.IPv4len]byte(m.ip)
		if !filter.Has4(ipv4) {
			return ip, false
		}
		ip = netip.AddrFrom4(ipv4)
	} else {
		ip = netip.AddrFrom16([net.IPv6len]byte(m.ip)).Unmap()
		if !filter.Has(ip) {
			return ip, false
		}
	}
	return ip, !ip.IsUnspecified()
}

// format returns the entry in ipset(8) syntax.
func (m *member) format() string {
	ip, _ := netip.AddrFromSlice(m.ip)
	text := ip.String()
	if m.cidr != nil && int(m.cidr[0]) != 8*len(m.ip) {
		text += "/" + strconv.Itoa(int(m.cidr[0]))
	}
	if m.port != nil {
		text += "," + m.formatPort(len(m.ip) == net.IPv6len)
	}
	if m.ip2 != nil {
		ip2, _ := netip.AddrFromSlice(m.ip2)
		text += "," + ip2.String()
	}
	return text
}

// protocolNames maps the IANA numbers of protocols that have ports to their names.
var protocolNames = map[byte]string{6: "tcp", 17: "udp", 132: "sctp", 136: "udplite"}

// formatPort formats the protocol and port as ipset(8) does. For ICMP, the port field holds the type and code.
func (m *member) formatPort(ipv6 bool) string {
	port := binary.BigEndian.Uint16(m.port)
	var proto byte
	if m.proto != nil {
		proto = m.proto[0]
	}
	if name, ok := protocolNames[proto]; ok {
		return fmt.Sprintf("%s:%d", name, port)
	}
	switch {
	case m.proto == nil:
		return strconv.Itoa(int(port))
	case proto == 1 && !ipv6:
		return fmt.Sprintf("icmp:%d/%d", port>>8, port&0xff)
	case proto == 58 && ipv6:
		return fmt.Sprintf("icmpv6:%d/%d", port>>8, port&0xff)
	}
	return fmt.Sprintf("%d:%d", proto, port)
}

// splitAttrs splits an entry into its identifying attributes (key) and its extensions, such as timeout and counters
// (value). data must have been validated by parseMember.
func splitAttrs(data []byte) (key, value []byte) {
	_ = nfnetlink.ForEachAttr(data, func(kind uint16, _, raw []byte) error { // validated by parseMember
		switch {
		case kind == ipsetAttrLineNo, kind == ipsetAttrPad, kind == ipsetAttrCADTFlags:
		case kind == ipsetAttrTimeout, kind >= ipsetAttrBytes:
			value = append(value, raw...)
		case kind == ipsetAttrIP, kind == ipsetAttrIP2:
			key = append(key, raw...)
			// The kernel omits NLA_F_NET_BYTEORDER from nested IPs in dumps but requires it in requests.
			inner := key[len(key)-len(raw)+4:]
			binary.NativeEndian.PutUint16(inner[2:], binary.NativeEndian.Uint16(inner[2:])|nfnetlink.AttrNetByteOrder)
		default:
			key = append(key, raw...)
		}
		return nil
	})
	return key, value
}

// newRequest encodes the nfgenmsg header, the protocol version and, unless it is empty, the set name.
func newRequest(set string) []byte {
	b := []byte{0, 0, 0, 0} // AF_UNSPEC, version 0, res_id 0
	b = nfnetlink.AppendAttr(b, ipsetAttrProtocol, []byte{ipsetProtocol})
	if set != "" {
		b = nfnetlink.AppendAttr(b, ipsetAttrSetName, append([]byte(set), 0))
	}
	return b
}

// newEntriesRequest encodes a batch add or delete. Entries are assigned line numbers starting at first, which the
// kernel uses to identify a failed entry.
func newEntriesRequest(set string, entries [][]byte, first int) []byte {
	b := nfnetlink.AppendAttr(newRequest(set), ipsetAttrLineNo, make([]byte, 4))
	var all []byte
	for i, data := range entries {
		numbered := nfnetlink.AppendAttr(data[:len(data):len(data)], ipsetAttrLineNo,
			binary.NativeEndian.AppendUint32(nil, uint32(first+i)))
		all = nfnetlink.AppendAttr(all, ipsetAttrData|nfnetlink.AttrNested, numbered)
	}
	return nfnetlink.AppendAttr(b, ipsetAttrADT|nfnetlink.AttrNested, all)
}

// parseErrorLineNo returns the line number of the failed entry from the request echoed in an NLMSG_ERROR payload.
func parseErrorLineNo(message []byte) (int, bool) {
	const headers = 4 + 16 + nfnetlink.SizeofNfgenmsg // errno, nlmsghdr, nfgenmsg
	if len(message) < headers {
		return 0, false
	}
	for b := message[headers:]; len(b) > 0; {
		kind, value, rest, err := nfnetlink.NextAttr(b)
		if err != nil {
			return 0, false
		}
		if kind == ipsetAttrLineNo && len(value) == 4 {
			n := binary.NativeEndian.Uint32(value)
			return int(n), n > 0
		}
		b = rest
	}
	return 0, false
}
