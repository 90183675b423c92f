package undo

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

const fieldsOfMapRecord = `{"f:status": {"f:map": {"f:k/~": {}}}}`

func recordedManager(name, operation, subresource string) string {
	return fmt.Sprintf(`{"manager": %q, "operation": %q, "subresource": %q, "fieldsV1": %s}`, name, operation, subresource, fieldsOfMapRecord)
}

// planForManagers plans the handover of mapRecord's entry to the managers, in a widget that has some bytes of other data.
func planForManagers(t *testing.T, padding int, managers ...string) ([]byte, handover) {
	widget := fmt.Appendf(nil, `{"metadata": {"uid": "u", "managedFields": [{"manager": %q, "operation": "Update", "subresource": "status",
		"apiVersion": "example.com/v1", "fieldsV1": %s}]}, "spec": %q}`, fieldManager, fieldsOfMapRecord, strings.Repeat("x", padding))
	record := mustReplace(mapRecord, `"value"`, `"managers": [`+strings.Join(managers, ",")+`], "value"`)
	return widget, planHandover(widget, collectChanges(mustRead(t, record), &testOptions))
}

func TestHandoverIgnoresInvalidManagers(t *testing.T) {
	deepFields := `{"f:x": ` + strings.Repeat(`{"f:x": `, 300) + "{}" + strings.Repeat("}", 300) + `, "f:status"`
	managers := []string{
		recordedManager("operation", "Delete", ""),
		recordedManager("subresource", "Apply", "scale"),
		recordedManager("line\nbreak", "Apply", ""),
		recordedManager(strings.Repeat("x", 129), "Apply", ""),
		recordedManager(fieldManager, "Update", "status"),
		mustReplace(recordedManager("deep", "Apply", ""), `{"f:status"`, deepFields),
	}
	var want []string
	for i := len(managers); i < 2*document.MaxClaims; i++ {
		name := fmt.Sprintf("valid-%02d", i)
		managers = append(managers, recordedManager(name, "Apply", "status"))
		if i < document.MaxClaims {
			want = append(want, name)
		}
	}

	widget, h := planForManagers(t, 0, managers...)
	patch, err := jsonpatch.DecodePatch(h.patch)
	if err != nil {
		t.Fatal(err)
	}
	if widget, err = patch.Apply(widget); err != nil {
		t.Fatal(err)
	}
	var owners []string
	for _, manager := range document.ParseManagers(widget) {
		if !manager.FieldSet().Empty() {
			owners = append(owners, manager.Manager)
		}
	}
	framework.Equal(t, slices.Sorted(slices.Values(owners)), want)
}

func TestHandoverKeepsResourceWithinSizeLimit(t *testing.T) {
	if _, h := planForManagers(t, maxObjectBytes-1000, recordedManager("a", "Apply", "")); h.err != nil {
		t.Errorf("got %v for a manager that fits", h.err)
	}
	if _, h := planForManagers(t, maxObjectBytes-300, recordedManager("a", "Apply", "")); !errors.Is(h.err, errTooManyManagers) {
		t.Errorf("got %v, want %v", h.err, errTooManyManagers)
	}
}
