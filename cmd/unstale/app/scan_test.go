package app

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestScan runs the scan, plan, why and init commands against one cluster, as an administrator and as restricted users.
// The scan must find stale state through presets and in three unknown resources, and ignore data that resembles node
// names.
func TestScan(t *testing.T) {
	t.Parallel()
	server := apiserver.Start(t)
	var live, deleted []string
	for i := range 8 {
		live = append(live, fmt.Sprintf("ip-10-0-1%d-34.eu-central-1.compute.internal", i))
	}
	for i := range 2 {
		deleted = append(deleted, fmt.Sprintf("ip-10-0-9%d-34.eu-central-1.compute.internal", i))
	}
	f := &fixture{T: t, server: server, namespace: "NAMESPACE", kubeconfig: server.Proxy(t).Kubeconfig(t)}
	run := func(args ...string) result {
		t.Helper()
		return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...)
	}
	run().expect(t, exitFailed, "the API server returned no Nodes")
	server.CreateNodes(t, live[0])
	run().expect(t, exitOK, "Not checked (discovery needs at least 2 Nodes)")
	server.CreateNodes(t, live[1:]...)
	run().expect(t, exitOK, "8 nodes", "No stale entries were found", "Never searched: ").expectAbsent(t, "Not checked")

	all := slices.Concat(live, deleted)
	expand := func(template, separator string, names []string) string {
		var parts []string
		for _, name := range names {
			parts = append(parts, strings.ReplaceAll(template, "NODE", name))
		}
		return strings.Join(parts, separator)
	}
	for _, crd := range []string{apiserver.TopologyAwarePolicyCRD, apiserver.NodeFeatureCRD, apiserver.NodeFeatureGroupCRD} {
		server.Install(t, crd)
	}
	server.Apply(t, "kube-system", "{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: default}, spec: {}, status: {nodes: {"+expand("NODE: {status: Success, generation: 1}", ", ", all)+"}}}")
	server.Apply(t, "kube-system", expand("apiVersion: nfd.k8s-sigs.io/v1alpha1\nkind: NodeFeature\nmetadata: {name: NODE, labels: {nfd.node.kubernetes.io/node-name: NODE}}\nspec: {}\n", "---\n", all))
	server.Apply(t, "kube-system", "{apiVersion: nfd.k8s-sigs.io/v1alpha1, kind: NodeFeatureGroup, metadata: {name: group}, spec: {featureGroupRules: []}, status: {nodes: ["+expand("{name: NODE}", ", ", all)+"]}}")
	for kind, status := range map[string]string{
		"GPUPool":   "{phase: Ready, nodes: {" + expand("NODE: {ready: true}", ", ", all) + "}}",
		"VolumeSet": "{placements: [" + expand("{node: NODE, state: Attached}", ", ", all) + "]}",
		"Mesh":      "{members: [" + expand("NODE", ", ", all) + "]}",
		"Backup":    "{version: v1.2.3, startTime: '2026-07-01T12:00:00Z', zones: [eu-central-1a, eu-central-1b], node: " + live[0] + ", pods: [a-0, a-1], conditions: [{type: Ready, status: 'True'}, {type: Done, status: 'True'}]}",
		"Workload":  "{placed: [" + expand("{node: NODE}, {node: NODE}", ", ", live) + "]}",
	} {
		server.Install(t, apiserver.CRD{Group: "acme.io", Plural: strings.ToLower(kind) + "s", Kind: kind}.YAML())
		server.Apply(t, "default", fmt.Sprintf("{apiVersion: acme.io/v1, kind: %s, metadata: {name: main}, status: %s}", kind, status))
	}
	// The number of built-in resource types depends on the Kubernetes version.
	typeCount := regexp.MustCompile(`\d+ resource types|"resourceTypes": \d+`)
	expectGolden(t, "scan.txt", f.normalize(typeCount.ReplaceAllString(run().expect(t, exitOK).stdout, "N resource types")))
	scanJSON := run("-o", "json").expect(t, exitOK, `"method": "Target"`, `"method": "Discovery"`).stdout
	scanJSON = regexp.MustCompile(`(?s)"checked": \[.*?\]`).ReplaceAllString(scanJSON, `"checked": []`)
	expectGolden(t, "scan.json", typeCount.ReplaceAllString(scanJSON, `"resourceTypes": 0`))

	nodeReader := apiserver.Unique("reader")
	server.Grant(t, nodeReader, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}})
	run("--as", nodeReader).expect(t, exitFailed, "no resource could be checked", "Not checked (forbidden): Backup, CSINode").expectAbsent(t, "No stale entries")
	backupReader := apiserver.Unique("reader")
	server.Grant(t, backupReader, rbacv1.PolicyRule{APIGroups: []string{"", "acme.io"}, Resources: []string{"nodes", "backups"}, Verbs: []string{"list"}})
	run("--as", backupReader).expect(t, exitOK, "Checked 1 resource type ", "No stale entries", "Not checked (forbidden): CSINode")
	run("why", deleted[0], "--as", nodeReader).expect(t, exitFailed, "Not checked (forbidden): Backup")
	run("plan", "--exit-code", "--as", bindRole(t, server, runCLI(t, "presets", "--rbac", "--read-only").stdout)).expect(t, exitAttention, "Remove NodeNotFound 2").expectAbsent(t, "Warning")

	run("plan").expect(t, exitOK, "nri-topology-aware: OK: 10 entries in 1 resource; Keep NodeExists 8, Remove NodeNotFound 2")
	run("plan", "volumeset").expect(t, exitOK, "VolumeSet default/main, status.placements\n  Keep UnknownName: ", "unstale init volumesets.acme.io --kubeconfig=")
	run("plan", "backups").expect(t, exitFailed, "no per-node entries were found")
	run("plan", "nfd", "nfd").expect(t, exitOK, "nfd-features: OK")
	run("plan", "gpupol").expect(t, exitUsage, "did you mean gpupools?")
	run("sweep", "mesh", "--yes").expect(t, exitUsage, "unstale init meshs.acme.io --kubeconfig=")
	run("init", "nonesuch").expect(t, exitUsage, "is not a preset, a target or a resource")

	expectGolden(t, "why.txt", f.normalize(typeCount.ReplaceAllString(run("why", "node/"+deleted[0]).expect(t, exitOK).stdout, "N resource types")))
	run("why", live[0]).expect(t, exitOK, "Node "+live[0]+" exists", "Keep NodeExists")
	run("why", "nonesuch").expect(t, exitOK, "in 0 targets and 0 other objects")

	expectGolden(t, "init.yaml", run("init", "volumesets.acme.io").expect(t, exitOK).stdout)
	for _, args := range [][]string{{"volumesets"}, {"gpupools"}, {"meshs", "-o", "json"}} {
		run("plan", "--exit-code", "--config", writeFile(t, run(append([]string{"init"}, args...)...).stdout)).expect(t, exitAttention, "Remove NodeNotFound 2")
	}

	t.Run("blocked objects", func(t *testing.T) { testBlockedObjects(t, server, live[0], deleted[0]) })

	presets.Apply(t, server, "ovn-kubernetes") // its names can also be zones
	run().expect(t, exitOK, "Not counted, because the name was never observed as a Node")
}

