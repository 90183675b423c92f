package app

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// installCRD applies the output of "unstale crd" to the shared server. The SweepReport has a fixed name, so it is deleted
// when the test ends, and callers must not be parallel tests.
func installCRD(t *testing.T) *apiserver.Server {
	t.Helper()
	printed := runCLI(t, "crd")
	printed.expect(t, 0)
	definition, report, found := strings.Cut(printed.stdout, "\n---\n")
	if !found || strings.Contains(report, "---") {
		t.Fatalf("it prints no two documents:\n%s", printed.stdout)
	}
	server := apiserver.Shared(t)
	server.Install(t, definition)
	server.Apply(t, "", report)
	t.Cleanup(func() {
		if err := server.Dynamic().Resource(v1alpha1.SweepReports).Delete(context.Background(), "unstale", metav1.DeleteOptions{}); err != nil {
			t.Error(err)
		}
	})
	return server
}

// The definition keeps all that agents write, and takes nothing else.
func TestCRDKeepsAndRefuses(t *testing.T) {
	server := installCRD(t)
	const many = int64(1) << 40 // more than 32 bits hold
	full := map[string]any{
		"mode": "Enforce", "stale": many, "removed": many, "problems": many,
		"nodes": map[string]any{"node-1": map[string]any{"generation": many, "configHash": "0123456789ab",
			"applied": true}},
		"targets": []any{map[string]any{
			"name": "nri", "mode": "Report", "state": "OK", "entries": many, "stale": many, "removed": many, "message": "",
			"lastRemovalTime": "2026-07-01T12:00:00Z", "lastSweepTime": "2026-07-01T12:00:00Z",
			"owners": []any{map[string]any{"name": "node-1", "resources": many, "staleNames": []any{"a"}}},
		}},
		"lastHeartbeatTime": "2026-07-01T12:00:00Z", "reporter": "node-1",
		"pendingNodes": []any{map[string]any{"name": "a", "known": true, "holdStartTime": "2026-07-01T12:00:00Z"}},
		"recovery":     map[string]any{"highWaterMark": many, "lastDeletionTime": "2026-07-01T12:00:00.000000Z"},
	}
	set := server.SetStatus(t, v1alpha1.SweepReports, "", "unstale", full)
	if got, want := asYAML(t, set.Object["status"]), asYAML(t, full); got != want {
		t.Errorf("the status is not kept as it is written:\n%s\nwritten:\n%s", got, want)
	}

	for name, bad := range map[string]map[string]any{
		"a generation that is no number": {"nodes": map[string]any{"node-1": map[string]any{"generation": "one"}}},
		"a sweep at a time that is none": {
			"targets": []any{map[string]any{"name": "nri", "lastSweepTime": "yesterday"}}},
		"a deletion at a time that is none": {"recovery": map[string]any{"lastDeletionTime": "yesterday"}},
	} {
		object := server.Get(t, v1alpha1.SweepReports, "", "unstale")
		object.Object["status"] = bad
		_, err := server.Dynamic().Resource(v1alpha1.SweepReports).UpdateStatus(t.Context(), object,
			metav1.UpdateOptions{})
		if !apierrors.IsInvalid(err) {
			t.Errorf("%s is taken: %v", name, err)
		}
	}
}

// Thousands of nodes would otherwise stand in managedFields once more.
func TestCRDKeepsNodesOutOfManagedFields(t *testing.T) {
	server := installCRD(t)
	// The server keeps managedFields only for objects whose creator set a field. kubectl apply does: it adds an
	// annotation.
	server.Apply(t, "", deploy.SweepReport+"  annotations: {applied: by-a-person}\n")
	server.SetStatus(t, v1alpha1.SweepReports, "", "unstale", map[string]any{
		"nodes": map[string]any{"node-1": map[string]any{"applied": true}},
	})
	written, err := server.Dynamic().Resource(v1alpha1.SweepReports).Get(t.Context(), "unstale", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	fields := asYAML(t, written.GetManagedFields())
	if !strings.Contains(fields, "f:nodes: {}") || strings.Contains(fields, "node-1") {
		t.Errorf("managedFields name each node:\n%s", fields)
	}
}

// kubectl get answers whether there is anything to do.
func TestCRDShowsTheSums(t *testing.T) {
	server := installCRD(t)
	server.SetStatus(t, v1alpha1.SweepReports, "", "unstale", map[string]any{"mode": "Report", "stale": int64(3),
		"removed": int64(4), "problems": int64(0)})
	client, err := rest.HTTPClientFor(server.Config())
	if err != nil {
		t.Fatal(err)
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.Config().Host+
		"/apis/unstale.dev/v1alpha1/sweepreports/unstale", nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
	response, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var table metav1.Table
	if err := json.NewDecoder(response.Body).Decode(&table); err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, column := range table.ColumnDefinitions {
		names = append(names, column.Name)
	}
	if !slices.Equal(names, []string{"Name", "Ready", "Mode", "Stale", "Removed", "Problems", "Heartbeat", "Age"}) || len(table.Rows) != 1 {
		t.Fatalf("columns %v, %d rows", names, len(table.Rows))
	}
	if got, want := fmt.Sprint(table.Rows[0].Cells[2:6]), "[Report 3 4 0]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func asYAML(t *testing.T, value any) string {
	t.Helper()
	text, err := yaml.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// kubectl explain has a word for each field.
func TestCRDDescribesEachField(t *testing.T) {
	definition, _, _ := strings.Cut(runCLI(t, "crd").stdout, "\n---\n")
	var crd struct {
		Spec struct {
			Versions []struct {
				Schema struct {
					OpenAPIV3Schema map[string]any `json:"openAPIV3Schema"`
				} `json:"schema"`
			} `json:"versions"`
		} `json:"spec"`
	}
	if err := yaml.Unmarshal([]byte(definition), &crd); err != nil || len(crd.Spec.Versions) != 1 {
		t.Fatalf("%d versions, %v", len(crd.Spec.Versions), err)
	}
	fields := 0
	var look func(at string, schema map[string]any)
	look = func(at string, schema map[string]any) {
		for _, inner := range []string{"additionalProperties", "items"} {
			if s, ok := schema[inner].(map[string]any); ok {
				look(at+"[]", s)
			}
		}
		properties, _ := schema["properties"].(map[string]any)
		for name, value := range properties {
			field, _ := value.(map[string]any)
			path := at + "." + name
			switch path { // kubectl has the same words for these of all objects
			case ".apiVersion", ".kind", ".metadata":
				continue
			}
			if fields++; field["description"] == nil {
				t.Errorf("%s has no description", path)
			}
			look(path, field)
		}
	}
	look("", crd.Spec.Versions[0].Schema.OpenAPIV3Schema)
	if fields < 20 {
		t.Errorf("only %d fields were looked at", fields)
	}
}

func TestCRDSaysThatItTakesTwoSteps(t *testing.T) {
	runCLI(t, "crd", "--help").expect(t, 0, "kubectl wait", "apply twice")
	runCLI(t, "crd", "unstale").expect(t, exitUsage)
}
