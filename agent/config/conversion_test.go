package config

import (
	"regexp"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// TestStatusTargets verifies the conversion of an entry target: each form of path, and the inherited top-level
// settings.
func TestStatusTargets(t *testing.T) {
	cfg := mustParse(t, `
mode: Enforce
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

// TestMetadataTarget verifies the conversion of keys, which lists the labels or annotations whose value is a node name.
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

func TestTargetIsEnforcedOnlyIfBothModesAreEnforce(t *testing.T) {
	for _, test := range []struct{ topLevel, target, want status.Mode }{
		{topLevel: status.Enforce, target: status.Enforce, want: status.Enforce},
		{topLevel: status.Enforce, target: status.Report, want: status.Report},
		{topLevel: status.Report, target: status.Enforce, want: status.Report},
		{topLevel: status.Report, target: status.Report, want: status.Report},
		{topLevel: "", target: status.Enforce, want: status.Report}, // an unset top-level mode counts as Report
	} {
		entries := minimalEntryTarget + "  mode: " + string(test.target)
		cfg := mustParse(t, "mode: "+string(test.topLevel)+entries)
		if got := cfg.StatusTargets()[0].Mode; got != test.want {
			t.Errorf("top-level mode %q, target mode %q: got %s, want %s", test.topLevel, test.target, got, test.want)
		}
	}
}

func TestPresetTargetsFollowTopLevelMode(t *testing.T) {
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		cfg := mustParse(t, "presets: [nfd]\nmode: "+string(mode))
		for _, target := range cfg.StatusTargets() {
			if target.Mode != mode {
				t.Errorf("target %s has mode %s, want %s", target.Name, target.Mode, mode)
			}
		}
	}
}
