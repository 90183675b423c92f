//go:build linux && kernel

package netpol

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// echoPort is the TCP and UDP port of each pod's echo server.
	echoPort = 80
	// ioTimeout only guards against a hang. A timeout fails the test, and never counts as a blocked packet.
	ioTimeout = framework.Timeout
)

// gatewayIP is assigned to the node's end of every veth pair.
var gatewayIP = net.IPv4(169, 254, 1, 1).To4()

// startSandbox creates the pod's network namespace, connects it to the node with a veth pair and a /32 route, and
// starts the echo servers.
func (p *pod) startSandbox() {
	n, t := p.node, p.node.t
	t.Helper()
	ns, err := framework.NewNetNS()
	must(t, err)
	veth := &netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: apiserver.Unique("veth")},
		PeerName:      "eth0",
		PeerNamespace: ns.PID(),
	}
	ctx, stopServers := context.WithCancel(t.Context())
	p.netns = ns
	p.stopSandbox = sync.OnceFunc(func() {
		defer ns.Close()
		stopServers()
		// The kernel destroys namespaces asynchronously. Deleting the link removes the route immediately.
		must(t, n.netns.Do(func() error { return netlink.LinkDel(veth) }))
	})
	t.Cleanup(p.stopSandbox)

	gatewayIP, version := gatewayIP, "4"
	if p.ip.Is6() {
		gatewayIP, version = net.ParseIP("fd00:1::1"), "6"
	}
	must(t, n.netns.Do(func() error {
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("create veth pair: %w", err)
		}
		if p.onBridge { // even a brief host route would tell the agent that a sandbox has the IP
			bridge, err := netlink.LinkByName("br0")
			if err != nil {
				return err
			}
			if err := netlink.LinkSetMaster(veth, bridge); err != nil {
				return err
			}
			return netlink.LinkSetUp(veth)
		}
		return configureLink(veth.Name, veth.Name, gatewayIP, p.ip.AsSlice())
	}))
	must(t, ns.Do(func() error {
		addressLink := "eth0"
		if p.onBridge { // an address on eth0 would tell the agent that a sandbox has the IP
			addressLink = "lo"
		}
		if err := configureLink("eth0", addressLink, p.ip.AsSlice(), gatewayIP); err != nil {
			return err
		}
		if err := netlink.RouteAdd(&netlink.Route{Gw: gatewayIP}); err != nil {
			return fmt.Errorf("add the default route: %w", err)
		}
		return errors.Join(startTCPEcho(ctx, "tcp"+version), startUDPEcho(ctx, "udp"+version))
	}))
}

// configureLink brings up a link with a route to its peer. It assigns the local IP to addressLink, which may be the same link.
func configureLink(name, addressLink string, local, peer net.IP) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	holder, err := netlink.LinkByName(addressLink)
	if err != nil {
		return err
	}
	if err := netlink.AddrAdd(holder, &netlink.Addr{IPNet: netlink.NewIPNet(local), Flags: syscall.IFA_F_NODAD}); err != nil {
		return err
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return err
	}
	return netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: netlink.NewIPNet(peer), Scope: netlink.SCOPE_LINK})
}

// startTCPEcho listens on echoPort in the caller's network namespace, and echoes all data in the background until ctx
// is canceled.
func startTCPEcho(ctx context.Context, network string) error {
	listener, err := net.ListenTCP(network, &net.TCPAddr{Port: echoPort})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(ctx, func() { conn.Close() })
			go io.Copy(conn, conn)
		}
	}()
	return nil
}

// startUDPEcho is like startTCPEcho for the one-byte datagrams that roundTrip sends.
func startUDPEcho(ctx context.Context, network string) error {
	conn, err := net.ListenUDP(network, &net.UDPAddr{Port: echoPort})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	go func() {
		buf := make([]byte, 1)
		for {
			_, peer, err := conn.ReadFrom(buf)
			if err != nil {
				return
			}
			conn.WriteTo(buf, peer)
		}
	}()
	return nil
}

// dialEcho connects from the pod to the echo server at the given IP. The source address selects the protocol: a
// *net.TCPAddr selects TCP, and a *net.UDPAddr selects UDP.
func (p *pod) dialEcho(source net.Addr, ip netip.Addr) (net.Conn, error) {
	dialer := &net.Dialer{LocalAddr: source, Timeout: ioTimeout, KeepAlive: -1} // no keep-alive probes
	return dialInNamespace(p.netns, dialer, source.Network(), netip.AddrPortFrom(ip, echoPort).String())
}

// dialInNamespace opens a connection from within ns. The connection can then be used from any goroutine.
func dialInNamespace(ns *framework.NetNS, dialer *net.Dialer, network, address string) (net.Conn, error) {
	var conn net.Conn
	err := ns.Do(func() error {
		var dialErr error
		conn, dialErr = dialer.Dial(network, address)
		return dialErr
	})
	return conn, err
}

// roundTrip sends one byte and waits for the echo.
func roundTrip(conn net.Conn) error {
	conn.SetDeadline(time.Now().Add(ioTimeout))
	buf := []byte{1}
	if _, err := conn.Write(buf); err != nil {
		return err
	}
	_, err := conn.Read(buf)
	return err
}

// outcome is the result of a probe.
type outcome string

const (
	allowed outcome = "allowed"
	blocked outcome = "blocked"
)

// blockedOnlyInEnforce returns the expected outcome for traffic that only a stale entry would let through. In Enforce
// mode, the agent removes the entry, so the traffic is blocked.
func blockedOnlyInEnforce(m mode) outcome {
	if m == enforce {
		return blocked
	}
	return allowed
}

// sendProbe sends one byte to another pod's echo server. The type of the source address selects TCP or UDP. sendProbe
// returns the outcome allowed if the byte is echoed, and the outcome blocked if the packet is rejected. Any other error
// fails the test.
func (p *pod) sendProbe(source net.Addr, to *pod) outcome {
	p.node.t.Helper()
	conn, err := p.dialEcho(source, to.ip)
	if err == nil {
		defer conn.Close()
		err = roundTrip(conn)
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return blocked
	}
	must(p.node.t, err)
	return allowed
}

// expectTCP checks the outcome of a new TCP connection.
func expectTCP(t *testing.T, from, to *pod, want outcome) {
	t.Helper()
	if got := from.sendProbe(&net.TCPAddr{Port: from.node.allocatePort()}, to); got != want {
		t.Errorf("TCP from %s (%s) to %s (%s) is %s, want %s", from.name, from.ip, to.name, to.ip, got, want)
	}
}

// expectUDP checks the outcome of a datagram from the given source port.
func expectUDP(t *testing.T, from *pod, port int, to *pod, want outcome) {
	t.Helper()
	if got := from.sendProbe(&net.UDPAddr{Port: port}, to); got != want {
		t.Errorf("UDP from %s (%s:%d) to %s (%s) is %s, want %s", from.name, from.ip, port, to.name, to.ip, got, want)
	}
}
