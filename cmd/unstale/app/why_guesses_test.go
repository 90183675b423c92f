package app

import (
	"fmt"
	"testing"
)

// TestWhySuggestsOnlySweepsThatSucceed verifies that a guess gets a generated target exactly if a sweep would remove its object.
func TestWhySuggestsOnlySweepsThatSucceed(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	for _, node := range f.nodes {
		f.applyWidget(crd, "of-"+node, "spec: {nodeName: "+node+"}")
	}
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {field: spec.nodeName}"))
	withTarget := f.config
	f.configure("")

	const owner = "ownerReferences: [{apiVersion: %s, kind: %s, name: %s, uid: u}]"
	cases := []struct{ node, metadata, manualStep string }{
		{"lost-1", fmt.Sprintf(owner, "v1", "Node", "lost-1"), ""},
		{"lost-2", fmt.Sprintf(owner, "apps/v1", "DaemonSet", "a"), ""},
		{"lost-3", fmt.Sprintf(owner, "longhorn.io/v1beta2", "Node", "lost-3"), "as its product documents"},
		{"lost-4", fmt.Sprintf(owner, "apps.example.com/v1", "DaemonSet", "a"), "as its product documents"},
		{"lost-5", fmt.Sprintf(owner, "v1", "Node", "lost-1"), "as its product documents"},
		{"lost-6", "labels: {app.kubernetes.io/managed-by: Helm}", "from the chart"},
	}
	for _, tc := range cases {
		f.applyWidgetWithMetadata(crd, "of-"+tc.node, tc.metadata, "spec: {nodeName: "+tc.node+"}")
		if why := f.run("why", tc.node, "-n", f.namespace); tc.manualStep == "" {
			why.expect(t, exitOK, "unstale init")
		} else {
			why.expect(t, exitOK, tc.manualStep).expectAbsent(t, "unstale init", "kubectl")
		}
	}

	f.config = withTarget
	f.sweep().expect(t, exitOK)
	for _, tc := range cases {
		if kept := f.server.Exists(t, crd.GVR(), f.namespace, "of-"+tc.node); kept != (tc.manualStep != "") {
			t.Errorf("why and the sweep disagree about the object with %s", tc.metadata)
		}
	}
}
