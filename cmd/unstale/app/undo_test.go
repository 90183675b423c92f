package app

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// sweepToFile sweeps, and returns the path of the undo file.
func (f *fixture) sweepToFile(args ...string) string {
	f.Helper()
	file := filepath.Join(f.TempDir(), "undo.jsonl")
	f.sweep(append(args, "--undo-file", file)...).expect(f.T, exitOK, "unstale undo "+file)
	return file
}

// comparableYAML removes the metadata that the API server assigns from obj, and returns the rest as YAML.
func comparableYAML(t *testing.T, obj *unstructured.Unstructured) string {
	t.Helper()
	for _, field := range []string{"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields"} {
		unstructured.RemoveNestedField(obj.Object, "metadata", field)
	}
	return asYAML(t, obj.Object)
}

// installCRDWithStatus installs a CRD for Widgets whose status has the given schema.
func (f *fixture) installCRDWithStatus(statusSchema string) apiserver.CRD {
	crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com"}
	f.server.Install(f.T, fmt.Sprintf(`
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.%s}
spec:
  group: %[1]s
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, properties: {status: %s}}}
`, crd.Group, statusSchema))
	return crd
}

// TestUndoIgnoresOrderAndDuplicates verifies that undo restores lists and maps exactly, regardless of the order of the
// records and of repeated records.
func TestUndoIgnoresOrderAndDuplicates(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()

	// The list has duplicate nodes, and values that a careless JSON round trip would change.
	var items []string
	for i, node := range []string{"gone-b", f.nodes[0], "gone-a", "gone-b", f.nodes[1], "gone-a"} {
		items = append(items, fmt.Sprintf(`{"node": %q, "text": "<&> é \u2028", "n": %d.5, "large": 9007199254740993}`, node, i))
	}
	f.applyWidget(crd, "shared", fmt.Sprintf(`status:
  items: [%s]
  names: [gone-b, gone-a, %s, gone-a]
  only: {gone-a: {x: null}}
  mixed: {in.gone-a: 1, out.gone-a: 2, other: 3}`, strings.Join(items, ", "), f.nodes[0]))
	f.configure("entries:\n" +
		f.widgetTarget(crd, "lists", "paths: [{path: status.items, nodeField: node}, {path: status.names}, {path: status.only}]") +
		f.widgetTarget(crd, "in", `paths: [{path: status.mixed, pattern: '^in\.(.+)$'}]`) +
		f.widgetTarget(crd, "out", `paths: [{path: status.mixed, pattern: '^out\.(.+)$'}]`))

	before := comparableYAML(t, f.getWidget(crd, "shared"))
	file := f.sweepToFile("--batch-size=1")
	if swept := comparableYAML(t, f.getWidget(crd, "shared")); strings.Contains(swept, "gone") {
		t.Fatalf("the sweep left entries:\n%s", swept)
	}

	// A file with every record three times, in random order, restores the original resource. Undo counts one item per
	// node and path: two in items, two in names, one in only, and one in mixed.
	lines := slices.Repeat(strings.Split(framework.ReadFile(t, file), "\n"), 3)
	rand.New(rand.NewPCG(1, 2)).Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	shuffled := writeFile(t, strings.Join(lines, "\n"))
	shuffledPlan := f.run("undo", shuffled, "--dry-run").expect(t, exitOK, "6 to restore")
	originalPlan := f.run("undo", file, "--dry-run")
	framework.Equal(t, shuffledPlan, originalPlan)
	f.run("undo", shuffled, "--yes").expect(t, exitOK, "6 restored")
	framework.Equal(t, comparableYAML(t, f.getWidget(crd, "shared")), before)

	// A second undo writes nothing.
	f.proxy.Reset()
	f.run("undo", shuffled, "--yes").expect(t, exitOK, "0 to restore, 6 unchanged")
	f.expectNoWrites()
}

