package app

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// storedVersions are the commits that wrote the samples. Those of 5531a8af add the node history, a backup and field managers.
var storedVersions = []struct {
	commit                  string
	removals, loggedRecords int
	loggedObjects           int // a log lacks their content
}{
	{commit: "ba2f1e32", removals: 2, loggedRecords: 3},
	{commit: "5531a8af", removals: 4, loggedRecords: 4, loggedObjects: 1},
}

// readSample returns a file that an earlier version wrote.
func readSample(t *testing.T, commit, name string) []byte {
	return []byte(framework.ReadFile(t, "testdata/"+commit+"/"+name))
}

func mustUnmarshalSample(t *testing.T, sample []byte, into any) {
	t.Helper()
	if err := yaml.Unmarshal(sample, into); err != nil {
		t.Fatal(err)
	}
}

// TestStoredSweepReportOpens passes a report through the API server and the client.
func TestStoredSweepReportOpens(t *testing.T) {
	server := installCRD(t)
	client, err := kube.NewClient(server.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	for _, version := range storedVersions {
		sample := readSample(t, version.commit, "sweepreport.json")
		server.PatchStatus(t, v1alpha1.SweepReports, "", "unstale", `{"status": null}`)
		server.PatchStatus(t, v1alpha1.SweepReports, "", "unstale", string(sample))
		report, err := client.GetReport(t.Context(), "unstale")
		if err != nil {
			t.Fatal(err)
		}
		framework.AssertNothingLost(t, sample, report)
	}
}

// crdSchema is the part of a CRD's schema that decides which fields the API server keeps.
type crdSchema struct {
	Properties           map[string]*crdSchema `json:"properties"`
	Items                *crdSchema            `json:"items"`
	AdditionalProperties *crdSchema            `json:"additionalProperties"`
}

// prune returns the value without the fields that the schema lacks.
func (s *crdSchema) prune(value any) any {
	if s == nil {
		return nil
	}
	switch value := value.(type) {
	case map[string]any:
		for key, child := range value {
			if value[key] = s.Properties[key].prune(child); s.AdditionalProperties != nil {
				value[key] = s.AdditionalProperties.prune(child)
			}
		}
	case []any:
		for i, item := range value {
			value[i] = s.Items.prune(item)
		}
	}
	return value
}

// TestEveryStoredFieldOfSweepReportOpens uses the earlier version's encoding of a status in which every field is set. Its values are
// placeholders that the API server would reject, so the test looks the fields up in the CRD.
func TestEveryStoredFieldOfSweepReportOpens(t *testing.T) {
	sample := readSample(t, "ba2f1e32", "sweepreport-all-fields.json")
	var report v1alpha1.SweepReport
	mustUnmarshalSample(t, sample, &report)
	framework.AssertNothingLost(t, sample, &report)

	var crd struct {
		Spec struct {
			Versions []struct {
				Schema struct{ OpenAPIV3Schema crdSchema }
			}
		}
	}
	mustUnmarshalSample(t, []byte(deploy.SweepReportCRD), &crd)
	var fields map[string]any
	mustUnmarshalSample(t, sample, &fields)
	framework.AssertNothingLost(t, sample, crd.Spec.Versions[0].Schema.OpenAPIV3Schema.prune(fields))
}

// TestStoredRemovalsOpen passes each Removal through the API server and the Go type, and then opens its records.
func TestStoredRemovalsOpen(t *testing.T) {
	server := apiserver.Shared(t)
	installOnce(t, server, deploy.RemovalCRD)
	var samples []json.RawMessage
	for _, version := range storedVersions {
		var list struct{ Items []json.RawMessage }
		mustUnmarshalSample(t, readSample(t, version.commit, "removals.json"), &list)
		framework.Equal(t, len(list.Items), version.removals)
		samples = append(samples, list.Items...)
	}

	for _, sample := range samples {
		var sent unstructured.Unstructured
		mustUnmarshalSample(t, sample, &sent)
		stored, err := server.Dynamic().Resource(v1alpha1.Removals).Create(t.Context(), &sent, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
		if err != nil {
			t.Fatal(err)
		}
		var removal v1alpha1.Removal
		mustUnmarshalSample(t, []byte(asYAML(t, stored.Object)), &removal)
		framework.AssertNothingLost(t, sample, &removal)
		framework.Equal(t,
			[]string{removal.Labels[v1alpha1.ReportLabel], removal.Labels[v1alpha1.ReasonLabel], removal.Annotations[v1alpha1.SizeAnnotation]},
			[]string{"unstale", removal.Reason, fmt.Sprint(len(sent.Object["records"].(string)))})
		assertRecordsOpen(t, decompress(t, removal.Records), 1)
	}
}

func decompress(t *testing.T, records []byte) []byte {
	t.Helper()
	decompressor, err := gzip.NewReader(bytes.NewReader(records))
	if err != nil {
		t.Fatal(err)
	}
	lines, err := io.ReadAll(decompressor)
	if err != nil {
		t.Fatal(err)
	}
	return lines
}

func assertRecordsOpen(t *testing.T, lines []byte, want int) {
	t.Helper()
	file, err := undo.Read(bytes.NewReader(lines))
	if err != nil || file.Problems.Count > 0 || len(file.Records) != want {
		t.Fatalf("got %+v and the error %v, want %d records", file, err, want)
	}
	for i, line := range bytes.Split(bytes.TrimSpace(lines), []byte("\n")) {
		framework.AssertNothingLost(t, line, file.Records[i])
	}
}

// TestStoredUndoRecordsOpen verifies that the records of an undo file and of a log open whole, and restore their resource.
func TestStoredUndoRecordsOpen(t *testing.T) {
	t.Parallel()
	for _, version := range storedVersions {
		file, log := readSample(t, version.commit, "undo.jsonl"), readSample(t, version.commit, "agent.log")
		var logged []byte
		for line := range bytes.Lines(log) {
			var entry struct{ Undo json.RawMessage }
			if err := json.Unmarshal(line, &entry); err != nil {
				t.Fatal(err)
			}
			logged = fmt.Appendf(logged, "%s\n", entry.Undo)
		}

		assertRecordsOpen(t, file, 3)
		assertRecordsOpen(t, logged, version.loggedRecords)
		for name, lines := range map[string][]byte{"file": file, "log": log, "records of log": logged} {
			t.Run(version.commit+"/"+name, func(t *testing.T) {
				f := newSampleFixture(t, version.commit)
				code, unrestorable := exitOK, 0
				if name != "file" && version.loggedObjects > 0 {
					code, unrestorable = exitFailed, version.loggedObjects
				}
				f.run("undo", writeFile(t, f.here.Replace(string(lines))), "--create-objects", "--yes").
					expect(t, code, fmt.Sprintf(" %d not restored", unrestorable))
				f.expectSampleWidget()
			})
		}
	}
}

// TestStoredHistoryRestores verifies that a stored history restores the entries with their field managers, and an object from its backup.
func TestStoredHistoryRestores(t *testing.T) {
	f := newSampleFixture(t, "5531a8af")
	installOnce(t, f.server, deploy.RemovalCRD)
	var list struct{ Items []v1alpha1.Removal }
	mustUnmarshalSample(t, readSample(t, f.commit, "removals.json"), &list)
	for _, removal := range list.Items {
		removal.Name += "-" + f.namespace
		removal.Labels[v1alpha1.ReportLabel] = f.namespace
		removal.Records = compress(f.here.Replace(string(decompress(t, removal.Records))))
		f.server.Apply(t, "", asYAML(t, removal))
	}

	cmd := f.command("undo", "--since=876000h", "--create-objects", "--yes")
	r := runCommand(t, cmd).expect(t, exitFailed, "4 restored", "Restore the file")
	f.expectSampleWidget()
	objects := filepath.Join(cmd.Dir, regexp.MustCompile(`unstale-objects-\S+`).FindString(r.stdout))
	f.run("undo", objects, "--create-objects", "--yes").expect(t, exitOK, "1 restored")
	restored := f.server.Get(t, corev1.SchemeGroupVersion.WithResource("configmaps"), f.namespace, "of-gone")
	framework.AssertNothingLost(t, []byte(`{"data": {"a": "é"}}`), restored)
	owned := map[string]string{}
	for _, entry := range f.getWidget(f.crd, "shared").GetManagedFields() {
		owned[entry.Manager] += entry.FieldsV1.String()
	}
	for manager, field := range map[string]string{"operator": "f:example.com/holder", "agent-c5531-gone": "f:c5531-gone"} {
		if !strings.Contains(owned[manager], field) {
			t.Errorf("%s owns %q, want %s", manager, owned[manager], field)
		}
	}
}

// sampleFixture has the Widget of a commit's samples, without the entries that were removed from it.
type sampleFixture struct {
	*fixture
	commit string
	crd    apiserver.CRD
	here   *strings.Replacer // makes a sample refer to this cluster and Widget
}

func newSampleFixture(t *testing.T, commit string) *sampleFixture {
	f := &sampleFixture{fixture: newFixture(t), commit: commit}
	// The samples name the cluster, the Widget and its nodes. The Widget's namespace also prefixes its group and its nodes.
	var first status.UndoRecord
	line, _, _ := bytes.Cut(readSample(t, commit, "undo.jsonl"), []byte("\n"))
	mustUnmarshalSample(t, line, &first)
	namespace := first.Object.Namespace
	live := namespace + "-a"

	f.crd = f.installWidgets()
	f.applyWidget(f.crd, "shared", fmt.Sprintf("status: {nodes: {%s: 1}, list: [{node: %[1]s}]}", live))
	f.server.Apply(t, f.namespace, "{apiVersion: "+f.crd.Group+"/v1, kind: Widget, metadata: {name: shared, finalizers: [example.com/node-"+live+"]}}")
	record := f.newRecord(f.crd.GVR(), f.getWidget(f.crd, "shared"))
	f.here = strings.NewReplacer(
		string(first.ClusterUID), string(record.ClusterUID), string(first.Object.UID), string(record.Object.UID),
		first.Object.Group, f.crd.Group, `"`+namespace+`"`, `"`+f.namespace+`"`, "namespace: "+namespace, "namespace: "+f.namespace,
	)
	f.config = writeFile(t, f.here.Replace(string(readSample(t, commit, "unstale.yaml")))+"report: {name: "+f.namespace+"}\n")
	return f
}

func (f *sampleFixture) expectSampleWidget() {
	f.Helper()
	widget := f.getWidget(f.crd, "shared")
	framework.AssertNothingLost(f, readSample(f.T, f.commit, "widget.json"),
		map[string]any{"annotations": widget.GetAnnotations(), "finalizers": widget.GetFinalizers(), "status": widget.Object["status"]})
}
