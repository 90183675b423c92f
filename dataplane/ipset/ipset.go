package ipset

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/nfnetlink"
)

// Selector selects ipsets. Sets with a netmask or bitmask are never selected.
type Selector struct {
	// NamePattern is an unanchored RE2 regular expression that selects sets by name. Required.
	NamePattern string `json:"namePattern"`
	// Types selects sets by type. The supported types are `hash:ip`, `hash:net`, `hash:ip,port`, `hash:ip,port,ip` and
	// `hash:net,port`. Required.
	Types []string `json:"types,omitempty"`
	// ExcludeMaxElem excludes the sets whose maxelem option has this value. Defaults to 0, which excludes none.
	ExcludeMaxElem uint32 `json:"excludeMaxElem"`
}

var supportedTypes = []string{"hash:ip", "hash:net", "hash:ip,port", "hash:ip,port,ip", "hash:net,port"}

// Validate checks the pattern and the types.
func (s *Selector) Validate(fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	if s.NamePattern == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("namePattern"), ""))
	} else if _, err := regexp.Compile(s.NamePattern); err != nil {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("namePattern"), s.NamePattern, err.Error()))
	}

	if len(s.Types) == 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("types"), "must have at least one element, such as hash:ip"))
	}
	for i, setType := range s.Types {
		if !slices.Contains(supportedTypes, setType) {
			allErrs = append(allErrs, field.NotSupported(fldPath.Child("types").Index(i), setType, supportedTypes))
		}
	}
	return allErrs
}

// Table is the selected ipsets. The first IP of an entry is treated as the pod IP. Only Read uses the selector, so the
// zero Table can look up, remove and restore the members of any set. A Table is safe for concurrent use.
type Table struct {
	Selector
	names *regexp.Regexp
}

// NewTable returns the Table for a selector. It panics if the name pattern is invalid.
func NewTable(selector Selector) *Table {
	return &Table{Selector: selector, names: regexp.MustCompile(selector.NamePattern)}
}