// TestUndoFiltersAndConflicts verifies that undo restores only the records that match its filters, and does not
// overwrite an entry that has been written again.
func TestUndoFiltersAndConflicts(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.proxy.Reset()

	// Nothing is written without confirmation, in a dry run, or if no record matches.
	f.run("undo", file).expect(t, exitUsage, `+ gone-b: {"errors":"it's <broken>"`, "pass --yes")
	f.run("undo", file, "--yes", "--dry-run").expect(t, exitOK, "3 to restore")
	f.run("undo", file, "--yes", "--node=nonesuch").expect(t, exitUsage, "no matching undo records", "left out 3 records of other nodes")
	f.run("undo", file, "--yes", "--namespace=default").expect(t, exitUsage, "no matching undo records", "left out 3 records outside")
	f.expectNoWrites()

	// Matching filters restore one entry.
	f.run("undo", file, "--yes", "--node=node/gone-b", "--namespace="+f.namespace).expect(t, exitOK, "1 restored")
	f.expectKeys("gone-b n0 n1")

	// gone-a is written again, with generation 2. Undo must not replace it with the saved entry, which has generation
	// 1.
	f.addKeys("gone-a")
	type change struct{ Node, State string }
	var output struct{ Changes []change }
	f.run("undo", file, "--yes", "-o", "json").
		expect(t, exitFailed, "node gone-a: the entry exists with a different value").decode(t, &output)
	framework.Equal(t, output.Changes, []change{
		{Node: "gone-a", State: "Failed"},
		{Node: "gone-b", State: "Unchanged"},
		{Node: "gone-c", State: "Restored"},
	})
	generation, _, _ := unstructured.NestedInt64(f.getPolicyObject().Object, "status", "nodes", "gone-a", "generation")
	framework.Equal(t, generation, 2)
}

func TestUndoOfSeveralNodes(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.run("undo", file, "--yes", "--node=").expect(t, exitUsage, "invalid --node")
	f.run("undo", file, "--yes", "--node=gone-a", "--node=gone-b").expect(t, exitOK, "2 restored")
	f.run("undo", file, "--yes", "--node=gone-a", "--node=gone-x").expect(t, exitFailed, "no undo record of gone-x").expectAbsent(t, "cannot be undone")
	f.expectKeys("gone-a gone-b n0 n1")
}

// TestUndoDoesNotOverwriteConcurrentWrite writes an entry after undo reads the policy and before undo patches it. Undo
// must keep that entry, and still restore the other entries.
func TestUndoDoesNotOverwriteConcurrentWrite(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	concurrentWrite := &apiserver.Fault{Before: func(*http.Request) { f.addKeys("gone-a") }}
	f.proxy.SetFault(apiserver.On(patchPolicy, concurrentWrite).Times(1))
	f.run("undo", file, "--yes").expect(t, exitFailed, "node gone-a: the entry exists with a different value", "2 restored")
	f.expectKeys(allKeys)
}

// TestUndoSurvivesLostResponses verifies that a write without an answer fails only if a new read does not show its effect.
func TestUndoSurvivesLostResponses(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "status: {gpus: 8}")
	before := comparableYAML(t, f.getWidget(crd, "gone-a"))
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\nobjects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()
	undoWith := func(fault *apiserver.Fault) result {
		f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
			if r.Method == http.MethodGet {
				return nil
			}
			return fault
		})
		return f.run("undo", file, "--yes", "--create-objects")
	}

	undoWith(&apiserver.Fault{Drop: true}).expect(t, exitFailed, "0 restored").expectAbsent(t, "did not store", "was created")
	undoWith(&apiserver.Fault{DropResponse: true}).expect(t, exitOK, "4 restored")
	f.expectKeys(allKeys)
	framework.Equal(t, comparableYAML(t, f.getWidget(crd, "gone-a")), before)
}

