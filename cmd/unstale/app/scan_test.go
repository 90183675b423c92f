package app

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestScan runs the scan, plan, why and init commands against one cluster, as an administrator and as restricted users.
// The scan must find stale state through presets and in three unknown resources, and ignore data that resembles node
// names.
func TestScan(t *testing.T) {
	server := emptyServer(t)
	var live, deleted []string
	for i := range 8 {
		live = append(live, fmt.Sprintf("ip-10-0-1%d-34.eu-central-1.compute.internal", i))
	}
	for i := range 2 {
		deleted = append(deleted, fmt.Sprintf("ip-10-0-9%d-34.eu-central-1.compute.internal", i))
	}
	// The fixture has no namespace of its own. Setting it to normalize's placeholder makes that replacement a no-op.
	f := &scanFixture{
		fixture: &fixture{T: t, server: server, namespace: "NAMESPACE", kubeconfig: server.Proxy(t).Kubeconfig(t)},
		live:    live,
		deleted: deleted,
	}

	f.runWithPresets().expect(t, exitFailed, "the API server returned no Nodes", "first pause any unstale agents", "restart the kubelets", "pod network")
	server.CreateNodes(t, live...)
	f.expectGoldenText("scan-clean.txt", f.runWithPresets("--exit-code").expect(t, exitOK).stdout)

	f.applyPresetResources()
	f.applyUnknownResources()
	f.checkScanOutput()
	f.checkRestrictedUsers()
	f.checkResourceArguments()
	f.checkWhy()
	f.checkInit()

	t.Run("blocked objects", func(t *testing.T) { testBlockedObjects(t, server, live[0], deleted[0]) })

	// The rook preset names the namespace rook-ceph, but the CLI finds the exporters in any namespace.
	server.Apply(t, "default", fmt.Sprintf(rookExporterYAML, deleted[0]))
	f.runWithPresets("-o", "wide").expect(t, exitOK, "A sweep would remove:\n", "  Deployment default/exporter\n")
	f.runWithPresets("plan", "rook").expect(t, exitOK, "1 deleted node: ")

	// This preset's state can hold zone names as well as node names. The scan therefore counts only names that it has
	// seen as Nodes.
	presets.Apply(t, server, "ovn-kubernetes")
	f.runWithPresets("-o", "wide").expect(t, exitOK, ": target ovn-")
}

// rookExporterYAML is a Rook exporter, with a %s verb for the name of its node.
const rookExporterYAML = `
apiVersion: apps/v1
kind: Deployment
metadata: {name: exporter, labels: {app: rook-ceph-exporter, node_name: %s}}
spec:
  selector: {matchLabels: {app: rook-ceph-exporter}}
  template:
    metadata: {labels: {app: rook-ceph-exporter}}
    spec: {containers: [{name: exporter, image: none}]}
`

// scanFixture is the cluster of TestScan.
type scanFixture struct {
	*fixture
	live, deleted []string // node names
}

// resourceTypeCount matches the number of resource types in the output, which depends on the Kubernetes version.
var resourceTypeCount = regexp.MustCompile(`\d+ resource types`)

// runWithPresets runs the CLI without a configuration file, so that the presets apply.
func (f *scanFixture) runWithPresets(args ...string) result {
	f.Helper()
	return runCLI(f.T, append(args, "--kubeconfig", f.kubeconfig)...)
}

// expectGoldenText compares normalized text output with the named file in testdata.
func (f *scanFixture) expectGoldenText(name, text string) {
	f.Helper()
	text = resourceTypeCount.ReplaceAllString(text, "N resource types")
	expectGolden(f.T, name, f.normalize(text))
}

// repeatForNodes returns one copy of template per name, with NODE replaced by that name, joined by separator.
func repeatForNodes(template, separator string, names []string) string {
	var parts []string
	for _, name := range names {
		parts = append(parts, strings.ReplaceAll(template, "NODE", name))
	}
	return strings.Join(parts, separator)
}

