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

// Two nodes go, and all they left goes once nothing of them lives. One is drained and deleted while its machine runs
// on. Of the other the kubelet, containerd and the agent end at once: what it left goes after its Node does, and not
// before.
func TestGoneNodes(t *testing.T) {
	c := scene(t)
	drained, dead := c.machines[1], c.machines[2]
	dead.powerOff(t)
	c.kubectl(t, "drain", drained.name(), "--ignore-daemonsets", "--delete-emptydir-data", "--force")
	c.writers.leave(t, drained)
	c.kubectl(t, "delete", "node", drained.name())
	dead.awaitUnknown(t)
	if c.report(t)[dead.name()] == nil {
		t.Error("its agent's own key is gone already")
	}
	c.writers.leave(t, dead)
	c.kubectl(t, "delete", "node", dead.name())
	for _, m := range []*machine{dead, drained} {
		c.writers.awaitGone(t, m)
		c.awaitNoAgent(t, m)
	}
	drained.powerOff(t)
}

// A Node goes Unknown because its kubelet stopped. Its agent lives, so it is neither tainted nor deleted, and the
// operator is told why. Then the machine dies, and both are done, as configured.
func TestUnknownNode(t *testing.T) {
	c := scene(t)
	m := c.machines[2]
	c.kubectl(t, "label", "node", m.name(), config.RemovableLabel+"=true")
	m.stopKubelet(t)
	await(t, "an event on its Node says that its agent answers", func() error {
		return c.event(t, m.name(), "AgentRunning")
	})
	say("It stays so for longer than a dead machine would")
	pause(t, 90*time.Second)
	if taints := c.taints(t, m.name()); len(taints) > 0 {
		t.Errorf("it has the taints %v", taints)
	}
	c.writers.leave(t, m)
	m.powerOff(t)
	await(t, "it is tainted as out of service", func() error {
		if !c.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("it is deleted already")
		}
		if taints := c.taints(t, m.name()); !taints["node.kubernetes.io/out-of-service"] {
			return fmt.Errorf("it has %v", taints)
		}
		return nil
	})
	await(t, "its Node is deleted", func() error {
		if c.Exists(t, apiserver.Nodes, "", m.name()) {
			return errors.New("it is there")
		}
		return nil
	})
	c.writers.awaitGone(t, m)
}

// event reports whether there is an event about the Node with that reason.
func (c *cluster) event(t testing.TB, node, reason string) error {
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
			say("    %v", e.Object["message"])
			return nil
		}
		reasons = append(reasons, e.Object["reason"])
	}
	return fmt.Errorf("the reasons are %v", reasons)
}

// taints are the keys of unstale's taints of the Node.
func (c *cluster) taints(t testing.TB, node string) map[string]bool {
	t.Helper()
	taints, _, _ := unstructured.NestedSlice(c.Get(t, apiserver.Nodes, "", node).Object, "spec", "taints")
	ours := map[string]bool{}
	for _, taint := range taints {
		if taint := taint.(map[string]any); taint["value"] == "unstale" {
			ours[taint["key"].(string)] = true
		}
	}
	return ours
}
