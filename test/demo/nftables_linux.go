package main

import (
	"fmt"
	"net/netip"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// routeService sends new connections to the service IP to a backend, as kube-proxy does. It uses netlink, because the
// machine may have neither iptables nor nft. It is equivalent to:
//
//	nft add table ip demo
//	nft add chain ip demo output '{ type nat hook output priority 0; }'
//	nft insert rule ip demo output ip daddr SERVICE dnat to BACKEND
func routeService(service, backend netip.Addr) error {
	text := func(kind int, s string) *nl.RtAttr { return nl.NewRtAttr(kind, nl.ZeroTerminated(s)) }
	number := func(kind int, n uint32) *nl.RtAttr { return nl.NewRtAttr(kind, nl.BEUint32Attr(n)) }
	nested := func(kind int, children ...*nl.RtAttr) *nl.RtAttr {
		attr := nl.NewRtAttr(kind|unix.NLA_F_NESTED, nil)
		for _, child := range children {
			attr.AddChild(child)
		}
		return attr
	}
	address := func(kind int, ip netip.Addr) *nl.RtAttr {
		return nested(kind, nl.NewRtAttr(unix.NFTA_DATA_VALUE, ip.AsSlice()))
	}
	expression := func(name string, attrs ...*nl.RtAttr) *nl.RtAttr {
		return nested(unix.NFTA_LIST_ELEM, text(unix.NFTA_EXPR_NAME, name), nested(unix.NFTA_EXPR_DATA, attrs...))
	}
	var batch []byte
	add := func(kind, flags int, attrs ...*nl.RtAttr) {
		message := nl.NewNetlinkRequest(kind, flags)
		message.AddData(&nl.Nfgenmsg{NfgenFamily: unix.NFPROTO_IPV4, ResId: nl.Swap16(unix.NFNL_SUBSYS_NFTABLES)})
		for _, attr := range attrs {
			message.AddData(attr)
		}
		batch = append(batch, message.Serialize()...)
	}

	const nft, register, destinationOffset = unix.NFNL_SUBSYS_NFTABLES << 8, unix.NFT_REG_1, 16
	add(unix.NFNL_MSG_BATCH_BEGIN, 0)
	add(nft|unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE, text(unix.NFTA_TABLE_NAME, "demo"))
	add(nft|unix.NFT_MSG_NEWCHAIN, unix.NLM_F_CREATE,
		text(unix.NFTA_CHAIN_TABLE, "demo"), text(unix.NFTA_CHAIN_NAME, "output"), text(unix.NFTA_CHAIN_TYPE, "nat"),
		nested(unix.NFTA_CHAIN_HOOK, number(unix.NFTA_HOOK_HOOKNUM, unix.NF_INET_LOCAL_OUT), number(unix.NFTA_HOOK_PRIORITY, 0)))
	add(nft|unix.NFT_MSG_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_ACK,
		text(unix.NFTA_RULE_TABLE, "demo"), text(unix.NFTA_RULE_CHAIN, "output"),
		nested(unix.NFTA_RULE_EXPRESSIONS,
			expression("payload", number(unix.NFTA_PAYLOAD_DREG, register), number(unix.NFTA_PAYLOAD_BASE, unix.NFT_PAYLOAD_NETWORK_HEADER),
				number(unix.NFTA_PAYLOAD_OFFSET, destinationOffset), number(unix.NFTA_PAYLOAD_LEN, 4)),
			expression("cmp", number(unix.NFTA_CMP_SREG, register), number(unix.NFTA_CMP_OP, unix.NFT_CMP_EQ),
				address(unix.NFTA_CMP_DATA, service)),
			expression("immediate", number(unix.NFTA_IMMEDIATE_DREG, register), address(unix.NFTA_IMMEDIATE_DATA, backend)),
			expression("nat", number(unix.NFTA_NAT_TYPE, unix.NFT_NAT_DNAT), number(unix.NFTA_NAT_FAMILY, unix.NFPROTO_IPV4),
				number(unix.NFTA_NAT_REG_ADDR_MIN, register))))
	add(unix.NFNL_MSG_BATCH_END, 0)

	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	if _, err := unix.Write(socket, batch); err != nil {
		return err
	}
	// The first response is the first error, or else the acknowledgment of the rule. Both start with a negated errno.
	response := make([]byte, 4096)
	if _, err := unix.Read(socket, response); err != nil {
		return err
	}
	if errno := -int32(nl.NativeEndian().Uint32(response[unix.NLMSG_HDRLEN:])); errno != 0 {
		return fmt.Errorf("add an nftables rule: %w", syscall.Errno(errno))
	}
	return nil
}