// applyPresetResources creates state for the live and the deleted nodes in three resources that presets cover.
func (f *scanFixture) applyPresetResources() {
	for _, crd := range []string{apiserver.TopologyAwarePolicyCRD, apiserver.NodeFeatureCRD, apiserver.NodeFeatureGroupCRD} {
		f.server.Install(f.T, crd)
	}
	all := slices.Concat(f.live, f.deleted)
	f.server.Apply(f.T, "kube-system", fmt.Sprintf(`
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default}
spec: {}
status: {nodes: {%s}}
`, repeatForNodes("NODE: {status: Success, generation: 1}", ", ", all)))
	f.server.Apply(f.T, "kube-system", repeatForNodes(`apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: NODE, labels: {nfd.node.kubernetes.io/node-name: NODE}}
spec: {}
`, "---\n", all))
	f.server.Apply(f.T, "kube-system", fmt.Sprintf(`
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeatureGroup
metadata: {name: group}
spec: {featureGroupRules: []}
status: {nodes: [%s]}
`, repeatForNodes("{name: NODE}", ", ", all)))
}

// applyUnknownResources creates five custom resources that no preset covers. Three have entries of deleted nodes.
func (f *scanFixture) applyUnknownResources() {
	all := slices.Concat(f.live, f.deleted)
	for kind, status := range map[string]string{
		"GPUPool":   "{phase: Ready, nodes: {" + repeatForNodes("NODE: {ready: true}", ", ", all) + "}}",
		"VolumeSet": "{placements: [" + repeatForNodes("{node: NODE, state: Attached}", ", ", all) + "]}",
		"Mesh":      "{members: [" + repeatForNodes("NODE", ", ", all) + "]}",
		// The remaining two only resemble per-node state. A Backup names a single Node, next to strings that look like
		// node names. A Workload lists each Node twice, as a list of placed replicas would.
		"Backup": "{version: v1.2.3, startTime: '2026-07-01T12:00:00Z', zones: [eu-central-1a, eu-central-1b], " +
			"node: " + f.live[0] + ", pods: [a-0, a-1], conditions: [{type: Ready, status: 'True'}, {type: Done, status: 'True'}]}",
		"Workload": "{placed: [" + repeatForNodes("{node: NODE}, {node: NODE}", ", ", f.live) + "]}",
	} {
		crd := apiserver.CRD{Group: "acme.io", Plural: strings.ToLower(kind) + "s", Kind: kind}
		f.server.Install(f.T, crd.YAML())
		manifest := fmt.Sprintf("{apiVersion: acme.io/v1, kind: %s, metadata: {name: main}, status: %s}", kind, status)
		f.server.Apply(f.T, "default", manifest)
	}
}

// checkScanOutput compares the text and JSON output of a scan with the golden files.
func (f *scanFixture) checkScanOutput() {
	f.expectGoldenText("scan.txt", f.runWithPresets().expect(f.T, exitOK).stdout)

	// The presets and resources of the whole cluster depend on the version of Kubernetes.
	config := writeFile(f.T, configHeader+"presets: [nfd]\n")
	output := f.runWithPresets("-o", "json", "--config", config, "--exclude=meshs,volumesets,topologyawarepolicies").expect(f.T, exitOK).stdout
	expectGolden(f.T, "scan.json", output)
}

// checkRestrictedUsers verifies that the commands name the resources that a user cannot read, and that the read-only
// ClusterRole of the presets is sufficient for a plan.
func (f *scanFixture) checkRestrictedUsers() {
	t := f.T
	// A scan that could check nothing fails, instead of reporting a clean cluster.
	nodeReader := apiserver.Unique("reader")
	f.server.Grant(t, nodeReader, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}})
	f.runWithPresets("--as", nodeReader, "-o", "wide").
		expect(t, exitFailed, "no resource could be checked", "Not checked (forbidden): backups.acme.io, ").
		expectAbsent(t, cleanText)
	f.runWithPresets("why", f.deleted[0], "--as", nodeReader).expect(t, exitFailed, "Not checked (forbidden): backups.acme.io")

	// One readable resource is not enough to call the cluster clean.
	backupReader := apiserver.Unique("reader")
	f.server.Grant(t, backupReader,
		rbacv1.PolicyRule{APIGroups: []string{"", "acme.io"}, Resources: []string{"nodes", "backups"}, Verbs: []string{"list"}})
	f.runWithPresets("--as", backupReader).
		expect(t, exitFailed, "Checked 1 resource type; ", "the result is incomplete").
		expectAbsent(t, cleanText)

	// With the read-only ClusterRole, a plan finds the entries of both deleted nodes.
	readOnlyRole := runCLI(t, "presets", "--rbac", "--read-only").stdout
	presetReader := bindRole(t, f.server, readOnlyRole)
	f.runWithPresets("plan", "--exit-code", "--as", presetReader).
		expect(t, exitAttention, "2 deleted nodes: ").
		expectAbsent(t, "Warning")
}

