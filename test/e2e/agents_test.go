//go:build linux && e2e

package e2e

import (
	"fmt"
	"testing"
	"time"
)

// These tests restart or delete agents. The state of live nodes must survive, which useCluster verifies.

// The replacement of a deleted agent pod adds its key to the SweepReport again.
func TestAgentPodDeletion(t *testing.T) {
	c := useCluster(t)
	m := c.machines[1]
	m.agentSince = apiNow()
	c.kubectl(t, "delete", "pod", "--namespace", "unstale", c.agentPods(t)[m.name()].GetName())
	c.waitForAgents(t)
}

// upgrade rolls out the image with the given tag, and waits until all agents have been replaced.
func (c *cluster) upgrade(t testing.TB, tag string) {
	t.Helper()
	before := c.agentPods(t)
	for _, m := range c.machines {
		m.agentSince = apiNow()
	}
	c.helmUpgrade(t, "image.tag="+tag)
	waitFor(t, "all agent pods to be replaced", func() error {
		for node, pod := range c.agentPods(t) {
			if before[node] != nil && before[node].GetUID() == pod.GetUID() {
				return fmt.Errorf("%s still runs the old pod", node)
			}
		}
		return nil
	})
	c.waitForAgents(t)
}

// When the DaemonSet is deleted, the agents clear their keys from the SweepReport and nothing else.
func TestDaemonSetDeletion(t *testing.T) {
	c := useCluster(t)
	c.installed = false
	c.kubectl(t, "delete", "daemonset", "--namespace", "unstale", "--all")
	waitFor(t, "all agents to clear their keys", func() error {
		if keys := c.reportedAgents(t); len(keys) > 0 {
			return fmt.Errorf("remaining keys: %v", keys)
		}
		return nil
	})
	c.waitForKeys(t, "the policy to have a key for each node", c.machines...)
}

// Consecutive rolling updates remove no live state, while the writers keep updating it.
func TestRollingUpdates(t *testing.T) {
	c := useCluster(t)
	start := time.Now()
	for i := range 10 {
		c.upgrade(t, []string{"next", "dev"}[i%2])
	}
	logStep("  ten upgrades took %.0f s", time.Since(start).Seconds())
}
