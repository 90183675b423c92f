package app

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestWhyFindsEveryReference verifies that why lists each field that mentions a deleted node, in built-in and custom
// resources, and ignores longer names that contain the node's name.
func TestWhyFindsEveryReference(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("deleted")
	f.createNodes(node + "-gpu")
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

// TestWhyNamesTheManualStep covers the guesses that no generated target can remove.
func TestWhyNamesTheManualStep(t *testing.T) {
	for name, tc := range map[string]struct {
		noStatus, terminating bool
		metadata, fields      string // of the Widget "main"
		other                 string // the fields of a second Widget
		want, wantCommand     string
		pointsToTargets       bool
	}{
		"no status subresource": {
			noStatus: true, fields: "status: {nodeStatuses: {NODE: 1, gone-1: 1}}",
			want: "Remove gone-1 from status.nodeStatuses of Widget NAMESPACE/main", wantCommand: "edit widgets.GROUP/main --namespace=NAMESPACE",
		},
		"also in a finished object": {
			fields: "status: {nodes: [NODE, gone-1]}", other: "status: {phase: Succeeded, nodes: [NODE, gone-1]}", pointsToTargets: true,
			want: "of Widget NAMESPACE/main by hand", wantCommand: "edit widgets.GROUP/main --namespace=NAMESPACE --subresource=status",
		},
		"also in an object with only deleted nodes": {
			fields: "status: {nodes: {NODE: 1, gone-1: 1}}", other: "status: {nodes: {gone-1: 1, gone-2: 1}}", pointsToTargets: true,
			want: "are this cluster's", wantCommand: "edit widgets.GROUP/main --namespace=NAMESPACE --subresource=status",
		},
		"object next to a finished one": {
			fields: "spec: {nodeName: gone-1}", other: "spec: {nodeName: gone-1}\nstatus: {phase: Succeeded}",
			want: "Delete Widget NAMESPACE/main by hand", wantCommand: "delete widgets.GROUP/main --namespace=NAMESPACE",
		},
		"last finalizer": {
			metadata: "finalizers: [example.com/on-gone-1]", terminating: true,
			want: "example.com/on-gone-1 holds Widget NAMESPACE/main", wantCommand: `patch widgets.GROUP/main --namespace=NAMESPACE --type=json --patch ` +
				`'[{"op":"test","path":"/metadata/finalizers/0","value":"example.com/on-gone-1"},{"op":"remove","path":"/metadata/finalizers/0"}]'`,
		},
		"object with a finalizer": {metadata: "finalizers: [example.com/f]", fields: "spec: {nodeName: gone-1}", want: "Remove Widget NAMESPACE/main as"},
		"machine": {
			fields: "status: {providerID: a, nodeName: gone-1}", other: "status: {providerID: b, nodeName: NODE}",
			want: "Check the machine of Widget NAMESPACE/main",
		},
		"only a finished object": {
			fields: "status: {phase: Succeeded, nodes: [NODE, gone-1]}",
			want:   "If one is wrong", wantCommand: "edit widgets.GROUP/main --namespace=NAMESPACE --subresource=status",
		},
		"only a field of the spec": {fields: "spec: {disk: gone-1}", want: "If one is wrong"},
		"record of another cluster's node": {
			fields: "spec: {clusterName: shop}\nstatus: {nodeName: gone-1}", other: "status: {nodeName: NODE}", want: "about another cluster",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com", NoStatus: tc.noStatus}
			f.server.Install(t, crd.YAML())
			f.applyWidgetWithMetadata(crd, "main", tc.metadata, strings.ReplaceAll(tc.fields, "NODE", f.nodes[0]))
			f.applyWidget(crd, "other", strings.ReplaceAll(tc.other, "NODE", f.nodes[0]))
			if tc.terminating {
				f.startDeletion(crd.GVR(), "main")
			}

			var texts, commands []string
			var why printer.Why
			f.run("why", "gone-1", "-n", f.namespace, "-o", "json").expect(t, exitOK, "Only you can tell").decode(t, &why)
			for _, advice := range why.Advice {
				texts, commands = append(texts, advice.Text), append(commands, advice.Commands...)
			}
			result{stdout: f.normalize(strings.Join(texts, "\n"))}.expect(t, exitOK, tc.want)
			framework.Equal(t, strings.Contains(strings.Join(texts, "\n"), "#add-a-target"), tc.pointsToTargets)
			if tc.wantCommand != "" {
				tc.wantCommand = "kubectl " + tc.wantCommand + " --kubeconfig=FILE --context=test"
			}
			framework.Equal(t, f.normalize(strings.Join(commands, "\n")), tc.wantCommand)
		})
	}
}

// TestWhyForReturnedNode registers a Node after its pod has started. The addresses give no evidence, so the scan shows nothing.
func TestWhyForReturnedNode(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	node := apiserver.Unique("returned")
	f.applyLabeled("v1", "Pod", "web", "", "spec: {nodeName: "+node+`, containers: [{name: c, image: none}]},
		status: {phase: Running, startTime: "2020-01-01T00:00:00Z"}`)
	podCreated := time.Now()
	apiserver.Eventually(t, "the next second, which is the precision of timestamps", func() error {
		if time.Now().Unix() == podCreated.Unix() {
			return errors.New("it has not begun")
		}
		return nil
	})
	f.createNodes(node)

	f.run("why", node, "-n", f.namespace).expect(t, exitOK, "younger than Pod "+f.namespace+"/web", verdict.ReturnedNodeURL)
	f.run("why", f.nodes[0], "-n", f.namespace).expect(t, exitOK).expectAbsent(t, verdict.ReturnedNodeURL)
	f.run("--exit-code", "-o", "wide", "-n", f.namespace).expect(t, exitOK).expectAbsent(t, node)
}
