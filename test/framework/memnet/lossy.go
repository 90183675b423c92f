package memnet

import (
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/hashicorp/memberlist"
)

// DropFunc reports whether to drop a packet (network "udp") or fail a dial (network "tcp") to an IP. It is called
// concurrently.
type DropFunc func(network string, to netip.Addr) bool

type lossyTransport struct {
	memberlist.NodeAwareTransport
	drop DropFunc
}

// NewLossyTransport wraps the inner transport. The wrapper discards outgoing traffic whenever the drop function returns
// true.
func NewLossyTransport(inner memberlist.NodeAwareTransport, drop DropFunc) memberlist.NodeAwareTransport {
	return &lossyTransport{NodeAwareTransport: inner, drop: drop}
}

// shouldDrop applies the DropFunc to the IP of an ip:port address. An invalid address is left to the inner transport.
func (t *lossyTransport) shouldDrop(network, address string) bool {
	to, err := netip.ParseAddrPort(address)
	return err == nil && t.drop(network, to.Addr().Unmap())
}

func (t *lossyTransport) WriteTo(data []byte, address string) (time.Time, error) {
	return t.WriteToAddress(data, memberlist.Address{Addr: address})
}

// WriteToAddress sends a packet, unless it is dropped. As with UDP, a dropped packet is not an error.
func (t *lossyTransport) WriteToAddress(data []byte, a memberlist.Address) (time.Time, error) {
	if t.shouldDrop("udp", a.Addr) {
		return time.Now(), nil
	}
	return t.NodeAwareTransport.WriteToAddress(data, a)
}

func (t *lossyTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

// DialAddressTimeout opens a stream. If the traffic is dropped, it returns a timeout error at once, to keep tests fast.
func (t *lossyTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if t.shouldDrop("tcp", a.Addr) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	return t.NodeAwareTransport.DialAddressTimeout(a, timeout)
}