// TestUndoWarnsOfRunningAgents verifies that the plan has the warning exactly if agents would remove an entry again.
func TestUndoWarnsOfRunningAgents(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	setReport := func(heartbeatAge time.Duration, mode status.Mode) {
		f.setReport(f.nodes[0], heartbeatAge, v1alpha1.TargetStatus{Name: "nri", Result: v1alpha1.Result{Mode: mode}},
			v1alpha1.TargetStatus{Name: "nfd-features", Result: v1alpha1.Result{Mode: status.Enforce}})
		f.setReady()
	}
	plan := func(file string) result { return f.run("undo", file, "--dry-run").expect(t, exitOK, "3 to restore") }

	setReport(time.Hour, status.Enforce)
	plan(file).expectAbsent(t, "again")
	setReport(0, status.Report)
	plan(file).expectAbsent(t, "again")
	setReport(0, status.Enforce)
	f.run("undo", file).expect(t, exitUsage, "running agents enforce nri", "again", "pass --yes")

	// The Nodes have returned.
	returned := strings.NewReplacer("gone-a", f.nodes[0]+"-a", "gone-b", f.nodes[0]+"-b", "gone-c", f.nodes[0]+"-c")
	f.createNodes(strings.Fields(returned.Replace("gone-a gone-b gone-c"))...)
	plan(writeFile(t, returned.Replace(framework.ReadFile(t, file)))).expectAbsent(t, "again")

	f.proxy.SetFault(apiserver.On("LIST sweepreports.unstale.dev", apiserver.StatusFault(http.StatusInternalServerError, "", "down")))
	plan(file).expect(t, exitOK, "cannot check whether agents")
	f.proxy.SetFault(nil)

	keep := []byte(`{"metadata": {"annotations": {"unstale.dev/keep": "true"}}}`)
	policies := f.server.Dynamic().Resource(apiserver.TopologyAwarePolicies).Namespace(f.namespace)
	if _, err := policies.Patch(t.Context(), "default", types.MergePatchType, keep, metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	plan(file).expectAbsent(t, "again")
}

// TestUndoFileDestinations verifies that a sweep removes nothing if it cannot save its undo records, and that the
// records can be piped.
func TestUndoFileDestinations(t *testing.T) {
	f := newFixture(t)

	// The destination is an existing file, is in a missing directory, or is full.
	f.sweep("--undo-file", f.config).expect(t, exitFailed, "file exists", "--undo-file")
	f.sweep("--undo-file", "/nonexistent/undo").expect(t, exitFailed, "--undo-file")
	full := f.command("sweep", "--yes", "--undo-file=-")
	full.Stdout = openDevFull(t)
	runCommand(t, full).expect(t, exitFailed, "no space left")
	f.expectNoWrites()

	// "-" is standard output for sweep, and standard input for undo.
	records := f.sweep("--undo-file=-").expect(t, exitOK, "Removed 3 of 3").stdout
	framework.Equal(t, strings.Count(records, "\n"), 3)
	undo := f.command("undo", "-", "--yes")
	undo.Stdin = strings.NewReader(records)
	runCommand(t, undo).expect(t, exitOK)
	f.expectKeys(allKeys)
}

// TestUndoRestoresJob verifies that undo recreates a deleted Job as it was, but only with --create-objects.
func TestUndoRestoresJob(t *testing.T) {
	f := newFixture(t)
	jobs := schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}
	f.server.Apply(t, "trivy-system", `
{apiVersion: v1, kind: Namespace, metadata: {name: trivy-system}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: collector, labels: {node-info.collector: Trivy, trivy-operator.resource.kind: Node, trivy-operator.resource.name: gone-a}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: collector, image: pause}]}}}
`)
	getJobYAML := func() string {
		return f.normalize(comparableYAML(t, f.server.Get(t, jobs, "trivy-system", "collector")))
	}
	before := getJobYAML()
	f.configure("presets: [trivy-operator]")
	file := f.sweepToFile()

	f.run("undo", file, "--yes").expect(t, exitFailed, "requires --create-objects")
	framework.Equal(t, f.server.Exists(t, jobs, "trivy-system", "collector"), false)

	// Without --config, the presets apply.
	runCLI(t, "undo", file, "--yes", "--create-objects", "--kubeconfig", f.kubeconfig).
		expect(t, exitOK, `"image": "pause"`, "1 restored")
	framework.Equal(t, getJobYAML(), before)
	f.run("undo", file, "--yes").expect(t, exitOK, "1 unchanged")
}

