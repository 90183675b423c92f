//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The state of a node is removed after its Node is deleted and its agent has stopped. One node is drained and deleted
// while its machine keeps running. The other loses power, and its state is kept until its Node is deleted.
func TestNodeDeletion(t *testing.T) {
	c := useCluster(t)
	drained, dead := c.machines[1], c.machines[2]
	dead.powerOff(t)
	c.kubectl(t, "drain", drained.name(), "--ignore-daemonsets", "--delete-emptydir-data", "--force")
	c.writers.allowRemoval(t, drained)
	c.kubectl(t, "delete", "node", drained.name())
	dead.waitForUnknown(t)
	if c.reportedAgents(t)[dead.name()] == nil {
		t.Error("the agent's key was removed before its Node was deleted")
	}
	c.writers.allowRemoval(t, dead)
	c.kubectl(t, "delete", "node", dead.name())
	for _, m := range []*machine{dead, drained} {
		c.writers.waitForCleanup(t, m)
		c.waitForAgentKeyRemoval(t, m)
	}
	drained.powerOff(t)
}

// A Node whose kubelet has stopped is neither tainted nor deleted while its agent is running, and an Event explains
// why. After the machine loses power, the Node is tainted and then deleted.
func TestNodeRecovery(t *testing.T) {
	c := useCluster(t)
	m := c.machines[2]
	c.kubectl(t, "label", "node", m.name(), config.RemovableLabel+"=true")
	m.stopKubelet(t)
	waitFor(t, "an AgentRunning Event on the Node", func() error {
		return c.findEvent(t, m.name(), "AgentRunning")
	})
	logStep("Waiting past the taint and prune thresholds")
	sleep(t, 90*time.Second)
	if taints := c.unstaleTaints(t, m.name()); len(taints) > 0 {
		t.Errorf("the Node was tainted although its agent is running: %v", taints)
	}
	c.writers.allowRemoval(t, m)
	m.powerOff(t)
	waitFor(t, "the out-of-service taint", func() error {
		if !c.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("the Node was deleted before the taint was observed")
		}
		if taints := c.unstaleTaints(t, m.name()); !taints["node.kubernetes.io/out-of-service"] {
			return fmt.Errorf("got taints %v", taints)
		}
		return nil
	})
	waitFor(t, "the Node to be deleted", func() error {
		if c.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("the Node still exists")
		}
		return nil
	})
	c.writers.waitForCleanup(t, m)
}

// findEvent returns an error unless the Node has an Event with the given reason.
func (c *cluster) findEvent(t testing.TB, node, reason string) error {
	t.Helper()
	events, err := c.Dynamic().Resource(schema.GroupVersionResource{Version: "v1", Resource: "events"}).Namespace(
		"default").List(t.Context(), metav1.ListOptions{
		FieldSelector: "involvedObject.kind=Node,involvedObject.name=" + node,
	})
	if err != nil {
		t.Fatal(err)
	}
	var reasons []any
	for _, e := range events.Items {
		if e.Object["reason"] == reason {
			logStep("    %v", e.Object["message"])
			return nil
		}
		reasons = append(reasons, e.Object["reason"])
	}
	return fmt.Errorf("got Events with the reasons %v", reasons)
}

// unstaleTaints returns the keys of the taints that unstale added to the Node.
func (c *cluster) unstaleTaints(t testing.TB, node string) map[string]bool {
	t.Helper()
	taints, _, _ := unstructured.NestedSlice(c.Get(t, apiserver.Nodes, "", node).Object, "spec", "taints")
	keys := map[string]bool{}
	for _, taint := range taints {
		if taint := taint.(map[string]any); taint["value"] == "unstale" {
			keys[taint["key"].(string)] = true
		}
	}
	return keys
}
