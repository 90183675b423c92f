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

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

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
  - {name: v1, served: true, storage: true, subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, properties: {status: %s}}}}
`, crd.Group, statusSchema))
	return crd
}

func TestUndoIgnoresOrderAndDuplicates(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	var items []string
	for i, node := range []string{"gone-b", f.nodes[0], "gone-a", "gone-b", f.nodes[1], "gone-a"} {
		items = append(items, fmt.Sprintf(`{"node": %q, "text": "<&> é \u2028", "n": %d.5, "large": 9007199254740993}`, node, i))
	}
	f.applyWidget(crd, "shared", fmt.Sprintf(`status: {items: [%s], names: [gone-b, gone-a, %s, gone-a], only: {gone-a: {x: null}}, mixed: {in.gone-a: 1, out.gone-a: 2, other: 3}}`,
		strings.Join(items, ", "), f.nodes[0]))
	f.configure("entries:\n" +
		widgetTarget(crd, "lists", "paths: [{path: status.items, nodeField: node}, {path: status.names}, {path: status.only}]") +
		widgetTarget(crd, "in", `paths: [{path: status.mixed, pattern: '^in\.(.+)$'}]`) +
		widgetTarget(crd, "out", `paths: [{path: status.mixed, pattern: '^out\.(.+)$'}]`))
	before := comparableYAML(t, f.getWidget(crd, "shared"))
	file := f.sweepToFile("--batch-size=1")
	if swept := comparableYAML(t, f.getWidget(crd, "shared")); strings.Contains(swept, "gone") {
		t.Fatalf("the sweep left entries:\n%s", swept)
	}

	// A file with every record three times, in random order, restores the original resource.
	lines := slices.Repeat(strings.Split(framework.ReadFile(t, file), "\n"), 3)
	rand.Shuffle(len(lines), func(i, j int) { lines[i], lines[j] = lines[j], lines[i] })
	shuffled := writeFile(t, strings.Join(lines, "\n"))
	framework.Equal(t, f.run("undo", shuffled, "--dry-run").expect(t, exitOK, "6 to restore"), f.run("undo", file, "--dry-run"))
	f.run("undo", shuffled, "--yes").expect(t, exitOK, "6 restored")
	framework.Equal(t, comparableYAML(t, f.getWidget(crd, "shared")), before)

	// A second undo writes nothing.
	f.proxy.Reset()
	f.run("undo", shuffled, "--yes").expect(t, exitOK, "0 to restore, 6 unchanged")
	f.expectNoWrites()
}

func TestUndoFiltersAndConflicts(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.proxy.Reset()
	f.run("undo", file).expect(t, exitUsage, `+ gone-b: {"errors":"it's <broken>"`, "pass --yes")
	f.run("undo", file, "--yes", "--dry-run").expect(t, exitOK, "3 to restore")
	for _, filter := range []string{"--node=nonesuch", "--resource=cm", "--namespace=default"} {
		f.run("undo", file, "--yes", filter).expect(t, exitUsage, "no matching undo records")
	}
	f.expectNoWrites()

	f.run("undo", file, "--yes", "--node=node/gone-b", "--resource=topologyawarepolicy").expect(t, exitOK, "1 restored")
	f.expectKeys("gone-b n0 n1")
	f.addKeys("gone-a")
	var result struct {
		Changes []struct{ Node, State string }
	}
	f.run("undo", file, "--yes", "-o", "json").expect(t, exitFailed, "node gone-a: the entry exists with a different value").decode(t, &result)
	framework.Equal(t, fmt.Sprint(result.Changes), "[{gone-a Failed} {gone-b Unchanged} {gone-c Restored}]")
	generation, _, _ := unstructured.NestedInt64(f.server.Get(t, apiserver.TopologyAwarePolicies, f.namespace, "default").Object, "status", "nodes", "gone-a", "generation")
	framework.Equal(t, generation, 2)
}

func TestUndoDoesNotOverwriteConcurrentWrite(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.proxy.SetFault(apiserver.On(patchPolicy, &apiserver.Fault{Before: func(*http.Request) { f.addKeys("gone-a") }}).Times(1))
	f.run("undo", file, "--yes").expect(t, exitFailed, "node gone-a: the entry exists with a different value", "2 restored")
	f.expectKeys(allKeys)
}

func TestUndoFileDestinations(t *testing.T) {
	f := newFixture(t)
	f.sweep("--undo-file", f.config).expect(t, exitFailed, "file exists", "--undo-file")
	f.sweep("--undo-file", "/nonexistent/undo").expect(t, exitFailed, "--undo-file")
	full := f.command("sweep", "--yes", "--undo-file=-")
	full.Stdout = openDevFull(t)
	runCommand(t, full).expect(t, exitFailed, "no space left")
	f.expectNoWrites()

	records := f.sweep("--undo-file=-").expect(t, exitOK, "Removed 3 of 3").stdout
	framework.Equal(t, strings.Count(records, "\n"), 3)
	undo := f.command("undo", "-", "--yes")
	undo.Stdin = strings.NewReader(records)
	runCommand(t, undo).expect(t, exitOK)
	f.expectKeys(allKeys)
}

func TestUndoFromAgentLog(t *testing.T) {
	for _, format := range []string{logFormatJSON, logFormatConsole} {
		t.Run(format, func(t *testing.T) {
			f := newFixture(t)
			crd := f.installWidgets()
			f.applyWidget(crd, "gone-a", "spec: {password: confidential}")
			f.config = writeFile(t, fmt.Sprintf("%smode: Enforce\ngracePeriod: 1s\nreport: {name: ''}\ngossip: {bindAddress: %s, insecure: true}\nhttp: {debugAddress: '', metricsAddress: ''}\nentries:\n%s\nobjects:\n%s",
				configHeader, apiserver.LoopbackIP(), f.policyTarget("trusted: true"), widgetTarget(crd, "widgets", "nodeName: {name: {}}")))
			// The log level must not suppress undo records.
			agent, log := f.command("agent", "--node", f.nodes[0], "--log-format", format, "--log-level=error"), &syncBuffer{}
			agent.Stderr = log
			if err := agent.Start(); err != nil {
				t.Fatal(err)
			}
			apiserver.Eventually(t, "the agent has swept and recorded Events", func() error {
				events := string(f.server.GetJSON(t, "/api/v1/namespaces/"+f.namespace+"/events"))
				if !strings.Contains(events, `"kind":"TopologyAwarePolicy"`) || !strings.Contains(events, `"kind":"Widget"`) {
					return fmt.Errorf("got Events %s", events)
				}
				return nil
			})
			agent.Process.Kill()
			agent.Wait()
			f.expectKeys(liveKeys)
			result{stderr: log.String()}.expectAbsent(t, agentStartedMessage, "confidential", "kubectl")

			prefixed := "not JSON\n" + strings.ReplaceAll("\n"+log.String(), "\n", "\n[pod/unstale-x/unstale] ")
			f.run("undo", writeFile(t, prefixed), "--yes", "--create-objects").expect(t, exitFailed, "3 restored", "Cannot restore widgets."+crd.Group+" "+f.namespace+"/gone-a")
			f.expectKeys(allKeys)
		})
	}
}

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
	get := func() string {
		return f.normalize(comparableYAML(t, f.server.Get(t, jobs, "trivy-system", "collector")))
	}
	before := get()
	f.configure("presets: [trivy-operator]")
	file := f.sweepToFile()

	f.run("undo", file, "--yes").expect(t, exitFailed, "requires --create-objects")
	framework.Equal(t, f.server.Exists(t, jobs, "trivy-system", "collector"), false)
	// Without --config, the presets apply.
	runCLI(t, "undo", file, "--yes", "--create-objects", "--kubeconfig", f.kubeconfig).expect(t, exitOK, `"image": "pause"`, "1 restored")
	framework.Equal(t, get(), before)
	f.run("undo", file, "--yes").expect(t, exitOK, "1 unchanged")
}

func TestUndoRestoresStatusOfObject(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, x-kubernetes-preserve-unknown-fields: true, default: {}}")
	names := []string{"defaulted", "interrupted", "recreated"}
	before := map[string]*unstructured.Unstructured{}
	for _, name := range names {
		f.applyWidget(crd, name+", labels: {a: b}", "status: {gpus: 8}")
		before[name] = f.getWidget(crd, name)
	}
	f.configure("objects:\n" + widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()
	f.applyWidget(crd, "recreated, labels: {a: b}", "") // as if a new node had the same name

	f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group+"/status", forbiddenFault("patch", "widgets")))
	f.run("undo", file, "--yes", "--create-objects", "--node=interrupted").expect(t, exitFailed, "its status was not restored")
	f.proxy.SetFault(nil)
	f.run("undo", file, "--yes", "--create-objects").expect(t, exitFailed, "2 restored", "node recreated: an object with this name exists")
	for _, name := range names[:2] {
		after := f.getWidget(crd, name)
		framework.Equal(t, after.GetManagedFields(), before[name].GetManagedFields())
		framework.Equal(t, comparableYAML(t, after), comparableYAML(t, before[name]))
	}
	framework.Equal(t, fmt.Sprint(f.getWidget(crd, "recreated").Object["status"]), "map[]")
}

// Undo restores the field managers of the entries, even if it takes two runs. Each writer can then change and remove
// its own entry without forcing conflicts.
func TestUndoRestoresFieldManagers(t *testing.T) {
	const item = "{type: object, required: [type], properties: {type: {type: string}, value: {type: integer}}}"
	for name, tc := range map[string]struct{ schema, path, entry string }{
		"map":  {"{type: object, additionalProperties: " + item + "}", "{path: status.nodes}", `{"NODE": {"type": "t", "value": VALUE}}`},
		"list": {"{type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [type], items: " + item + "}", "{path: status.nodes, nodeField: type}", `[{"type": "NODE", "value": VALUE}]`},
		"set":  {"{type: array, x-kubernetes-list-type: set, items: {type: string}}", "{path: status.nodes}", `["NODE"]`},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			crd := f.installCRDWithStatus("{type: object, properties: {nodes: " + tc.schema + "}}")
			f.applyWidget(crd, "shared", "")
			write := func(node, value string) {
				t.Helper()
				f.applyStatus(crd, node, `{"nodes": `+strings.NewReplacer("NODE", node, "VALUE", value).Replace(tc.entry)+"}")
			}
			for _, node := range []string{"gone-a", f.nodes[0], "gone-b"} {
				write(node, "1")
			}
			before := comparableYAML(t, f.getWidget(crd, "shared"))
			f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: ["+tc.path+"]"))
			file := f.sweepToFile()

			// The second run resumes after the entries have been added.
			f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group, forbiddenFault("patch", "widgets")))
			f.run("undo", file, "--yes").expect(t, exitFailed, "# field manager gone-a")
			f.proxy.SetFault(nil)
			f.run("undo", file, "--yes").expect(t, exitOK, `only the field manager "gone-a" is restored`)
			f.run("undo", file, "--yes").expect(t, exitOK, "2 unchanged")
			framework.Equal(t, comparableYAML(t, f.getWidget(crd, "shared")), before)

			write("gone-a", "2")
			f.applyStatus(crd, "gone-b", "{}")
			if got := comparableYAML(t, f.getWidget(crd, "shared")); strings.Contains(got, "gone-b") || !strings.Contains(got, "gone-a") || !strings.Contains(got, f.nodes[0]) {
				t.Errorf("got the following Widget, want only the entry of gone-b removed:\n%s", got)
			}
		})
	}
}

// Undo must not return an atomic list to its former manager. That writer no longer applies the list, so its next apply
// would delete all of it.
func TestUndoDoesNotTransferAtomicList(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, properties: {phase: {type: string}, nodes: {type: array, items: {type: string}}}}")
	f.applyWidget(crd, "shared", "")
	f.applyStatus(crd, "first", `{"phase": "x", "nodes": ["gone-a"]}`)
	f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))
	file := f.sweepToFile()
	f.server.PatchStatus(t, crd.GVR(), f.namespace, "shared", `{"status": {"nodes": ["live"]}}`)
	f.run("undo", file, "--yes").expect(t, exitOK)
	f.applyStatus(crd, "first", `{"phase": "x"}`)
	framework.Equal(t, fmt.Sprint(f.getWidget(crd, "shared").Object["status"]), "map[nodes:[gone-a live] phase:x]")
}

// applyStatus writes the status of the Widget "shared" with server-side apply, without forcing conflicts.
func (f *fixture) applyStatus(crd apiserver.CRD, manager, status string) {
	f.Helper()
	patch := fmt.Appendf(nil, `{"apiVersion": "%s/v1", "kind": "Widget", "status": %s}`, crd.Group, status)
	if _, err := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace).Patch(f.Context(), "shared", types.ApplyPatchType, patch, metav1.PatchOptions{FieldManager: manager}, "status"); err != nil {
		f.Fatal(err)
	}
}

func TestUndoReportsPrunedEntries(t *testing.T) {
	f := newFixture(t)
	crd := f.installCRDWithStatus("{type: object, properties: {other: {type: string}}}")
	f.applyWidget(crd, "shared", "status: {other: x}")
	f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]"))
	record := f.newRecord(crd.GVR(), f.getWidget(crd, "shared"))
	record.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &record.Node, Value: json.RawMessage("1")}}
	f.run("undo", f.writeRecords(record), "--yes").expect(t, exitFailed, "did not store it")
}

func TestUndoIsolatesInvalidEntry(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	invalid := f.newRecord(apiserver.TopologyAwarePolicies, f.server.Get(t, apiserver.TopologyAwarePolicies, f.namespace, "default"))
	invalid.Entries = []status.RemovedEntry{{Path: "status.nodes", Key: &invalid.Node, Value: json.RawMessage("1")}}
	// This record is older than the real one for its key.
	superseded := invalid
	superseded.Node, superseded.Entries = "gone-a", []status.RemovedEntry{{Path: "status.nodes", Key: new("gone-a"), Value: json.RawMessage("1")}}
	f.run("undo", writeFile(t, framework.ReadFile(t, file)+framework.ReadFile(t, f.writeRecords(invalid, superseded))), "--yes").
		expect(t, exitFailed, "3 restored", "node gone-x: ", "gone-a: an older record with different content is ignored")
	f.expectKeys(allKeys)
}

func TestUndoKeepsStatusWrittenByController(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.applyWidget(crd, "gone-a", "status: {gpus: 8}")
	f.configure("objects:\n" + widgetTarget(crd, "widgets", "nodeName: {name: {}}"))
	file := f.sweepToFile()
	f.proxy.SetFault(apiserver.On("PATCH widgets."+crd.Group+"/status", &apiserver.Fault{Before: func(*http.Request) {
		f.server.PatchStatus(t, crd.GVR(), f.namespace, "gone-a", `{"status": {"gpus": 4}}`)
	}}).Times(1))
	f.run("undo", file, "--yes", "--create-objects").expect(t, exitFailed, "a controller has already written")
	obj := f.getWidget(crd, "gone-a")
	framework.Equal(t, fmt.Sprint(obj.Object["status"], obj.GetAnnotations()), "map[gpus:4] map[]")
}

// newRecord returns a well-formed record for the fixture's cluster, without content.
func (f *fixture) newRecord(gvr schema.GroupVersionResource, obj *unstructured.Unstructured) status.UndoRecord {
	return status.UndoRecord{
		TypeMeta: status.UndoRecordType, ClusterUID: f.server.Get(f, apiserver.Namespaces, "", "kube-system").GetUID(), Target: "nri", Node: "gone-x",
		Object: status.ObjectRef{Group: gvr.Group, Version: gvr.Version, Resource: gvr.Resource, Namespace: obj.GetNamespace(), Name: obj.GetName(), UID: obj.GetUID()},
	}
}

// writeRecords returns a file with the records as entries of an agent's log.
func (f *fixture) writeRecords(records ...status.UndoRecord) string {
	var log strings.Builder
	for _, record := range records {
		if err := json.NewEncoder(&log).Encode(map[string]any{"msg": "removing", "undo": record}); err != nil {
			f.Fatal(err)
		}
	}
	return writeFile(f.T, log.String())
}

func TestUndoRefusesOtherClusterAndRecreatedObject(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	records, clusterUID := framework.ReadFile(t, file), string(f.server.Get(t, apiserver.Namespaces, "", "kube-system").GetUID())
	f.proxy.Reset()
	f.run("undo", writeFile(t, strings.ReplaceAll(records, clusterUID, "other")), "--yes").expect(t, exitFailed, "from another cluster")

	f.server.Delete(t, apiserver.TopologyAwarePolicies, f.namespace, "default")
	f.run("undo", file, "--yes").expect(t, exitFailed, "no longer exists")
	f.server.Apply(t, f.namespace, "{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: default}, spec: {}}")
	f.run("undo", file, "--yes").expect(t, exitFailed, "was recreated")
	f.expectNoWrites()
}

// Root on one node can write anything to that node's log, including the right cluster and object UIDs.
func TestUndoRefusesForgedRecords(t *testing.T) {
	f := newFixture(t)
	bindings := schema.GroupVersionResource{Group: "rbac.authorization.k8s.io", Version: "v1", Resource: "clusterrolebindings"}
	binding := f.server.Apply(t, "", fmt.Sprintf("{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: %s}, roleRef: {kind: ClusterRole, name: cluster-admin}, subjects: [{kind: User, name: %[1]s}]}", f.namespace))[0]
	policy := f.server.Get(t, apiserver.TopologyAwarePolicies, f.namespace, "default")

	addSubject := f.newRecord(bindings, binding)
	addSubject.Entries = []status.RemovedEntry{{Path: "subjects", Index: new(0), Value: json.RawMessage(`{"kind": "User", "name": "gone-x"}`)}}
	binding.SetName("gone-x")
	createBinding := f.newRecord(bindings, binding)
	createBinding.Manifest, _ = binding.MarshalJSON()
	writeSpec := f.newRecord(apiserver.TopologyAwarePolicies, policy)
	writeSpec.Entries = []status.RemovedEntry{{Path: "spec", Key: &writeSpec.Node, Value: json.RawMessage("1")}}
	// A report-only preset never deletes anything.
	csiNode := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": map[string]any{"name": "gone-x", "uid": "u"}}}
	createCSINode := f.newRecord(schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "csinodes"}, csiNode)
	createCSINode.Manifest, _ = csiNode.MarshalJSON()

	forged := f.writeRecords(addSubject, createBinding, writeSpec, createCSINode)
	for _, config := range [][]string{{"--config", f.config}, nil} {
		r := runCLI(t, append(config, "undo", forged, "--yes", "--create-objects", "--kubeconfig", f.kubeconfig)...).expect(t, exitFailed)
		framework.Equal(t, strings.Count(r.stdout, "no target allows this write"), 4)
	}
	f.run("undo", writeFile(t, `{"msg": "removing", "entry": "{cut", "undo": {"name": "x"}}`+"\n"+`{"kind": "UndoRecord", "entries": {cut`), "--yes").
		expect(t, exitUsage, "line 1: unsupported undo record", "line 2: malformed undo record")
	f.expectNoWrites()

	// Forged and malformed lines do not block the valid ones.
	f.run("undo", writeFile(t, framework.ReadFile(t, forged)+`{"kind": "UndoRecord"`+"\n"+framework.ReadFile(t, f.sweepToFile())), "--yes").expect(t, exitFailed, "3 restored", "5 items cannot be restored")
	f.expectKeys(allKeys)
}

func TestUndoWorksInReportMode(t *testing.T) {
	f := newFixture(t)
	file := f.sweepToFile()
	f.configure("mode: Report\nentries:\n" + f.policyTarget("mode: Report"))
	f.run("undo", file, "--yes").expect(t, exitOK)
	f.expectKeys(allKeys)
}
