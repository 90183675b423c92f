package config

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// TestStatusTargets verifies each form of path, and the inherited top-level settings.
func TestStatusTargets(t *testing.T) {
	cfg := mustParse(t, `
enforce: [policies]
gracePeriod: 90s
maxRemovals: 7
entries:
- name: policies
  resource: {group: config.nri, version: v1alpha1, resource: balloonspolicies}
  namespace: kube-system
  names: [default, node.a]
  paths:
  - path: status.nodes
  - path: status.groups[example.com/x].members
    nodeField: name
  - path: status.names
    pattern: "^on (.+)$"
  - path: status.texts
    nodeField: .
  trusted: true
`)
	framework.Equal(t, cfg.StatusTargets(), []status.Target{{
		Name:      "policies",
		Resource:  schema.GroupVersionResource{Group: "config.nri", Version: "v1alpha1", Resource: "balloonspolicies"},
		Namespace: "kube-system",
		Names:     []string{"default", "node.a"},
		Paths: []document.EntryPath{
			{Path: document.FieldPath{"status", "nodes"}},
			{Path: document.FieldPath{"status", "groups", "example.com/x", "members"},
				NodeField: document.FieldPath{"name"}},
			{Path: document.FieldPath{"status", "names"}, Pattern: regexp.MustCompile("^on (.+)$")},
			// "nodeField: ." selects the value of the entry itself, and becomes an empty, non-nil path.
			{Path: document.FieldPath{"status", "texts"}, NodeField: document.FieldPath{}},
		},
		Trusted:     true,
		Mode:        status.Enforce,
		GracePeriod: 90 * time.Second,
		MaxStale:    50, // the top-level default
		MaxRemovals: 7,
	}})
}

// TestMetadataTarget verifies the decoding of keys, which lists the labels or annotations whose value is a node name.
func TestMetadataTarget(t *testing.T) {
	cfg := mustParse(t, `
entries:
- name: a
  resource: {version: v1, resource: things}
  paths:
  - {path: metadata.finalizers, pattern: '^node-(.+)$'}
  - {path: metadata.labels, nodeField: ., keys: [holder]}
`)
	target := cfg.StatusTargets()[0]
	labelsPath := target.Paths[1]
	framework.Equal(t, labelsPath.Keys, []string{"holder"})
}

// TestTargetGracePeriodOverridesTopLevel verifies that entry and object targets use their own grace period. The
// preset's target sets no grace period, so it must inherit the top-level gracePeriod.
func TestTargetGracePeriodOverridesTopLevel(t *testing.T) {
	targets := mustParse(t, `
gracePeriod: 90s
presets: [metallb]
entries: [{name: a, resource: {version: v1, resource: things}, paths: [{path: status.nodes}], gracePeriod: 10s}]
objects: [{name: b, resource: {version: v1, resource: things}, nodeName: {name: {}}, gracePeriod: 5m}]
`).StatusTargets()
	got := map[string]time.Duration{}
	for _, target := range targets {
		got[target.Name] = target.GracePeriod
	}
	framework.Equal(t, got, map[string]time.Duration{
		"metallb-configuration-states": 90 * time.Second,
		"a":                            10 * time.Second,
		"b":                            5 * time.Minute,
	})
}

