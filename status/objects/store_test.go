package objects

import (
	"encoding/json"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// newTestStore returns a Store without a client, for objects that hold their node name in field. The annotation "keep"
// protects an object.
func newTestStore(field document.FieldPath) *Store {
	target := status.Target{Objects: &status.Objects{NodeName: status.NodeNameSource{Field: field}, KeepIfAnnotated: "keep"}}
	return NewStore(nil, target, status.UndoLog{})
}

// parseItem returns the Item for the JSON of an object that holds its node name in field.
func parseItem(field document.FieldPath, raw string) (*status.Item, error) {
	var obj metav1.PartialObjectMetadata
	if err := json.Unmarshal([]byte(raw), &obj); err != nil {
		return nil, err
	}
	return newTestStore(field).newItem(&obj.ObjectMeta, []byte(raw))
}

// objectPrefix is the start of an object's JSON. It ends inside the metadata, so that tests can add fields to it.
const objectPrefix = `{"metadata": {"namespace": "ns", "name": "o", "uid": "u", "resourceVersion": "7"`

// TestNewItem verifies that the node name is read from each supported field, and that finalizers, a deletion timestamp
// and the target's keep annotation protect an object. objectPrefix opens the metadata of the object "o" in the
// namespace "ns", and each case completes that JSON.
func TestNewItem(t *testing.T) {
	tests := []struct {
		name           string
		field          string // holds the node name
		json           string
		wantNode       string
		wantProtection verdict.Reason
	}{
		{name: "name", field: "metadata.name", json: objectPrefix + `}}`, wantNode: "o"},
		{name: "namespace", field: "metadata.namespace", json: objectPrefix + `}}`, wantNode: "ns"},
		{name: "label", field: "metadata.labels.l", json: objectPrefix + `, "labels": {"l": "n"}}}`, wantNode: "n"},
		{name: "null labels", field: "metadata.labels.l", json: objectPrefix + `, "labels": null}}`, wantNode: ""},
		{name: "annotation", field: "metadata.annotations.a/b", json: objectPrefix + `, "annotations": {"a/b": "n"}}}`, wantNode: "n"},
		{name: "spec field", field: "spec.nodeName", json: objectPrefix + `}, "spec": {"nodeName": "n"}}`, wantNode: "n"},
		{name: "field is not a string", field: "spec.nodeName", json: objectPrefix + `}, "spec": {"nodeName": 1}}`, wantNode: ""},
		{name: "parent is not an object", field: "spec.nodeName", json: objectPrefix + `}, "spec": []}`, wantNode: ""},
		{
			name:  "only a core Node counts as the owner",
			field: "metadata.ownerReferences.Node",
			json: objectPrefix + `, "ownerReferences": [
				{"apiVersion": "apps/v1", "kind": "Node", "name": "x"},
				{"apiVersion": "v1", "kind": "Node", "name": "n"}]}}`,
			wantNode:       "n",
			wantProtection: verdict.OwnerExists,
		},
		{
			name:           "finalizer",
			field:          "metadata.name",
			json:           objectPrefix + `, "finalizers": ["f"]}}`,
			wantNode:       "o",
			wantProtection: verdict.HasFinalizers,
		},
		{
			name:           "terminating",
			field:          "metadata.name",
			json:           objectPrefix + `, "finalizers": ["f"], "deletionTimestamp": "2026-01-01T00:00:00Z"}}`,
			wantNode:       "o",
			wantProtection: verdict.DeletionInProgress,
		},
		{
			name:           "keep annotation",
			field:          "metadata.name",
			json:           objectPrefix + `, "annotations": {"keep": "x"}}}`,
			wantNode:       "o",
			wantProtection: verdict.KeptByAnnotation,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			item, err := parseItem(strings.Split(test.field, "."), test.json)
			if err != nil {
				t.Fatal(err)
			}
			if item.Node != test.wantNode {
				t.Errorf("got node %q, want %q", item.Node, test.wantNode)
			}
			if item.Protection.Reason != test.wantProtection {
				t.Errorf("got protection %q, want %q", item.Protection.Reason, test.wantProtection)
			}
		})
	}
}

// FuzzObject verifies that newItem accepts only objects that have a name, a UID and a resourceVersion. A deletion uses
// the last two as preconditions.
func FuzzObject(f *testing.F) {
	// Each seed is an object and the field that holds its node name. The first two are valid.
	f.Add(objectPrefix+`, "ownerReferences": [{"kind": "Node"}]}, "spec": {"nodeName": "n"}}`, "spec.nodeName")
	f.Add(objectPrefix+`, "annotations": {"a": "b"}}}`, "metadata.annotations.a")
	// These lack the UID, the resourceVersion, or everything.
	f.Add(`{"metadata": {"name": "o", "resourceVersion": "7"}}`, "metadata.name")
	f.Add(`{"metadata": {"name": "o", "uid": "u"}}`, "metadata.name")
	f.Add(`{}`, "metadata.name")
	f.Fuzz(func(t *testing.T, raw, fieldPath string) {
		field, err := document.ParseFieldPath(fieldPath)
		if err != nil || !status.CanNameNode(field) {
			return
		}
		item, err := parseItem(field, raw)
		if err != nil {
			return
		}
		if item.Object.Name == "" || item.Object.UID == "" || item.Object.ResourceVersion == "" {
			t.Errorf("accepted %+v", item.Object)
		}
	})
}
