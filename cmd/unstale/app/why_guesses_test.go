package app

import (
	"cmp"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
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

// TestNoDeletionOfStorageOwners verifies when why and init offer to delete the object of a lost node.
func TestNoDeletionOfStorageOwners(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the walk covers the whole cluster
	f.configure("")
	ownedBy := func(apiVersion, kind, name string) string {
		return fmt.Sprintf("ownerReferences: [{apiVersion: %s, kind: %s, name: %s, uid: u}]", apiVersion, kind, name)
	}
	claim := func(namespace, owner string) {
		f.server.Apply(t, namespace, `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, `+owner+`},
			spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}`)
	}
	configMap := func(name, owner string) string {
		f.applyLabeled("v1", "ConfigMap", name, owner, "")
		return ownedBy("v1", "ConfigMap", name)
	}
	crd := apiserver.CRD{Group: "owners.example.com", ClusterScoped: true}
	f.server.Install(t, crd.YAML())
	widget := func(node string) string {
		f.applyWidget(crd, "of-"+node, "spec: {nodeName: "+node+"}")
		return ownedBy(crd.Group+"/v1", "Widget", "of-"+node)
	}
	live, lost := widget(f.nodes[0]), widget("lost-1")
	generate := func(resource string) result { return runCLI(t, "init", resource, "--kubeconfig", f.kubeconfig) }
	expectOffer := func() {
		t.Helper()
		f.run("why", "lost-1").expect(t, exitOK, "unstale init", "everything that it owns").expectAbsent(t, "its entry")
		generate(crd.Name()).expect(t, exitOK, "\nobjects:", "everything that it owns")
	}
	expectRefusal := func(cause string) {
		t.Helper()
		f.run("why", "lost-1").expect(t, exitOK, "Next step: Do not delete Widget of-lost-1", cause).expectAbsent(t, "unstale init", "kubectl", "by hand")
		generate(crd.Name()).expect(t, exitOK, cause).expectAbsent(t, "objects:", "by hand")
	}

	// The object owns something of a kind that owns a claim, but not that claim. The references also form a cycle.
	child := configMap("child", lost)
	claim(f.namespace, configMap("unrelated", ownedBy("v1", "ConfigMap", "unrelated")))
	expectOffer()
	f.proxy.SetFault(apiserver.On("LIST namespaces", forbiddenFault("list", "namespaces")))
	expectOffer()
	f.proxy.SetFault(apiserver.On("LIST namespaces", apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "down")))
	const tryAgain = "Run this command again"
	expectRefusal("could not be checked")
	expectRefusal(tryAgain)
	f.proxy.SetFault(nil)

	// An unavailable API group matters only if the owners of a claim lead to it.
	addUnavailableAPIs(t, f.server, "v1.metrics.k8s.io", "v1.down.example.com")
	database := ownedBy("down.example.com/v1", "Database", "db")
	partOfDatabase := configMap("part", database)
	expectOffer()
	claim(f.namespace, ownedBy("uninstalled.example.com/v1", "Database", "db"))
	expectOffer()
	for _, owner := range []string{database, partOfDatabase} {
		claim(f.namespace, owner)
		expectRefusal(tryAgain)
		f.run("why", "lost-1", "--exclude=down.example.com").expect(t, exitOK, "down.example.com/v1 is unavailable").expectAbsent(t, "unstale init")
	}

	for _, owner := range []string{lost, live, configMap("grandchild", child)} {
		claim(f.namespace, owner)
		expectRefusal("owns PersistentVolumeClaim " + f.namespace + "/data")
	}

	f.proxy.Reset()
	f.run().expect(t, exitOK)
	f.run("why", "lost-2").expect(t, exitOK)
	framework.Equal(t, len(f.proxy.Matching("LIST namespaces")), 0)
	claim(f.namespace, ownedBy("v1", "Secret", "bait"))
	expectOffer()
	framework.Equal(t, len(f.proxy.Matching("LIST secrets")), 0)

	site := apiserver.Unique("site")
	f.server.Apply(t, "", "{apiVersion: v1, kind: Namespace, metadata: {name: "+site+", "+lost+"}}")
	claim(site, "")
	expectRefusal("owns PersistentVolumeClaim " + site + "/data")
	f.applyLabeled("v1", "PersistentVolume", "disk", lost, "spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, hostPath: {path: /d}}")
	expectRefusal("owns PersistentVolume disk")

	for _, resource := range []string{"namespaces", "statefulsets"} {
		framework.Equal(t, generate(resource).expect(t, exitUsage, "no targets").stdout, "")
	}
}