// TestFileAndLibraryRejectTheSameTargets makes one change to a valid target, and passes the result both to
// Target.Complete and, as a file, to Parse. Both must blame the same field.
func TestFileAndLibraryRejectTheSameTargets(t *testing.T) {
	type change func(*status.Target)
	paths := func(paths ...string) change {
		return func(t *status.Target) {
			t.Paths = nil
			for _, path := range paths {
				t.Paths = append(t.Paths, document.EntryPath{Path: strings.Split(path, ".")})
			}
		}
	}
	objects := func(apply change) change {
		return func(t *status.Target) {
			t.Paths = nil
			t.Objects = &status.Objects{NodeName: status.NodeNameSource{Name: true}}
			apply(t)
		}
	}
	twoGroups := regexp.MustCompile("(a)(b)")

	for _, test := range []struct {
		name, wantField string // wantField is empty for a valid target
		change          change
	}{
		{"valid entries", "", func(*status.Target) {}},
		{"valid objects", "", objects(func(*status.Target) {})},
		{"name", "name", func(t *status.Target) { t.Name = "a.b" }},
		{"wildcard resource", "resource.resource", func(t *status.Target) { t.Resource.Resource = "*" }},
		{"subresource", "resource.resource", func(t *status.Target) { t.Resource.Resource = "pods/status" }},
		{"no version", "resource.version", func(t *status.Target) { t.Resource.Version = "" }},
		{"namespace", "namespace", func(t *status.Target) { t.Namespace = "a/b" }},
		{"repeated name", "names[1]", func(t *status.Target) { t.Names = []string{"a", "a"} }},
		{"short grace period", "gracePeriod", func(t *status.Target) { t.GracePeriod = time.Second - 1 }},
		{"long grace period", "gracePeriod", func(t *status.Target) { t.GracePeriod = time.Hour + 1 }},
		{"maxStale", "maxStale", func(t *status.Target) { t.MaxStale = 101 }},
		{"maxRemovals", "maxRemovals", func(t *status.Target) { t.MaxRemovals = status.MaxRemovalsLimit + 1 }},

		{"no paths", "paths", paths()},
		{"spec", "paths[0].path", paths("spec.nodes")},
		{"whole status", "paths[0].path", paths("status")},
		{"empty segment", "paths[0].path", paths("status.")},
		{"owner references", "paths[0].path", paths("metadata.ownerReferences")},
		{"overlapping paths", "paths[1].path", paths("status.a", "status.a.b")},
		{"all labels", "paths[0].pattern", paths("metadata.labels")},
		{"no group", "paths[0].pattern", func(t *status.Target) { t.Paths[0].Pattern = regexp.MustCompile("a") }},
		{"two groups", "paths[0].pattern", func(t *status.Target) { t.Paths[0].Pattern = twoGroups }},

		{"Nodes", "resource", objects(func(t *status.Target) { t.Resource.Resource = "nodes" })},
		{"storage", "reportOnly", objects(func(t *status.Target) { t.Resource.Resource = "persistentvolumes" })},
		{"two sources", "nodeName", objects(func(t *status.Target) { t.NodeName.Label = "a" })},
		{"no source", "nodeName", objects(func(t *status.Target) { t.NodeName.Name = false })},
		{"two groups in nodeName", "nodeName.pattern", objects(func(t *status.Target) { t.NodeName.Pattern = twoGroups })},
		{"objects with names", "nodeName", objects(func(t *status.Target) { t.Names = []string{"a"} })},
		{"objects with clearOnStop", "clearOnStop", objects(func(t *status.Target) { t.ClearOnStop = true })},
		{"selector", "labelSelector", objects(func(t *status.Target) { t.LabelSelector = "==" })},
		{"keep annotation", "keepIfAnnotated", objects(func(t *status.Target) { t.KeepIfAnnotated = "a b" })},
		{"owners without a selector", "labelSelector", objects(func(t *status.Target) {
			t.IgnoreOwnerKinds = []metav1.GroupKind{{Kind: "Cluster"}}
		})},
	} {
		t.Run(test.name, func(t *testing.T) {
			target := status.Target{
				Name:        "a",
				Resource:    schema.GroupVersionResource{Version: "v1", Resource: "things"},
				Paths:       []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
				Mode:        status.Enforce,
				MaxStale:    1,
				MaxRemovals: 1,
			}
			test.change(&target)
			body, err := yaml.Marshal(map[string]any{
				"maxStale":    Percent(target.MaxStale),
				"maxRemovals": target.MaxRemovals,
				target.Kind(): []status.Target{target},
			})
			if err != nil {
				t.Fatal(err)
			}

			_, fileErr := Parse(append([]byte(header), body...))
			for door, err := range map[string]error{"file": fileErr, "library": target.Complete()} {
				if (err == nil) != (test.wantField == "") || (err != nil && !strings.Contains(err.Error(), test.wantField+": ")) {
					t.Errorf("%s: got error %v, want one for the field %q", door, err, test.wantField)
				}
			}
		})
	}
}

func TestTargetInWrongList(t *testing.T) {
	const target = "[{name: a, resource: {version: v1, resource: things}, %s}]"
	assertSingleError(t, "entries: "+fmt.Sprintf(target, "nodeName: {name: {}}"), "entries[0]: Forbidden")
	assertSingleError(t, "entries: "+fmt.Sprintf(target, "paths: [{path: status.a}], labelSelector: a=b"), "entries[0]: Forbidden")
	assertSingleError(t, "objects: "+fmt.Sprintf(target, "paths: [{path: status.a}]"), "objects[0].paths: Forbidden")
	assertSingleError(t, "objects: "+fmt.Sprintf(target, "trusted: true"), "objects[0].nodeName: Required")
}
