//go:build linux && kernel

package netpol

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
)

// TestLiveSandboxKeepsServiceConnection clears the IPs in the status of two pods while their sandboxes keep running.
// The agent must keep the pods' conntrack entries, so that their connection through a Service survives.
func TestLiveSandboxKeepsServiceConnection(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		web := n.runPod("web", n.allocateIP())
		db := n.runPod("db", n.allocateIP())
		secondDB := n.runPod("db", n.allocateIP())
		a := startAgent(n, m, "")

		// Connect to db through a simulated Service.
		serviceIP := netip.MustParseAddr("198.51.100.1")
		selectEndpoint := func(p *pod) {
			n.applyRules("nat", fmt.Sprintf("-I PREROUTING -d %s -j DNAT --to-destination %s", serviceIP, p.ip))
		}
		selectEndpoint(db)
		conn, err := web.dialEcho(&net.TCPAddr{}, serviceIP)
		must(t, err)
		defer conn.Close()
		must(t, roundTrip(conn))

		// Point the Service at the second endpoint, so that a lost conntrack entry becomes visible: the packets would
		// then go to secondDB, which resets the connection.
		selectEndpoint(secondDB)
		web.setStatus("Running", withoutIP)
		db.setStatus("Running", withoutIP)
		a.waitForSweep()
		if err := roundTrip(conn); err != nil {
			t.Fatalf("TCP connection through the Service broke while the pods had no IP in their status: %v", err)
		}
		a.waitForReason(web.ip, map[mode]string{report: "IPInUse", enforce: "SandboxExists"}[m])

		// The connection also survives the return of the IPs.
		web.setStatus("Running", withIP)
		db.setStatus("Running", withIP)
		a.waitForSweep()
		must(t, roundTrip(conn))
	})
}

// TestSuccessorDoesNotInheritUDPFlow verifies that in Enforce mode, a pod that reuses an IP cannot use the previous
// pod's UDP flow. The node accepts established flows before it evaluates the policy, so a stale conntrack entry
// bypasses the policy even if the writer has updated its ipsets.
func TestSuccessorDoesNotInheritUDPFlow(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		port := f.allocatePort()
		expectUDP(t, f.web, port, f.db, allowed)
		f.deletePod(f.web)
		f.agent.waitForSweep()

		unrelated := f.runPod("other", f.web.ip)
		f.agent.waitForSweep()

		// The policy blocks a new flow. The old source port gets through for as long as its conntrack entry exists.
		expectUDP(t, unrelated, f.allocatePort(), f.db, blocked)
		expectUDP(t, unrelated, port, f.db, blockedOnlyInEnforce(m))
	})
}
