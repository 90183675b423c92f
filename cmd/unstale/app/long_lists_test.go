package app

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// expectCount checks how often the combined output contains a substring. It returns r for chaining.
func (r result) expectCount(t *testing.T, substring string, want int) result {
	t.Helper()
	if got := strings.Count(r.stdout+r.stderr, substring); got != want {
		t.Errorf("got %q %d times, want %d\nstdout:\n%.5000s\nstderr:\n%.5000s", substring, got, want, r.stdout, r.stderr)
	}
	return r
}

// TestLongPlan has an old backlog in twelve resources. Its warnings must not hide a recent mass deletion, which only the last
// resource shows, or a second target with the very same warnings.
func TestLongPlan(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	for i := range 12 {
		names := "gone-a, gone-b, gone-c, gone-d, gone-e" + strings.Repeat(", gone-f", i%2) // the shares differ
		f.applyWidget(crd, fmt.Sprint("backlog-", i), fmt.Sprintf("status: {nodes: [%s], boots: [%[1]s]}", names))
	}
	f.applyWidget(crd, "small", "status: {nodes: [gone-a]}")
	f.configure("entries:\n" + f.widgetTarget(crd, "nodes", "paths: [{path: status.nodes}]") + f.widgetTarget(crd, "boots", "paths: [{path: status.boots}]"))
	f.setReport(f.nodes[0], 0)
	f.setDeletedNodes(time.Minute, "gone-a", "gone-b", "gone-c", "gone-d", "gone-e")

	const warning = "Warning: widgets." // a complete list has 13: one for each backlog, and one for small
	expectShort := func(r result, code int, secondCause string) result {
		t.Helper()
		return r.expect(t, code, "11 more like it in target nodes", "11 more like it in target boots", "small in namespace "+f.namespace+": "+secondCause).
			expectCount(t, warning, 3)
	}
	for _, args := range [][]string{{"plan"}, {"plan", "-o", "name"}, {"sweep", "--dry-run"}} {
		expectShort(f.run(args...), exitOK, "5 of 7 Nodes were deleted")
		for _, flag := range []string{"--all", "--output=wide"} {
			f.run(append(args, flag)...).expectCount(t, warning, 13).expectAbsent(t, "more like it")
		}
	}
	var plan, swept printer.Header
	f.run("plan", "-o", "json").decode(t, &plan)
	framework.Equal(t, len(plan.Warnings), 13)
	expectShort(f.sweep("-o", "json"), exitFailed, "5 of 7 Nodes were deleted").decode(t, &swept)
	framework.Equal(t, swept.Warnings, plan.Warnings)
	f.run("plan", "-o", "yaml").expectCount(t, "maxStale:", 13)

	// An earlier hold is a third kind of cause.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, fmt.Sprintf(
		`{"status": {"nodeHistory": null, "deletedNodes": [{"name": "gone-a", "deletionTime": %q, "held": true}]}}`,
		time.Now().Add(-time.Minute).UTC().Format(time.RFC3339)))
	expectShort(f.run("plan"), exitOK, "a deletion of Nodes within the last hour")

	// Locks and short lists stay as they are.
	for fields, want := range map[string]int{"lock: true": 13, "names: [backlog-0, backlog-1, backlog-2]": 3} {
		f.configure("entries:\n" + f.widgetTarget(crd, "nodes", "paths: [{path: status.nodes}], "+fields))
		f.run("plan").expectCount(t, warning, want).expectAbsent(t, "more like it")
	}
	f.expectNoWrites()
}

