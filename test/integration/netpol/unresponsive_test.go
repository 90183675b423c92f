//go:build linux && kernel

package netpol

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestUnresponsiveBackends has backends whose pods still exist, but do not serve. Only the clients of those that have stopped
// answering may be reset, and only if their Service has another backend. An attempt to connect to such a backend moves on.
func TestUnresponsiveBackends(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	otherNode := *n
	otherNode.name = n.name + "-other"
	serviceIP := netip.MustParseAddr("198.51.100.1")
	iptables := func(args string, ip netip.Addr) {
		n.runCommand(nil, "iptables", strings.Fields("--wait "+fmt.Sprintf(args, ip))...)
	}
	client, spare := n.runPod("client", n.allocateIP()), n.allocateIP()

	a := startAgent(n, enforce, "")
	a.waitForTarget("service-backends") // the kernel counts the packets of later connections

	type backend struct {
		ip   netip.Addr
		conn net.Conn
	}
	connect := func(service string, hasSpare bool) backend {
		p := otherNode.runPod(service, n.allocateIP())
		iptables("-t nat -I PREROUTING -d "+serviceIP.String()+" -p tcp -j DNAT --to-destination %s", p.ip)
		conn, err := client.dialEcho(&net.TCPAddr{}, serviceIP)
		must(t, err)
		t.Cleanup(func() { conn.Close() })
		must(t, roundTrip(conn))
		n.api.Apply(t, n.namespace, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
  metadata: {name: %s, labels: {kubernetes.io/service-name: %[1]s}}, ports: [{port: %d}],
  endpoints: [{addresses: [%s], conditions: {ready: true, serving: false}}, {addresses: [%s], conditions: {serving: %t}}]}`,
			service, echoPort, p.ip, spare, hasSpare))
		return backend{p.ip, conn}
	}
	only, overloaded, idle := connect("only", false), connect("overloaded", true), connect("idle", true)
	dark, unreachable := connect("dark", true), connect("unreachable", true)

	// The client reads no echo, so the backend stops reading too, and closes its window.
	must(t, overloaded.conn.SetDeadline(time.Now().Add(time.Second)))
	for chunk, err := make([]byte, 1<<20), error(nil); err == nil; {
		_, err = overloaded.conn.Write(chunk)
	}
	for _, b := range []backend{only, idle, dark, unreachable} {
		iptables("-t raw -I PREROUTING -s %s -j DROP", b.ip) // before conntrack, because the server sends keep-alive probes
		iptables("-I FORWARD -d %s -j DROP", b.ip)
	}
	iptables("-I FORWARD -d %s -j REJECT --reject-with icmp-host-unreachable", unreachable.ip) // as when ARP fails
	// The last rule for the Service still leads to the unreachable backend, whose errors would end an attempt.
	iptables("-t nat -I PREROUTING -d "+serviceIP.String()+" -p tcp -j DNAT --to-destination %s", dark.ip)
	iptables("-I FORWARD -d %s -p tcp --syn -j ACCEPT", dark.ip) // a packet gets an entry only if it leaves the node
	connected := make(chan error, 1)
	go func() {
		conn, err := dialInNamespace(client.netns, &net.Dialer{}, "tcp", netip.AddrPortFrom(serviceIP, echoPort).String())
		if err == nil {
			err = errors.Join(roundTrip(conn), conn.Close())
		}
		connected <- err
	}()
	apiserver.Eventually(t, "the attempt has an entry", func() error {
		if entries := n.runCommand(nil, "conntrack", "-L", "-p", "tcp", "--state", "SYN_SENT"); !strings.Contains(entries, dark.ip.String()) {
			return fmt.Errorf("got the entries %q", entries)
		}
		return nil
	})
	// A connection that loses its entry now goes to a live backend, which does not know it.
	iptables("-t nat -I PREROUTING -d "+serviceIP.String()+" -p tcp -j DNAT --to-destination %s", overloaded.ip)
	for _, b := range []backend{only, dark, unreachable} {
		must(t, b.conn.SetDeadline(time.Now().Add(4*time.Minute)))
		_, err := b.conn.Write([]byte{1})
		must(t, err)
	}

	for _, b := range []backend{dark, unreachable} {
		if _, err := b.conn.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the client of %s got %v, want a reset", b.ip, err)
		}
		a.waitForReason(b.ip, "BackendUnresponsive")
	}
	if err := <-connected; err != nil {
		t.Errorf("the attempt that began on %s has failed: %v", dark.ip, err)
	}
	a.waitForReason(only.ip, "NoOtherBackend")
	for _, b := range []backend{only, overloaded, idle} {
		port := fmt.Sprint(b.conn.LocalAddr().(*net.TCPAddr).Port)
		if entry := n.runCommand(nil, "conntrack", "-L", "-p", "tcp", "--sport", port); !strings.Contains(entry, "[ASSURED]") {
			t.Errorf("the connection to %s has lost its entry: %s", b.ip, entry)
		}
	}
}
