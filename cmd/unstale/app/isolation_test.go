package app

import (
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestFixtureHidesOtherTests uses a second fixture to stand for a parallel test, so that a gap in the isolation fails every
// time, and not only when two tests happen to overlap.
func TestFixtureHidesOtherTests(t *testing.T) {
	f := newFixture(t)
	other := newFixtureOn(t, f.server)
	client := dynamic.NewForConfigOrDie(f.proxy.Config())

	// The other test's agents enforce a target of the same name. Only that test's proxy, which has no limits, shows them.
	file := f.sweepToFile()
	other.setReport(other.nodes[0], 0, v1alpha1.TargetStatus{Name: "nri", Result: v1alpha1.Result{Mode: status.Enforce}})
	other.setReady()
	runCLI(t, "undo", file, "--dry-run", "--config", f.config, "--kubeconfig", other.kubeconfig).expect(t, exitOK, "running agents enforce nri")
	f.run("undo", file, "--dry-run").expect(t, exitOK, "3 to restore").expectAbsent(t, "Warning")

	other.applyStorage()
	list := func(resource schema.GroupVersionResource) *unstructured.UnstructuredList {
		objects, err := client.Resource(resource).List(t.Context(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return objects
	}
	for _, resource := range []schema.GroupVersionResource{
		apiserver.Pods, volumeAttachments, status.PersistentVolumes.GroupVersionResource, status.PersistentVolumeClaims.GroupVersionResource,
	} {
		if n := len(list(resource).Items); n > 0 {
			t.Errorf("got %d %s, want none", n, resource.Resource)
		}
	}
	nodes := list(apiserver.Nodes)
	if len(nodes.Items) != len(f.nodes) {
		t.Errorf("got %d Nodes, want only %v", len(nodes.Items), f.nodes)
	}

	// A sweep that saw the other Nodes disappear could start a hold. The watch replays the events since the list.
	f.server.DeleteNode(t, other.nodes[0])
	f.server.DeleteNode(t, f.nodes[0])
	watch, err := client.Resource(apiserver.Nodes).Watch(t.Context(), metav1.ListOptions{ResourceVersion: nodes.GetResourceVersion()})
	if err != nil {
		t.Fatal(err)
	}
	defer watch.Stop()
	first := <-watch.ResultChan()
	if node, ok := first.Object.(*unstructured.Unstructured); !ok || node.GetName() != f.nodes[0] {
		t.Errorf("got the event %s of %v, want the deletion of %s", first.Type, first.Object, f.nodes[0])
	}
}
