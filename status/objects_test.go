package status

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/unstale/unstale/status/document"
)

// What counts of an object, from its JSON.
func TestObject(t *testing.T) {
	const head = `{"metadata": {"namespace": "ns", "name": "o", "uid": "u", "resourceVersion": "7"`
	for _, test := range []struct {
		name string
		in   NodeNameSource
		text string
		node string
		stay Reason
		err  bool
	}{
		{"by name", NodeNameSource{Name: true}, head + "}}", "o", "", false},
		{"by label", NodeNameSource{Label: "l"}, head + `, "labels": {"l": "n"}}}`, "n", "", false},
		{"without the label", NodeNameSource{Label: "l"}, head + `, "labels": null}}`, "", "", false},
		{"by an annotation", NodeNameSource{Field: document.FieldPath{"metadata", "annotations", "a/b"}},
			head + `, "annotations": {"a/b": "n"}}}`, "n", "", false},
		{"by a label's path", NodeNameSource{Field: document.FieldPath{"metadata", "labels", "l"}},
			head + `, "labels": {"l": "n"}}}`, "n", "", false},
		{"by the path of its name", NodeNameSource{Field: document.FieldPath{"metadata", "name"}}, head + `}}`, "o", "",
			false},
		{"by its namespace", NodeNameSource{Field: document.FieldPath{"metadata", "namespace"}}, head + `}}`, "ns", "",
			false},
		{"by other metadata", NodeNameSource{Field: document.FieldPath{"metadata", "generation"}},
			head + `, "generation": 1}}`, "", "", false},
		{"by a field", NodeNameSource{Field: document.FieldPath{"spec", "nodeName"}},
			head + `}, "spec": {"nodeName": "n"}}`, "n", "", false},
		{"by a field of another type", NodeNameSource{Field: document.FieldPath{"spec", "nodeName"}},
			head + `}, "spec": {"nodeName": 1}}`, "", "", false},
		{"by a field in no object", NodeNameSource{Field: document.FieldPath{"spec", "nodeName"}}, head + `}, "spec": []}`,
			"", "", false},
		{"by the Node that owns it", NodeNameSource{Field: OwnerNode},
			head +
				`, "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Node", "name": "x"}, {"apiVersion": "v1", "kind": "Node", "name": "n"}]}}`, "n", "", false},
		{"finalizers", NodeNameSource{Name: true}, head + `, "finalizers": ["f"]}}`, "o", Finalizers, false},
		{"deleted", NodeNameSource{Name: true},
			head + `, "finalizers": ["f"], "deletionTimestamp": "2026-01-01T00:00:00Z"}}`, "o", BeingDeleted, false},
		{"kept", NodeNameSource{Name: true}, head + `, "annotations": {"keep": "x"}}}`, "o", KeptByOwner, false},
		{"no uid", NodeNameSource{Name: true}, `{"metadata": {"name": "o", "resourceVersion": "7"}}`, "", "", true},
		{"no version", NodeNameSource{Name: true}, `{"metadata": {"name": "o", "uid": "u"}}`, "", "", true},
		{"nothing", NodeNameSource{Name: true}, `{}`, "", "", true},
		{"no object", NodeNameSource{Field: document.FieldPath{"spec", "nodeName"}}, `[]`, "", "", true},
	} {
		o, err := (&Objects{NodeName: test.in, KeepAnnotation: "keep"}).item(
			json.NewDecoder(strings.NewReader(test.text)))
		if (err != nil) != test.err || o.node != test.node || o.stays.Reason != test.stay {
			t.Errorf("%s: node %q, stays %+v, error %v", test.name, o.node, o.stays, err)
		}
	}
}

// Whatever a server sends, nothing panics, and an object that is taken has what its deletion needs.
func FuzzObject(f *testing.F) {
	f.Add(
		`{"metadata": {"name": "o", "uid": "u", "resourceVersion": "7", "ownerReferences": [{"kind": "Node"}]}, "spec": {"nodeName": "n"}}`, "spec.nodeName")
	f.Add(`{"metadata": {"name": "o", "uid": "u", "resourceVersion": "7", "annotations": {"a": "b"}}}`,
		"metadata.annotations.a")
	f.Fuzz(func(t *testing.T, text, field string) {
		path, err := document.ParseFieldPath(field)
		if err != nil {
			return
		}
		for _, in := range []NodeNameSource{{Field: path}, {Name: true}, {Label: field}} {
			o, err := (&Objects{NodeName: in}).item(json.NewDecoder(strings.NewReader(text)))
			if err == nil && (o.Name == "" || o.uid == "" || o.version == "") {
				t.Errorf("%+v", o)
			}
		}
	})
}