// Constants from linux/netfilter/ipset/ip_set.h. The definitions in vishvananda/netlink/nl are incomplete and partly
// incorrect.
const (
	ipsetProtocol = 6 // IPSET_PROTOCOL_MIN

	ipsetAttrProtocol = 1 // command attributes
	ipsetAttrSetName  = 2
	ipsetAttrTypeName = 3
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

// IANA protocol numbers.
const (
	protocolICMP   = 1
	protocolICMPv6 = 58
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

func parseSetMessage(b []byte) (m setMessage, err error) {
	err = nfnetlink.ForEachAttr(b, func(kind uint16, value, _ []byte) error {
		switch kind {
		case ipsetAttrSetName:
			m.name, _, _ = strings.Cut(string(value), "\x00")
		case ipsetAttrTypeName:
			m.typeName, _, _ = strings.Cut(string(value), "\x00")
		case ipsetAttrData:
			return nfnetlink.ForEachAttr(value, m.parseHeaderAttr)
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

func (m *setMessage) parseHeaderAttr(kind uint16, value, _ []byte) (err error) {
	switch kind {
	case ipsetAttrMaxElem:
		m.maxElem, err = parseUint32(value)
	case ipsetAttrInitVal:
		m.initVal, err = parseUint32(value)
	case ipsetAttrNetmask, ipsetAttrBitmask:
		m.masked = true
	}
	return err
}

func parseUint32(value []byte) (uint32, error) {
	if len(value) != 4 {
		return 0, nfnetlink.ErrMalformed
	}
	return binary.BigEndian.Uint32(value), nil
}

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
			m.flags, err = parseUint32(value)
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
	if err != nil {
		return nil, err
	}
	switch kind {
	case ipsetAttrIPv4:
		return nfnetlink.CheckSize(value, net.IPv4len)
	case ipsetAttrIPv6:
		return nfnetlink.CheckSize(value, net.IPv6len)
	default:
		return nil, nfnetlink.ErrMalformed
	}
}

func (m *member) isSubnet() bool {
	return m.cidr != nil && int(m.cidr[0]) != 8*len(m.ip)
}

// matchHostIP returns the entry's first IP if it matches filter. Subnets, the unspecified address and nomatch entries,
// which exclude an IP from the set, never match.
func (m *member) matchHostIP(filter *dataplane.IPFilter) (netip.Addr, bool) {
	if m.isSubnet() || m.flags&ipsetFlagNoMatch != 0 {
		return netip.Addr{}, false
	}
	// Fast path: reject an IPv4 address without converting it.
	if len(m.ip) == net.IPv4len && !filter.Has4([net.IPv4len]byte(m.ip)) {
		return netip.Addr{}, false
	}
	ip, _ := netip.AddrFromSlice(m.ip)
	ip = ip.Unmap()
	return ip, !ip.IsUnspecified() && filter.Has(ip)
}

// format returns the entry in ipset(8) syntax, such as "10.0.0.0/24" or "10.0.0.1,tcp:80,10.0.0.2".
func (m *member) format() string {
	ip, _ := netip.AddrFromSlice(m.ip)
	text := ip.String()
	if m.isSubnet() {
		text += "/" + strconv.Itoa(int(m.cidr[0]))
	}
	if m.port != nil {
		text += "," + m.formatPort()
	}
	if m.ip2 != nil {
		ip2, _ := netip.AddrFromSlice(m.ip2)
		text += "," + ip2.String()
	}
	return text
}

// protocolNames maps the IANA numbers of protocols that have ports to their names.
var protocolNames = map[byte]string{6: "tcp", 17: "udp", 132: "sctp", 136: "udplite"}

func (m *member) formatPort() string {
	port := binary.BigEndian.Uint16(m.port)
	if m.proto == nil {
		return strconv.Itoa(int(port))
	}
	switch proto := m.proto[0]; {
	case protocolNames[proto] != "":
		return fmt.Sprintf("%s:%d", protocolNames[proto], port)
	case proto == protocolICMP && len(m.ip) == net.IPv4len: // the two bytes of the port hold the type and the code
		return fmt.Sprintf("icmp:%d/%d", m.port[0], m.port[1])
	case proto == protocolICMPv6 && len(m.ip) == net.IPv6len:
		return fmt.Sprintf("icmpv6:%d/%d", m.port[0], m.port[1])
	default:
		return fmt.Sprintf("%d:%d", proto, port)
	}
}

// splitAttrs copies the attributes of a dumped entry into two parts. key identifies the entry in a request. value holds
// the entry's extensions, such as the timeout and counters. data must have been validated by parseMember.
func splitAttrs(data []byte) (key, value []byte) {
	_ = nfnetlink.ForEachAttr(data, func(kind uint16, _, raw []byte) error { // validated by parseMember
		switch {
		case kind == ipsetAttrLineNo, kind == ipsetAttrPad, kind == ipsetAttrCADTFlags:
			// These belong to neither the key nor the extensions.
		case kind == ipsetAttrTimeout, kind >= ipsetAttrBytes:
			// Apart from the timeout, all extensions are numbered from ipsetAttrBytes upward.
			value = append(value, raw...)
		case kind == ipsetAttrIP, kind == ipsetAttrIP2:
			// The kernel omits NLA_F_NET_BYTEORDER from nested IPs in dumps but requires it in requests.
			nestedOffset := len(key) + nfnetlink.SizeofAttrHeader
			key = append(key, raw...)
			nestedType := key[nestedOffset+2:] // follows the length
			binary.NativeEndian.PutUint16(nestedType, binary.NativeEndian.Uint16(nestedType)|nfnetlink.AttrNetByteOrder)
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

// newEntriesRequest encodes a batch add or delete. It gives the entries line numbers starting at 1, which the kernel uses
// to identify a failed entry. It does not modify entries.
func newEntriesRequest(set string, entries [][]byte) []byte {
	// On failure, the kernel echoes the request and writes the entry's line number into this placeholder.
	request := nfnetlink.AppendAttr(newRequest(set), ipsetAttrLineNo, make([]byte, 4))

	var batch []byte
	for i, entry := range entries {
		lineNo := binary.NativeEndian.AppendUint32(nil, uint32(i+1))
		// Clip forces a copy, so that the caller's backing array is not overwritten.
		numbered := nfnetlink.AppendAttr(slices.Clip(entry), ipsetAttrLineNo, lineNo)
		batch = nfnetlink.AppendAttr(batch, ipsetAttrData|nfnetlink.AttrNested, numbered)
	}
	return nfnetlink.AppendAttr(request, ipsetAttrADT|nfnetlink.AttrNested, batch)
}

// parseErrorLineNo returns the line number of the entry that made a request fail, from the body of an NLMSG_ERROR message.
func parseErrorLineNo(payload []byte) (int, bool) {
	// The attributes follow the errno and the headers of the echoed request.
	const sizeofErrno, sizeofNlmsghdr = 4, 16
	const attrsOffset = sizeofErrno + sizeofNlmsghdr + nfnetlink.SizeofNfgenmsg
	if len(payload) < attrsOffset {
		return 0, false
	}

	attrs := payload[attrsOffset:]
	for len(attrs) > 0 {
		kind, value, rest, err := nfnetlink.NextAttr(attrs)
		if err != nil {
			return 0, false
		}
		if kind == ipsetAttrLineNo && len(value) == 4 {
			lineNo := binary.NativeEndian.Uint32(value)
			return int(lineNo), lineNo > 0 // 0 is the placeholder from newEntriesRequest
		}
		attrs = rest
	}
	return 0, false
}
