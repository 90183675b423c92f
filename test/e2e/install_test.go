//go:build linux && e2e

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// values are the chart's. The times are shorter than anybody's, so that nobody has to wait for the defaults.
const values = `
image: {tag: dev, pullPolicy: Never}
config:
  mode: Enforce
  gracePeriod: 5s
  sweepInterval: 10s
  presets: [nri-plugins, nfd, kubernetes]
  nodeRecovery:
    taint: {after: 5s, confirm: Label}
    prune: {after: 15s, minReadyEtcdMembers: 0}
  kernel:
    mode: Enforce
    gracePeriod: 2s
    runtimeEndpoint: unix:///run/containerd/containerd.sock
    ipsets:
    - {name: again, namePattern: "^again$", types: ["hash:net"], scope: Cluster, writer: PerSandbox, onSandboxLoss: Scrub}
    - {name: once, namePattern: "^once$", types: ["hash:net"], scope: Cluster, writer: PerSandbox}
    bpfMaps:
    - name: endpoints
      pinPath: /sys/fs/bpf/endpoints
      expect: {type: Hash, keySize: 4}
      ipFields: [{offset: 0, size: 4}]
      scope: Node
      writer: PerSandbox
      onSandboxLoss: Scrub
`

// helm runs it for the one release, with values beside those above.
func (c *cluster) helm(t testing.TB, set ...string) {
	t.Helper()
	args := []string{"upgrade", "--install", "unstale", os.Getenv("UNSTALE_CHART"), "--namespace", "unstale"}
	for _, s := range set {
		args = append(args, "--set", s)
	}
	say("$ helm %s", strings.Join(args, " "))
	run(t, exec.Command("helm", append(args, "--create-namespace", "--values", c.values, "--kubeconfig",
		c.Kubeconfig)...))
}

// install installs the chart, or brings back what tests have changed.
func (c *cluster) install(t testing.TB) {
	t.Helper()
	if c.values == "" {
		c.values = filepath.Join(os.TempDir(), "values.yaml")
		if err := os.WriteFile(c.values, []byte(values), 0o600); err != nil {
			t.Fatal(err)
		}
		// Its agent is a pruner.
		c.kubectl(t, "label", "node", "node-1", "node-role.kubernetes.io/control-plane=")
	}
	if !c.installed {
		c.helm(t)
		c.installed = true
	}
}

// agents are the pods of the agents that are not being deleted, by their nodes' names.
func (c *cluster) agents(t testing.TB) map[string]*unstructured.Unstructured {
	t.Helper()
	list, err := c.Dynamic().Resource(apiserver.Pods).Namespace("unstale").List(t.Context(),
		metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=unstale"})
	if err != nil {
		t.Fatal(err)
	}
	pods := map[string]*unstructured.Unstructured{}
	for i := range list.Items {
		pod := &list.Items[i]
		if node, _, _ := unstructured.NestedString(pod.Object, "spec", "nodeName"); pod.GetDeletionTimestamp() == nil {
			pods[node] = pod
		}
	}
	return pods
}

// agentOf is the name of the machine's agent's pod; "" if it has none.
func (c *cluster) agentOf(t testing.TB, m *machine) string {
	t.Helper()
	if pod := c.agents(t)[m.name()]; pod != nil {
		return pod.GetName()
	}
	return ""
}

// report has the agents' own keys, by their nodes' names.
func (c *cluster) report(t testing.TB) map[string]any {
	t.Helper()
	keys, _, _ := unstructured.NestedMap(c.Get(t, v1alpha1.SweepReports, "", "unstale").Object, "status", "nodes")
	return keys
}

// awaitAgents waits until each node has an agent that is ready, of the chart's present version, and is in the
// SweepReport.
func (c *cluster) awaitAgents(t testing.TB) {
	t.Helper()
	await(t, "an agent is ready on each node, and in the SweepReport", func() error {
		pods, keys := c.agents(t), c.report(t)
		for _, m := range c.machines {
			pod, key := pods[m.name()], keys[m.name()]
			if pod == nil || condition(pod, "Ready")["status"] != "True" {
				return fmt.Errorf("the agent of %s is not ready", m.name())
			}
			var started any
			if containers, _, _ := unstructured.NestedSlice(pod.Object, "status",
				"containerStatuses"); len(containers) > 0 {
				started, _, _ = unstructured.NestedString(containers[0].(map[string]any), "state", "running",
					"startedAt")
			}
			if entry, _ := key.(map[string]any); entry["applied"] != true || !after(started, m.agentSince) {
				return fmt.Errorf("the entry of %s, whose agent runs since %v, is %v", m.name(), started, entry)
			}
		}
		if len(keys) != len(c.machines) {
			return fmt.Errorf("the keys are %v", keys)
		}
		return nil
	})
}

// waitForReadyReport runs the command that the chart's notes recommend.
func (c *cluster) waitForReadyReport(t testing.TB) {
	t.Helper()
	c.kubectl(t, "wait", "--for=condition=Ready", "sweepreport/unstale", "--timeout=5m")
}

// awaitNoAgent waits until the machine's agent has no key any more. Where it was killed, the cluster deletes its pod
// before, a minute after the Node.
func (c *cluster) awaitNoAgent(t testing.TB, m *machine) {
	t.Helper()
	await(t, "its agent's own key is gone", func() error {
		if key := c.report(t)[m.name()]; key != nil {
			return fmt.Errorf("it is %v", key)
		}
		return nil
	})
}

// awaitKeys waits until the foreign keys are those of these machines.
func (c *cluster) awaitKeys(t testing.TB, what string, of ...*machine) {
	t.Helper()
	var want []string
	for _, m := range of {
		want = append(want, m.name())
	}
	await(t, what, func() error {
		if got := c.writers.keys(t); !slices.Equal(got, want) {
			return fmt.Errorf("the policy has %v", got)
		}
		return nil
	})
}
