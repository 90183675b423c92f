package app

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// countHints returns the number of places that suggest a command, by source file.
func countHints(t *testing.T) map[string]int {
	builders := []string{"suggestCommand", "newHint"}
	isBuilderCall := func(node ast.Node) bool {
		call, ok := node.(*ast.CallExpr)
		if !ok {
			return false
		}
		selector, ok := call.Fun.(*ast.SelectorExpr)
		return ok && slices.Contains(builders, selector.Sel.Name)
	}

	counts := map[string]int{}
	files, _ := filepath.Glob("*.go")
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(node ast.Node) bool {
			if fn, ok := node.(*ast.FuncDecl); ok {
				return !slices.Contains(builders, fn.Name.Name)
			}
			field, isField := node.(*ast.KeyValueExpr)
			if isBuilderCall(node) || (isField && fmt.Sprint(field.Key) == "Command" && !isBuilderCall(field.Value)) {
				counts[name]++
			}
			return true
		})
	}
	return counts
}

// suggestions returns the arguments of each command that the output suggests, as a shell would split them.
func (r result) suggestions(t *testing.T) [][]string {
	var commands [][]string
	for _, match := range regexp.MustCompile(`(?m)  unstale (.*)$`).FindAllStringSubmatch(r.stdout+r.stderr, -1) {
		words, err := exec.Command("sh", "-c", `printf '%s\n' `+match[1]).Output()
		if err != nil {
			t.Fatal(err)
		}
		commands = append(commands, strings.Split(strings.TrimSpace(string(words)), "\n"))
	}
	return commands
}

