package app

import (
	"regexp"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework"
)

// TestScanLeadsToFinalizers covers a finalizer with a node's IP, and the record of another cluster's node that waits for a
// controller that is gone.
func TestScanLeadsToFinalizers(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	crd := f.installOwnWidgets()
	const shop = "spec: {clusterName: shop}\nstatus: {nodeName: "
	f.applyWidget(crd, "local", "status: {nodeName: "+f.nodes[0]+"}")
	f.applyWidgetWithMetadata(crd, "running", "finalizers: [example.com/record]", shop+"shop-1}")
	f.applyWidgetWithMetadata(crd, "removed", "finalizers: [example.com/user-node]", shop+"shop-4}")
	f.applyWidgetWithMetadata(crd, "lost", "finalizers: [example.com/drain]", "status: {nodeName: lost-1}")
	f.applyWidgetWithMetadata(crd, "tunnel", "finalizers: [route.10.0.0.7.example.com]", "")
	f.applyWidgetWithMetadata(crd, "reviewed", "finalizers: [example.com/f], annotations: {unstale.dev/keep: 'true'}", "")
	for _, name := range []string{"removed", "tunnel", "reviewed"} {
		f.startDeletion(crd.GVR(), name)
	}
	server := "--server=" + f.proxy.BackdateDeletions(t, crd.Name())
	later := func(args ...string) result {
		return f.run(append(args, server, "-n", f.namespace, "--exclude=topologyawarepolicies")...).expect(t, exitOK)
	}
	runPatch := func(name string, r result) {
		t.Helper()
		command := regexp.MustCompile(`kubectl patch ` + crd.Name() + `/` + name + ` --namespace=` + f.namespace + ` --type=json --patch '(.*)'`)
		match := command.FindStringSubmatch(r.stdout)
		if match == nil {
			t.Fatalf("no command for %s:\n%s", name, r.stdout)
		}
		widgets := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace)
		if _, err := widgets.Patch(t.Context(), name, types.JSONPatchType, []byte(match[1]), metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	f.run("-n", f.namespace).expect(t, exitOK).expectAbsent(t, "terminating")
	f.startDeletion(crd.GVR(), "lost")
	f.run("why", "lost-1", "-n", f.namespace).expect(t, exitOK, "held by example.com/drain", "15 minutes").expectAbsent(t, "Remove Widget", "  kubectl ")
	why := later("why", "lost-1").expect(t, exitOK, "example.com/drain holds")
	why.expectAbsent(t, "Remove Widget", "kubectl delete", "/tunnel", "/removed")
	runPatch("lost", why)

	later("--exit-code").expect(t, exitOK, "Still terminating (see -o wide): Widget ", "/removed", "/tunnel").
		expectAbsent(t, "NODE", "Possibly stale", "reviewed", "running", cleanScopeText)
	later("why", "shop-1").expectAbsent(t, "kubectl patch", "kubectl delete", "Remove Widget")
	runPatch("removed", later("why", "shop-4").expect(t, exitOK, "will never act"))
	later("-o", "wide").expect(t, exitOK, "held by route.10.0.0.7.example.com", "name or address").expectAbsent(t, "kubectl patch")
	runPatch("tunnel", later("why", "10.0.0.7").expect(t, exitOK, "will never act"))
	later().expect(t, exitOK, cleanScopeText)
	framework.Equal(t, f.widgetNames(crd), "local reviewed running")

	// The row of a deleted node already shows the deletions that it may block.
	f.applyWidgetWithMetadata(crd, "backup-of-gone-a", "finalizers: [example.com/cleanup]", "")
	f.startDeletion(crd.GVR(), "backup-of-gone-a")
	f.configure("entries:\n" + f.policyTarget("trusted: true"))
	later().expect(t, exitOK, "maybe deletion of").expectAbsent(t, "Still terminating")
	runPatch("backup-of-gone-a", later("why", "gone-a"))
}

// TestRunningVMKeepsItsFinalizer covers an object that has moved from a deleted node to one that exists.
func TestRunningVMKeepsItsFinalizer(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	crd := f.installOwnWidgets()
	f.applyWidgetWithMetadata(crd, "vm", "finalizers: [example.com/wait-for-pods]", "status: {nodeName: "+f.nodes[0]+", movedFrom: gone-1}")
	f.startDeletion(crd.GVR(), "vm")
	server := "--server=" + f.proxy.BackdateDeletions(t, crd.Name())
	for _, args := range [][]string{{"scan", "-o=wide"}, {"scan", "-o=json"}, {"why", "gone-1"}, {"why", "gone-1", "-o=json"}} {
		f.run(append(args, server, "-n", f.namespace)...).expect(t, exitOK, "example.com/wait-for-pods", "Node "+f.nodes[0]).expectAbsent(t, "kubectl patch")
	}
}

// TestClusterOfLiveNodesKeepsItsFinalizer covers objects that list a lost node next to one that exists, by any of its names, or
// next to an API server.
func TestClusterOfLiveNodesKeepsItsFinalizer(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the Node has a fixed name and address
	f.configure("")
	crd := f.installOwnWidgets()
	f.server.Apply(t, "", `{apiVersion: v1, kind: Node, metadata: {name: store-1.example, labels: {kubernetes.io/hostname: rack-1}},
		status: {addresses: [{type: InternalIP, address: 10.5.0.1}]}}`)
	f.server.Apply(t, "default", `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: kubernetes}, addressType: IPv4,
		endpoints: [{addresses: [10.5.0.2]}]}`) // an API server whose Node was deleted
	hasCommand := map[string]bool{
		"10.5.0.2":        false,
		"store-1.example": false, "osd-store-1": false, "rack-1": false, "10.5.0.1:6789": false,
		"store-10": true, "10.5.0.10:6789": true, "store-1-old": true,
	}
	widgetOf := strings.NewReplacer(".", "x", ":", "x", "-", "x").Replace
	for other := range hasCommand {
		f.applyWidgetWithMetadata(crd, widgetOf(other), "finalizers: [example.com/cluster]", `spec: {nodes: [{name: store-1-old}, {name: "`+other+`"}]}`)
		f.startDeletion(crd.GVR(), widgetOf(other))
	}
	why := f.run("why", "store-1-old", "-n", f.namespace, "--server="+f.proxy.BackdateDeletions(t, crd.Name())).
		expect(t, exitOK, "also names the Node store-1.example")
	for other, want := range hasCommand {
		if got := strings.Contains(why.stdout, "kubectl patch "+crd.Name()+"/"+widgetOf(other)+" "); got != want {
			t.Errorf("the object that also names %s has a command: %t, want %t", other, got, want)
		}
	}
}
