// Package memnet provides an in-memory network for memberlist, with delays, crashes and partitions.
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
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// packetBufferSize is the number of packets that a host queues. Like a socket, it drops any further ones.
	packetBufferSize = 1024
	// streamTimeout is the initial deadline of an outgoing stream.
	streamTimeout = 5 * time.Second
)

// Network connects members that run in one process. The zero value is ready to use. Set the fields before the first
// call to Transport. The methods are safe for concurrent use.
type Network struct {
	// Delay is the maximum of the random delay of each packet and each dial.
	Delay time.Duration
	// ProbeSlowdown multiplies memberlist's probe interval and timeout, so that more members fit on one machine.
	// 0 means no slowdown.
	ProbeSlowdown int
	// MaxInFlight limits the packets in transit in the whole network; further senders block. 0 means no limit. It slows
	// gossip down to the available CPU. Otherwise, 1,000 members can starve other goroutines for tens of seconds.
	MaxInFlight int

	inFlight chan struct{} // semaphore for MaxInFlight; created with the first host

	mu          sync.RWMutex              // guards the following fields
	hosts       map[netip.AddrPort]*host  // running members
	closedPorts map[netip.AddrPort]string // names of members that shut down; their addresses refuse connections
	partitioned map[string]bool           // names of the members on one side of the partition
}

// Transport attaches a member at its AdvertiseAddr and AdvertisePort, and applies ProbeSlowdown to config. It fails if
// the address is in use. Pass it as gossip.Config.Transport.
func (n *Network) Transport(config *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	ip, err := netip.ParseAddr(config.AdvertiseAddr)
	if err != nil {
		return nil, err
	}

	slowdown := time.Duration(max(n.ProbeSlowdown, 1)) // a factor; 0 means no slowdown
	config.ProbeInterval *= slowdown
	config.ProbeTimeout *= slowdown

	h := &host{
		network:  n,
		name:     config.Name,
		address:  netip.AddrPortFrom(ip.Unmap(), uint16(config.AdvertisePort)),
		packets:  make(chan *memberlist.Packet, packetBufferSize),
		streams:  make(chan net.Conn),
		shutdown: make(chan struct{}),
	}
	if err := n.attach(h); err != nil {
		return nil, err
	}
	return h, nil
}

// attach makes a host reachable at its address. It fails if another host has that address.
func (n *Network) attach(h *host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if other := n.hosts[h.address]; other != nil {
		return fmt.Errorf("address %s is already in use by %s", h.address, other.name)
	}

	if n.hosts == nil { // the first host initializes the zero Network
		n.hosts = make(map[netip.AddrPort]*host)
		n.closedPorts = make(map[netip.AddrPort]string)
		n.inFlight = make(chan struct{}, n.MaxInFlight)
	}
	n.hosts[h.address] = h
	delete(n.closedPorts, h.address) // if an earlier member shut down at this address, stop refusing connections
	return nil
}

// Kill simulates a crash of a member's machine. From now on, nothing can be sent to or from the member.
func (n *Network) Kill(name string) {
	n.mu.RLock()
	hosts := slices.Collect(maps.Values(n.hosts))
	n.mu.RUnlock()
	for _, h := range hosts {
		if h.name == name {
			h.detach(machineCrashed)
		}
	}
}

// Partition drops all traffic between the named members and the rest. It replaces any previous partition.
func (n *Network) Partition(names ...string) {
	partitioned := make(map[string]bool, len(names))
	for _, name := range names {
		partitioned[name] = true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.partitioned = partitioned
}

// Heal reverts Partition, by replacing the partition with one that cuts off no member.
func (n *Network) Heal() { n.Partition() }

// host implements memberlist.NodeAwareTransport for one member.
type host struct {
	network *Network
	name    string
	address netip.AddrPort

	packets      chan *memberlist.Packet
	streams      chan net.Conn
	shutdown     chan struct{} // closed by Shutdown
	shutdownOnce sync.Once
}

// detachReason determines how dials to the address of a detached host fail.
type detachReason int

const (
	machineCrashed detachReason = iota // dials time out
	processExited                      // dials are refused
)

// detach removes the host from the network. Only the first call has an effect, so a killed member that later shuts down
// still looks like a crashed machine.
func (h *host) detach(reason detachReason) {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	if h.network.hosts[h.address] != h {
		return
	}
	delete(h.network.hosts, h.address)
	if reason == processExited {
		h.network.closedPorts[h.address] = h.name
	}
}

// routeTo returns the host at address, or nil if it is unreachable from h. refused reports that the machine is
// reachable, but its member has shut down.
func (h *host) routeTo(address netip.AddrPort) (to *host, refused bool) {
	n := h.network
	n.mu.RLock()
	defer n.mu.RUnlock()
	if n.hosts[h.address] != h {
		return nil, false // a detached host cannot reach any address
	}

	// A partition divides the members into two sides, and traffic flows only within a side.
	onSameSide := func(name string) bool { return n.partitioned[name] == n.partitioned[h.name] }
	to = n.hosts[address]
	if to != nil && onSameSide(to.name) {
		return to, false
	}

	// If a member has shut down at this address, its machine refuses the connection, unless the partition hides it.
	name, closed := n.closedPorts[address]
	return nil, closed && onSameSide(name)
}

// sleep waits for d. It returns false if the host shuts down first.
func (h *host) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-h.shutdown:
		return false
	}
}

