package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// objectsFixture adds the target "gadgets", which has one object per node.
type objectsFixture struct {
	*fixture
	crd apiserver.CRD
}

// withGadgets installs the CRD of Gadgets, and adds a target that deletes each Gadget whose node no longer exists.
func withGadgets(f *fixture) *objectsFixture {
	f.Helper()
	crd := apiserver.CRD{Group: apiserver.Unique("objects") + ".example.com", Kind: "Gadget", Plural: "gadgets", ClusterScoped: true}
	f.options += fmt.Sprintf(`
objects:
- name: gadgets
  resource: {group: %s, version: v1, resource: gadgets}
  nodeName: {label: example.com/node}
  trusted: true`, crd.Group)
	f.server.Install(f, crd.YAML())
	return &objectsFixture{fixture: f, crd: crd}
}

// createGadgets creates a Gadget named of-NODE for each node, with a label that holds the node's name.
func (f *objectsFixture) createGadgets(nodes ...string) {
	f.Helper()
	const manifest = "apiVersion: %s/v1\nkind: Gadget\nmetadata: {name: of-%s, labels: {example.com/node: %s}}\n"
	for _, node := range nodes {
		f.server.Apply(f, "", fmt.Sprintf(manifest, f.crd.Group, node, node))
	}
}

// waitForGadgets waits until exactly the given nodes have a Gadget.
func (f *objectsFixture) waitForGadgets(nodes ...string) {
	f.Helper()
	apiserver.Eventually(f.T, "Gadgets", func() error {
		list, err := f.server.Dynamic().Resource(f.crd.GVR()).List(f.Context(), metav1.ListOptions{})
		if err != nil {
			return err
		}
		var got []string
		for _, obj := range list.Items {
			got = append(got, strings.TrimPrefix(obj.GetName(), "of-")) // createGadgets names them of-NODE
		}
		return diffNames(got, nodes)
	})
}

// TestDeletesOnlyStaleObjects verifies that the agents delete the per-node objects of nodes that do not exist and keep
// all others, across two changes of the owner.
func TestDeletesOnlyStaleObjects(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))

	// A Gadget is a custom resource that belongs to one node. No Node is named stale-1, so its Gadget is deleted.
	nodes := f.createNodes(3)
	f.createGadgets(append(nodes, "stale-1")...)
	f.startAgents(nodes...)
	f.waitForGadgets(nodes...)

	// The owner crashes, and its Node is deleted. The next owner deletes the crashed owner's Gadget.
	owner := f.waitForOwner("gadgets")
	owner.kill()
	f.server.DeleteNode(t, owner.name)
	nodes = without(nodes, owner.name)
	f.waitForGadgets(nodes...)

	// The second owner shuts down, but its Node remains. The last agent keeps that node's Gadget, and deletes a new
	// stale Gadget.
	f.stopAgents(f.waitForOwner("gadgets"))
	f.createGadgets("stale-2")
	f.waitForGadgets(nodes...)
}

// TestConcurrentOwnersOfObjects runs three agents that cannot see each other, so that all of them own the same target.
// They must delete only the objects of nodes that do not exist.
func TestConcurrentOwnersOfObjects(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))
	nodes := f.createNodes(3)
	f.createGadgets(append(nodes, "stale-1", "stale-2", "stale-3", "stale-4", "stale-5")...)
	f.startIsolatedAgents(nodes...)

	// The object of a live node is recreated while the agents are sweeping, and is kept.
	f.server.Delete(t, f.crd.GVR(), "", "of-"+nodes[1]) // createGadgets names them of-NODE
	f.createGadgets(nodes[1])
	f.waitForGadgets(nodes...)

	// One of the owners crashes, and its Node is deleted.
	a := f.agents[nodes[0]]
	a.kill()
	f.server.DeleteNode(t, a.name)
	f.waitForGadgets(nodes[1:]...)

	// The node rejoins under the same name, and its new object is kept.
	f.server.CreateNodes(t, a.name)
	f.createGadgets(a.name, "stale-6")
	a.start()
	f.waitForGadgets(nodes...)
	f.assertNoSweepWarnings()
}

// TestObjectsOfDeletedNodeAreListedByLabel verifies that the agent finds the objects of a deleted Node with a label
// selector, without listing all objects again.
func TestObjectsOfDeletedNodeAreListedByLabel(t *testing.T) {
	t.Parallel()
	const interval = 5 * time.Second
	// Use a separate API server, because many Node deletions in other tests would cause a full list.
	f := withGadgets(newFixtureOn(t, apiserver.Start(t), "gracePeriod: 1s\nsweepInterval: "+interval.String()))
	nodes := f.createNodes(4)
	f.createGadgets(nodes[:3]...)
	start := time.Now()
	a := f.startAgents(nodes[0])[0]
	a.waitForFirstSweep("gadgets")
	f.resetRequests()

	// An object that was created after the full list is deleted with its Node.
	f.createGadgets(nodes[3])
	f.server.DeleteNode(t, nodes[3])
	f.waitForGadgets(nodes[:3]...)

	// An object that is created after the Node's deletion is deleted too.
	f.createGadgets(nodes[3])
	f.waitForGadgets(nodes[:3]...)

	// Every LIST request must select the deleted Node by label. Skip the check if the test was slow enough to reach the
	// periodic full list.
	const fullListInterval = 12 * interval // see resyncsPerFullList in agent/controller
	for _, r := range a.proxy.Matching("LIST gadgets." + f.crd.Group) {
		selectsDeletedNode := strings.Contains(r.Query.Get("labelSelector"), nodes[3])
		if !selectsDeletedNode && time.Since(start) < fullListInterval {
			t.Errorf("unexpected list: %v", r.Query)
		}
	}
}
