//go:build linux && e2e

package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/verdict"
)

// editConfig replaces a line of the agents' configuration in its ConfigMap, and returns the time of the update.
func (c *cluster) editConfig(t testing.TB, oldLine, newLine string) time.Time {
	t.Helper()
	c.installed = false // the next test reinstalls the chart
	logStep("Replacing %q with %q in the ConfigMap", oldLine, newLine)
	configMaps := c.Dynamic().Resource(schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}).Namespace("unstale")
	config, err := configMaps.Get(t.Context(), "unstale", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	text, _, _ := unstructured.NestedString(config.Object, "data", "unstale.yaml")
	edited := strings.Replace(text, "\n"+oldLine+"\n", "\n"+newLine+"\n", 1)
	if edited == text {
		t.Fatalf("the configuration has no line %q:\n%s", oldLine, text)
	}
	if err := unstructured.SetNestedField(config.Object, edited, "data", "unstale.yaml"); err != nil {
		t.Fatal(err)
	}
	at := time.Now()
	if _, err := configMaps.Update(t.Context(), config, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	c.syncConfigVolumes(t)
	return at
}

// syncConfigVolumes annotates the agent pods, which makes the kubelets update their ConfigMap volumes immediately
// instead of within 60 to 90 seconds.
func (c *cluster) syncConfigVolumes(t testing.TB) {
	t.Helper()
	c.kubectl(t, "annotate", "pods", "--namespace", "unstale", "--all", "--overwrite",
		fmt.Sprintf("changed=%d", time.Now().UnixNano()))
}

// addStaleKey adds a key for a nonexistent node to the shared policy.
func (c *cluster) addStaleKey(t testing.TB, name string) {
	t.Helper()
	logStep("Adding a key for the nonexistent node %s to the policy", name)
	if _, err := c.writers.writeKey(t.Context(), name); err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) waitForKeyRemoval(t testing.TB, name string) {
	t.Helper()
	waitFor(t, "the key "+name+" to be removed", func() error {
		if keys := c.writers.keys(t); slices.Contains(keys, name) {
			return fmt.Errorf("got keys %v", keys)
		}
		return nil
	})
}

// waitForConfigApplied waits until the applied field of every agent in the SweepReport has the given value.
func (c *cluster) waitForConfigApplied(t testing.TB, description string, applied bool) {
	t.Helper()
	lastSync := time.Now()
	waitFor(t, description, func() error {
		if time.Since(lastSync) > 20*time.Second {
			// A kubelet may have synced the volume before it observed the new ConfigMap.
			c.syncConfigVolumes(t)
			lastSync = time.Now()
		}
		keys := c.reportedAgents(t)
		for _, m := range c.machines {
			entry, _ := keys[m.name()].(map[string]any)
			if entry["applied"] != applied {
				return fmt.Errorf("the status of %s is %v", m.name(), entry)
			}
		}
		return nil
	})
}

// Agents reject an invalid configuration and keep using the previous one. Switching to Report mode, which is the
// emergency stop, takes effect within 90 seconds.
func TestConfigReload(t *testing.T) {
	c := useCluster(t)
	c.editConfig(t, "mode: Enforce", "mode: Destroy")
	c.waitForConfigApplied(t, "all agents to reject the configuration", false)
	c.addStaleKey(t, "stale-1")
	c.waitForKeyRemoval(t, "stale-1")

	edited := c.editConfig(t, "mode: Destroy", "mode: Report")
	c.waitForConfigApplied(t, "all agents to apply the configuration", true)
	if elapsed := time.Since(edited); elapsed > 90*time.Second {
		t.Errorf("the mode changed after %s, want at most 90s", elapsed)
	}
	c.addStaleKey(t, "stale-2")
	c.waitForFinding(t, "stale-2", verdict.Remove, verdict.NodeNotFound)
	if keys := c.writers.keys(t); !slices.Contains(keys, "stale-2") {
		t.Errorf("the key was removed in Report mode; got keys %v", keys)
	}
	c.install(t)
	c.syncConfigVolumes(t)
	c.waitForKeyRemoval(t, "stale-2")
}