// checkResourceArguments verifies how plan, sweep and init treat the names of presets and of resources without a target.
func (f *scanFixture) checkResourceArguments() {
	t, run := f.T, f.runWithPresets
	// The policy has an entry for each of the eight live and two deleted nodes.
	run("plan").expect(t, exitOK, "Remove", "1 entry in TopologyAwarePolicy")
	run("plan", "nfd", "nfd", "-o", "json").expect(t, exitOK, `"target": "nfd-features"`) // a preset may be repeated

	// A resource without a target needs a configuration from init.
	run("plan", "volumeset").expect(t, exitUsage, "unstale init volumesets.acme.io --kubeconfig=")
	run("sweep", "mesh", "--yes").expect(t, exitUsage, "unstale init meshs.acme.io --kubeconfig=")

	run("plan", "gpupol").expect(t, exitUsage, "did you mean gpupools?")
	run("init", "kured").expect(t, exitUsage, "kured is not a resource")
}

// checkWhy verifies the output of why for a deleted node, an existing Node and an unknown name.
func (f *scanFixture) checkWhy() {
	f.expectGoldenText("why.txt", f.runWithPresets("why", "node/"+f.deleted[0]).expect(f.T, exitOK).stdout)
	f.runWithPresets("why", f.live[0]).expect(f.T, exitOK, "Node "+f.live[0]+" exists", "once the Node is deleted").expectAbsent(f.T, "NodeExists")
	f.runWithPresets("why", "nonesuch").expect(f.T, exitOK, "Node nonesuch does not exist.")
}

// checkInit runs init for each discovered resource. Each generated configuration must find the entries of both deleted
// nodes.
func (f *scanFixture) checkInit() {
	expectGolden(f.T, "init.yaml", f.runWithPresets("init", "volumesets.acme.io").expect(f.T, exitOK).stdout)
	for _, args := range [][]string{{"init", "volumesets"}, {"init", "gpupools"}, {"init", "meshs", "-o", "json"}} {
		config := writeFile(f.T, f.runWithPresets(args...).stdout)
		f.runWithPresets("plan", "--exit-code", "--trusted", "--config", config).expect(f.T, exitAttention, "2 deleted nodes: ")
	}
}

// testBlockedObjects verifies that the objects of report-only presets are shown despite their owners and finalizers.
func testBlockedObjects(t *testing.T, server *apiserver.Server, live, deleted string) {
	applyBlockedObjects(t, server, live, deleted)

	// The scan suggests no sweep.
	kubeconfig := server.Proxy(t).Kubeconfig(t)
	config := writeFile(t, configHeader+"presets: [piraeus, sriov, longhorn]\n")
	runCLI(t, "--kubeconfig", kubeconfig, "--config", config).
		expect(t, exitOK, "3 objects", "unstale why").
		expectAbsent(t, "unstale sweep")
	runCLI(t, "plan", "longhorn", "--exit-code", "--kubeconfig", kubeconfig).expect(t, exitAttention)

	// Delete a Longhorn Node, which its finalizer keeps. Each target must then report why its object is blocked.
	err := server.Dynamic().Resource(longhornNodes.GVR()).Namespace("default").Delete(t.Context(), deleted, metav1.DeleteOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var summary printer.Scan
	runCLI(t, "-o", "json", "--kubeconfig", kubeconfig).expect(t, exitOK).decode(t, &summary)
	for target, reason := range map[string]verdict.Reason{
		"piraeus-satellites": verdict.HasFinalizers,
		"sriov-node-states":  verdict.ReportOnly,
		"longhorn-nodes":     verdict.DeletionInProgress,
	} {
		items := slices.DeleteFunc(slices.Clone(summary.Nodes[0].Items), func(item scan.Item) bool { return item.Target != target })
		if len(items) != 1 || items[0].Class != v1alpha1.Blocked || items[0].Reason != reason {
			t.Errorf("%s: got %+v, want one item that is blocked by %s", target, items, reason)
		}
		runCLI(t, "plan", target, "--exit-code", "--kubeconfig", kubeconfig).expect(t, exitAttention)
	}
	runCLI(t, "why", deleted, "--kubeconfig", kubeconfig).
		expect(t, exitOK, "deletion of Node default/"+deleted, "would keep (ReportOnly", "finalizers: longhorn.io", "Next step (preset longhorn): ", "linstor node lost "+deleted)
}

var longhornNodes = apiserver.CRD{Group: "longhorn.io", Plural: "nodes", Kind: "Node", Versions: []string{"v1beta2"}}

// applyBlockedObjects creates three objects per node. A sweep cannot delete any of these objects:
//   - The LinstorSatellite has an owner and a finalizer.
//   - The SriovNetworkNodeState has an owner.
//   - The Longhorn Node has a finalizer.
func applyBlockedObjects(t *testing.T, server *apiserver.Server, nodes ...string) {
	t.Helper()
	for _, crd := range []apiserver.CRD{
		{Group: "piraeus.io", Plural: "linstorsatellites", Kind: "LinstorSatellite", ClusterScoped: true},
		longhornNodes,
		{Group: "piraeus.io", Plural: "linstorclusters", Kind: "LinstorCluster", ClusterScoped: true},
		{Group: "sriovnetwork.openshift.io", Plural: "sriovoperatorconfigs", Kind: "SriovOperatorConfig"},
		{Group: "sriovnetwork.openshift.io", Plural: "sriovnetworknodestates", Kind: "SriovNetworkNodeState"},
	} {
		server.Install(t, crd.YAML())
	}

	apply := func(apiVersion, kind, name, metadata string) (uid string) {
		manifest := fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s, %s}}", apiVersion, kind, name, metadata)
		return string(server.Apply(t, "default", manifest)[0].GetUID())
	}
	createOwner := func(apiVersion, kind string) (ownerReferences string) {
		uid := apply(apiVersion, kind, "main", "")
		return fmt.Sprintf("ownerReferences: [{apiVersion: %s, kind: %s, name: main, uid: %s, controller: true}]", apiVersion, kind,
			uid)
	}
	linstorOwner := createOwner("piraeus.io/v1", "LinstorCluster")
	sriovOwner := createOwner("sriovnetwork.openshift.io/v1", "SriovOperatorConfig")
	for _, node := range nodes {
		apply("piraeus.io/v1", "LinstorSatellite", node, "finalizers: [piraeus.io/satellite-protection], "+linstorOwner)
		apply("sriovnetwork.openshift.io/v1", "SriovNetworkNodeState", node, sriovOwner)
		apply("longhorn.io/v1beta2", "Node", node, "finalizers: [longhorn.io]")
	}
}

