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

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// values holds the Helm values. The durations are much shorter than the defaults, to keep the tests fast.
const values = `
image: {tag: dev, pullPolicy: Never}
config:
  enforce: ['*', nodeRecovery]
  gracePeriod: 5s
  sweepInterval: 10s
  presets: [nri-plugins, nfd, kubernetes]
  nodeRecovery:
    confirm: Label
    taint: {after: 5s}
    prune: {after: 15s, minReadyEtcdMembers: 0}
  kernel:
    gracePeriod: 2s
    runtimeEndpoint: unix:///run/containerd/containerd.sock
    ipsets:
    - {name: members, namePattern: "^members$", types: ["hash:net"], scope: Cluster, writer: PerSandbox}
    bpfMaps:
    - name: endpoints
      pinPath: /sys/fs/bpf/endpoints
      expect: {type: Hash, keySize: 4}
      ipFields: [{offset: 0, size: 4}]
      scope: Node
      writer: PerSandbox
`

// helmUpgrade installs or upgrades the release with the values file and the given --set overrides.
func (c *cluster) helmUpgrade(t testing.TB, set ...string) {
	t.Helper()
	args := []string{"upgrade", "--install", "unstale", os.Getenv("UNSTALE_CHART"), "--namespace", "unstale"}
	for _, s := range set {
		args = append(args, "--set", s)
	}
	logStep("$ helm %s", strings.Join(args, " "))

	// These flags are the same for every call, and are left out of the log. Helm must overwrite the changes of editConfig.
	args = append(args, "--force-conflicts", "--create-namespace", "--values", c.values, "--kubeconfig", c.Kubeconfig)
	runCommand(t, exec.Command("helm", args...))
}

// install installs the chart, or upgrades the release if a test has modified it. The first call also writes the values file
// and labels node-1 as a control plane node.
func (c *cluster) install(t testing.TB) {
	t.Helper()
	isFirstInstall := c.values == ""
	if isFirstInstall {
		c.values = filepath.Join(os.TempDir(), "values.yaml")
		if err := os.WriteFile(c.values, []byte(values), 0o600); err != nil {
			t.Fatal(err)
		}
		// Agents on control plane nodes run as pruners, which may taint and delete failed Nodes.
		c.kubectl(t, "label", "node", "node-1", "node-role.kubernetes.io/control-plane=")
	}
	if !c.installed {
		c.helmUpgrade(t)
		c.installed = true
	}
}

// agentPods returns the agent pods that are not terminating, by node name.
func (c *cluster) agentPods(t testing.TB) map[string]*unstructured.Unstructured {
	t.Helper()
	client := c.Dynamic().Resource(apiserver.Pods).Namespace("unstale")
	list, err := client.List(t.Context(), metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=unstale"})
	if err != nil {
		t.Fatal(err)
	}

	pods := map[string]*unstructured.Unstructured{}
	for i := range list.Items {
		pod := &list.Items[i]
		if pod.GetDeletionTimestamp() != nil {
			continue
		}
		node, _, _ := unstructured.NestedString(pod.Object, "spec", "nodeName")
		pods[node] = pod
	}
	return pods
}

// reportedAgents returns the status of each agent that the SweepReport lists, by node name.
func (c *cluster) reportedAgents(t testing.TB) map[string]any {
	t.Helper()
	report := c.Get(t, v1alpha1.SweepReports, "", "unstale")
	agents, _, _ := unstructured.NestedMap(report.Object, "status", "nodes")
	return agents
}

// waitForAgents waits until each machine has a ready agent that has applied its configuration, and the SweepReport lists
// exactly those agents. An agent that started before the machine's agentSince does not count, because it is being replaced.
func (c *cluster) waitForAgents(t testing.TB) {
	t.Helper()
	waitFor(t, "a ready agent on each node", func() error {
		pods := c.agentPods(t)
		agents := c.reportedAgents(t)
		for _, m := range c.machines {
			pod := pods[m.name()]
			if pod == nil || !isReady(pod) {
				return fmt.Errorf("the agent of %s is not ready", m.name())
			}
			startedAt := containerStartTime(pod)
			agent, _ := agents[m.name()].(map[string]any)
			if agent["applied"] != configApplied || !isAtOrAfter(startedAt, m.agentSince) {
				return fmt.Errorf("the agent of %s started at %v and has the status %v", m.name(), startedAt, agent)
			}
		}
		if len(agents) != len(c.machines) {
			return fmt.Errorf("the SweepReport lists unexpected agents: %v", agents)
		}
		return nil
	})
}

// containerStartTime returns the RFC 3339 time at which the pod's first container started, or "" if it is not running.
func containerStartTime(pod *unstructured.Unstructured) string {
	statuses, _, _ := unstructured.NestedSlice(pod.Object, "status", "containerStatuses")
	if len(statuses) == 0 {
		return ""
	}
	startedAt, _, _ := unstructured.NestedString(statuses[0].(map[string]any), "state", "running", "startedAt")
	return startedAt
}

// waitForReadyReport waits until the SweepReport is Ready, using the command that the chart's notes recommend.
func (c *cluster) waitForReadyReport(t testing.TB) {
	t.Helper()
	c.kubectl(t, "wait", "--for=condition=Ready", "sweepreport/unstale", "--timeout=5m")
}

// waitForAgentKeyRemoval waits until the SweepReport no longer lists the machine's agent. For a killed agent, that
// happens after the pod garbage collector has deleted its pod, about a minute after the Node.
func (c *cluster) waitForAgentKeyRemoval(t testing.TB, m *machine) {
	t.Helper()
	waitFor(t, "the SweepReport to drop the agent of "+m.name(), func() error {
		if key := c.reportedAgents(t)[m.name()]; key != nil {
			return fmt.Errorf("the agent still has the status %v", key)
		}
		return nil
	})
}

// waitForKeys waits until the shared policy has keys for exactly the given machines, which must be sorted by name.
func (c *cluster) waitForKeys(t testing.TB, description string, machines ...*machine) {
	t.Helper()
	var want []string
	for _, m := range machines {
		want = append(want, m.name())
	}
	waitFor(t, description, func() error {
		if got := c.writers.keys(t); !slices.Equal(got, want) {
			return fmt.Errorf("got keys %v", got)
		}
		return nil
	})
}
