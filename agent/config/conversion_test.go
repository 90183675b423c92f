package config

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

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
			{Path: document.FieldPath{"status", "texts"}, NodeField: document.FieldPath{}},
		},
		Trusted:     true,
		Mode:        status.Enforce,
		GracePeriod: 90 * time.Second,
		MaxStale:    50,
		MaxRemovals: 7,
	}})
}

func TestMetadataTarget(t *testing.T) {
	target := mustParse(t, entryTargetConfig(`name: a, removeLastFinalizer: true,
  paths: [{path: metadata.finalizers, pattern: '^node-(.+)$'}, {path: metadata.labels, nodeField: ., keys: [holder]}]`)).StatusTargets()[0]
	framework.Equal(t, target.RemoveLastFinalizer, true)
	framework.Equal(t, target.Paths[1].Keys, []string{"holder"})
}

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
		"metallb-configuration-states": 90 * time.Second, "a": 10 * time.Second, "b": 5 * time.Minute,
	})
}

func TestTargetIsEnforcedOnlyIfBothModesAreEnforce(t *testing.T) {
	for _, test := range []struct{ topLevel, target, want status.Mode }{
		{status.Enforce, status.Enforce, status.Enforce},
		{status.Enforce, status.Report, status.Report},
		{status.Report, status.Enforce, status.Report},
		{status.Report, status.Report, status.Report},
		{"", status.Enforce, status.Report},
	} {
		body := fmt.Sprintf("mode: %s%s  mode: %s", test.topLevel, minimalEntryTarget, test.target)
		if got := mustParse(t, body).StatusTargets()[0].Mode; got != test.want {
			t.Errorf("top-level mode %q, target mode %q: got %s, want %s", test.topLevel, test.target, got, test.want)
		}
	}
}

func TestPresetTargetsFollowTopLevelMode(t *testing.T) {
	for _, mode := range []status.Mode{status.Enforce, status.Report} {
		for _, target := range mustParse(t, "presets: [nfd]\nmode: "+string(mode)).StatusTargets() {
			if target.Mode != mode {
				t.Errorf("target %s has mode %s, want %s", target.Name, target.Mode, mode)
			}
		}
	}
}
