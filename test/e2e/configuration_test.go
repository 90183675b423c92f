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
)

// edit changes the agents' configuration in its ConfigMap, as kubectl edit does, and returns when that was.
func (c *cluster) edit(t testing.TB, old, new string) time.Time {
	t.Helper()
	c.installed = false // the next test wants the chart's
	say("The ConfigMap is edited: %q becomes %q", old, new)
	configMaps := c.Dynamic().Resource(schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}).Namespace(
		"unstale")
	config, err := configMaps.Get(t.Context(), "unstale", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	text, _, _ := unstructured.NestedString(config.Object, "data", "unstale.yaml")
	edited := strings.Replace(text, "\n"+old+"\n", "\n"+new+"\n", 1)
	if edited == text {
		t.Fatalf("there is no %q in %s", old, text)
	}
	if err := unstructured.SetNestedField(config.Object, edited, "data", "unstale.yaml"); err != nil {
		t.Fatal(err)
	}
	at := time.Now()
	if _, err := configMaps.Update(t.Context(), config, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	c.nudge(t)
	return at
}

// nudge has the kubelets bring the agents their files at once, as docs/tasks/maintain.md has it. By themselves they do so
// every 60 to 90 s.
func (c *cluster) nudge(t testing.TB) {
	t.Helper()
	c.kubectl(t, "annotate", "pods", "--namespace", "unstale", "--all", "--overwrite",
		fmt.Sprintf("changed=%d", time.Now().UnixNano()))
}

// stray writes the key of a node that never was.
func (c *cluster) stray(t testing.TB, name string) {
	t.Helper()
	say("The key of %s, which never was, appears in the policy", name)
	if _, err := c.writers.write(t.Context(), name); err != nil {
		t.Fatal(err)
	}
}

func (c *cluster) awaitStrayGone(t testing.TB, name string) {
	t.Helper()
	await(t, name+"'s key is gone", func() error {
		if keys := c.writers.keys(t); slices.Contains(keys, name) {
			return fmt.Errorf("there are %v", keys)
		}
		return nil
	})
}

// awaitEach waits until the SweepReport says of each agent whether the configuration, as it is now, is in use.
func (c *cluster) awaitEach(t testing.TB, what string, applied bool) {
	t.Helper()
	nudged := time.Now()
	await(t, what, func() error {
		if time.Since(nudged) > 20*time.Second {
			// a kubelet that had not yet heard of the ConfigMap brought the old one
			c.nudge(t)
			nudged = time.Now()
		}
		keys := c.report(t)
		for _, m := range c.machines {
			entry, _ := keys[m.name()].(map[string]any)
			if entry["applied"] != applied {
				return fmt.Errorf("%s: %v", m.name(), entry)
			}
		}
		return nil
	})
}

// A bad configuration changes nothing: all agents go on with the old one, and say so. mode: Report, the emergency stop,
// is obeyed within 90 s.
func TestEditedConfigMap(t *testing.T) {
	c := scene(t)
	c.edit(t, "mode: Enforce", "mode: Destroy")
	c.awaitEach(t, "all agents say that it is wrong", false)
	c.stray(t, "stray-1")
	c.awaitStrayGone(t, "stray-1")

	edited := c.edit(t, "mode: Destroy", "mode: Report")
	c.awaitEach(t, "all agents obey", true)
	if took := time.Since(edited); took > 90*time.Second {
		t.Errorf("that took %s", took)
	}
	c.stray(t, "stray-2")
	c.awaitSaid(t, "the agents only say that it would go", "stray-2", "Remove", "NodeNotFound")
	if keys := c.writers.keys(t); !slices.Contains(keys, "stray-2") {
		t.Errorf("it is gone: %v", keys)
	}
	c.install(t)
	c.nudge(t)
	c.awaitStrayGone(t, "stray-2")
}