// TestUndoDoesNotRunFinishedJob verifies that a finished Job is created in a form that no controller starts, and gets its result back.
func TestUndoDoesNotRunFinishedJob(t *testing.T) {
	const at = `"2026-07-01T12:00:00Z"`
	for result, finished := range map[string]string{
		"Complete": `"succeeded": 1, "completionTime": ` + at + `, "conditions": [{"type": "SuccessCriteriaMet", "status": "True"}, {"type": "Complete", "status": "True"}]`,
		"Failed":   `"failed": 1, "conditions": [{"type": "FailureTarget", "status": "True"}, {"type": "Failed", "status": "True"}]`,
	} {
		t.Run(result, func(t *testing.T) {
			f := newFixture(t)
			jobs := schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}
			f.server.Apply(t, f.namespace, `{apiVersion: batch/v1, kind: Job, metadata: {name: gone-a},
				spec: {template: {spec: {restartPolicy: Never, containers: [{name: format, image: none}]}}}}`)
			f.server.PatchStatus(t, jobs, f.namespace, "gone-a", `{"status": {"startTime": `+at+`, `+finished+`}}`)
			before := f.server.Get(t, jobs, f.namespace, "gone-a")
			f.configure("objects: [{name: jobs, resource: {group: batch, version: v1, resource: jobs}, namespace: " + f.namespace + ", nodeName: {name: {}}, trusted: true}]")
			file := f.sweepToFile()

			f.run("undo", file, "--yes", "--create-objects").expect(t, exitOK, "1 restored")
			framework.Equal(t, f.server.Get(t, jobs, f.namespace, "gone-a").Object["status"], before.Object["status"])
			created := f.proxy.Matching("CREATE jobs.batch")
			framework.Equal(t, len(created), 1)
			framework.AssertNothingLost(t, []byte(`{"spec": {"suspend": true, "managedBy": "unstale.dev/finished"}}`), json.RawMessage(created[0].Body))
			f.run("undo", file, "--yes").expect(t, exitOK, "1 unchanged")
		})
	}
}

// TestUndoRestoresStatusOfObject verifies that undo restores the status of recreated objects, even if the CRD defaults
// the status or an earlier undo was interrupted. It must not write to a new object with the same name.
func TestUndoRestoresStatusOfObject(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, x-kubernetes-preserve-unknown-fields: true, default: {}}")
	before := map[string]*unstructured.Unstructured{}
	for _, name := range []string{"defaulted", "interrupted", "recreated"} {
		f.applyWidgetWithMetadata(crd, name, "labels: {a: b}", "status: {gpus: 8}")
		before[name] = f.getWidget(crd, name)
	}
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()
	f.applyWidgetWithMetadata(crd, "recreated", "labels: {a: b}", "") // as if a new node had the same name

	// The first undo creates one object, but cannot write its status.
	f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group+"/status", forbiddenFault("patch", "widgets")))
	f.run("undo", file, "--yes", "--create-objects", "--node=interrupted").expect(t, exitFailed, "its status was not restored")

	// The second one completes that object, and restores the other.
	f.proxy.SetFault(nil)
	f.run("undo", file, "--yes", "--create-objects").
		expect(t, exitFailed, "2 restored", "node recreated: an object with this name exists")
	for _, name := range []string{"defaulted", "interrupted"} {
		after := f.getWidget(crd, name)
		framework.Equal(t, comparableYAML(t, after), comparableYAML(t, before[name]))
	}
	framework.Equal(t, fmt.Sprint(f.getWidget(crd, "recreated").Object["status"]), "map[]") // still the default of the CRD
}

