//go:build linux && e2e

package e2e

import (
	"fmt"
	"testing"
	"time"
)

// These tests restart or delete agents. The state of live nodes must survive, which useCluster verifies.

// TestAgentPodDeletion verifies that the replacement of a deleted agent pod becomes ready and is listed in the SweepReport.
func TestAgentPodDeletion(t *testing.T) {
	c := useCluster(t)
	m := c.machines[1]
	m.agentSince = apiNow() // makes waitForAgents ignore the old agent
	pod := c.agentPods(t)[m.name()]
	c.kubectl(t, "delete", "pod", "--namespace", "unstale", pod.GetName())
	c.waitForAgents(t)
}

// upgrade rolls out the image with the given tag, and waits until all agents have been replaced.
func (c *cluster) upgrade(t testing.TB, tag string) {
	t.Helper()
	oldPods := c.agentPods(t)
	for _, m := range c.machines {
		m.agentSince = apiNow() // makes waitForAgents ignore the old agent
	}

	c.helmUpgrade(t, "image.tag="+tag)
	waitFor(t, "all agent pods to be replaced", func() error {
		for node, pod := range c.agentPods(t) {
			if old := oldPods[node]; old != nil && old.GetUID() == pod.GetUID() {
				return fmt.Errorf("%s still runs the old pod", node)
			}
		}
		return nil
	})
	c.waitForAgents(t)
}

// TestDaemonSetDeletion stops all agents at once, and verifies that each agent removes its own key from the
// SweepReport. The nodes' keys in the shared policy must remain, because other programs write those keys and the Nodes
// still exist.
func TestDaemonSetDeletion(t *testing.T) {
	c := useCluster(t)
	c.installed = false // the next test reinstalls the chart
	c.kubectl(t, "delete", "daemonset", "--namespace", "unstale", "--all")
	waitFor(t, "all agents to clear their keys", func() error {
		if keys := c.reportedAgents(t); len(keys) > 0 {
			return fmt.Errorf("remaining keys: %v", keys)
		}
		return nil
	})
	c.waitForKeys(t, "the policy to have a key for each node", c.machines...)
}

// TestRollingUpdates verifies that ten upgrades of the agents remove no live state. The writers keep updating the
// nodes' state meanwhile. The assertion is in the cleanup function that useCluster registers.
func TestRollingUpdates(t *testing.T) {
	c := useCluster(t)
	start := time.Now()
	// Both tags name the same image. Switching between them triggers a rollout, and ends on the tag in the values file.
	for range 5 {
		c.upgrade(t, "next")
		c.upgrade(t, "dev")
	}
	logStep("  ten upgrades took %.0f s", time.Since(start).Seconds())
}
