package app

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"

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

// readSample returns a file that an earlier version wrote.
func readSample(t *testing.T, name string) []byte {
	return []byte(framework.ReadFile(t, "testdata/ba2f1e32/"+name))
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
	sample := readSample(t, "sweepreport.json")
	server.PatchStatus(t, v1alpha1.SweepReports, "", "unstale", string(sample))
	client, err := kube.NewClient(server.Config(), "test")
	if err != nil {
		t.Fatal(err)
	}
	report, err := client.GetReport(t.Context(), "unstale")
	if err != nil {
		t.Fatal(err)
	}
	framework.AssertNothingLost(t, sample, report)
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
	sample := readSample(t, "sweepreport-all-fields.json")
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
	var list struct{ Items []json.RawMessage }
	mustUnmarshalSample(t, readSample(t, "removals.json"), &list)
	framework.Equal(t, len(list.Items), 2)

	for _, sample := range list.Items {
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
			[]string{"unstale", "NodeNotFound", fmt.Sprint(len(sent.Object["records"].(string)))})

		decompressor, err := gzip.NewReader(bytes.NewReader(removal.Records))
		if err != nil {
			t.Fatal(err)
		}
		lines, _ := io.ReadAll(decompressor)
		assertRecordsOpen(t, lines, 1)
	}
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
	var logged []byte
	for line := range bytes.Lines(readSample(t, "agent.log")) {
		var entry struct{ Undo json.RawMessage }
		if err := json.Unmarshal(line, &entry); err != nil {
			t.Fatal(err)
		}
		logged = fmt.Appendf(logged, "%s\n", entry.Undo)
	}

	// The samples name the cluster, the Widget and its nodes. The Widget's namespace also prefixes its group and its nodes.
	var first status.UndoRecord
	mustUnmarshalSample(t, logged[:bytes.IndexByte(logged, '\n')], &first)
	namespace := first.Object.Namespace
	live := namespace + "-a"

	assertRecordsOpen(t, readSample(t, "undo.jsonl"), 3)
	assertRecordsOpen(t, logged, 3)
	for name, lines := range map[string][]byte{"file": readSample(t, "undo.jsonl"), "log": readSample(t, "agent.log"), "records of log": logged} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			crd := f.installWidgets()
			f.applyWidget(crd, "shared", fmt.Sprintf("status: {nodes: {%s: 1}, list: [{node: %[1]s}]}", live))
			f.server.Apply(t, f.namespace, "{apiVersion: "+crd.Group+"/v1, kind: Widget, metadata: {name: shared, finalizers: [example.com/node-"+live+"]}}")
			record := f.newRecord(crd.GVR(), f.getWidget(crd, "shared"))
			here := strings.NewReplacer(
				string(first.ClusterUID), string(record.ClusterUID), string(first.Object.UID), string(record.Object.UID),
				first.Object.Group, crd.Group, `"`+namespace+`"`, `"`+f.namespace+`"`, "namespace: "+namespace, "namespace: "+f.namespace,
			)
			f.config = writeFile(t, here.Replace(string(readSample(t, "unstale.yaml"))))
			f.run("undo", writeFile(t, here.Replace(string(lines))), "--create-objects", "--yes").expect(t, exitOK, " 0 not restored")

			widget := f.getWidget(crd, "shared")
			framework.AssertNothingLost(t, readSample(t, "widget.json"),
				map[string]any{"annotations": widget.GetAnnotations(), "finalizers": widget.GetFinalizers(), "status": widget.Object["status"]})
		})
	}
}