// testBlockedObjects verifies that the objects of report-only presets are shown despite their owners and finalizers.
func testBlockedObjects(t *testing.T, server *apiserver.Server, live, deleted string) {
	satellites := apiserver.CRD{Group: "piraeus.io", Plural: "linstorsatellites", Kind: "LinstorSatellite", ClusterScoped: true}
	longhornNodes := apiserver.CRD{Group: "longhorn.io", Plural: "nodes", Kind: "Node", Versions: []string{"v1beta2"}}
	for _, crd := range []apiserver.CRD{
		satellites, longhornNodes,
		{Group: "piraeus.io", Plural: "linstorclusters", Kind: "LinstorCluster", ClusterScoped: true},
		{Group: "sriovnetwork.openshift.io", Plural: "sriovoperatorconfigs", Kind: "SriovOperatorConfig"},
		{Group: "sriovnetwork.openshift.io", Plural: "sriovnetworknodestates", Kind: "SriovNetworkNodeState"},
	} {
		server.Install(t, crd.YAML())
	}
	createOwner := func(apiVersion, kind string) string {
		owner := server.Apply(t, "default", fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: main}}", apiVersion, kind))[0]
		return fmt.Sprintf("ownerReferences: [{apiVersion: %s, kind: %s, name: main, uid: %s, controller: true}]", apiVersion, kind, owner.GetUID())
	}
	linstorOwner, sriovOwner := createOwner("piraeus.io/v1", "LinstorCluster"), createOwner("sriovnetwork.openshift.io/v1", "SriovOperatorConfig")
	for _, node := range []string{live, deleted} {
		server.Apply(t, "default", fmt.Sprintf("{apiVersion: piraeus.io/v1, kind: LinstorSatellite, metadata: {name: %s, finalizers: [piraeus.io/satellite-protection], %s}}", node, linstorOwner))
		server.Apply(t, "default", fmt.Sprintf("{apiVersion: sriovnetwork.openshift.io/v1, kind: SriovNetworkNodeState, metadata: {name: %s, %s}}", node, sriovOwner))
		server.Apply(t, "default", fmt.Sprintf("{apiVersion: longhorn.io/v1beta2, kind: Node, metadata: {name: %s, finalizers: [longhorn.io]}}", node))
	}
	kubeconfig := server.Proxy(t).Kubeconfig(t)
	config := writeFile(t, configHeader+"presets: [piraeus, sriov, longhorn]\n")
	runCLI(t, "--kubeconfig", kubeconfig, "--config", config).expect(t, exitOK, "longhorn-nodes", "unstale presets longhorn").expectAbsent(t, "unstale sweep")
	runCLI(t, "plan", "longhorn", "--exit-code", "--kubeconfig", kubeconfig).expect(t, exitAttention)

	if err := server.Dynamic().Resource(longhornNodes.GVR()).Namespace("default").Delete(t.Context(), deleted, metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	var summary printer.Scan
	runCLI(t, "-o", "json", "--kubeconfig", kubeconfig).expect(t, exitOK).decode(t, &summary)
	for target, reason := range map[string]verdict.Reason{
		"piraeus-satellites": verdict.OwnerExists, "sriov-node-states": verdict.OwnerExists, "longhorn-nodes": verdict.DeletionInProgress,
	} {
		i := slices.IndexFunc(summary.Findings, func(f scan.Finding) bool { return f.Target == target })
		if i < 0 {
			t.Fatalf("%s is missing from %+v", target, summary.Findings)
		}
		finding := summary.Findings[i]
		if finding.Entries != 2 || finding.Stale != 1 {
			t.Errorf("%s: got %d of %d objects stale, want 1 of 2", target, finding.Stale, finding.Entries)
		}
		if len(finding.Blockers) != 1 {
			t.Fatalf("%s: got blockers %+v, want one", target, finding.Blockers)
		}
		if blocker := finding.Blockers[0]; blocker.Reason != reason || blocker.Advice == "" {
			t.Errorf("%s: got blocker %+v, want %s with advice", target, blocker, reason)
		}
		runCLI(t, "plan", target, "--exit-code", "--kubeconfig", kubeconfig).expect(t, exitAttention)
	}
	runCLI(t, "--kubeconfig", kubeconfig).expect(t, exitOK, "owned by LinstorCluster main", "finalizers: longhorn.io", "Next step: ")
}