// TestUndoWritesOnlyEntries verifies that undo needs no access beyond the status, and leaves the entries of other
// writers with their field managers.
func TestUndoWritesOnlyEntries(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, properties: {nodes: {type: object, additionalProperties: {type: integer}}}}")
	f.applyWidget(crd, "shared", "")
	f.applyStatus(crd, "gone-a", `{"nodes": {"gone-a": 1}}`)
	f.applyStatus(crd, "live", `{"nodes": {"`+f.nodes[0]+`": 1}}`)
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))
	file := f.sweepToFile()

	f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group, forbiddenFault("patch", "widgets")))
	f.run("undo", file, "--yes").expect(t, exitOK, "1 restored")

	// The live writer removes its own entry, and only that.
	f.applyStatus(crd, "live", "{}")
	framework.Equal(t, statusKeys(f.getWidget(crd, "shared")), []string{"gone-a"})
}

// applyStatus writes the status of the Widget "shared" with server-side apply, without forcing conflicts.
func (f *fixture) applyStatus(crd apiserver.CRD, manager, status string) {
	f.Helper()
	patch := fmt.Appendf(nil, `{"apiVersion": "%s/v1", "kind": "Widget", "status": %s}`, crd.Group, status)
	widgets := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace)
	_, err := widgets.Patch(f.Context(), "shared", types.ApplyPatchType, patch, metav1.PatchOptions{FieldManager: manager},
		"status")
	if err != nil {
		f.Fatal(err)
	}
}

// TestUndoReportsPrunedEntries verifies that undo fails if the API server drops a restored entry because the CRD's
// schema lacks its field.
func TestUndoReportsPrunedEntries(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, properties: {other: {type: string}}}")
	f.applyWidget(crd, "shared", "status: {other: x}")
	f.configure("entries:\n" + f.widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))
	record := f.newRecord(crd.GVR(), f.getWidget(crd, "shared"))
	record.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &record.Node, Value: json.RawMessage("1")}}
	f.run("undo", f.writeRecords(record), "--yes").expect(t, exitFailed, "did not store it")
}

// TestUndoIsolatesInvalidEntry verifies two rules:
//   - A record that violates the CRD's schema does not block other records for the same resource.
//   - If several records have the same key, the newest record wins.
func TestUndoIsolatesInvalidEntry(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()

	// The record for gone-x has the value 1, but the schema requires an object.
	invalid := f.newRecord(apiserver.TopologyAwarePolicies, f.getPolicyObject())
	invalid.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &invalid.Node, Value: json.RawMessage("1")}}
	// This record has no timestamp, so it is older than the real one for gone-a.
	superseded := invalid
	superseded.Node = "gone-a"
	superseded.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: new("gone-a"), Value: json.RawMessage("1")}}

	records := framework.ReadFile(t, file) + framework.ReadFile(t, f.writeRecords(invalid, superseded))
	f.run("undo", writeFile(t, records), "--yes").
		expect(t, exitFailed, "3 restored", "node gone-x: ", "; an older record with different content is ignored")
	f.expectKeys(allKeys)
}

// TestUndoKeepsStatusWrittenByController lets a controller write the status right after undo recreates an object. Undo
// must not overwrite that status. Undo must still remove its own annotation, which marks the restoration as unfinished.
func TestUndoKeepsStatusWrittenByController(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "status: {gpus: 8}")
	f.configure("objects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()

	f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group+"/status", &apiserver.Fault{Before: func(*http.Request) {
		f.server.PatchStatus(t, crd.GVR(), f.namespace, "gone-a", `{"status": {"gpus": 4}}`)
	}}).Times(1))
	f.run("undo", file, "--yes", "--create-objects").expect(t, exitFailed, "a controller has already written")

	obj := f.getWidget(crd, "gone-a")
	framework.Equal(t, fmt.Sprint(obj.Object["status"]), "map[gpus:4]")
	framework.Equal(t, len(obj.GetAnnotations()), 0)
}

// newRecord returns a well-formed undo record for the node gone-x and obj, without entries or a manifest.
func (f *fixture) newRecord(gvr schema.GroupVersionResource, obj *unstructured.Unstructured) status.UndoRecord {
	return status.UndoRecord{
		TypeMeta:   status.UndoRecordType,
		ClusterUID: f.clusterUID(),
		Target:     "nri",
		Node:       "gone-x",
		Object: status.ObjectRef{
			Group:     gvr.Group,
			Version:   gvr.Version,
			Resource:  gvr.Resource,
			Namespace: obj.GetNamespace(),
			Name:      obj.GetName(),
			UID:       obj.GetUID(),
		},
	}
}

