//go:build linux && e2e

package e2e

import (
	"testing"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// These tests verify that no live state is removed during an outage, and that cleanup resumes afterward.

// TestAPIServerOutage verifies that no Node is tainted or deleted after a one-minute API server outage, although all Nodes
// have the label that allows it.
func TestAPIServerOutage(t *testing.T) {
	c := useCluster(t)
	c.kubectl(t, "label", "nodes", "--all", config.RemovableLabel+"=true")

	logStep("Stopping the API server for a minute")
	c.Stop(t)
	sleep(t, time.Minute)
	c.Restart(t)
	logStep("The API server has restarted")

	// This fails if a Node was tainted, or is missing.
	c.expectRecovery(t)

	// Remove the label for the next test.
	c.kubectl(t, "label", "nodes", "--all", config.RemovableLabel+"-")
}

// sleep waits for d. It is for tests that expect nothing to happen, and therefore have no condition to poll.
func sleep(t testing.TB, d time.Duration) {
	t.Helper()
	select {
	case <-time.After(d):
	case <-t.Context().Done():
		t.Fatal(t.Context().Err())
	}
}

// expectRecovery waits until all nodes and agents are ready, and verifies that no Node was tainted and that a new stale
// key is removed.
func (c *cluster) expectRecovery(t testing.TB) {
	t.Helper()
	for _, m := range c.machines {
		m.waitForReady(t)
		if taints := c.unstaleTaints(t, m.name()); len(taints) > 0 {
			t.Errorf("Node %s has unexpected taints %v", m.name(), taints)
		}
	}
	c.waitForAgents(t)

	// Show that cleanup has resumed: the agents must remove the key of a nonexistent node from the shared policy.
	stale := apiserver.Unique("stale")
	c.addStaleKey(t, stale)
	c.waitForKeyRemoval(t, stale)
	c.waitForReadyReport(t)
}

// TestNetworkPartitions verifies that no live state is removed while nodes are isolated, and that cleanup resumes
// afterward. Each partition lasts at least a minute, which is far longer than the grace period in the Helm values.
// The check for removed state is in the cleanup that useCluster registers.
func TestNetworkPartitions(t *testing.T) {
	c := useCluster(t)
	first, second := c.machines[1], c.machines[2]

	// One node loses its peers, and another loses the API server.
	first.isolateFromPeers(t)
	second.isolateFromAPIServer(t)
	sleep(t, time.Minute)

	// Confirm that both partitions took effect: gossip has lost one member, and the control plane has lost one kubelet.
	c.waitForMemberCount(t, machineCount-1)
	second.waitForUnknown(t)

	// The second node recovers, and the first loses both its peers and the API server.
	second.reconnect(t)
	first.isolateFromPeers(t) // reconnecting second has restored the link between the two
	first.isolateFromAPIServer(t)
	sleep(t, time.Minute)
	first.waitForUnknown(t)

	first.reconnect(t)
	c.expectRecovery(t)
}
