package app

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestWhyReadsSweepReport verifies that why says what a current SweepReport lists about the node, and how old that is.
func TestWhyReadsSweepReport(t *testing.T) {
	f := newFixture(t)
	why := func() result { return f.run("why", "gone-a", "-n", f.namespace) }
	target := func(staleNames ...string) v1alpha1.TargetStatus {
		result := v1alpha1.Result{Mode: v1alpha1.Enforce, State: v1alpha1.TooManyStale, StaleNames: staleNames}
		result.LastSweepTime.Time = time.Now().Add(-5 * time.Hour)
		return v1alpha1.TargetStatus{Name: "nri", Result: result}
	}

	f.setReport(f.nodes[0], 0)
	why().expect(t, exitOK, "nri: not a target of these agents").expectAbsent(t, "saw the deletion")

	f.setReport(f.nodes[0], 0, target("gone-a"))
	f.setDeletedNodes(7*time.Hour, "gone-a")
	why().expect(t, exitOK, "nri: listed as stale (Enforce, TooManyStale, last sweep 5h", "saw the deletion 7h")

	// A full list is conclusive only up to its last name.
	for prefix, want := range map[string]string{"a": "nri: unknown, because", "z": "nri: not listed as stale"} {
		var names []string
		for i := range v1alpha1.MaxStaleNames {
			names = append(names, fmt.Sprintf("%s-%02d", prefix, i))
		}
		f.setReport(f.nodes[0], 0, target(names...))
		why().expect(t, exitOK, want)
	}

	f.setReport(f.nodes[0], time.Hour, target("gone-a"))
	why().expect(t, exitOK, "No SweepReport of running agents", "last heartbeat 1h").expectAbsent(t, "listed as")
}

// TestWhyFindsEveryReference verifies that why lists each field that mentions a deleted node, in built-in and custom
// resources, and ignores longer names that contain the node's name.
func TestWhyFindsEveryReference(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("deleted")
	f.server.CreateNodes(t, node+"-gpu")
	crd := f.installWidgets()
	f.addKeys(node)

	// Create the same objects for the deleted node and for three similar names, one of which is an existing Node.
	for _, name := range []string{node, node + "0", "x" + node, node + "-gpu"} {
		f.server.Apply(t, f.namespace, strings.NewReplacer("NODE", name, "GROUP", crd.Group).Replace(`
apiVersion: GROUP/v1
kind: Widget
metadata: {name: state-NODE, labels: {node: NODE}, annotations: {example.com/NODE: x}, finalizers: [example.com/NODE-done]}
spec: {url: "https://NODE:10250"}
status: {nodes: {NODE: {name: NODE}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NODE}
spec:
  selector: {matchLabels: {app: a}}
  template: {metadata: {labels: {app: a}}, spec: {nodeName: NODE, containers: [{name: a, image: a}]}}
`))
	}

	var why printer.Why
	f.run("why", node, "-o", "json").expect(t, exitOK).decode(t, &why)
	var got []string
	for _, m := range why.Nodes[0].Mentions {
		got = append(got, m.String()+": "+strings.Join(m.Fields, " "))
	}
	framework.Equal(t, len(why.Nodes[0].Items), 1) // the fixture's policy, to which addKeys added the node
	references := f.normalize(strings.ReplaceAll(strings.Join(got, "\n"), node, "NODE"))
	framework.Equal(t, references, `Deployment NAMESPACE/NODE: metadata.name
Widget NAMESPACE/state-NODE: metadata.annotations[example.com/NODE] metadata.finalizers[0] metadata.labels.node metadata.name spec.url status.nodes[NODE]`)
}
