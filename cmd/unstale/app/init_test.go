package app

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// enforceInit makes the output of init the fixture's configuration, with all targets enforced, and returns that output.
func (f *fixture) enforceInit(crd apiserver.CRD) result {
	f.Helper()
	r := runCLI(f.T, "init", crd.GVR().GroupResource().String(), "--kubeconfig", f.kubeconfig).expect(f.T, exitOK, "\nenforce: []\n")
	settings := "\nenforce: ['*']\ngracePeriod: 1s\nreport: {name: " + f.namespace + "}\n"
	f.config = writeFile(f.T, strings.Replace(r.stdout, "\nenforce: []\n", settings, 1))
	return r
}

// expectDiscovered checks the number of possibly stale entries in a scan of the fixture's namespace without targets.
func (f *fixture) expectDiscovered(want int) {
	f.Helper()
	f.configure("")
	f.expectScan(0, want)
}

// TestInitKeepsNodesOfAnotherCluster follows init with a sweep in a management cluster. Only a name with evidence of its
// deletion may be removed.
func TestInitKeepsNodesOfAnotherCluster(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	live, deleted := f.createPool(4, 1)
	f.applyWidget(crd, "management", "status: {nodes: {"+repeatForNodes("NODE: 1", ", ", slices.Concat(live, deleted))+"}}")
	f.applyWidget(crd, "workload", "status: {nodes: {shop-1: 1, shop-2: 1, shop-3: 1}}")
	f.expectDiscovered(1)

	f.createReport()
	f.setDeletedNodes(2*time.Hour, deleted...)
	f.expectDiscovered(1)

	f.enforceInit(crd).expect(t, exitOK, "#   shop-1\n").expectAbsent(t, "--node shop")
	f.sweep().expect(t, exitOK)
	framework.Equal(t, statusKeys(f.getWidget(crd, "management")), live)
	framework.Equal(t, statusKeys(f.getWidget(crd, "workload")), []string{"shop-1", "shop-2", "shop-3"})
}

// TestDiscoveryOfObjects covers each way in which an object can name its node. The objects of an alias, of no node, and
// with the keep annotation must survive even a trusted sweep.
func TestDiscoveryOfObjects(t *testing.T) {
	const label = "labels: {kubernetes.io/hostname: NODE}"
	const held = ", finalizers: [example.com/NODE], ownerReferences: [{apiVersion: example.com/v1, kind: App, name: a, uid: abc}]"
	for name, tc := range map[string]struct {
		metadata, fields, wantSource string
		wantKept                     bool
	}{
		"label":               {metadata: label, wantSource: "{label: kubernetes.io/hostname}"},
		"spec":                {fields: "spec: {nodeName: NODE}", wantSource: "{field: spec.nodeName}"},
		"status":              {fields: "status: {nodeName: NODE}", wantSource: "{field: status.nodeName}"},
		"spec.node":           {fields: "spec: {node: NODE}", wantSource: "{field: spec.node}"},
		"top level":           {fields: "nodeName: NODE", wantSource: "{field: nodeName}"},
		"other label":         {metadata: "labels: {example.com/node-name: NODE}", wantSource: "{label: example.com/node-name}"},
		"several ways":        {metadata: label, fields: "spec: {nodeName: NODE}\nstatus: {nodes: [NODE]}", wantSource: "{field: spec.nodeName}"},
		"owner and finalizer": {metadata: label + held, wantSource: "{label: kubernetes.io/hostname}", wantKept: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			crd := f.installOwnWidgets()
			alias := apiserver.Unique("host")
			f.createNodeWithHostname(apiserver.Unique("node"), alias)
			for name, node := range map[string]string{"alias": alias, "live": f.nodes[0], "gone": "gone-1", "kept": "gone-2"} {
				metadata := fmt.Sprintf("annotations: {unstale.dev/keep: '%t'}, %s", name == "kept", tc.metadata)
				f.applyWidgetWithMetadata(crd, name, strings.ReplaceAll(metadata, "NODE", node), strings.ReplaceAll(tc.fields, "NODE", node))
			}
			f.applyWidget(crd, "settings", "")
			f.expectDiscovered(1)

			f.enforceInit(crd).expect(t, exitOK, "nodeName: "+tc.wantSource)
			framework.Equal(t, len(f.run("plan", "-o", "json").decodePlan(t)), 1)
			f.sweep().expect(t, exitOK)
			framework.Equal(t, f.widgetNames(crd), "alias gone kept live settings")
			f.sweep("--trusted").expect(t, exitOK)
			want := "alias kept live settings"
			if tc.wantKept {
				want = "alias gone kept live settings"
			}
			framework.Equal(t, f.widgetNames(crd), want)
		})
	}
}

