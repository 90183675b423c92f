// Package memnet joins the members of memberlist that run in one process without sockets, and loses what a test wants
// to be lost.
package memnet

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// A Network has no members at first. Its fields are set before the first of them starts.
type Network struct {
	// Delay is how long a packet or a message is on its way at most.
	Delay time.Duration
	// Loss is the share of packets that are lost, from 0 to 1. Messages come through, as they do over TCP.
	Loss float64
	// Slower has memberlist probe so many times less often, for more members than one machine can carry. 0 is 1.
	Slower int
	// MaxInFlight limits the packets in transit in the whole network; further senders block. 0 means no limit. It slows
	// gossip down to the available CPU. Otherwise, 1,000 members can starve other goroutines for tens of seconds.
	MaxInFlight int

	inFlight chan struct{} // semaphore for MaxInFlight; created with the first host

	sent atomic.Int64 // bytes

	mu    sync.RWMutex
	hosts map[netip.AddrPort]*host // guarded by mu; who has ended or was killed is not there
	// guarded by mu; who has ended by itself: its machine says that nobody listens there
	ended map[netip.AddrPort]string
	side  map[string]bool // guarded by mu; who is on the one side of a split
}

// A host is one member's transport.
type host struct {
	network *Network
	name    string
	address netip.AddrPort

	packets chan *memberlist.Packet
	streams chan net.Conn
	end     chan struct{} // closed when the member has ended
	once    sync.Once
}

const (
	// maxPackets is how many packets wait at a host; more are lost, as in a socket's buffer.
	maxPackets = 1024
	// streamTime is how long a stream may take.
	streamTime = 5 * time.Second
)

// Transport is a member's way to the others, at its AdvertiseAddr and AdvertisePort. It fits gossip.Config.
func (n *Network) Transport(config *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	ip, err := netip.ParseAddr(config.AdvertiseAddr)
	if err != nil {
		return nil, err
	}
	slower := time.Duration(max(n.Slower, 1))
	config.ProbeInterval *= slower
	config.ProbeTimeout *= slower
	h := &host{
		network: n, name: config.Name, address: netip.AddrPortFrom(ip.Unmap(), uint16(config.AdvertisePort)),
		end:     make(chan struct{}),
		packets: make(chan *memberlist.Packet, maxPackets), streams: make(chan net.Conn),
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if other := n.hosts[h.address]; other != nil {
		return nil, fmt.Errorf("%s has the address %s already", other.name, h.address)
	}
	if n.hosts == nil {
		n.hosts, n.ended = make(map[netip.AddrPort]*host), make(map[netip.AddrPort]string)
		n.inFlight = make(chan struct{}, n.MaxInFlight)
	}
	n.hosts[h.address] = h
	delete(n.ended, h.address)
	return h, nil
}

// Kill takes a member off the network without a word to the others: from now on all that it sends is lost, and all that
// is sent to it.
func (n *Network) Kill(name string) {
	n.mu.RLock()
	hosts := slices.Collect(maps.Values(n.hosts))
	n.mu.RUnlock()
	for _, h := range hosts {
		if h.name == name {
			h.vanish(false)
		}
	}
}

// Partition loses all between these members and the others, until Heal.
func (n *Network) Partition(names ...string) {
	side := make(map[string]bool, len(names))
	for _, name := range names {
		side[name] = true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.side = side
}

// Heal ends a split.
func (n *Network) Heal() { n.Partition() }

// Sent is how many bytes all members have sent so far.
func (n *Network) Sent() int64 { return n.sent.Load() }

// vanish takes the host off the network. Where the member has ended by itself its machine remains.
func (h *host) vanish(ended bool) {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	if h.network.hosts[h.address] != h {
		return
	}
	delete(h.network.hosts, h.address)
	if ended {
		h.network.ended[h.address] = h.name
	}
}

// reach is who has that address; nil if nothing gets there from here. refused: nobody listens there any more, on a
// machine that is there.
func (h *host) reach(address netip.AddrPort) (to *host, refused bool) {
	n := h.network
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.hosts[h.address] != h {
		return nil, false
	}
	if to = n.hosts[address]; to != nil && n.side[h.name] == n.side[to.name] {
		return to, false
	}
	name, ended := n.ended[address]
	return nil, ended && n.side[h.name] == n.side[name]
}

// pause returns after d, or false when the host has ended.
func (h *host) pause(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-h.end:
		return false
	}
}

// delay is how long one thing is on its way.
func (h *host) delay() time.Duration { return rand.N(h.network.Delay + 1) }

func (h *host) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return h.address.Addr().AsSlice(), int(h.address.Port()), nil
}

func (h *host) PacketCh() <-chan *memberlist.Packet { return h.packets }
func (h *host) StreamCh() <-chan net.Conn           { return h.streams }

func (h *host) Shutdown() error {
	h.once.Do(func() { close(h.end) })
	h.vanish(true)
	return nil
}

func (h *host) WriteTo(data []byte, address string) (time.Time, error) {
	return h.WriteToAddress(data, memberlist.Address{Addr: address})
}

func (h *host) WriteToAddress(data []byte, a memberlist.Address) (time.Time, error) {
	now := time.Now()
	address, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return now, err
	}
	h.network.sent.Add(int64(len(data)))
	if rand.Float64() < h.network.Loss {
		return now, nil
	}
	packet := &memberlist.Packet{Buf: bytes.Clone(data), From: net.UDPAddrFromAddrPort(h.address)}
	limited := h.network.MaxInFlight > 0
	if limited {
		h.network.inFlight <- struct{}{}
	}
	time.AfterFunc(h.delay(), func() {
		if limited {
			defer func() {
				runtime.Gosched() // hold the slot while other goroutines wait for the CPU
				<-h.network.inFlight
			}()
		}
		if to, _ := h.reach(address); to != nil {
			packet.Timestamp = time.Now()
			select {
			case to.packets <- packet:
			default:
			}
		}
	})
	return now, nil
}

func (h *host) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return h.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

// DialAddressTimeout finds out as late as on a real network that nobody answers.
func (h *host) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	address, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, err
	}
	if !h.pause(h.delay()) {
		return nil, net.ErrClosed
	}
	to, refused := h.reach(address)
	switch {
	case refused:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	case to == nil:
		h.pause(timeout)
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	here, there := net.Pipe()
	if err := here.SetDeadline(time.Now().Add(streamTime)); err != nil {
		return nil, err
	}
	select {
	case to.streams <- &stream{there, to, h}:
		return &stream{here, h, to}, nil
	case <-to.end:
	case <-h.end:
	}
	return nil, net.ErrClosed
}

// A stream is one end of a connection.
type stream struct {
	net.Conn
	from, to *host
}

// RemoteAddr returns the peer's address. With net.Pipe's constant address, per-host limits would treat all members as
// one host.
func (s *stream) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.to.address) }

func (s *stream) Write(data []byte) (int, error) {
	if to, _ := s.from.reach(s.to.address); to != s.to {
		return 0, os.ErrDeadlineExceeded
	}
	s.from.network.sent.Add(int64(len(data)))
	return s.Conn.Write(data)
}