// TestSweepKeepsOwnersOfStorage verifies that the commands agree about a target of one's own, even if it is named like a preset's.
func TestSweepKeepsOwnersOfStorage(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the claim would stay
	crd := apiserver.CRD{Group: "shards.example.com"}
	f.server.Install(t, crd.YAML())
	f.configure(fmt.Sprintf(`presets: [volcano]
objects:
- {name: volcano-numatopologies, resource: {group: %s, version: v1, resource: widgets}, nodeName: {name: {}}, trusted: true}
`, crd.Group))
	f.applyWidget(crd, "lost-1", "")
	f.applyWidget(crd, "lost-2", "")
	f.applyLabeled("v1", "PersistentVolumeClaim", "data", "ownerReferences: [{apiVersion: "+crd.Group+"/v1, kind: Widget, name: lost-1, uid: u}]",
		"spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}")

	claim := f.namespace + "/data"
	f.run("why", "lost-1").expect(t, exitOK, "OwnsStorage", claim, "Move or retire").expectAbsent(t, "unstale sweep")
	f.run("plan").expect(t, exitOK, "OwnsStorage", claim)
	f.run("sweep", "--all", "--yes").expect(t, exitOK, "OwnsStorage", claim)
	framework.Equal(t, f.server.Exists(t, crd.GVR(), f.namespace, "lost-1"), true)
	framework.Equal(t, f.server.Exists(t, crd.GVR(), f.namespace, "lost-2"), false)
}

const volumeName = "pvc-0b7e4f1c-51c2-4d07-9a3e-6b80f4e7d210"

// TestNoDeletionOfKindThatNamesVolumes has no PersistentVolume, because a driver can retain data whose volume is gone.
func TestNoDeletionOfKindThatNamesVolumes(t *testing.T) {
	const target, chart = "write a target", "would create it again"
	for name, tc := range map[string]struct {
		object, metadata, spec string // of the lost node's object
		other                  string // the fields of a second object
		alternative            string
	}{
		"name":           {object: volumeName + "-r-1", alternative: target},
		"label":          {metadata: "labels: {volume: " + volumeName + "}", alternative: target},
		"spec":           {spec: "disks: [{path: /dev/tank/" + volumeName + "}]", alternative: target},
		"finalizer":      {metadata: "finalizers: [example.com/" + volumeName + "]"},
		"another object": {other: "spec: {volume: " + volumeName + "}", alternative: target},
		"deployed":       {object: volumeName, metadata: "labels: {app.kubernetes.io/managed-by: Helm}", alternative: chart},
		"with history":   {object: volumeName, other: "spec: {nodeName: lost-1}\nstatus: {phase: Completed}"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.configure("")
			crd := f.installOwnWidgets()
			f.applyWidget(crd, "live", "spec: {nodeName: "+f.nodes[0]+"}")
			f.applyWidget(crd, "other", tc.other)
			f.applyWidgetWithMetadata(crd, cmp.Or(tc.object, "replica"), tc.metadata, "spec: {nodeName: lost-1, "+tc.spec+"}")

			why := f.run("why", "lost-1", "-n", f.namespace).expect(t, exitOK, "Next step: Do not delete Widget", "node of this cluster", "its data")
			why.expectAbsent(t, "unstale init", "kubectl", "by hand", "Remove Widget")
			framework.Equal(t, regexp.MustCompile(target+"|"+chart).FindString(why.stdout), tc.alternative)
			runCLI(t, "init", crd.Name(), "--kubeconfig", f.kubeconfig).expect(t, exitOK, "name volumes", target).
				expectAbsent(t, "objects:", "by hand", "No target can")
		})
	}
}