// TestDiscoveryOfConfigMaps follows the scan to a sweep. The ConfigMaps of other products must survive even a trusted one.
func TestDiscoveryOfConfigMaps(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // init reads all namespaces
	f.configure("")
	const numeric = "123" // YAML would take it for a number
	f.server.Apply(t, "", "{apiVersion: v1, kind: Namespace, metadata: {name: '"+numeric+"'}}")
	configMaps := corev1.SchemeGroupVersion.WithResource("configmaps")
	all := []struct {
		namespace, name, labels string
		stale                   bool
	}{
		{numeric, "live", "node: " + f.nodes[0], false},
		{numeric, "gone", "node: gone-1", true},
		{numeric, "gone-1", "", false},
		{numeric, "other-label", "example.com/node: gone-1", false},
		{f.namespace, "other-namespace", "node: gone-1", false},
	}
	for _, c := range all {
		f.server.Apply(t, c.namespace, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s, labels: {%s}}}", c.name, c.labels))
	}

	f.run("--exit-code", "-o", "wide").expect(t, exitOK, "configmaps: ConfigMap objects in namespace 123, label node\n    gone-1\n")
	f.run("why", "gone-1").expect(t, exitOK, "unstale init configmaps")
	generated := runCLI(t, "init", "configmaps", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "labelSelector: node\n").stdout
	f.config = writeFile(t, strings.Replace(generated, "\nenforce: []\n", "\nenforce: ['*']\ngracePeriod: 1s\n", 1))
	f.sweep("--trusted").expect(t, exitOK)
	for _, c := range all {
		if f.server.Exists(t, configMaps, c.namespace, c.name) == c.stale {
			t.Errorf("ConfigMap %s: want it deleted: %t", c.name, c.stale)
		}
	}

	f.configure("")
	f.proxy.SetFault(apiserver.On("LIST configmaps", forbiddenFault("list", "configmaps")))
	f.run("-o", "wide").expect(t, exitOK, "Not checked (forbidden): configmaps")
	f.run("--exit-code").expect(t, exitFailed)
	f.run("--exit-code", "--exclude=configmaps").expect(t, exitOK)
}

// TestInitWithLittleEvidence verifies that init succeeds and names the stale node, whether or not a target is possible.
func TestInitWithLittleEvidence(t *testing.T) {
	for name, tc := range map[string]struct {
		status      string
		noStatus    bool
		wantName    bool
		wantTargets int
	}{
		"one existing Node":     {status: "{members: [NODE, gone-1]}", wantName: true, wantTargets: 1},
		"no existing Node":      {status: "{nodes: {gone-1: 1}}", wantName: true, wantTargets: 1},
		"nested locations":      {status: "{a: {NODE: 1, gone-1: 1, b: [NODE, gone-1]}}", wantName: true, wantTargets: 2},
		"YAML keyword":          {status: "{a: [{'on': NODE}, {'on': gone-1}]}", wantName: true, wantTargets: 1},
		"no status subresource": {status: "{nodes: [NODE, gone-1]}", noStatus: true, wantName: true},
		"keys of the status":    {status: "{NODE: 1, gone-1: 1}", wantName: true},
		"nothing":               {status: "{phase: Ready}"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com", NoStatus: tc.noStatus}
			f.server.Install(t, crd.YAML())
			f.applyWidget(crd, "main", "status: "+strings.ReplaceAll(tc.status, "NODE", f.nodes[0]))

			text := "per-node state was recognized"
			if tc.wantName {
				text = "gone-1"
			}
			f.enforceInit(crd).expect(t, exitOK, text).expectAbsent(t, "unstale why")
			framework.Equal(t, len(f.run("plan", "-o", "json").expect(t, exitOK).decodePlan(t)), tc.wantTargets)
		})
	}
}

