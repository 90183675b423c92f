//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
)

// editConfig replaces a top-level line of the agents' configuration, with the command in the chart's notes. It prompts the
// kubelets to pass the change on to the pods, and returns the time of the update.
func (c *cluster) editConfig(t testing.TB, oldLine, newLine string) time.Time {
	t.Helper()
	c.installed = false // the next test reinstalls the chart
	logStep("Replacing %q with %q in the ConfigMap", oldLine, newLine)

	notes, err := exec.Command("helm", "get", "notes", "unstale", "--namespace", "unstale", "--kubeconfig", c.Kubeconfig).CombinedOutput()
	command := regexp.MustCompile(`kubectl .* edit .*`).Find(notes)
	if err != nil || command == nil {
		t.Fatalf("got the error %v, want notes that suggest kubectl edit:\n%s", err, notes)
	}
	cmd := exec.Command("sh", "-c", string(command))
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.Kubeconfig, "SHELL=/bin/sh", fmt.Sprintf("KUBE_EDITOR=sed -i 's/^    %s$/    %s/'", oldLine, newLine))
	updateTime := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "configmap/unstale edited") {
		t.Fatalf("%s changed nothing (error %v): %s", command, err, out)
	}
	c.syncConfigVolumes(t)
	return updateTime
}

// syncConfigVolumes annotates the agent pods, which makes the kubelets update their ConfigMap volumes immediately
// instead of within 60 to 90 seconds.
func (c *cluster) syncConfigVolumes(t testing.TB) {
	t.Helper()
	annotation := fmt.Sprintf("changed=%d", time.Now().UnixNano()) // a new value each time
	c.kubectl(t, "annotate", "pods", "--namespace", "unstale", "-l", "app.kubernetes.io/name=unstale", "--overwrite", annotation)
}

// addStaleKey adds a key for a nonexistent node to the shared policy.
func (c *cluster) addStaleKey(t testing.TB, name string) {
	t.Helper()
	logStep("Adding a key for the nonexistent node %s to the policy", name)
	if _, err := c.writers.writeKey(t.Context(), name); err != nil {
		t.Fatal(err)
	}
}

// waitForKeyRemoval waits until the shared policy has no key for the named node.
func (c *cluster) waitForKeyRemoval(t testing.TB, name string) {
	t.Helper()
	waitFor(t, "the key "+name+" to be removed", func() error {
		if keys := c.writers.keys(t); slices.Contains(keys, name) {
			return fmt.Errorf("got keys %v", keys)
		}
		return nil
	})
}

// The values of an agent's applied field in the SweepReport, which describes the latest change to its configuration file.
const (
	configApplied  = true
	configRejected = false
)

// waitForConfigStatus waits until every agent has applied the latest configuration. If wantApplied is false, it waits
// until every agent has rejected the configuration instead.
func (c *cluster) waitForConfigStatus(t testing.TB, description string, wantApplied bool) {
	t.Helper()
	c.waitForConfig(t, description, func() error {
		agents := c.reportedAgents(t)
		for _, m := range c.machines {
			agent, _ := agents[m.name()].(map[string]any)
			if agent["applied"] != wantApplied {
				return fmt.Errorf("the status of %s is %v", m.name(), agent)
			}
		}
		return nil
	})
}

// waitForConfig is waitFor for the effect of editConfig.
func (c *cluster) waitForConfig(t testing.TB, description string, check func() error) {
	t.Helper()
	const resyncInterval = 20 * time.Second
	lastSync := time.Now()
	waitFor(t, description, func() error {
		// Repeat the sync, because a kubelet may have updated the volume before it observed the new ConfigMap.
		if time.Since(lastSync) > resyncInterval {
			c.syncConfigVolumes(t)
			lastSync = time.Now()
		}
		return check()
	})
}

// TestConfigReload verifies that an invalid configuration pauses the agents. A pause in the
// ConfigMap must take effect within 90 seconds, and revoke nothing. Neither pausing nor resuming may restart an agent.
func TestConfigReload(t *testing.T) {
	c := useCluster(t)
	podsBefore := c.agentPods(t)

	// While paused, the agents still reach the verdict Remove for a stale key, but do not act on it.
	expectPause := func(key string) {
		t.Helper()
		c.addStaleKey(t, key)
		c.waitForFinding(t, key, verdict.Remove, verdict.NodeNotFound)
		if keys := c.writers.keys(t); !slices.Contains(keys, key) {
			t.Errorf("%s was removed during the pause; got keys %v", key, keys)
		}
	}
	c.editConfig(t, "paused: false", "stopped: true")
	c.waitForConfigStatus(t, "all agents to reject the configuration", configRejected)
	expectPause("stale-1")

	editTime := c.editConfig(t, "stopped: true", "paused: true")
	c.waitForConfigStatus(t, "all agents to apply the configuration", configApplied)
	if elapsed := time.Since(editTime); elapsed > 90*time.Second {
		t.Errorf("the pause took effect after %s, want at most 90s", elapsed)
	}
	expectPause("stale-2")
	canPatch := func() bool {
		return c.kubectlCommand("auth", "can-i", "patch", "topologyawarepolicies.config.nri", "--subresource=status",
			"--as=system:serviceaccount:unstale:unstale").Run() == nil
	}
	if !canPatch() {
		t.Error("the agents have lost their permission, which masks the check above")
	}

	// The same change through Helm also revokes the permissions.
	c.helmUpgrade(t, "config.paused=true")
	waitFor(t, "the permission to be revoked", func() error {
		if canPatch() {
			return errors.New("the agents may still patch the policy")
		}
		return nil
	})

	// An explicit false ends the pause, so the agents remove those keys, and enable conntrack timestamps.
	m := c.machines[1]
	runCommand(t, m.containerd.Command("sh", "-c", "echo 0 >"+conntrackTimestampSysctl))
	c.helmUpgrade(t, "config.paused=false")
	c.syncConfigVolumes(t)
	c.waitForKeyRemoval(t, "stale-1")
	c.waitForKeyRemoval(t, "stale-2")
	m.waitForSysctl(t, conntrackTimestampSysctl)

	podsAfter := c.agentPods(t)
	for node, before := range podsBefore {
		after := podsAfter[node]
		if after == nil || after.GetUID() != before.GetUID() || containerStartTime(after) != containerStartTime(before) {
			t.Errorf("the agent of %s was restarted", node)
		}
	}
}
