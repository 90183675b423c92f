package app

import (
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

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// installCRD applies the output of "unstale crd" to an emptyServer, because the SweepReport has a fixed name.
func installCRD(t *testing.T) *apiserver.Server {
	t.Helper()
	r := runCLI(t, "crd").expect(t, exitOK)
	documents := strings.Split(r.stdout, "\n---\n")
	if len(documents) != 3 {
		t.Fatalf("got the following output, want three YAML documents:\n%s", r.stdout)
	}

	server := emptyServer(t)
	installOnce(t, server, documents[0])
	installOnce(t, server, documents[1])
	server.Apply(t, "", documents[2])
	return server
}

// TestCRDSchema verifies that the API server stores every field of the status, and rejects values of the wrong type.
func TestCRDSchema(t *testing.T) {
	server := installCRD(t)
	const large = int64(1) << 40 // does not fit in an int32
	withCounts := func(fields map[string]any) map[string]any {
		fields["live"], fields["stale"], fields["blocked"], fields["unverified"] = large, large, large, large
		return fields
	}
	full := withCounts(map[string]any{
		"mode": "Enforce", "paused": true, "removed": large,
		"nodes": map[string]any{"node-1": map[string]any{"generation": large, "configHash": "0123456789ab", "applied": true}},
		"targets": []any{withCounts(map[string]any{
			"name": "nri", "mode": "Report", "state": "OK", "removed": large, "message": "",
			"lastRemovalTime": "2026-07-01T12:00:00Z", "lastSweepTime": "2026-07-01T12:00:00Z",
			"owners": []any{withCounts(map[string]any{"name": "node-1", "sweptResources": large, "staleNames": []any{"a"}})},
		})},
		"lastHeartbeatTime": "2026-07-01T12:00:00Z", "reporter": "node-1",
		"deletedNodes": []any{map[string]any{"name": "a", "hostname": "b", "held": true, "deletionTime": "2026-07-01T12:00:00Z"}},
		"recovery":     map[string]any{"highWaterMark": large, "lastDeletionTime": "2026-07-01T12:00:00.000000Z"},
	})
	stored := server.SetStatus(t, v1alpha1.SweepReports, "", "unstale", full)
	if got, want := asYAML(t, stored.Object["status"]), asYAML(t, full); got != want {
		t.Errorf("got status:\n%s\nwant:\n%s", got, want)
	}

	for name, invalid := range map[string]map[string]any{
		"non-numeric generation": {"nodes": map[string]any{"node-1": map[string]any{"generation": "one"}}},
		"invalid lastSweep":      {"targets": []any{map[string]any{"name": "nri", "lastSweepTime": "yesterday"}}},
		"invalid lastDeletion":   {"recovery": map[string]any{"lastDeletionTime": "yesterday"}},
	} {
		object := server.Get(t, v1alpha1.SweepReports, "", "unstale")
		object.Object["status"] = invalid
		_, err := server.Dynamic().Resource(v1alpha1.SweepReports).UpdateStatus(t.Context(), object, metav1.UpdateOptions{})
		if !apierrors.IsInvalid(err) {
			t.Errorf("%s: got error %v, want Invalid", name, err)
		}
	}
}

// TestCRDKeepsNodesOutOfManagedFields verifies that status.nodes is atomic. Otherwise, managedFields would repeat the
// name of every node.
func TestCRDKeepsNodesOutOfManagedFields(t *testing.T) {
	server := installCRD(t)
	// The server keeps managedFields only if the creator of an object set a field, such as the annotation that
	// kubectl apply adds.
	server.Apply(t, "", deploy.SweepReport+"  annotations: {applied: manually}\n")
	server.SetStatus(t, v1alpha1.SweepReports, "", "unstale", map[string]any{
		"nodes": map[string]any{"node-1": map[string]any{"applied": true}},
	})

	written, err := server.Dynamic().Resource(v1alpha1.SweepReports).Get(t.Context(), "unstale", metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	fields := asYAML(t, written.GetManagedFields())
	if !strings.Contains(fields, "f:nodes: {}") || strings.Contains(fields, "node-1") {
		t.Errorf("got the following managedFields, want status.nodes without its keys:\n%s", fields)
	}
}

// TestCRDPrinterColumns verifies the table that kubectl get shows.
func TestCRDPrinterColumns(t *testing.T) {
	server := installCRD(t)
	server.SetStatus(t, v1alpha1.SweepReports, "", "unstale",
		map[string]any{"mode": "Report", "stale": int64(3), "removed": int64(4)})

	table := getAsTable(t, server, "/apis/unstale.dev/v1alpha1/sweepreports/unstale")
	var names []string
	for _, column := range table.ColumnDefinitions {
		names = append(names, column.Name)
	}
	wantNames := []string{"Name", "Ready", "Reason", "Mode", "Paused", "Stale", "Blocked", "Removed", "Heartbeat", "Age"}
	if !slices.Equal(names, wantNames) {
		t.Fatalf("got columns %v, want %v", names, wantNames)
	}
	if len(table.Rows) != 1 {
		t.Fatalf("got %d rows, want 1", len(table.Rows))
	}

	// Check the cells from Mode to Removed.
	if got, want := fmt.Sprint(table.Rows[0].Cells[3:8]), "[Report false 3 0 4]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestCRDDescribesEachField verifies that kubectl explain has a description for every field.
func TestCRDDescribesEachField(t *testing.T) {
	manifest, _, _ := strings.Cut(runCLI(t, "crd").stdout, "\n---\n")
	var crd struct {
		Spec struct {
			Versions []struct {
				Schema struct {
					OpenAPIV3Schema map[string]any `json:"openAPIV3Schema"`
				} `json:"schema"`
			} `json:"versions"`
		} `json:"spec"`
	}
	if err := yaml.Unmarshal([]byte(manifest), &crd); err != nil || len(crd.Spec.Versions) != 1 {
		t.Fatalf("got %d versions and error %v, want one version", len(crd.Spec.Versions), err)
	}

	fields := checkDescriptions(t, "", crd.Spec.Versions[0].Schema.OpenAPIV3Schema)
	if fields < 20 {
		t.Errorf("checked %d fields, want at least 20", fields)
	}
}

// TestCRDUsage verifies that the help explains how to install the output, and that crd takes no arguments.
func TestCRDUsage(t *testing.T) {
	runCLI(t, "crd", "--help").expect(t, exitOK, "kubectl wait", "apply twice")
	runCLI(t, "crd", "unstale").expect(t, exitUsage)
}

// getAsTable reads an API path in the Table format, as kubectl get does.
func getAsTable(t *testing.T, server *apiserver.Server, path string) metav1.Table {
	t.Helper()
	client, err := rest.HTTPClientFor(server.Config())
	if err != nil {
		t.Fatal(err)
	}
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.Config().Host+path, nil)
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
	return table
}

// checkDescriptions reports each field below schema that has no description, and returns the number of fields that it
// checked. parent is the path of schema, or empty for the root.
func checkDescriptions(t *testing.T, parent string, schema map[string]any) (checked int) {
	t.Helper()
	// These keywords hold the schema of a map's values and of a list's items.
	for _, keyword := range []string{"additionalProperties", "items"} {
		if element, ok := schema[keyword].(map[string]any); ok {
			checked += checkDescriptions(t, parent+"[]", element)
		}
	}

	properties, _ := schema["properties"].(map[string]any)
	for name, value := range properties {
		path := parent + "." + name
		if path == ".apiVersion" || path == ".kind" || path == ".metadata" {
			continue // the API server describes these fields
		}
		field, _ := value.(map[string]any)
		if field["description"] == nil {
			t.Errorf("%s has no description", path)
		}
		checked += 1 + checkDescriptions(t, path, field)
	}
	return checked
}