// TestMachinesGetNoTarget uses the shape of Karpenter's NodeClaims, without the finalizer that would keep them anyway.
func TestMachinesGetNoTarget(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "live", "status: {providerID: a, nodeName: "+f.nodes[0]+"}")
	f.applyWidget(crd, "lost", "status: {providerID: b, nodeName: gone-1}")
	f.applyWidget(crd, "launching", "status: {providerID: c}")
	f.applyWidgetWithMetadata(crd, "remote", "labels: {cluster.x-k8s.io/cluster-name: shop}", "status: {providerID: d, nodeName: shop-1}")
	f.expectDiscovered(1)

	f.enforceInit(crd).expect(t, exitOK, "gone-1", "ends its machine").expectAbsent(t, "shop-1", "objects:")
	f.sweep("--trusted").expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), "launching live lost remote")
}

func TestInitRefusesUnsafeResources(t *testing.T) {
	f := newFixture(t)
	for _, resource := range []string{"pods", "nodes", "secrets", "volumeattachments"} {
		runCLI(t, "init", resource, "--kubeconfig", f.kubeconfig).expect(t, exitUsage, "generates no targets")
	}
}

// TestDiscoveryOfMostlyStaleMap verifies that a map in which only 3 of 53 keys are Nodes is found, and that its entries are
// planned for removal only with --trusted.
func TestDiscoveryOfMostlyStaleMap(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(3, 50)
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: {"+repeatForNodes("NODE: 1", ", ", slices.Concat(live, deleted))+"}}")
	f.expectDiscovered(50)

	expectCounts := func(plan result, want v1alpha1.Counts) {
		t.Helper()
		framework.Equal(t, plan.expect(t, exitOK).decodePlan(t)[0].Counts, want)
	}
	f.enforceInit(crd).expect(t, exitOK, deleted[49])
	expectCounts(f.run("plan", "-o", "json"), v1alpha1.Counts{Live: 3, Unverified: 50})
	expectCounts(f.run("plan", "-o", "json", "--trusted"), v1alpha1.Counts{Live: 3, Stale: 50})
}

// TestDiscoveryOfObjectNames verifies that objects that are named after nodes are deleted only with --trusted, and that
// init warns of an object named "default", which the scan does not report.
func TestDiscoveryOfObjectNames(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(3, 4)
	crd := f.installOwnWidgets()
	all := slices.Concat([]string{"default"}, live, deleted)
	for _, name := range all {
		f.applyWidget(crd, name, "")
	}
	f.expectDiscovered(4)

	f.enforceInit(crd).expect(t, exitOK, "before you trust a target:\n#   default\n").expectAbsent(t, "--trusted")
	f.sweep().expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), strings.Join(all, " "))
	f.server.Delete(t, crd.GVR(), f.namespace, "default")
	f.sweep("--trusted").expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), strings.Join(live, " "))
}

// TestDiscoveryOfFinalizers verifies that the scan discovers two patterns of per-node finalizers, and that the
// configuration from init removes only the finalizers of the deleted node.
func TestDiscoveryOfFinalizers(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()

	// The first finalizer resembles a per-node one, but matches neither pattern.
	finalizers := []string{"example.com/finalizer-audit-2"}
	for _, node := range append([]string{"gone-1"}, f.nodes...) {
		finalizers = append(finalizers, "rules.example.com/finalizer-"+node, "example.org/"+node+"-deleted")
	}
	f.applyWidgetWithMetadata(crd, "shared", "finalizers: ["+strings.Join(finalizers, ", ")+"]",
		"status: {nodes: ["+strings.Join(f.nodes, ", ")+"]}")
	f.expectDiscovered(2)

	// A target for one pattern does not hide the other.
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets",
		`paths: [{path: metadata.finalizers, pattern: '^example\.org/(.+)-deleted$'}]`))
	f.expectScan(1, 1)
	f.run("why", "gone-1", "-n", f.namespace).expect(t, exitOK, "metadata.finalizers[1]").expectAbsent(t, "metadata.finalizers[2]")

	// init leaves out a pattern that is too loose, so the finalizers of this Widget survive the sweep.
	f.applyWidgetWithMetadata(crd, "loose", fmt.Sprintf("finalizers: [%s-x, %s-x, gone-1-x]", f.nodes[0], f.nodes[1]), "")
	f.enforceInit(crd).expect(t, exitOK, "No target was generated for it", `pattern: '^rules\.example\.com/finalizer-(.+)$'`)
	f.sweep("--trusted").expect(t, exitOK)

	want := slices.DeleteFunc(finalizers, func(s string) bool { return strings.Contains(s, "gone-1") })
	framework.Equal(t, f.getWidget(crd, "shared").GetFinalizers(), want)
	framework.Equal(t, len(f.getWidget(crd, "loose").GetFinalizers()), 3)
}

