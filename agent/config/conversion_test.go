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

func TestStatusTargets(t *testing.T) {
	c := mustParse(t, `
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
	framework.Equal(t, c.StatusTargets(), []status.Target{{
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

func TestATargetsOwnGrace(t *testing.T) {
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

func TestTheMoreCautiousModeCounts(t *testing.T) {
	for _, test := range []struct{ top, target, want status.Mode }{
		{status.Enforce, status.Enforce, status.Enforce},
		{status.Enforce, status.Report, status.Report},
		{status.Report, status.Enforce, status.Report},
		{status.Report, status.Report, status.Report},
	} {
		c := mustParse(t, "mode: "+string(test.top)+
			"\npresets: [nfd]\nentries: [{name: a, resource: {version: v1, resource: things}, paths: [{path: "+
			"status.nodes}], mode: "+string(test.target)+"}]")
		targets := c.StatusTargets()
		if got := targets[1].Mode; got != test.want {
			t.Errorf("%s above %s: got %s, want %s", test.top, test.target, got, test.want)
		}
		if got := targets[0].Mode; got != test.top {
			t.Errorf("%s above a preset's target: got %s", test.top, got)
		}
	}
}

// TestAnUnknownModeDoesNotWrite: what is neither mode must never write.
func TestAnUnknownModeDoesNotWrite(t *testing.T) {
	if got := moreCautious(status.Enforce, ""); got != status.Report {
		t.Errorf("got %s, want Report", got)
	}
}
