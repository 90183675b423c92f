//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestNodeDeletion verifies that the agents remove a node's state after its Node is deleted, and not before. The test
// drains and deletes one Node while the machine keeps running. A second machine loses power, and the test deletes that
// Node later.
func TestNodeDeletion(t *testing.T) {
	c := useCluster(t)
	drained, dead := c.machines[1], c.machines[2]

	// One machine loses power. The other is drained, and its Node is deleted.
	dead.powerOff(t)
	c.kubectl(t, "drain", drained.name(), "--ignore-daemonsets", "--delete-emptydir-data", "--force")
	c.writers.allowRemoval(t, drained)
	c.kubectl(t, "delete", "node", drained.name())

	// The dead machine's Node still exists, so the node's state must remain. Check the agent's key in the SweepReport
	// here. The call of allowRemoval below checks the policy key and the objects.
	dead.waitForUnknown(t)
	if c.reportedAgents(t)[dead.name()] == nil {
		t.Error("the agent's key was removed before its Node was deleted")
	}

	// Once that Node is also deleted, the state of both nodes must be removed.
	c.writers.allowRemoval(t, dead)
	c.kubectl(t, "delete", "node", dead.name())
	// The pod garbage collector would do this after a minute. The test waits for it only on the drained machine.
	c.kubectl(t, "delete", "pods", "--namespace", "unstale", "--field-selector=spec.nodeName="+dead.name(), "--force")
	for _, m := range []*machine{dead, drained} {
		c.writers.waitForCleanup(t, m)
		c.waitForAgentKeyRemoval(t, m)
	}

	// The next test boots the machine again, which registers a new Node.
	drained.powerOff(t)
}

// TestNodeRecovery verifies that a Node whose kubelet has stopped is neither tainted nor deleted while its agent is running,
// and that an Event explains why. After the machine loses power, the Node must be tainted and then deleted.
func TestNodeRecovery(t *testing.T) {
	c := useCluster(t)
	m := c.machines[2]
	// The label opts the Node in to recovery, in which unstale taints and then deletes a failed Node.
	c.kubectl(t, "label", "node", m.name(), config.RemovableLabel+"=true")

	// Only the kubelet stops. The running agent shows that the machine is alive, so nothing may happen to the Node.
	m.stopKubelet(t)
	waitFor(t, "an AgentRunning Event on the Node", func() error {
		return c.checkNodeEvent(t, m.name(), "AgentRunning")
	})
	logStep("Waiting past the taint and prune thresholds")
	sleep(t, 90*time.Second) // the Helm values taint after 5 s and delete after 15 s
	if taints := c.unstaleTaints(t, m.name()); len(taints) > 0 {
		t.Errorf("the Node was tainted although its agent is running: %v", taints)
	}

	// Now the whole machine stops, including the agent. The Node will be deleted, so its state may be removed from here on.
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

// checkNodeEvent returns an error unless the Node has an Event with the given reason. It logs the message of that Event.
func (c *cluster) checkNodeEvent(t testing.TB, node, reason string) error {
	t.Helper()
	// Nodes are cluster-scoped, so their Events are in the default namespace.
	client := c.Dynamic().Resource(corev1.SchemeGroupVersion.WithResource("events")).Namespace("default")
	events, err := client.List(t.Context(), metav1.ListOptions{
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

// unstaleTaints returns the set of keys of the taints that unstale added to the Node. They have the value "unstale".
func (c *cluster) unstaleTaints(t testing.TB, name string) map[string]bool {
	t.Helper()
	node := c.Get(t, apiserver.Nodes, "", name)
	taints, _, _ := unstructured.NestedSlice(node.Object, "spec", "taints")

	keys := map[string]bool{}
	for _, item := range taints {
		taint := item.(map[string]any)
		if taint["value"] == "unstale" {
			keys[taint["key"].(string)] = true
		}
	}
	return keys
}
