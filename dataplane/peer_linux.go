package dataplane

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// maxPeerIPs limits the addresses that count for one link, because a pod with CAP_NET_ADMIN can assign itself any released IP.
// An ordinary pod has up to three: one of each family, and a link-local one.
const maxPeerIPs = 8

// replyBuffer holds one part of a reply. Its size is the upper bound of the kernel's NLMSG_GOODSIZE.
type replyBuffer [8192]byte

// readPeerIPs returns the first maxPeerIPs addresses at the far end of a veth or netkit link. It is not an error if that end is
// gone, is in the caller's own namespace or may not be read, or if the kernel is older than 4.20.
//
// vishvananda/netlink 1.3.1 can list another namespace's addresses only by entering it, which takes CAP_SYS_ADMIN.
func readPeerIPs(link *netlink.LinkAttrs, buffer *replyBuffer) ([]netip.Addr, error) {
	// Each link gets its own socket, because only closing it abandons a reply, which a pod can make arbitrarily long. The socket
	// never blocks, so it needs no timeout: the kernel queues each part of a reply during the previous system call.
	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	defer unix.Close(socket)

	// Without strict checking, the kernel would ignore the namespace and the index, and list the host's own addresses.
	err = unix.SetsockoptInt(socket, unix.SOL_NETLINK, unix.NETLINK_GET_STRICT_CHK, 1)
	if errors.Is(err, unix.ENOPROTOOPT) {
		return nil, nil
	} else if err != nil {
		return nil, fmt.Errorf("enable strict checking: %w", err)
	}

	request := nl.NewNetlinkRequest(unix.RTM_GETADDR, unix.NLM_F_DUMP)
	request.AddData(&nl.IfAddrmsg{IfAddrmsg: unix.IfAddrmsg{Family: unix.AF_UNSPEC, Index: uint32(link.ParentIndex)}})
	request.AddData(nl.NewRtAttr(unix.IFA_TARGET_NETNSID, nl.Uint32Attr(uint32(link.NetNsID))))
	if _, err := unix.Write(socket, request.Serialize()); err != nil {
		return nil, fmt.Errorf("send request: %w", err)
	}

	// Ignore NLM_F_DUMP_INTR, which marks a list that changed while it was read, or a pod could make every check fail.
	var ips []netip.Addr
	for {
		n, err := unix.Read(socket, buffer[:])
		if err != nil {
			return nil, fmt.Errorf("receive reply: %w", err)
		}
		messages, err := syscall.ParseNetlinkMessage(buffer[:n])
		if err != nil {
			return nil, fmt.Errorf("parse reply: %w", err)
		}
		for _, m := range messages {
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				switch errno := unix.Errno(-int32(nl.NativeEndian().Uint32(m.Data))); errno {
				case 0, unix.EINVAL, unix.ENODEV, unix.EACCES: // complete, no other namespace with that ID, no such link, or not readable
					return ips, nil
				default:
					return nil, errno
				}
			}
			attrs, err := nl.ParseRouteAttr(m.Data[unix.SizeofIfAddrmsg:])
			if err != nil {
				return nil, fmt.Errorf("parse address: %w", err)
			}
			// IFA_ADDRESS is the remote end of a point-to-point address, but an ordinary IPv6 address has no IFA_LOCAL.
			var local []byte
			for _, attr := range attrs {
				if attr.Attr.Type == unix.IFA_LOCAL || attr.Attr.Type == unix.IFA_ADDRESS && local == nil {
					local = attr.Value
				}
			}
			if ip, ok := netip.AddrFromSlice(local); ok {
				ips = append(ips, ip)
			}
			if len(ips) == maxPeerIPs {
				return ips, nil
			}
		}
	}
}
