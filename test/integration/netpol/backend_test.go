//go:build linux && kernel

package netpol

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestServiceBackends connects through a Service to backends on another node. If service-backends is enforced, the
// connections to dead backends must end, and all others must survive.
func TestServiceBackends(t *testing.T) {
	t.Parallel()
	for _, family := range []string{"IPv4", "IPv6"} {
		t.Run(family, func(t *testing.T) {
			runInBothModes(t, func(t *testing.T, m mode) { testServiceBackends(t, m, family) })
		})
	}
	for _, only := range []mode{"service-backends", "conntrack"} {
		t.Run("only "+string(only), func(t *testing.T) {
			t.Parallel()
			testServiceBackends(t, only, "IPv4")
		})
	}
}

func testServiceBackends(t *testing.T, m mode, family string) {
	n := newNode(t)
	enforced := m == enforce || m == "service-backends"
	if !enforced { // otherwise, the agent does this, and the connections below predate the timestamps
		must(t, n.netns.Do(func() error { return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_timestamp", []byte("1"), 0) }))
	}
	// The other node's pods are attached to this one, but the agent does not see them as its own.
	otherNode := *n
	otherNode.name = apiserver.Unique("node")
	serviceIP, iptables, allocateIP := netip.MustParseAddr("198.51.100.1"), "iptables", n.allocateIP
	if family == "IPv6" {
		serviceIP, iptables = netip.MustParseAddr("2001:db8::1"), "ip6tables"
		allocateIP = func() netip.Addr { return netip.MustParseAddr("fd00::" + n.allocateIP().String()) }
	}
	forwardService := func(protocol string, to netip.Addr, port uint16) {
		n.runCommand(nil, iptables, "--wait", "-t", "nat", "-I", "PREROUTING", "-d", serviceIP.String(), "-p", protocol,
			"-j", "DNAT", "--to-destination", netip.AddrPortFrom(to, port).String())
	}
	writeSlice := func(p *pod, endpoints string) {
		n.api.Apply(t, n.namespace, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
  metadata: {name: %s, labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}},
  ports: [{name: tcp, port: 80}, {name: udp, port: 80, protocol: UDP}], endpoints: [%s]}`, family, p.name, endpoints))
	}
	endpoint := func(p *pod, ready bool) string {
		return fmt.Sprintf(`{addresses: ["%s"], conditions: {ready: %t}, targetRef: {kind: Pod, namespace: %s, name: %s, uid: %q}}`,
			p.ip, ready, n.namespace, p.name, p.uid)
	}

	client := n.runPod("client", allocateIP())
	conns := map[*pod]net.Conn{}
	connect := func(app string, source net.Addr) *pod {
		p := otherNode.runPod(app, allocateIP())
		writeSlice(p, endpoint(p, true))
		forwardService(source.Network(), p.ip, echoPort)
		conn, err := client.dialEcho(source, serviceIP)
		must(t, err)
		t.Cleanup(func() { conn.Close() })
		must(t, roundTrip(conn))
		conns[p] = conn
		return p
	}
	tcp := &net.TCPAddr{}
	unready, terminating := connect("unready", tcp), connect("terminating", tcp)
	relabeled, withoutService := connect("relabeled", tcp), connect("without-service", tcp)
	deadTCP, deadUDP := connect("dead-tcp", tcp), connect("dead-udp", &net.UDPAddr{})
	// A flow that loses its entry now goes to a closed port.
	forwardService("tcp", unready.ip, echoPort+1)
	forwardService("udp", unready.ip, echoPort+1)

	a := startAgent(n, m, "")
	a.waitForTarget("service-backends")

	writeSlice(unready, endpoint(unready, false))
	must(t, n.api.Dynamic().Resource(apiserver.Pods).Namespace(n.namespace).Delete(t.Context(), terminating.name, *metav1.NewDeleteOptions(3600)))
	writeSlice(terminating, "")
	relabeled.setAppLabel("other")
	writeSlice(relabeled, "")
	n.api.Delete(t, discoveryv1.SchemeGroupVersion.WithResource("endpointslices"), n.namespace, withoutService.name)

	n.runCommand(nil, iptables, "--wait", "-t", "raw", "-I", "PREROUTING", "-s", deadTCP.ip.String(), "-j", "DROP") // its FIN is lost
	otherNode.deletePod(deadTCP)
	n.runCommand(nil, "ip", "route", "add", "blackhole", deadTCP.ip.String())
	writeSlice(deadTCP, "")
	otherNode.deletePod(deadUDP)
	otherNode.runPod("stranger", deadUDP.ip)
	writeSlice(deadUDP, "")

	// These IPs left the slices last, so the agent has also decided on the others.
	a.waitForReason(deadTCP.ip, "PodNotFound")
	a.waitForReason(deadUDP.ip, "PodNotFound")
	for _, p := range []*pod{unready, terminating, relabeled, withoutService} {
		if err := roundTrip(conns[p]); err != nil {
			t.Errorf("the connection to the live backend %s broke: %v", p.name, err)
		}
	}

	udpErr := roundTrip(conns[deadUDP])
	if enforced {
		if !errors.Is(udpErr, syscall.ECONNREFUSED) {
			t.Errorf("UDP to the dead backend: got %v, want the flow to follow the Service instead of reaching the stranger", udpErr)
		}
		if err := roundTrip(conns[deadTCP]); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("TCP to the dead backend: got %v, want a reset", err)
		}
		return
	}
	if udpErr != nil {
		t.Errorf("UDP to the dead backend: got %v, want an answer from the stranger", udpErr)
	}
	_, err := conns[deadTCP].Write([]byte{1})
	must(t, err)
	conns[deadTCP].SetDeadline(time.Now().Add(500 * time.Millisecond))
	if _, err := conns[deadTCP].Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("TCP to the dead backend: got %v, want it to hang", err)
	}

	a.reloadConfig(enforce, "")
	conns[deadTCP].SetDeadline(time.Now().Add(framework.Timeout))
	if _, err := conns[deadTCP].Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("TCP to the dead backend after the change to Enforce mode: got %v, want a reset", err)
	}
	for _, p := range []*pod{unready, terminating, relabeled, withoutService} {
		if err := roundTrip(conns[p]); err != nil {
			t.Errorf("after the change to Enforce mode, the connection to the live backend %s broke: %v", p.name, err)
		}
	}
}

// waitForTarget waits until the state of a target is OK.
func (a *agent) waitForTarget(name string) {
	a.t.Helper()
	apiserver.Eventually(a.t, "target "+name, func() error {
		body, err := a.getURL(debugURL + "/targets")
		if err != nil {
			return err
		}
		type target struct{ Target, State string }
		var list struct{ Items []target }
		if err := json.Unmarshal(body, &list); err != nil || !slices.Contains(list.Items, target{name, "OK"}) {
			return fmt.Errorf("got %s", body)
		}
		return nil
	})
}