// TestScanIsNotCleanIfTargetFails verifies that the scan says that it is incomplete, whichever request of a target fails.
func TestScanIsNotCleanIfTargetFails(t *testing.T) {
	f := newFixture(t)
	for _, class := range []string{getPolicy, "GET /apis/config.nri/v1alpha1"} {
		f.proxy.SetFault(apiserver.On(class, forbiddenFault("get", "topologyawarepolicies")))
		f.run("-n", f.namespace).expect(t, exitFailed, "the result is incomplete", "could not be read").expectAbsent(t, cleanText, cleanScopeText)
	}
}

// createPool generates the given numbers of live and deleted node names, and creates Nodes for the live ones. The names
// do not resemble those of the fixture's first two Nodes.
func (f *fixture) createPool(live, deleted int) (liveNames, deletedNames []string) {
	prefix := apiserver.Unique("pool") + ".x" // discovery compares the separators in names
	var names []string
	for i := range live + deleted {
		names = append(names, fmt.Sprintf("%s-%d", prefix, i))
	}
	f.createNodes(names[:live]...)
	return names[:live], names[live:]
}

// TestScanSaysWhatItMisses covers a target that cannot be read, and a selector that excludes its objects.
func TestScanSaysWhatItMisses(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "other", fmt.Sprintf("status: {nodes: {%s: 1, %s: 1, gone-1: 1}}", f.nodes[0], f.nodes[1]))

	// The target's version is not served. Every command must say so.
	target := f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]")
	f.configure("entries:\n" + strings.Replace(target, "version: v1", "version: v2", 1))
	f.run("-n", f.namespace, "-o", "wide").expect(t, exitFailed, "Not checked (version v2 of")
	f.run("why", "gone-1", "-n", f.namespace).expect(t, exitFailed, "Not checked (version v2 of")
	f.run("plan").expect(t, exitFailed, "widgets: Invalid: version v2 of")
	f.sweep().expect(t, exitFailed, "widgets: Invalid: version v2 of")

	// The scan's own selector excludes the Widget.
	f.configure("")
	f.run("-n", f.namespace, "-l", "a=b").expect(t, exitOK, "selector: a=b")
}