// TestVolumeNamesDisplaceNoOtherStep has a lost node for each step that must remain.
func TestVolumeNamesDisplaceNoOtherStep(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // why reads the whole cluster
	why := func(args ...string) result {
		f.configure("")
		return f.run(append([]string{"why"}, args...)...)
	}
	install := func(lost, fields string) apiserver.CRD {
		crd := f.installOwnWidgets()
		f.applyWidget(crd, "live", strings.ReplaceAll(fields, "NODE", f.nodes[0]))
		f.applyWidget(crd, "lost", strings.ReplaceAll(fields, "NODE", lost))
		return crd
	}
	const keepData = "stands for a disk, other data"

	// Ordinary objects can contain a UUID, or the name of a static volume.
	for _, name := range []string{"data", "lost-1", f.nodes[0], volumeName} {
		f.applyLabeled("v1", "PersistentVolume", name, "", "spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, hostPath: {path: /d}}")
	}
	ordinary := install("lost-1", "spec: {nodeName: NODE, network: data, probe: pvc-usage, id: "+strings.Replace(volumeName, "pvc", "gpu", 1)+"}")
	why("lost-1").expect(t, exitOK, "unstale init "+ordinary.Name(), keepData)
	f.enforceInit(ordinary).expect(t, exitOK, keepData)
	f.sweep("--node=lost-1").expect(t, exitOK)
	framework.Equal(t, f.widgetNames(ordinary), "live")

	entries := install("lost-2", "status: {volume: "+volumeName+", nodes: [NODE, "+f.nodes[1]+"]}")
	why("lost-2").expect(t, exitOK, "unstale init "+entries.Name()).expectAbsent(t, keepData)

	install("lost-3", "spec: {providerID: a, disk: "+volumeName+"}\nstatus: {nodeName: NODE}")
	why("lost-3").expect(t, exitOK, "Only you can tell", "at its provider", "nobody needs its data").expectAbsent(t, "name volumes")

	// The scan still reports such a kind, and a written target removes its objects.
	volumes := install("lost-4", "spec: {nodeName: NODE, volume: "+volumeName+"}")
	f.run("-o", "wide").expect(t, exitOK, "lost-4")
	f.configure("objects:\n" + f.widgetTarget(volumes, "mounts", "nodeName: {field: spec.nodeName}"))
	f.run("why", "lost-4").expect(t, exitOK, "unstale sweep").expectAbsent(t, "name volumes")
	f.sweep().expect(t, exitOK)
	framework.Equal(t, f.widgetNames(volumes), "live")

	f.applyWidgetWithMetadata(volumes, volumeName, "finalizers: [example.com/erase]", "spec: {nodeName: lost-5}")
	f.startDeletion(volumes.GVR(), volumeName)
	why("lost-5", "--server="+f.proxy.BackdateDeletions(t, volumes.Name())).expect(t, exitOK, "kubectl patch").expectAbsent(t, "name volumes")

	for _, node := range []string{f.nodes[0], "lost-6"} {
		f.server.Apply(t, f.namespace, "{apiVersion: v1, kind: ConfigMap, metadata: {name: "+node+", labels: {node: "+node+", volume: "+volumeName+"}}}")
	}
	why("lost-6").expect(t, exitOK, "unstale init configmaps")
}

// TestNoTargetForWhatAPresetOnlyReports covers why and init, with and without the preset in the configuration.
func TestNoTargetForWhatAPresetOnlyReports(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the objects are in the groups of presets
	f.configure("")
	bare := func(args ...string) result { return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...) }
	install := func(group, version string) string {
		crd := apiserver.CRD{Group: group, Plural: "blockaffinities", Kind: "BlockAffinity", Versions: []string{version}}
		f.server.Install(t, crd.YAML())
		for _, node := range append([]string{"lost-1"}, f.nodes...) {
			f.server.Apply(t, f.namespace, fmt.Sprintf("{apiVersion: %s/%s, kind: BlockAffinity, metadata: {name: of-%s}, spec: {node: %[3]s}}", group, version, node))
		}
		return crd.Name()
	}

	v3 := install("projectcalico.org", "v3")
	bare("why", "lost-1").expect(t, exitOK, "calicoctl").expectAbsent(t, "unstale init", "kubectl")
	f.run("why", "lost-1").expect(t, exitOK, "calico-kube-controllers", "--show-borrowed", "calicoctl").expectAbsent(t, "unstale init", "kubectl")

	v1 := install("crd.projectcalico.org", "v1")
	var why printer.Why
	bare("why", "lost-1", "-o", "json").decode(t, &why)
	framework.Equal(t, []int{len(why.Nodes[0].Items), len(why.Nodes[0].Mentions), len(why.PossiblyStale)}, []int{1, 0, 0})
	for _, args := range [][]string{{v1}, {v3}, {v3, "--selector=nothing"}} {
		framework.Equal(t, bare(append([]string{"init"}, args...)...).expect(t, exitUsage, "calicoctl").stdout, "")
	}

	// Neither another product's resource of that name, nor the other fields of a resource, are affected.
	other := install("example.com", "v1")
	bare("why", "lost-1").expect(t, exitOK, "unstale init "+other)
	bare("init", other).expect(t, exitOK, "\nobjects:")
	skyhooks := apiserver.CRD{Group: "skyhook.nvidia.com", Plural: "skyhooks", Kind: "Skyhook"}
	f.server.Install(t, skyhooks.YAML())
	f.server.Apply(t, f.namespace, fmt.Sprintf(`{apiVersion: skyhook.nvidia.com/v1, kind: Skyhook, metadata: {name: a},
		status: {nodeState: {%s: 1, lost-1: 1}, nodePriority: {%[1]s: 1, lost-1: 1}}}`, f.nodes[0]))
	bare("init", skyhooks.Name()).expect(t, exitOK, "path: status.nodeState", "Upgrade the operator").expectAbsent(t, "path: status.nodePriority")
}