// randomDelay returns a duration from 0 to Network.Delay, inclusive.
func (h *host) randomDelay() time.Duration { return rand.N(h.network.Delay + 1) }

// FinalAdvertiseAddr returns the address at which the host was attached, regardless of the arguments.
func (h *host) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return h.address.Addr().AsSlice(), int(h.address.Port()), nil
}

func (h *host) PacketCh() <-chan *memberlist.Packet { return h.packets }
func (h *host) StreamCh() <-chan net.Conn           { return h.streams }

// Shutdown aborts the host's dials, and makes its address refuse connections. It is idempotent.
func (h *host) Shutdown() error {
	h.shutdownOnce.Do(func() { close(h.shutdown) })
	h.detach(processExited)
	return nil
}

func (h *host) WriteTo(data []byte, address string) (time.Time, error) {
	return h.WriteToAddress(data, memberlist.Address{Addr: address})
}

// WriteToAddress delivers a packet in the background after a random delay. It blocks while Network.MaxInFlight packets are
// in transit. As with UDP, an undeliverable packet is not an error.
func (h *host) WriteToAddress(data []byte, a memberlist.Address) (time.Time, error) {
	now := time.Now()
	address, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return now, err
	}
	// The route is chosen now, because a packet that is in transit arrives even if its sender shuts down.
	to, _ := h.routeTo(address)
	if to == nil {
		return now, nil
	}
	packet := &memberlist.Packet{Buf: bytes.Clone(data), From: net.UDPAddrFromAddrPort(h.address)}

	limited := h.network.MaxInFlight > 0
	if limited {
		h.network.inFlight <- struct{}{}
	}
	time.AfterFunc(h.randomDelay(), func() {
		to.receivePacket(packet)
		if limited {
			// Let other runnable goroutines go first. The busier the CPU, the later the slot is freed, which slows senders down.
			runtime.Gosched()
			<-h.network.inFlight
		}
	})
	return now, nil
}

// receivePacket queues a packet, or drops it if the queue is full.
func (h *host) receivePacket(packet *memberlist.Packet) {
	packet.Timestamp = time.Now()
	select {
	case h.packets <- packet:
	default:
	}
}

func (h *host) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return h.DialAddressTimeout(memberlist.Address{Addr: address}, timeout)
}

// DialAddressTimeout opens a stream after a random delay. As with TCP, a dial to a member that has shut down is refused,
// and a dial to an unreachable host blocks for the full timeout.
func (h *host) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	address, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, err
	}
	if !h.sleep(h.randomDelay()) {
		return nil, net.ErrClosed
	}

	to, refused := h.routeTo(address)
	switch {
	case refused:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	case to == nil:
		h.sleep(timeout)
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	return h.openStream(to)
}

// openStream connects h to another host, and returns h's end of the stream. It blocks until the other host accepts its
// end, and returns net.ErrClosed if either host shuts down first.
func (h *host) openStream(to *host) (net.Conn, error) {
	client, server := net.Pipe()
	if err := client.SetDeadline(time.Now().Add(streamTimeout)); err != nil {
		return nil, err
	}
	select {
	case to.streams <- &stream{Conn: server, from: to, to: h}:
		return &stream{Conn: client, from: h, to: to}, nil
	case <-to.shutdown:
	case <-h.shutdown:
	}
	return nil, net.ErrClosed
}

// stream is one end of a connection between two hosts. Writes fail while the peer is unreachable.
type stream struct {
	net.Conn
	from, to *host
}

// RemoteAddr returns the peer's address. With net.Pipe's constant address, per-host limits would treat all members as
// one host.
func (s *stream) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.to.address) }

// Write returns a timeout error at once if the peer has become unreachable, or has been replaced by another host with
// the same address.
func (s *stream) Write(data []byte) (int, error) {
	if currentPeer, _ := s.from.routeTo(s.to.address); currentPeer != s.to {
		return 0, os.ErrDeadlineExceeded
	}
	return s.Conn.Write(data)
}