// TestDiscoveryAgreesWithPlan verifies that both count a hostname label as live, and a truncated name, an IP and an unknown
// name as unverified.
func TestDiscoveryAgreesWithPlan(t *testing.T) {
	f := newFixture(t)
	long := apiserver.Unique("node") + strings.Repeat("x", 50)
	hostname := apiserver.Unique("host")
	f.createNodeWithHostname(long, hostname)
	crd := f.installOwnWidgets()
	names := []string{f.nodes[0], f.nodes[1], long, hostname, long[:45], "192.0.2.1", "gone-1"}
	f.applyWidget(crd, "shared", "status: {nodes: ["+strings.Join(names, ", ")+"]}")

	f.expectDiscovered(3)
	f.enforceInit(crd).expect(t, exitOK, "4 of 7 names")
	framework.Equal(t, f.run("plan", "-o", "json").decodePlan(t)[0].Counts, v1alpha1.Counts{Live: 4, Unverified: 3})
}

// TestInitForSeveralResources sweeps an operator's state with one generated file. The Widgets of the second group have an owner.
func TestInitForSeveralResources(t *testing.T) {
	f := newFixture(t)
	parents, children := f.installOwnWidgets(), f.installOwnWidgets()
	nodes := append([]string{"gone-1"}, f.nodes...)
	f.applyWidget(parents, "main", "spec: {leader: "+f.nodes[0]+"}\nstatus: {"+
		"checks: ["+repeatForNodes("{node: NODE, type: Ready, status: 'True'}, {node: NODE, type: Synced, status: 'True'}", ", ", nodes)+"], "+
		"conditions: [{type: Ready}, "+repeatForNodes("{type: Ready-NODE}, {type: Synced-NODE}", ", ", nodes)+"]}")
	const owner = "ownerReferences: [{apiVersion: example.com/v1, kind: %s, name: main, uid: u}]"
	for _, node := range nodes {
		f.applyWidgetWithMetadata(children, "of-"+node, "labels: {app: cache}, "+fmt.Sprintf(owner, "Pool"), "spec: {nodeName: "+node+"}")
	}
	f.applyWidgetWithMetadata(children, "disk", "labels: {app: cache}, "+fmt.Sprintf(owner, "Disk"), "spec: {nodeName: gone-1}")
	f.expectDiscovered(6)

	name := func(crd apiserver.CRD) string { return crd.GVR().GroupResource().String() }
	r := runCLI(t, "init", name(parents), name(children), name(parents), "--kubeconfig", f.kubeconfig).expect(t, exitOK,
		"#   spec.leader\n", "leave out some node names", "\n  labelSelector: app=cache\n", `#   ignoreOwnerKinds: [{group: "example.com", kind: "Disk"}]`)
	f.config = writeFile(t, strings.Replace(r.stdout, "\nenforce: []\n", "\nenforce: ['*']\ngracePeriod: 1s\n", 1))
	framework.Equal(t, len(f.run("plan", "-o", "json").decodePlan(t)), 3)
	f.expectScan(0, 6) // each is now unverified, and none is also discovered

	f.sweep("--node=gone-1").expect(t, exitFailed, "OwnerExists")
	status := fmt.Sprint(f.getWidget(parents, "main").Object["status"])
	framework.Equal(t, [2]int{strings.Count(status, "gone-1"), strings.Count(status, f.nodes[0])}, [2]int{0, 4})
	framework.Equal(t, f.widgetNames(children), "disk of-n0 of-n1")
}

// TestInitSaysWhatToAddForOwners covers objects that share no label, so that no target may ignore their owner.
func TestInitSaysWhatToAddForOwners(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	for _, node := range append([]string{"gone-1"}, f.nodes...) {
		f.applyWidgetWithMetadata(crd, "of-"+node, "ownerReferences: [{apiVersion: example.com/v1, kind: Pool, name: a, uid: u}]", "spec: {nodeName: "+node+"}")
	}
	f.enforceInit(crd).expect(t, exitOK, "#   ignoreOwnerKinds: [", "#   labelSelector: KEY=VALUE", "Warning: ")
	f.run("why", "gone-1", "--trusted", "-n", f.namespace).expect(t, exitOK, "ignoreOwnerKinds", "labelSelector")
}