// TestQuestionNamesItsObject has a deleted node with one entry that is stale, one that is a guess, and one that is history.
func TestQuestionNamesItsObject(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	lost := apiserver.Unique("node") // a guess must resemble the names of the Nodes
	f.addKeys(lost)
	nodes := fmt.Sprintf("nodes: [%s, %s, %s]", f.nodes[0], f.nodes[1], lost)
	f.applyWidget(crd, "pool", "status: {"+nodes+"}")
	f.applyWidget(crd, "backup", "status: {phase: Completed, "+nodes+"}")
	want := "the entry of this deleted node in Widget " + f.namespace + "/pool. Go on"
	f.run("why", lost, "-n", f.namespace).expect(t, exitOK, "A sweep would remove:", "/backup", want)

	f.applyWidget(crd, "note", "spec: {note: mentioned-1}")
	f.run("why", "mentioned-1", "-n", f.namespace).expect(t, exitOK, "its entry in Widget "+f.namespace+"/note. ").expectAbsent(t, "a node of this cluster")

	// The same holds for an unverified name in a target.
	f.configure("entries:\n" + f.policyTarget(""))
	f.run("why", "gone-b", "-n", f.namespace).expect(t, exitOK, "its entry in TopologyAwarePolicy "+f.namespace+"/default? ")
}

func TestWhyFoldsStatistics(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	counters, pools := f.installOwnWidgets(), f.installOwnWidgets()
	for i := range 4 {
		f.applyWidget(counters, fmt.Sprint("counter-", i), `status: {hours: [{users: [{name: "system:node:lost-1"}]}]}`)
	}
	for i := range 3 {
		f.applyWidget(pools, fmt.Sprint("pool-", i), `status: {users: [{name: "system:node:lost-1"}]}`)
	}
	f.run("why", "lost-1", "-n", f.namespace).
		expect(t, exitOK, "/counter-0 and 3 more", "/pool-2: status.users[0].name", "kubectl edit "+pools.Name()).
		expectAbsent(t, "counter-1", "kubectl edit "+counters.Name())
	f.run("why", "lost-1", "-n", f.namespace, "-o", "wide").expect(t, exitOK, "/counter-3: status.hours[0].users[0].name")
}

// TestCalicoAPIServerIsDown verifies that a report-only target behind an aggregated API fails no command.
func TestCalicoAPIServerIsDown(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	addUnavailableAPIs(t, f.server, "v3.projectcalico.org")
	bare := func(args ...string) result { return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...) }
	bare("-o", "wide").expect(t, exitOK, "projectcalico.org")
	bare().expect(t, exitOK, "1 could not be read")
	bare("--exclude", "projectcalico.org").expect(t, exitOK).expectAbsent(t, "could not be read")
	bare("sweep", "--dry-run").expect(t, exitOK, "projectcalico.org was not checked")
}

// TestKeysOfDeletedNodesAreRemoved follows the hints from the scan to the sweep of a generated target.
func TestKeysOfDeletedNodesAreRemoved(t *testing.T) {
	f := newFixture(t)
	f.configure("")
	crd := f.installOwnWidgets()
	keys := fmt.Sprintf("{wiped.example.com/%s: a, wiped.example.com/%s: a, wiped.example.com/lost-1: a, wiped.example.com/sha256: a}", f.nodes[0], f.nodes[1])
	f.applyWidgetWithMetadata(crd, "main", "annotations: "+keys+", labels: "+keys, "")
	f.applyWidgetWithMetadata(crd, "remote", "annotations: {wiped.example.com/shop-1: a}", "")
	scan := func() result { return f.run("-n", f.namespace, "-o", "wide").expect(t, exitOK) }

	scan().expect(t, exitOK, "/main, metadata.annotations", "/main, metadata.labels", "why lost-1").expectAbsent(t, "sha256", "shop-1", "why NAME")
	f.run("why", "lost-1", "-n", f.namespace).expect(t, exitOK, "unstale init "+crd.Name())
	generated := runCLI(t, "init", crd.Name(), "--kubeconfig", f.kubeconfig).expect(t, exitOK, "shop-1").stdout
	if strings.Contains(generated, "FILE --trusted") {
		t.Errorf("a sweep of all names would remove a setting:\n%s", generated)
	}
	_, targets, _ := strings.Cut(generated, "enforce: []\n")
	f.configure(targets)
	scan().expectAbsent(t, "/main, metadata.") // the targets now report the name
	f.sweep("--node=lost-1").expect(t, exitOK, "Removed 2 of 2")
	main := f.getWidget(crd, "main")
	framework.Equal(t, []int{len(main.GetAnnotations()), len(main.GetLabels()), len(f.getWidget(crd, "remote").GetAnnotations())}, []int{3, 3, 1})
	f.configure("")
	scan().expect(t, exitOK, "why NAME")
}