// clusterUID returns the UID of the kube-system namespace, which identifies the cluster in undo records.
func (f *fixture) clusterUID() types.UID {
	return f.server.Get(f, apiserver.Namespaces, "", "kube-system").GetUID()
}

// writeRecords returns an undo file with the records.
func (f *fixture) writeRecords(records ...status.UndoRecord) string {
	var lines strings.Builder
	for _, record := range records {
		if err := json.NewEncoder(&lines).Encode(record); err != nil {
			f.Fatal(err)
		}
	}
	return writeFile(f.T, lines.String())
}

// TestUndoRefusesOtherClusterAndRecreatedObject verifies that undo writes nothing if the records are from another
// cluster, or if their resource has been deleted or recreated.
func TestUndoRefusesOtherClusterAndRecreatedObject(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	foreignRecords := strings.ReplaceAll(framework.ReadFile(t, file), string(f.clusterUID()), "other")
	f.proxy.Reset()
	f.run("undo", writeFile(t, foreignRecords), "--yes").expect(t, exitFailed, "from another cluster")

	f.server.Delete(t, apiserver.TopologyAwarePolicies, f.namespace, "default")
	f.run("undo", file, "--yes").expect(t, exitFailed, "no longer exists")
	f.server.Apply(t, f.namespace,
		"{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: default}, spec: {}}")
	f.run("undo", file, "--yes").expect(t, exitFailed, "was recreated")
	f.expectNoWrites()
}

// TestUndoRefusesForgedRecords verifies that undo makes only writes that a target allows. Root on one node can write
// anything to the history, including the right cluster and object UIDs.
func TestUndoRefusesForgedRecords(t *testing.T) {
	f := newFixture(t)
	forged := f.writeRecords(f.forgeRecords()...)

	// All four records are refused, both with the fixture's configuration and with the presets.
	for _, config := range [][]string{{"--config", f.config}, nil} {
		r := runCLI(t, append(config, "undo", forged, "--yes", "--create-objects", "--kubeconfig", f.kubeconfig)...).
			expect(t, exitFailed)
		framework.Equal(t, strings.Count(r.stdout, "no target allows this write"), 4)
	}

	// A file with only unusable lines is a usage error. The first record has an unknown format, and the second is cut
	// off.
	const unsupported = `{"name": "x"}`
	const malformed = `{"kind": "UndoRecord", "entries": {cut`
	f.run("undo", writeFile(t, unsupported+"\n"+malformed), "--yes").
		expect(t, exitUsage, "line 1: unsupported undo record", "line 2: malformed undo record")
	f.expectNoWrites()

	// Four forged records and one malformed line do not block the three valid records.
	valid := f.sweepToFile()
	mixed := framework.ReadFile(t, forged) + `{"kind": "UndoRecord"` + "\n" + framework.ReadFile(t, valid)
	f.run("undo", writeFile(t, mixed), "--yes").expect(t, exitFailed, "3 restored", "5 removals cannot be undone")
	f.expectKeys(allKeys)
}