// TestCombinedWarningShowsHighestShare has two targets that share their mild warnings, but not their worst. The mild ones have
// more stale names, and come first by name.
func TestCombinedWarningShowsHighestShare(t *testing.T) {
	f := newFixture(t)
	crd := f.installOwnWidgets()
	const stale = "gone-a, gone-b, gone-c, gone-d, gone-e"
	for i := range 3 {
		f.applyWidget(crd, fmt.Sprint("backlog-", i), fmt.Sprintf("status: {nodes: [%s], boots: [%[1]s]}", stale+", gone-f, "+f.nodes[0]))
	}
	f.applyWidget(crd, "remote-1", "status: {nodes: ["+stale+"]}")
	f.applyWidget(crd, "remote-2", "status: {nodes: ["+stale+"], boots: ["+stale+", gone-f]}")
	f.configure("entries:\n" + f.widgetTarget(crd, "nodes", "paths: [{path: status.nodes}]") + f.widgetTarget(crd, "boots", "paths: [{path: status.boots}]"))

	for _, args := range [][]string{{"plan"}, {"sweep", "--dry-run"}} {
		f.run(args...).expect(t, exitOK, "remote-1 in namespace "+f.namespace+": 5 of 5", "remote-2 in namespace "+f.namespace+": 6 of 6").
			expectCount(t, "more like it", 2).expectAbsent(t, "6 of 7")
	}
}

// TestLongWhy has a second target, a second heading and four locks behind twelve resources, whose deletions also fill the list of
// what the node blocks.
func TestLongWhy(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // other tests would scan the terminating objects
	crd := f.installWidgets()
	entries := "status: {nodes: [gone-a, " + f.nodes[0] + "]}"
	for i := range 12 {
		name := fmt.Sprint("backlog-", i)
		f.applyWidgetWithMetadata(crd, name, "finalizers: [example.com/on-gone-a]", entries)
		f.startDeletion(crd.GVR(), name)
	}
	f.applyWidgetWithMetadata(crd, "kept", `annotations: {unstale.dev/keep: "true"}`, entries)
	for i := range 4 {
		f.applyWidget(crd, fmt.Sprint("lock-", i), "status: {holders: [gone-a]}")
	}
	f.configure("entries:\n" + f.widgetTarget(crd, "nodes", "paths: [{path: status.nodes}]") +
		f.widgetTarget(crd, "finalizers", `paths: [{path: metadata.finalizers, pattern: '^example\.com/on-(.+)$'}]`) +
		f.widgetTarget(crd, "locks", "paths: [{path: status.holders}], lock: true") + f.policyTarget("trusted: true"))
	why := func(args ...string) result {
		return f.run(append([]string{"why", "-n", f.namespace}, args...)...).expect(t, exitOK)
	}

	why("gone-a").expect(t, exitOK, "11 more like it in target nodes", "11 more like it in target finalizers", "/kept, status.nodes", "/default, status.nodes").
		expectCount(t, ", status.nodes", 3).expectCount(t, "which this node holds", 4).expectCount(t, "\n  lock of", 8)
	why(f.nodes[0]).expect(t, exitOK, "11 more like it in target nodes", "/kept, status.nodes", "/default, status.nodes").expectCount(t, ", status.nodes", 3)
	for _, node := range []string{"gone-a", f.nodes[0]} {
		why(node, "-o", "wide").expectCount(t, ", status.nodes", 14).expectAbsent(t, "more like it")
		why(node, "-o", "json").expectCount(t, `"path": "status.nodes"`, 14)
	}
}

// TestLongWhyWithManualSteps has a preset whose step names the object, so that no two objects have the same advice.
func TestLongWhyWithManualSteps(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // other tests would scan the preset's resource
	f.server.Install(t, apiserver.CRD{Group: "k8s.ovn.org", Plural: "egressfirewalls", Kind: "EgressFirewall"}.YAML())
	const firewall = `{apiVersion: k8s.ovn.org/v1, kind: EgressFirewall, metadata: {name: f-%d, annotations: {%s}}, status: {messages: ["gone-a: ok"]}}`
	for i := range 5 {
		f.server.Apply(t, f.namespace, fmt.Sprintf(firewall, i, ""))
	}
	f.server.Apply(t, f.namespace, fmt.Sprintf(firewall, 5, `unstale.dev/keep: "true"`))
	f.configure("presets: [ovn-kubernetes]")

	const step = "read its log for errors"
	f.run("why", "gone-a").expect(t, exitOK, "/f-0, status.messages (and 4 more", "/f-0 above. (and 4 more", "/f-5, status.messages").
		expectAbsent(t, "f-1", "f-4")
	f.run("why", "gone-a", "-o", "wide").expect(t, exitOK, step+" about f-4", "/f-4, status.messages")
}