func TestScanCountsObjectWithUnresolvableOwner(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.configure("objects:\n" + widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	f.applyWidget(crd, "gone-1, annotations: {unstale.dev/keep: 'true'}", "")
	f.run("plan", "--exit-code").expect(t, exitOK)

	const owner = ", ownerReferences: [{apiVersion: uninstalled.example.com/v1, kind: Pool, name: main, uid: abc}]"
	f.applyWidget(crd, "gone-2"+owner, "")
	f.applyWidget(crd, f.nodes[0]+owner, "")
	f.run("-n", f.namespace).expect(t, exitOK, "2      3  Widget", "Blocked by KeptByAnnotation: 1", "Blocked by Unconfirmed: 1")
}

func TestScanDoesNotCountBlockedObjectWithUnknownName(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.configure("objects:\n" + strings.Replace(widgetTarget(crd, "widgets", "nodeName: {name: {}}"), "trusted: true", "trusted: false", 1))
	f.applyWidget(crd, "default-settings, finalizers: [example.com/in-use]", "")
	f.run("-n", f.namespace).expect(t, exitOK, "No stale entries", "Not counted").expectAbsent(t, "deleted node", "Blocked by")
}

// createPool generates the given numbers of live and deleted node names, and creates Nodes for the live ones. The names
// do not resemble those of any other test.
func (f *fixture) createPool(live, deleted int) (liveNames, deletedNames []string) {
	prefix := apiserver.Unique("pool") + strings.Repeat(".x", int(poolCount.Add(1)))
	var names []string
	for i := range live + deleted {
		names = append(names, fmt.Sprintf("%s-%d", prefix, i))
	}
	f.server.CreateNodes(f.T, names[:live]...)
	return names[:live], names[live:]
}

var poolCount atomic.Int32

func TestDiscoveryOfMostlyStaleMap(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(3, 500)
	crd := f.installWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: {"+strings.Join(slices.Concat(live, deleted), ": 1, ")+": 1}, ready: ["+strings.Join(live, ", ")+"]}")
	f.run("-n", f.namespace).expect(t, exitOK, "500    503  Widget "+f.namespace+"/shared, status.nodes", "none (uncertain)")

	resource := "widgets." + crd.Group
	runCLI(t, "plan", resource, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "Keep UnknownName 500").expectAbsent(t, "Remove ")
	f.config = writeFile(t, runCLI(t, "init", resource, "--kubeconfig", f.kubeconfig).expect(t, exitOK, deleted[499]).stdout)
	f.run("plan").expect(t, exitOK, "Keep UnknownName 500").expectAbsent(t, "Remove ")
	f.run("plan", "--trusted").expect(t, exitOK, "Keep NodeExists 3, Remove NodeNotFound 500")
}