// TestUndoOutputIsBounded verifies that hostile records do not inflate the output in any format, and do not block a
// valid record.
func TestUndoOutputIsBounded(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.configure("entries:\n" + f.policyTarget("trusted: true") + "\nobjects:\n" + f.widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	input := framework.ReadFile(t, f.sweepToFile())
	for i, depth := range []int{150, 9950} {
		value := strings.Repeat("[", depth) + strings.Repeat("1,", 20000) + "1" + strings.Repeat("]", depth)
		entry := f.newRecord(apiserver.TopologyAwarePolicies, f.getPolicyObject())
		entry.Node = fmt.Sprint("gone-", i)
		entry.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &entry.Node, Value: json.RawMessage(value)}}

		object := entry
		object.Object.Group, object.Object.Version, object.Object.Resource = crd.Group, "v1", "widgets"
		object.Object.Name, object.Entries = object.Node, nil
		object.Manifest = fmt.Appendf(nil, `{"apiVersion": "%s/v1", "metadata": {"namespace": %q, "name": %q, "uid": %q}, "spec": %s}`,
			crd.Group, f.namespace, object.Node, object.Object.UID, value)
		input += framework.ReadFile(t, f.writeRecords(entry, object))
	}
	input += `{"kind": "UndoRecord", "manifest": ` + strings.Repeat("[", 100000) + "\n"

	file := writeFile(t, input)
	for _, args := range [][]string{{"--dry-run", "-o", "json"}, {"--dry-run", "-o", "yaml"}, {"--yes"}} {
		r := f.run(append([]string{"undo", file, "--create-objects"}, args...)...)
		if size := len(r.stdout) + len(r.stderr); size > len(input) {
			t.Fatalf("%v: got %d bytes of output for %d bytes of input", args, size, len(input))
		}
		want := "3 removals cannot be undone"
		if args[0] == "--yes" { // the API server rejects the other two
			want = "5 removals cannot be undone"
		}
		r.expect(t, exitFailed, "nesting", want)
	}
	f.expectKeys(allKeys)
}

// forgeRecords returns four well-formed undo records for writes that no target allows.
func (f *fixture) forgeRecords() []status.UndoRecord {
	bindings := schema.GroupVersionResource{Group: "rbac.authorization.k8s.io", Version: "v1", Resource: "clusterrolebindings"}
	binding := f.server.Apply(f.T, "", fmt.Sprintf(`
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: %[1]s}
roleRef: {kind: ClusterRole, name: cluster-admin}
subjects: [{kind: User, name: %[1]s}]
`, f.namespace))[0]

	// Gain cluster-admin through an existing binding, or through a new one.
	addSubject := f.newRecord(bindings, binding)
	subject := json.RawMessage(`{"kind": "User", "name": "gone-x"}`)
	addSubject.Entries = []status.RemovedEntry{{Path: "subjects", Index: new(0), Value: subject}}
	binding.SetName("gone-x")
	createBinding := f.newRecord(bindings, binding)
	createBinding.Manifest, _ = binding.MarshalJSON()

	// Write to a target's resource, but outside its paths.
	writeSpec := f.newRecord(apiserver.TopologyAwarePolicies, f.getPolicyObject())
	writeSpec.Entries = []status.RemovedEntry{{Path: "spec", Key: new("gone-x"), Value: json.RawMessage("1")}}

	// Create an object of a report-only preset, which never deletes anything.
	csiNodes := schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "csinodes"}
	csiNode := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "storage.k8s.io/v1",
		"kind":       "CSINode",
		"metadata":   map[string]any{"name": "gone-x", "uid": "u"},
	}}
	createCSINode := f.newRecord(csiNodes, csiNode)
	createCSINode.Manifest, _ = csiNode.MarshalJSON()

	return []status.UndoRecord{addSubject, createBinding, writeSpec, createCSINode}
}

// TestUndoWorksAfterStop verifies that entries can still be restored while paused, and if their target has become report-only.
func TestUndoWorksAfterStop(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.configure("enforce: []\npaused: true\nentries:\n" + f.policyTarget("reportOnly: true"))
	f.run("undo", file, "--yes").expect(t, exitOK)
	f.expectKeys(allKeys)
}

// TestUndoOfOverriddenPresetWhilePaused verifies that a pause does not make a target count as the
// report-only target of a preset, which it overrides.
func TestUndoOfOverriddenPresetWhilePaused(t *testing.T) {
	f := newFixture(t)
	targets := "entries:\n" + strings.Replace(f.policyTarget("trusted: true"), "name: nri,", "name: kruise-placements,", 1)
	f.configure(targets)
	file := f.sweepToFile()
	f.configure("paused: true\n" + targets)
	f.run("undo", file, "--yes").expect(t, exitOK)
	f.expectKeys(allKeys)
}
