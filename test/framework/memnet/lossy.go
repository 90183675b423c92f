package memnet

import (
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/hashicorp/memberlist"
)

// DropFunc tells of each packet ("udp") and stream ("tcp") whether it is lost on its way to an address.
type DropFunc func(network string, to netip.Addr) bool

// A lossy transport loses some of what another one carries.
type lossy struct {
	memberlist.NodeAwareTransport
	loses DropFunc
}

// NewLossyTransport makes a transport that loses some of what the inner one carries.
func NewLossyTransport(inner memberlist.NodeAwareTransport, loses DropFunc) memberlist.NodeAwareTransport {
	return &lossy{inner, loses}
}

func (l *lossy) lost(network, address string) bool {
	to, err := netip.ParseAddrPort(address)
	return err == nil && l.loses(network, to.Addr().Unmap())
}

func (l *lossy) WriteTo(data []byte, address string) (time.Time, error) {
	return l.WriteToAddress(data, memberlist.Address{Addr: address})
}

func (l *lossy) WriteToAddress(data []byte, a memberlist.Address) (time.Time, error) {
	if l.lost("udp", a.Addr) {
		return time.Now(), nil
	}
	return l.NodeAwareTransport.WriteToAddress(data, a)
}

func (l *lossy) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return l.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

func (l *lossy) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if l.lost("tcp", a.Addr) { // at once: nothing is learned from waiting
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	return l.NodeAwareTransport.DialAddressTimeout(a, timeout)
}