// TestEverySuggestedCommandWorks provokes each hint, and runs the commands that it suggests.
func TestEverySuggestedCommandWorks(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // commands without --config read the whole cluster
	uncovered, noStatus := f.installOwnWidgets(), apiserver.CRD{Group: "plain.example.com", NoStatus: true}
	f.server.Install(t, noStatus.YAML())
	for _, crd := range []apiserver.CRD{uncovered, noStatus} {
		f.applyWidget(crd, "main", fmt.Sprintf("status: {nodes: [%s, %s, other-1]}", f.nodes[0], f.nodes[1]))
	}
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "nri-topology-aware", Result: v1alpha1.Result{State: v1alpha1.TooManyStale}})
	config := "--config=" + f.config
	f.configure("entries:\n" + f.policyTarget("trusted: true, gracePeriod: 1h"))
	slowConfig := "--config=" + f.config
	f.configure("entries:\n" + f.policyTarget("trusted: false"))
	untrusted := "--config=" + f.config
	for pod, node := range map[string]string{"evidence": "gone-c", "first": "worst-1", "second": "worst-1"} {
		f.applyLabeled("v1", "Pod", pod, "", `spec: {nodeName: `+node+`, containers: [{name: c, image: none}]},
			status: {startTime: "2020-01-01T00:00:00Z"}`)
	}

	// TestFollowingTheHints has the init of why, and the other TestStatusSuggests tests have the why and the presets of status.
	// TestInstallationGuide in test/e2e has the kubectl command of status.
	// TestManyObjectsGoToFile has those of undo, and TestWhyLeadsToUndo the undo of why.
	covered := map[string]int{"why.go": 2, "status.go": 3, "undo_objects.go": 2}
	for _, tc := range []struct {
		source   string // the file with the hints
		args     []string
		code     int
		want     string // the suggested subcommands
		dryRun   bool   // because of a long grace period
		wantKeys string // afterward
		repeated int    // the number of its hints that another case has too
	}{
		{source: "scan.go", args: []string{config, "--exclude=widgets." + uncovered.Group}, want: "why sweep why", wantKeys: liveKeys},
		{source: "scan.go", args: []string{untrusted}, want: "why sweep why", wantKeys: "gone-a gone-b n0 n1", repeated: 3},
		{source: "scan.go", args: []string{slowConfig}, want: "why why why", wantKeys: allKeys, repeated: 2},
		{source: "scan.go", args: []string{config, "--selector=nothing"}, want: "why", wantKeys: allKeys},
		{args: []string{"why", "gone-b", config}, want: "sweep", wantKeys: "gone-a gone-c n0 n1"},
		{source: "why.go", args: []string{"why", "gone-c", untrusted}, want: "sweep why", wantKeys: "gone-a gone-b n0 n1"},
		{source: "why.go", args: []string{"why", "gone-a", untrusted}, want: "sweep", wantKeys: "gone-b gone-c n0 n1"},
		{source: "why.go", args: []string{"why", "gone-a.example.com", untrusted}, want: "why", wantKeys: allKeys},
		{args: []string{"why", "gone-a", slowConfig}, want: "sweep", wantKeys: "gone-b gone-c n0 n1"},
		{source: "plan.go", args: []string{"plan", config}, want: "sweep", wantKeys: liveKeys},
		{source: "plan.go", args: []string{"plan", config, "--node=gone-b"}, want: "sweep", wantKeys: "gone-a gone-c n0 n1", repeated: 1},
		{source: "targets.go", args: []string{"plan", "widgets." + uncovered.Group}, code: exitUsage, want: "init", wantKeys: allKeys},
		{args: []string{"sweep", "--yes", "widgets." + uncovered.Group}, code: exitUsage, want: "init", wantKeys: allKeys},
		{source: "plan.go", args: []string{"plan", slowConfig}, want: "why", wantKeys: allKeys},
		{args: []string{"sweep", "--yes", slowConfig}, want: "why", wantKeys: allKeys},
		{source: "sweep_execute.go", args: []string{"sweep", "--yes", config, "--undo-file", filepath.Join(t.TempDir(), "a b")}, want: "undo", wantKeys: allKeys},
		{source: "status.go", args: []string{"status", f.namespace}, want: "sweep", dryRun: true, wantKeys: allKeys},

		{args: []string{"sweep", "--yes", "pods"}, code: exitUsage, wantKeys: allKeys},
		{args: []string{"sweep", "--yes", "widgets." + noStatus.Group}, code: exitUsage, want: "init", wantKeys: allKeys},
	} {
		f.addKeys("gone-a", "gone-b", "gone-c")
		var subcommands []string
		for _, args := range runCLI(t, append(tc.args, "--kubeconfig", f.kubeconfig)...).expect(t, tc.code).suggestions(t) {
			subcommands = append(subcommands, args[0])
			if tc.dryRun {
				args = append(args, "--dry-run")
			} else if args[0] == "sweep" || args[0] == "undo" {
				args = append(args, "--yes")
			}
			runCLI(t, args...).expect(t, exitOK)
		}
		if got := strings.Join(subcommands, " "); got != tc.want {
			t.Errorf("%q suggests %q, want %q", tc.args, got, tc.want)
		}
		f.expectKeys(tc.wantKeys)
		if tc.source != "" {
			covered[tc.source] += len(subcommands) - tc.repeated
		}
	}
	framework.Equal(t, covered, countHints(t))
}

// TestScanPassesOnlyExactNames verifies that the suggested sweep keeps the aliases of a deleted Node in an untrusted target.
func TestScanPassesOnlyExactNames(t *testing.T) {
	f := newFixture(t)
	crd := f.installWidgets()
	f.createReport()
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
		`{"status": {"deletedNodes": [{"name": "seen-1", "hostname": "rack-1", "deletionTime": "2020-01-01T00:00:00Z"}]}}`)
	f.applyWidget(crd, "evidence", "status: {nodes: [pool-1.example, pool-1, rack-1]}")
	f.applyWidget(crd, "zones", "status: {zones: [pool-1.example, pool-1, rack-1, other-1]}")
	f.configure("entries:\n" + f.widgetTarget(crd, "nodes", "paths: [{path: status.nodes}]") +
		strings.Replace(f.widgetTarget(crd, "zones", "paths: [{path: status.zones}]"), "trusted: true", "trusted: false", 1))

	r := f.run("-n", f.namespace, "--exclude=topologyawarepolicies").expect(t, exitOK, "Remove 4 entries", "sweep --node=pool-1.example --node=seen-1 --config")
	runCLI(t, append(r.suggestions(t)[1], "--yes")...).expect(t, exitOK, "Removed 4 of 4")
	framework.Equal(t, f.getWidget(crd, "zones").Object["status"], any(map[string]any{"zones": []any{"pool-1", "rack-1", "other-1"}}))
}
