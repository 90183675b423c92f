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

func withGadgets(f *fixture) *objectsFixture {
	f.Helper()
	crd := apiserver.CRD{Group: apiserver.Unique("objects") + ".example.com", Kind: "Gadget", Plural: "gadgets", ClusterScoped: true}
	f.options += fmt.Sprintf("\nobjects: [{name: gadgets, resource: {group: %s, version: v1, resource: gadgets}, nodeName: {label: example.com/node}, trusted: true}]", crd.Group)
	f.server.Install(f, crd.YAML())
	return &objectsFixture{f, crd}
}

func (f *objectsFixture) createGadgets(nodes ...string) {
	f.Helper()
	for _, node := range nodes {
		f.server.Apply(f, "", fmt.Sprintf("apiVersion: %s/v1\nkind: Gadget\nmetadata: {name: of-%s, labels: {example.com/node: %[2]s}}\n", f.crd.Group, node))
	}
}

func (f *objectsFixture) waitForGadgets(nodes ...string) {
	f.Helper()
	apiserver.Eventually(f.T, "Gadgets", func() error {
		list, err := f.server.Dynamic().Resource(f.crd.GVR()).List(f.Context(), metav1.ListOptions{})
		if err != nil {
			return err
		}
		var got []string
		for _, obj := range list.Items {
			got = append(got, strings.TrimPrefix(obj.GetName(), "of-"))
		}
		return diffNames(got, nodes)
	})
}

func TestDeletesOnlyStaleObjects(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))
	nodes := f.createNodes(3)
	f.createGadgets(append(nodes, "stale-1")...)
	f.startAgents(nodes...)
	f.waitForGadgets(nodes...)

	// The owner crashes, and its Node is deleted.
	owner := f.waitForOwner("gadgets")
	owner.kill()
	f.server.DeleteNode(t, owner.name)
	nodes = without(nodes, owner.name)
	f.waitForGadgets(nodes...)

	// The next owner shuts down, but its Node remains.
	f.stopAgents(f.waitForOwner("gadgets"))
	f.createGadgets("stale-2")
	f.waitForGadgets(nodes...)
}

func TestConcurrentOwnersOfObjects(t *testing.T) {
	f := withGadgets(newFixture(t, fastConfig))
	nodes := f.createNodes(3)
	f.createGadgets(append(nodes, "stale-1", "stale-2", "stale-3", "stale-4", "stale-5")...)
	f.startIsolatedAgents(nodes...)
	f.server.Delete(t, f.crd.GVR(), "", "of-"+nodes[1])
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

func TestObjectsOfDeletedNodeAreListedByLabel(t *testing.T) {
	t.Parallel()
	const interval = 5 * time.Second
	// Many Node deletions in other tests would cause a full list.
	f := withGadgets(newFixtureOn(t, apiserver.Start(t), "gracePeriod: 1s\nsweepInterval: "+interval.String()))
	nodes := f.createNodes(4)
	f.createGadgets(nodes[:3]...)
	start := time.Now()
	a := f.startAgents(nodes[0])[0]
	f.waitFor("the first sweep", func() bool { return a.agent.recorder.Status("gadgets") != nil })
	f.resetRequests()

	// Neither of these objects was in the full list.
	f.createGadgets(nodes[3])
	f.server.DeleteNode(t, nodes[3])
	f.waitForGadgets(nodes[:3]...)
	f.createGadgets(nodes[3])
	f.waitForGadgets(nodes[:3]...)
	// The next full list is due only after 12 sweep intervals.
	for _, r := range a.proxy.Matching("LIST gadgets." + f.crd.Group) {
		if !strings.Contains(r.Query.Get("labelSelector"), nodes[3]) && time.Since(start) < 12*interval {
			t.Errorf("unexpected list: %v", r.Query)
		}
	}
}
