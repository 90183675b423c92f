//go:build linux && kernel

package netpol

import (
	"bytes"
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

// startOnBridge starts a sandbox that the agent cannot see, like one on another node or without a veth pair. It is on a bridge, so
// it has no host route, and its IP is on its loopback interface.
func (p *pod) startOnBridge() *pod {
	n := p.node
	n.t.Helper()
	if !strings.Contains(n.runCommand(nil, "ip", "link"), "br0") {
		n.runCommand([]string{
			"link add br0 address 02:00:00:00:00:01 up type bridge",
			"address add " + gatewayIP.String() + " dev br0",
			"route add " + netip.PrefixFrom(p.ip, 24).Masked().String() + " dev br0",
			"ntable change name arp_cache dev br0 mcast_probes 200", // a new port can be slow to come up
		}, "ip", "-batch", "-")
	}
	p.onBridge = true
	p.startSandbox()
	n.runCommand(nil, "ip", "neigh", "flush", "dev", "br0")
	return p
}

func (n *node) runPodOnBridge(app string) *pod {
	n.t.Helper()
	p := n.createPod(app, n.allocateIP()).startOnBridge()
	p.setStatus("Running", withIP)
	return p
}

// setSandboxCondition sets PodReadyToStartContainers, which the writer ignores.
func (p *pod) setSandboxCondition(status string) {
	p.node.t.Helper()
	p.node.api.PatchStatus(p.node.t, apiserver.Pods, p.node.namespace, p.name,
		fmt.Sprintf(`{"status": {"conditions": [{"type": "PodReadyToStartContainers", "status": %q}]}}`, status))
}

// connectThroughNAT returns a TCP connection that is reset if it loses its conntrack entry, like one to a Service whose
// endpoints have changed.
func (p *pod) connectThroughNAT(to *pod) net.Conn {
	n := p.node
	n.t.Helper()
	serviceIP := netip.MustParseAddr("198.51.100.1")
	rule := fmt.Sprintf("PREROUTING -d %s -j DNAT --to-destination %s", serviceIP, to.ip)
	n.applyRules("filter", "-I POLICY -d "+serviceIP.String()+" -j DENY")
	n.runCommand(nil, "ip", "route", "replace", serviceIP.String(), "via", p.ip.String())
	n.applyRules("nat", "-I "+rule)
	conn, err := p.dialEcho(&net.TCPAddr{}, serviceIP)
	must(n.t, err)
	n.t.Cleanup(func() { conn.Close() })
	must(n.t, roundTrip(conn))

	// Without any rule, the kernel would stop translating.
	n.applyRules("nat", "-A PREROUTING -d 198.51.100.2 -j DNAT --to-destination 198.51.100.3", "-D "+rule)
	return conn
}

// expectResetOnlyInEnforce checks a connection whose conntrack entry the agent must consider stale.
func expectResetOnlyInEnforce(t *testing.T, m mode, conn net.Conn) {
	t.Helper()
	if err := roundTrip(conn); m == enforce && !errors.Is(err, syscall.ECONNRESET) || m == report && err != nil {
		t.Errorf("stale connection: got error %v, want a reset only in Enforce mode", err)
	}
}

// TestRetryingClientAndVM lets a client retry the IP of a deleted pod, which then goes to a VM. The agent must finish with
// the IP in spite of the retries, and keep the VM's connections.
func TestRetryingClientAndVM(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		web, db := n.runPod("web", n.allocateIP()), n.runPodOnBridge("db")
		web.connectThroughNAT(db)
		a := startAgent(n, m, "")

		done := make(chan struct{})
		defer func() { done <- struct{}{} }()
		go func() {
			for {
				if conn, err := web.dialEcho(&net.UDPAddr{}, db.ip); err == nil {
					conn.Write([]byte{1})
					conn.Close()
				}
				select {
				case <-done:
					return
				case <-time.After(200 * time.Millisecond):
				}
			}
		}()
		n.deletePod(db)
		a.waitForPodSync()

		vm := (&pod{node: n, ip: db.ip}).startOnBridge()
		conn := web.connectThroughNAT(vm)
		a.waitForReason(db.ip, map[mode]string{report: "AgeUnknown", enforce: "PodFinished"}[m])
		if m == report {
			must(t, roundTrip(conn))
			return
		}
		apiserver.Eventually(t, "the agent to finish with the IP", func() error {
			must(t, roundTrip(conn))
			body, err := a.getURL(debugURL + "/released-ips?key=" + db.ip.String())
			if err == nil && bytes.Contains(body, []byte(db.uid)) {
				err = fmt.Errorf("got %s", body)
			}
			return err
		})
		must(t, roundTrip(conn))
	})
}

