package app

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// The scan finds stale state through presets and in three unknown resources, and ignores data that resembles node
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
	server.CreateNodes(t, live...)
	run().expect(t, exitOK, "8 nodes", "No stale entries were found.")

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
	expectGolden(t, "scan.json", typeCount.ReplaceAllString(run("-o", "json").expect(t, exitOK).stdout, `"resourceTypes": 0`))

	nodeReader := apiserver.Unique("reader")
	server.Grant(t, nodeReader, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}})
	run("--as", nodeReader).expect(t, exitOK, "in the resources that could be read", "Not checked (forbidden): Backup, CSINode, CSIStorageCapacity, DaemonSet")
	run("why", deleted[0], "--as", nodeReader).expect(t, exitFailed, "Not checked (forbidden): Backup")
	run("plan", "--exit-code", "--as", bindRole(t, server, runCLI(t, "presets", "--rbac", "--read-only").stdout)).expect(t, exitAttention, "Remove NodeNotFound 2").expectAbsent(t, "Warning")

	run("plan").expect(t, exitOK, "nri-topology-aware: OK: 10 entries in 1 resource; Keep NodeExists 8, Remove NodeNotFound 2")
	run("plan", "volumeset").expect(t, exitOK, "VolumeSet default/main, status.placements\n  Keep UnknownName: ", "unstale init volumesets.acme.io --kubeconfig=")
	run("plan", "backups").expect(t, exitFailed, "no per-node entries were found")
	run("plan", "nfd", "nfd").expect(t, exitOK, "nfd-features: OK")
	run("plan", "gpupol").expect(t, exitUsage, "did you mean gpupools?")
	run("sweep", "mesh", "--yes").expect(t, exitUsage, "unstale init meshs.acme.io --kubeconfig=")
	run("init", "nonesuch").expect(t, exitUsage, "is not a preset, a target or a resource")

	expectGolden(t, "why.txt", f.normalize(run("why", "node/"+deleted[0]).expect(t, exitOK).stdout))
	run("why", live[0]).expect(t, exitOK, "Node "+live[0]+" exists", "Keep NodeExists")
	run("why", "nonesuch").expect(t, exitOK, "Found 0 locations")

	expectGolden(t, "init.yaml", run("init", "volumesets.acme.io").expect(t, exitOK).stdout)
	for _, args := range [][]string{{"volumesets"}, {"gpupools"}, {"meshs", "-o", "json"}} {
		run("plan", "--exit-code", "--config", writeFile(t, run(append([]string{"init"}, args...)...).stdout)).expect(t, exitAttention, "Remove NodeNotFound 2")
	}

	presets.Apply(t, server, "ovn-kubernetes") // its names can also be zones
	run().expect(t, exitOK, "Not counted, because the name was never observed as a Node")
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

	f.configure("entries:\n" + strings.Replace(widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"), "version: v1", "version: v2", 1))
	for _, args := range [][]string{nil, {"why", "gone-1"}} {
		f.run(append(args, "-n", f.namespace)...).expect(t, exitOK, "Not checked (version v2 of")
	}
}
