package noderecovery

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// parseNodeView converts the JSON of a Node.
func parseNodeView(text string) (NodeView, error) {
	var node corev1.Node
	if err := json.Unmarshal([]byte(text), &node); err != nil {
		return NodeView{}, err
	}
	return newNodeView(&node)
}

// FuzzNodeView verifies that every successfully parsed Node has a name, UID and resourceVersion. The decision for the
// Node must satisfy the safety invariants. Counting the Node must not panic.
func FuzzNodeView(f *testing.F) {
	const removableNode = `{"kind": "Node",
		"metadata": {"name": "a", "uid": "u", "resourceVersion": "1", "labels": {"unstale.dev/removable": "true"}},
		"spec": {"providerID": "x://a",
			"taints": [{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}]},
		"status": {"conditions": [{"type": "Ready", "status": "Unknown", "lastTransitionTime": "2026-07-01T11:00:00Z"}]}}`
	// The seeds are a failed Node, a recovered one, a terminating etcd member, and two with fields of the wrong type.
	f.Add(removableNode)
	f.Add(strings.ReplaceAll(removableNode, "Unknown", "True"))
	f.Add(`{"metadata": {"name": "a", "uid": "u", "resourceVersion": "1",
		"deletionTimestamp": "2026-07-01T11:00:00Z", "labels": {"node-role.kubernetes.io/etcd": ""}}}`)
	f.Add(`{"metadata": {"name": "a", "uid": "u", "resourceVersion": "1"},
		"status": {"conditions": [{"type": "Ready", "status": 1}]}}`)
	f.Add(`{"metadata": null, "spec": [], "status": ""}`)
	f.Fuzz(func(t *testing.T, text string) {
		n, err := parseNodeView(text)
		if err != nil {
			return
		}
		if n.Name == "" || n.UID == "" || n.ResourceVersion == "" {
			t.Fatalf("accepted a Node without a name, UID or resourceVersion: %+v", n)
		}

		// Let everything except the Node allow both the taint and the deletion.
		e := prunableEvidence()
		e.Node = n
		e.Policy.TaintAfter = time.Minute
		e.Infrastructure = InfrastructureDeleted
		d := Decide(e)
		if violation := violatedInvariant(e, d); violation != "" {
			t.Errorf("%s %s, but %s", d.Verdict, d.Reason, violation)
		}

		// Counting the Node must not panic.
		counts := countNodes([]NodeView{n})
		counts.forNode(&n)
	})
}