func TestDiscoveryOfMostlyStaleObjects(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(3, 4)
	states, inventory := f.installWidgets(), f.installWidgets()
	for _, name := range slices.Concat(live, deleted[:3]) {
		f.applyWidget(states, name, "")
	}
	for _, name := range live {
		f.applyWidget(inventory, name, "status: {state: provisioned}")
	}
	for _, name := range deleted {
		f.applyWidget(inventory, name, "status: {state: available}")
	}
	f.configure("")
	f.run("-n", f.namespace).expect(t, exitOK, "3 entries behind:", "3      6  Widget objects  none (discovered)")
	f.applyWidget(states, deleted[3], "")
	f.run("-n", f.namespace).expect(t, exitOK, "4 entries behind (4 uncertain):", "4      7  Widget objects  none (uncertain)")
	runCLI(t, "init", "widgets."+inventory.Group, "--kubeconfig", f.kubeconfig).expect(t, exitFailed, "no per-node entries")

	config := runCLI(t, "init", "widgets."+states.Group, "--kubeconfig", f.kubeconfig).expect(t, exitOK).stdout
	f.config = writeFile(t, config+"gracePeriod: 1s\n")
	f.sweep().expect(t, exitOK, "Nothing to remove")
	f.sweep("--trusted").expect(t, exitOK)
	framework.Equal(t, f.widgetNames(states), strings.Join(live, " "))
}

func TestDiscoveryOfFinalizers(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	finalizers := []string{"example.com/finalizer-audit-2"}
	for _, node := range append([]string{"gone-1"}, f.nodes...) {
		finalizers = append(finalizers, "rules.example.com/finalizer-"+node, "example.org/"+node+"-deleted")
	}
	f.applyWidget(crd, "shared, finalizers: ["+strings.Join(finalizers, ", ")+"]", "status: {nodes: ["+strings.Join(f.nodes, ", ")+"]}")
	f.configure("")
	f.run("-n", f.namespace).expect(t, exitOK, "1 deleted node left 2 entries behind:", "1      3  Widget "+f.namespace+"/shared, metadata.finalizers")

	// A target for one pattern does not hide the other.
	f.configure("entries:\n" + widgetTarget(crd, "widgets", `paths: [{path: metadata.finalizers, pattern: '^example\.org/(.+)-deleted$'}]`))
	f.run("-n", f.namespace).expect(t, exitOK, "1 deleted node left 2 entries behind:", "none (discovered)")

	f.applyWidget(crd, fmt.Sprintf("loose, finalizers: [%s-x, %s-x, gone-1-x]", f.nodes[0], f.nodes[1]), "")
	config := runCLI(t, "init", "widgets."+crd.Group, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "was left out", `pattern: '^rules\.example\.com/finalizer-(.+)$'`).stdout
	f.config = writeFile(t, config+"gracePeriod: 1s\n")
	f.sweep().expect(t, exitOK)
	want := slices.DeleteFunc(finalizers, func(s string) bool { return strings.Contains(s, "gone-1") })
	framework.Equal(t, strings.Join(f.getWidget(crd, "shared").GetFinalizers(), " "), strings.Join(want, " "))
	framework.Equal(t, len(f.getWidget(crd, "loose").GetFinalizers()), 3)
}

func TestDiscoveryExcludesAliases(t *testing.T) {
	f := newFixture(t)
	long, hostname, other := apiserver.Unique("node")+strings.Repeat("x", 50), apiserver.Unique("host"), apiserver.Unique("node")
	f.server.CreateNode(t, long, map[string]string{"kubernetes.io/hostname": hostname})
	f.server.CreateNodes(t, other)
	crd := f.installWidgets()
	f.applyWidget(crd, "shared", "status: {nodes: ["+strings.Join([]string{f.nodes[0], f.nodes[1], long, other, hostname, long[:45], "192.0.2.1", "gone-1"}, ", ")+"]}")
	runCLI(t, "-n", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "7 of 8 names are existing Nodes", "1      8  Widget")
	runCLI(t, "init", "widgets."+crd.Group, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "7 of 8 names")
}

func TestScanReportsWhatTargetsMiss(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "other", fmt.Sprintf("status: {nodes: {%s: 1, %s: 1, gone-1: 1}}", f.nodes[0], f.nodes[1]))
	f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: [{path: status.nodes}], names: [shared]"))
	f.run("-n", f.namespace).expect(t, exitOK, "Widget "+f.namespace+"/other, status.nodes")

	f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: [{path: status.nodes, pattern: '^(.*[^1])$'}]"))
	f.run("-n", f.namespace).expect(t, exitOK, "Widget "+f.namespace+"/other, status.nodes")

	f.configure("entries:\n" + strings.Replace(widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"), "version: v1", "version: v2", 1))
	for _, args := range [][]string{nil, {"why", "gone-1"}} {
		f.run(append(args, "-n", f.namespace)...).expect(t, exitOK, "Not checked (version v2 of")
	}
}