// TestScanReportsEntriesOfMisconfiguredTarget verifies that a target that looks for the node name in the wrong place
// causes a warning, and does not hide stale state from discovery.
func TestScanReportsEntriesOfMisconfiguredTarget(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(2, 1)
	nodes := slices.Concat(live, deleted)
	shared := f.installWidgets()
	f.applyWidget(shared, "shared", "status: {nodes: ["+repeatForNodes("{name: NODE}", ", ", nodes)+"]}")
	perNode := f.installOwnWidgets()
	for _, node := range nodes {
		f.applyWidget(perNode, node, "")
	}

	// The list items have no field "node", and the objects have no label "node".
	f.configure("entries:\n" + f.widgetTarget(shared, "list", "paths: [{path: status.nodes, nodeField: node}]") +
		"objects:\n" + f.widgetTarget(perNode, "objects", "nodeName: {label: node}"))
	f.expectScan(0, 2)
	f.run("-n", f.namespace).expect(t, exitOK,
		"target list: no entry of status.nodes names a node",
		"target objects: no object names a node")

	// Once the targets are right, they report the same two entries, and discovery does not repeat them.
	f.configure("entries:\n" + f.widgetTarget(shared, "list", "paths: [{path: status.nodes, nodeField: name}]") +
		"objects:\n" + f.widgetTarget(perNode, "objects", "nodeName: {name: {}}"))
	framework.Equal(t, len(f.expectScan(2, 0).Warnings), 0)
}

// addUnavailableAPIs registers aggregated APIs without a server, such as "v1.metrics.k8s.io", until the test ends. They affect
// every scan, so the test needs an emptyServer.
func addUnavailableAPIs(t *testing.T, server *apiserver.Server, names ...string) {
	t.Helper()
	client, err := kube.NewClient(server.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	waitForFailedGroups := func(want int) {
		apiserver.Eventually(t, fmt.Sprint(want, " groups to fail discovery"), func() error {
			if _, failed, err := client.PreferredResources(context.Background()); err != nil || len(failed) != want {
				return fmt.Errorf("failed groups: %v, error: %w", failed, err)
			}
			return nil
		})
	}

	t.Cleanup(func() { waitForFailedGroups(0) })
	for _, name := range names {
		version, group, _ := strings.Cut(name, ".")
		server.Apply(t, "", fmt.Sprintf(`{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: %s},
			spec: {group: %s, version: %s, groupPriorityMinimum: 100, versionPriority: 100, insecureSkipTLSVerify: true,
			service: {namespace: default, name: missing}}}`, name, group, version))
		t.Cleanup(func() {
			server.Delete(t, schema.GroupVersionResource{Group: "apiregistration.k8s.io", Version: "v1", Resource: "apiservices"}, "", name)
		})
	}
	waitForFailedGroups(len(names))
}

// TestScanWithUnavailableGroups verifies that an unavailable group fails the scan, unless it is excluded or serves only metrics.
func TestScanWithUnavailableGroups(t *testing.T) {
	server := emptyServer(t)
	server.CreateNodes(t, "worker-1")
	kubeconfig := "--kubeconfig=" + server.Proxy(t).Kubeconfig(t)
	addUnavailableAPIs(t, server, "v1.metrics.k8s.io", "v1.external.metrics.k8s.io", "v1.down.example.com")
	runCLI(t, "--exit-code", "-o", "wide", kubeconfig).expect(t, exitFailed, "down.example.com").expectAbsent(t, "metrics")
	runCLI(t, "--exit-code", "--exclude=down.example.com", kubeconfig).expect(t, exitOK)
}

// TestKeepAnnotationSilencesTargets verifies that the scan shows a kept object only if it waits for its deletion.
func TestKeepAnnotationSilencesTargets(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	const kept = "annotations: {unstale.dev/keep: 'true'}, finalizers: [example.com/f]"
	f.applyWidgetWithMetadata(crd, "plain", kept+", labels: {node: gone-1}", "")
	f.applyWidgetWithMetadata(crd, "long", kept+", labels: {node: "+strings.Repeat("x", 63)+"}", "")
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {label: node}"))
	scanArgs := []string{"-n", f.namespace, "--exit-code", "--exclude=topologyawarepolicies"}

	f.run(scanArgs...).expect(t, exitOK).expectAbsent(t, "gone-1", "Possibly")
	f.run("plan", "--exit-code").expect(t, exitOK)
	f.run("why", "gone-1", "-n", f.namespace).expect(t, exitOK, "KeptByAnnotation")
	f.startDeletion(crd.GVR(), "plain")
	f.run(scanArgs...).expect(t, exitAttention, "deletion of Widget")
}