// TestStatusOfLiveSandboxOnBridge gives running sandboxes misleading statuses, while neither the kernel nor a container runtime
// shows that they exist. Only a status without both an IP and a sandbox is a release.
func TestStatusOfLiveSandboxOnBridge(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		web := n.runPod("web", n.allocateIP())
		ready, lost, released := n.runPodOnBridge("ready"), n.runPodOnBridge("lost"), n.runPodOnBridge("released")
		toReady, toLost, toReleased := web.connectThroughNAT(ready), web.connectThroughNAT(lost), web.connectThroughNAT(released)
		a := startAgent(n, m, "")

		ready.setSandboxCondition("True")
		ready.setStatus("Running", withoutIP)
		lost.setSandboxCondition("False")
		released.setSandboxCondition("False")
		released.setStatus("Running", withoutIP)
		a.waitForSweep()
		expectResetOnlyInEnforce(t, m, toReleased)
		must(t, roundTrip(toReady))
		must(t, roundTrip(toLost))

		a.stopProcess()
		a.startProcess()
		a.waitForSweep()
		must(t, roundTrip(toReady))
		must(t, roundTrip(toLost))
	})
}

// TestMigratedVMKeepsConnections ends two pods whose IPs stay reachable. An EndpointSlice lists one IP under a new pod, as
// after a live migration, and the other still under its old pod.
func TestMigratedVMKeepsConnections(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		web, migrated, ended := n.runPod("web", n.allocateIP()), n.runPodOnBridge("migrated"), n.runPodOnBridge("ended")
		toMigrated, toEnded := web.connectThroughNAT(migrated), web.connectThroughNAT(ended)
		n.api.Apply(t, n.namespace, fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
  metadata: {name: vms}, endpoints: [
    {addresses: ["%[2]s"], targetRef: {kind: Pod, namespace: %[1]s, name: target, uid: target}},
    {addresses: ["%[3]s"], targetRef: {kind: Pod, namespace: %[1]s, name: %[4]s, uid: %[5]q}}]}`,
			n.namespace, migrated.ip, ended.ip, ended.name, ended.uid))
		a := startAgent(n, m, "")
		a.waitForTarget("service-backends")

		migrated.setStatus("Succeeded", withIP)
		ended.setStatus("Succeeded", withIP)
		a.waitForSweep()
		expectResetOnlyInEnforce(t, m, toEnded)
		must(t, roundTrip(toMigrated))
	})
}

// TestDualStackPod verifies that the agent removes the flows of both IPs of a pod. Each family has its own sandbox here.
func TestDualStackPod(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		startSandbox := func(ip netip.Addr) *pod {
			p := &pod{node: n, ip: ip}
			p.startSandbox()
			return p
		}
		ip6tables := func(rule string) { n.runCommand(nil, "ip6tables", strings.Fields("--wait -A FORWARD "+rule)...) }
		ip6tables("-m conntrack --ctstate ESTABLISHED -j ACCEPT")

		web, db := n.runPod("web", n.allocateIP()), startSandbox(n.allocateIP())
		web6, db6 := startSandbox(netip.MustParseAddr("fd00::"+web.ip.String())), startSandbox(netip.MustParseAddr("fd00::"+db.ip.String()))
		n.api.PatchStatus(t, apiserver.Pods, n.namespace, web.name, fmt.Sprintf(`{"status": {"podIPs": [{"ip": "%s"}, {"ip": "%s"}]}}`, web.ip, web6.ip))
		port := n.allocatePort()
		expectUDP(t, web, port, db, allowed)
		expectUDP(t, web6, port, db6, allowed)
		n.applyRules("filter", "-A POLICY -j DENY")
		ip6tables("-j REJECT")
		a := startAgent(n, m, "")

		web6.stopSandbox()
		n.deletePod(web)
		a.waitForSweep()
		expectUDP(t, startSandbox(web.ip), port, db, blockedOnlyInEnforce(m))
		expectUDP(t, startSandbox(web6.ip), port, db6, blockedOnlyInEnforce(m))
	})
}

// TestLostSandboxUnderHealthyWriter lets two pods lose their sandboxes while their statuses keep the IPs, so that even a
// healthy writer keeps their set members.
func TestLostSandboxUnderHealthyWriter(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		for _, p := range []*pod{f.web, f.db} {
			p.stopSandbox()
			p.setSandboxCondition("False")
		}
		f.waitForScrub(f.web, f.db)

		// db gets its IP back, and is protected again. An unrelated pod gets the IP of web, but not its access.
		f.db.startSandbox()
		f.db.setSandboxCondition("True")
		unrelated := f.runPod("other", f.web.ip)
		f.waitForMember(dbSet, f.db.ip, true)
		f.waitForMember(npmSetName("ns-"+f.namespace), f.db.ip, true)
		f.agent.waitForSweep()
		expectTCP(t, f.other, f.db, blocked)
		expectTCP(t, unrelated, f.db, blockedOnlyInEnforce(m))
		expectTCP(t, f.runPod("web", f.allocateIP()), f.db, allowed)
	})
}
