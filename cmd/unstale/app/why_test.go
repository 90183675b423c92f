package app

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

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
