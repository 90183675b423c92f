package selection

import (
	"testing"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

func parseTarget(t *testing.T, list, fields string) status.Target {
	t.Helper()
	cfg, err := config.Parse([]byte("apiVersion: " + config.APIVersion + "\nkind: " + config.Kind + "\n" + list + ": [{name: a, " + fields + "}]"))
	if err != nil {
		t.Fatal(err)
	}
	return cfg.StatusTargets()[0]
}

func TestCovers(t *testing.T) {
	const (
		widgets = "resource: {group: example.com, version: v1, resource: widgets}, "
		entries = widgets + "paths: [{path: status.nodes}], "
		objects = widgets + "nodeName: {label: node}, "
	)
	// In each pair, the first target covers the second, and not the reverse.
	for _, tc := range []struct{ list, wide, narrow string }{
		{"entries", entries, entries + "namespace: a"},
		{"entries", entries, entries + "names: [a]"},
		{"entries", entries + "names: [a, b]", entries + "names: [b]"},
		{"entries", widgets + "paths: [{path: status.other}, {path: status.nodes}]", entries},
		{"objects", objects, objects + "labelSelector: app=a"},
		{"objects", objects + "labelSelector: app=a", objects + "labelSelector: 'app=a,tier=b'"},
		{"objects", objects, objects + "matchAnnotations: {a: b}"},
		{"objects", objects, objects + "keepIfAnnotated: keep"},
		{"objects", objects + "labelSelector: app=a, ignoreOwnerKinds: [{group: example.com, kind: Parent}]", objects + "labelSelector: app=a"},
	} {
		wide, narrow := parseTarget(t, tc.list, tc.wide), parseTarget(t, tc.list, tc.narrow)
		if !Covers(&wide, &narrow) || Covers(&narrow, &wide) || !Covers(&narrow, &narrow) {
			t.Errorf("{%s} must cover {%s}, and not the reverse", tc.wide, tc.narrow)
		}
	}

	for _, tc := range []struct{ list, a, b string }{
		{"entries", entries + "namespace: a", entries + "namespace: b"},
		{"entries", entries, "resource: {group: example.org, version: v1, resource: widgets}, paths: [{path: status.nodes}]"},
		{"entries", entries, widgets + "paths: [{path: status.nodes, nodeField: node}]"},
		{"entries", widgets + "paths: [{path: status.nodes, pattern: '^a-(.*)$'}]", widgets + "paths: [{path: status.nodes, pattern: '^b-(.*)$'}]"},
		{"objects", objects + "labelSelector: app=a", objects + "labelSelector: app=ab"},
		{"objects", objects, widgets + "nodeName: {name: {}}"},
	} {
		if a, b := parseTarget(t, tc.list, tc.a), parseTarget(t, tc.list, tc.b); Covers(&a, &b) || Covers(&b, &a) {
			t.Errorf("neither of {%s} and {%s} must cover the other", tc.a, tc.b)
		}
	}
}

func TestCommonTargetExceedsNeither(t *testing.T) {
	const fields = "resource: {group: example.com, version: v1, resource: widgets}, paths: [{path: status.nodes}], "
	preset := parseTarget(t, "entries", fields+"namespace: a, gracePeriod: 1h, lock: true")

	common, ok := commonTarget(parseTarget(t, "entries", fields+"trusted: true, gracePeriod: 1s"), preset, time.Minute)
	framework.Equal(t, []bool{ok, common.Namespace == "a", common.Trusted, common.Lock}, []bool{true, true, false, true})

	common, _ = commonTarget(parseTarget(t, "entries", fields+"namespace: a, names: [b], gracePeriod: 1s"), preset, time.Minute)
	framework.Equal(t, []bool{len(common.Names) == 1, common.GracePeriod == time.Hour, common.Lock}, []bool{true, true, true})

	preset.GracePeriod = time.Minute
	common, _ = commonTarget(parseTarget(t, "entries", fields+"gracePeriod: 30m"), preset, time.Minute)
	framework.Equal(t, common.GracePeriod, 30*time.Minute)

	preset.ReportOnly = true
	common, _ = commonTarget(parseTarget(t, "entries", fields+"namespace: a"), preset, time.Minute)
	framework.Equal(t, common.ReportOnly, true)

	_, ok = commonTarget(parseTarget(t, "entries", fields+"namespace: b"), preset, time.Minute)
	framework.Equal(t, ok, false)
}
