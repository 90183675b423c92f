package objects

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

func newTestStore(field document.FieldPath) *Store {
	target := status.Target{Objects: &status.Objects{NodeName: status.NodeNameSource{Field: field}, KeepAnnotation: "keep"}}
	return NewStore(nil, target, status.UndoLog{}, clock.RealClock{})
}

func parseItem(field document.FieldPath, raw string) (*status.Item, error) {
	var obj metav1.PartialObjectMetadata
	if err := json.Unmarshal([]byte(raw), &obj); err != nil {
		return nil, err
	}
	return newTestStore(field).newItem(&obj.ObjectMeta, []byte(raw))
}

const objectPrefix = `{"metadata": {"namespace": "ns", "name": "o", "uid": "u", "resourceVersion": "7"`

func TestNewItem(t *testing.T) {
	for _, tc := range []struct {
		field, suffix, node string
		protection          verdict.Reason
	}{
		{"metadata.name", `}}`, "o", ""},
		{"metadata.namespace", `}}`, "ns", ""},
		{"metadata.labels.l", `, "labels": {"l": "n"}}}`, "n", ""},
		{"metadata.labels.l", `, "labels": null}}`, "", ""},
		{"metadata.annotations.a/b", `, "annotations": {"a/b": "n"}}}`, "n", ""},
		{"spec.nodeName", `}, "spec": {"nodeName": "n"}}`, "n", ""},
		{"spec.nodeName", `}, "spec": {"nodeName": 1}}`, "", ""},
		{"spec.nodeName", `}, "spec": []}`, "", ""},
		{"metadata.ownerReferences.Node", `, "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Node", "name": "x"}, {"apiVersion": "v1", "kind": "Node", "name": "n"}]}}`, "n", ""},
		{"metadata.name", `, "finalizers": ["f"]}}`, "o", verdict.HasFinalizers},
		{"metadata.name", `, "finalizers": ["f"], "deletionTimestamp": "2026-01-01T00:00:00Z"}}`, "o", verdict.DeletionInProgress},
		{"metadata.name", `, "annotations": {"keep": "x"}}}`, "o", verdict.KeepIfMatched},
	} {
		item, err := parseItem(strings.Split(tc.field, "."), objectPrefix+tc.suffix)
		if err != nil || item.Node != tc.node || item.Protection.Reason != tc.protection {
			t.Errorf("%+v: got %+v, %v", tc, item, err)
		}
	}
}

// FuzzObject verifies that every accepted object has the preconditions for its deletion.
func FuzzObject(f *testing.F) {
	f.Add(objectPrefix+`, "ownerReferences": [{"kind": "Node"}]}, "spec": {"nodeName": "n"}}`, "spec.nodeName")
	f.Add(objectPrefix+`, "annotations": {"a": "b"}}}`, "metadata.annotations.a")
	f.Add(`{"metadata": {"name": "o", "resourceVersion": "7"}}`, "metadata.name")
	f.Add(`{"metadata": {"name": "o", "uid": "u"}}`, "metadata.name")
	f.Add(`{}`, "metadata.name")
	f.Fuzz(func(t *testing.T, raw, fieldPath string) {
		field, err := document.ParseFieldPath(fieldPath)
		if err != nil || !status.CanNameNode(field) {
			return
		}
		if item, err := parseItem(field, raw); err == nil && (item.Object.Name == "" || item.Object.UID == "" || item.Object.ResourceVersion == "") {
			t.Errorf("accepted %+v", item.Object)
		}
	})
}

func TestSelectNodes(t *testing.T) {
	long := strings.Repeat("n", 64)
	for field, want := range map[string][]string{
		"metadata.labels.e/l":    {"e/l in (a,b)"},
		"metadata.name":          {"metadata.name=a", "metadata.name=b", "metadata.name=" + long},
		"metadata.labels.-":      nil,
		"metadata.annotations.a": nil,
		"spec.nodeName":          nil,
	} {
		selectors, ok := newTestStore(strings.Split(field, ".")).selectNodes(sets.New("a", "b", long))
		var got []string
		for _, opts := range selectors {
			got = append(got, opts.LabelSelector+opts.FieldSelector)
		}
		if ok != (want != nil) || !slices.Equal(got, want) {
			t.Errorf("%s: got %q, %t, want %q", field, got, ok, want)
		}
	}
}

func TestSelectNodesLimit(t *testing.T) {
	for field, limit := range map[string]int{"metadata.name": maxSelectors, "metadata.labels.l": maxSelectors * nodesPerSelector} {
		store, nodes := newTestStore(strings.Split(field, ".")), sets.New[string]()
		for i := range limit {
			nodes.Insert(fmt.Sprint("n", i))
		}
		if selectors, ok := store.selectNodes(nodes); !ok || len(selectors) != maxSelectors {
			t.Errorf("%s: got %d selectors, %t, want %d", field, len(selectors), ok, maxSelectors)
		}
		if _, ok := store.selectNodes(nodes.Insert("extra")); ok {
			t.Errorf("%s: got selectors for %d nodes, want a full list", field, limit+1)
		}
	}
}
