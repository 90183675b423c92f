package app

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// runBare runs the CLI without --config. It reads the whole cluster, so the fixture must be on an emptyServer.
func (f *fixture) runBare(args ...string) result {
	f.Helper()
	return runCLI(f.T, append(args, "--kubeconfig", f.kubeconfig)...)
}

// deploy configures the fixture, and makes that the configuration of running agents with the named targets. It returns the flag for it.
func (f *fixture) deploy(text string, targets ...string) string {
	f.Helper()
	f.configure(text)
	var rows []any
	for _, name := range targets {
		rows = append(rows, v1alpha1.TargetStatus{Name: name})
	}
	f.setReport(f.nodes[0], 0, rows...)
	source := f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(f.T, f.config))
	f.nameConfigInReport(source)
	return "--config=" + source
}

func (f *fixture) forbidConfigMap() {
	f.proxy.SetFault(apiserver.On("GET configmaps", forbiddenFault("get", "configmaps")))
}

// sweepsIn returns the sweeps that a result suggests.
func sweepsIn(t *testing.T, r result) [][]string {
	return slices.DeleteFunc(r.suggestions(t), func(args []string) bool { return args[0] != "sweep" })
}

func TestCommandsAddTheAgentsTargets(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	crd := f.installOwnWidgets()
	flag := f.deploy("entries:\n"+f.widgetTarget(crd, "custom", "paths: [{path: status.nodes}]"), "custom")
	note := "Includes the agents' targets from " + strings.TrimPrefix(flag, "--config=") + "\n"

	// Each suggested sweep removes what it says, whether a preset or the agents' target covers that.
	for _, tc := range []struct {
		args            []string
		presets, agents string
	}{
		{[]string{"scan"}, "3 entries", "2 entries"},
		{[]string{"plan"}, "3 entries", "2 entries"},
		{[]string{"plan", "--node=gone-a"}, "1 entry", "1 entry"},
		{[]string{"why", "gone-a"}, "1 entry", "1 entry"},
	} {
		f.applyWidget(crd, "main", fmt.Sprintf("status: {nodes: [%s, %s, gone-a, other-1]}", f.nodes[0], f.nodes[1]))
		r := f.runBare(tc.args...).expect(t, exitOK, note, "Remove "+tc.presets, "Remove "+tc.agents)
		r.expectAbsent(t, "does not know", "unstale init")
		sweeps := sweepsIn(t, r)
		if len(sweeps) != 2 {
			t.Fatalf("%q suggests %q, want two sweeps", tc.args, sweeps)
		}
		runCLI(t, append(sweeps[0], "--dry-run")...).expect(t, exitOK, ": "+tc.presets+".").expectAbsent(t, "Widget")
		runCLI(t, append(sweeps[1], "--yes")...).expect(t, exitOK, "Removed "+tc.agents[:1]+" of")
		f.expectKeys(allKeys)
	}

	f.applyWidget(crd, "main", fmt.Sprintf("status: {nodes: [%s, other-1]}", f.nodes[0]))
	f.runBare("plan", "custom", "--exit-code").expect(t, exitAttention, "other-1")
	f.runBare("plan", "widgets."+crd.Group).expect(t, exitOK, "other-1", flag)
	f.runBare("plan", "costum").expect(t, exitUsage, "did you mean custom?")
	f.runBare("plan", "nri-plugins").expect(t, exitOK).expectAbsent(t, note, "other-1")

	undoFile := filepath.Join(t.TempDir(), "undo.jsonl")
	f.runBare("sweep", "custom", flag, "--yes", "--undo-file", undoFile).expect(t, exitOK, "Removed 1 of 1")
	f.runBare("undo", undoFile, "--yes").expect(t, exitOK, note, "1 restored")

	// A sweep removes no more than the presets cover.
	f.runBare("sweep", "--dry-run").expect(t, exitOK, "(custom), pass "+flag).expectAbsent(t, "other-1", note)
	f.runBare("sweep", "--node=other-1", "--yes").expect(t, exitFailed, "custom still has 1 entry (pass "+flag+")")
	f.runBare("sweep", "--node=other-2", "--yes").expect(t, exitOK)
	f.runBare("sweep", "nri-plugins", "--node=other-1", "--yes").expect(t, exitOK)
	f.runBare("sweep", "custom", "--yes").expect(t, exitUsage, "(custom), pass "+flag)

	// With --config, the agents' targets are only named.
	f.configure("presets: [nri-plugins]")
	f.run("plan").expect(t, exitOK, "does not know (custom); pass "+flag).expectAbsent(t, "other-1", note)
	f.run("plan", "custom").expect(t, exitUsage, "does not know (custom); pass "+flag)
}

func TestExitCodeCoversTheAgentsTargets(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	const withoutStaleKeys = `{"status": {"nodes": {"gone-a": null, "gone-b": null, "gone-c": null}}}`
	f.server.PatchStatus(t, apiserver.TopologyAwarePolicies, f.namespace, "default", withoutStaleKeys)
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "main", "status: {nodes: [other-1]}") // too little for a guess
	expect := func(code int, texts ...string) {
		t.Helper()
		f.runBare("scan", "--exit-code").expect(t, code, texts...)
		f.runBare("plan", "--exit-code").expect(t, code, texts...)
	}
	const unknown = "does not know (custom); pass their configuration with --config"
	custom := "entries:\n" + f.widgetTarget(crd, "custom", "paths: [{path: status.nodes}]")

	f.setReport(f.nodes[0], time.Hour, v1alpha1.TargetStatus{Name: "custom"}) // a leftover
	expect(exitOK)
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "custom"}) // it names no ConfigMap
	expect(exitFailed, unknown, "incomplete")
	f.runBare("scan").expect(t, exitOK, unknown)

	f.deploy(custom, "custom")
	expect(exitAttention, "other-1")
	f.forbidConfigMap()
	expect(exitFailed, unknown, "lacks this rule")
	f.runBare("plan", "nri-plugins", "--exit-code").expect(t, exitOK)
	f.proxy.SetFault(nil)
	f.deploy(custom+"newerField: 1", "custom")
	expect(exitFailed, unknown, "invalid configuration in")

	// If the agents have only names of presets, their own counts show whether a copy has found more.
	f.deploy("presets: [nri-plugins]", "nri-topology-aware")
	f.forbidConfigMap()
	expect(exitOK)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"stale": 1}}`)
	expect(exitFailed, "report stale state")
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"lastHeartbeatTime": "2020-01-01T00:00:00Z"}}`)
	expect(exitOK)
	f.proxy.SetFault(nil)

	// Another release has a different target of the same name.
	f.applyWidget(crd, "main", "status: {nodes: []}")
	f.deploy(custom, "custom")
	second := newFixtureOn(t, f.server)
	f.server.PatchStatus(t, apiserver.TopologyAwarePolicies, second.namespace, "default", withoutStaleKeys)
	second.deploy(custom, "custom")
	expect(exitOK)
	second.deploy("entries:\n"+second.widgetTarget(crd, "custom", "paths: [{path: status.nodes}]"), "custom")
	expect(exitFailed, "does not know (custom); pass --config=configmap:")

	installOnce(t, f.server, deploy.RemovalCRD)
	f.runBare("undo", "--since=1h").expect(t, exitUsage, "SweepReport "+second.namespace+" have a history of their own; to read that, pass --config=")

	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.URL.Path != "/apis" {
			return nil
		}
		return apiserver.StatusFault(http.StatusBadRequest, metav1.StatusReasonBadRequest, "no discovery")
	})
	f.runBare("plan", "nri-plugins", "-n", f.namespace).expect(t, exitFailed, "no discovery") // not the user's mistake
}

// TestSweepObeysTheAgentsCopy verifies that a sweep without --config removes only what both a preset and the agents' copy of it
// cover, and no more than the plan shows.
func TestSweepObeysTheAgentsCopy(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	other := newFixtureOn(t, f.server) // a second policy with three stale entries
	f.server.PatchStatus(t, apiserver.TopologyAwarePolicies, other.namespace, "default", `{"status": {"nodes": {"gone-c": null}}}`)
	const resource = "resource: {group: config.nri, version: v1alpha1, resource: topologyawarepolicies}, "
	const nodes = "paths: [{path: status.nodes}], "

	for _, tc := range []struct{ fields, plan, sweep string }{
		{nodes + "trusted: true, clearOnStop: true", "5 entries.", "5 entries."},
		{nodes + "trusted: true, reportOnly: true", "5 blocked", "5 blocked"},
		{nodes + "trusted: false", "5 unverified", "5 unverified"},
		{nodes + "trusted: true, namespace: " + f.namespace, "3 entries.", "3 entries."},
		{"paths: [{path: status.nodes}, {path: status.other}], trusted: true", "5 entries.", "5 entries."},
	} {
		for _, name := range []string{"nri-topology-aware", "renamed"} {
			f.deploy("enforce: []\nentries: [{name: "+name+", "+resource+tc.fields+"}]", name)
			f.runBare("plan").expect(t, exitOK, tc.plan)
			f.runBare("sweep", "--yes", "--dry-run").expect(t, exitOK, tc.sweep).expectAbsent(t, "not enforced", "leave out on purpose", "own targets")
			f.runBare("sweep", "nri-plugins", "--dry-run").expect(t, exitOK, tc.sweep)
		}
	}

	// The copy is neither narrower nor wider.
	f.deploy("enforce: []\nentries: [{name: renamed, " + resource + "namespace: " + f.namespace + ", paths: [{path: status.nodes}, {path: status.b}], reportOnly: true}]")
	f.runBare("sweep", "--dry-run").expect(t, exitOK, "Nothing to remove")
	f.runBare("why", "gone-a").expect(t, exitOK, "remove `reportOnly`").expectAbsent(t, "delete the policy")

	// One release can neither hide what another covers, nor lift its reportOnly.
	for _, name := range []string{"nri-topology-aware", "renamed"} {
		f.deploy("presets: [nri-plugins]")
		other.deploy("entries: [{name: " + name + ", " + resource + nodes + "trusted: true, namespace: default}]")
		f.runBare("plan", "--exit-code").expect(t, exitAttention, "5 entries.")
		for _, releases := range [][]*fixture{{f, other}, {other, f}} {
			releases[0].deploy("entries: [{name: nri-topology-aware, " + resource + nodes + "trusted: true}]")
			releases[1].deploy("enforce: []\nentries: [{name: " + name + ", " + resource + nodes + "reportOnly: true}]")
			f.runBare("sweep", "--dry-run").expect(t, exitOK, "Nothing to remove")
		}
	}
	other.deploy("presets: []")

	// Under the name of a preset's target, the agents have something else.
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "main", "status: {nodes: [other-1]}")
	flag := f.deploy("entries:\n"+f.widgetTarget(crd, "nri-topology-aware", nodes), "nri-topology-aware")
	f.runBare("sweep", "--dry-run").expect(t, exitOK, flag).expectAbsent(t, "other-1")
	f.runBare("sweep", "nri-topology-aware", "--yes").expect(t, exitUsage, flag)
}

// TestUnreviewedSweepNeedsTheAgentsLimits verifies that --yes fails whenever the agents' wishes are unknown or they are paused, and that
// the step in its error works.
func TestUnreviewedSweepNeedsTheAgentsLimits(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	const unknown, paused = "cannot read the agents' limits", "are paused"
	expectRefusal := func(text string, args ...string) {
		t.Helper()
		f.runBare(append(args, "sweep", "nri-plugins", "--yes")...).expect(t, exitFailed, text, "omit --yes")
		f.runBare(append(args, "sweep", "nri-plugins", "--dry-run")...).expect(t, exitOK, "3 entries", "Warning")
	}
	expectPlan := func() {
		t.Helper()
		f.runBare("sweep", "--yes", "--dry-run").expect(t, exitOK, "3 entries")
	}
	report := func(heartbeatAge time.Duration, source string, targets ...any) {
		f.setReport(f.nodes[0], heartbeatAge, targets...)
		f.nameConfigInReport(source)
	}

	source := strings.TrimPrefix(f.deploy("presets: [nri-plugins]"), "--config=")
	expectPlan()
	expectRefusal(unknown, "--as", bindRole(t, f.server, runCLI(t, "presets", "nri-plugins", "--rbac").stdout)) // the release has another name
	f.proxy.SetFault(apiserver.On("LIST sweepreports.unstale.dev", forbiddenFault("list", "sweepreports")))
	expectRefusal(unknown)
	f.proxy.SetFault(nil)

	f.deploy("presets: [nri-plugins]\npaused: true")
	expectRefusal(paused)
	f.deploy("presets: [nri-plugins]\nnewerField: 1")
	report(time.Hour, source) // the agents may only be down
	expectRefusal(unknown)
	report(0, source+"-deleted")
	expectRefusal(unknown)
	report(time.Hour, source+"-deleted")
	expectPlan()

	// Host processes have no ConfigMap.
	report(0, "", v1alpha1.TargetStatus{Name: "renamed"})
	expectRefusal(unknown)
	report(0, "", v1alpha1.TargetStatus{Name: "nri-topology-aware"})
	expectPlan()
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"paused": true}}`)
	expectRefusal(paused)
	f.expectNoWrites()
}

// TestPauseStopsRunningSweep pauses the agents after a sweep has printed its plan.
func TestPauseStopsRunningSweep(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.setReport(f.nodes[0], 0)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if strings.HasSuffix(r.URL.Path, "/namespaces/kube-system") { // for the undo file
			f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"paused": true}}`)
		}
		return nil
	})
	f.runBare("sweep", "--yes").expect(t, exitFailed, "Removed 0 of 3", "are paused")
	f.expectKeys(allKeys)
}

func TestPlanWarnsAboutPresetsThatAgentsLack(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	const warning = " leave out on purpose; to exclude that state, pass "
	const unnamed = warning + "their configuration with --config\n"

	// There are no agents, then agents without targets, and then agents with this preset.
	f.runBare("plan").expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning)
	f.setReport(f.nodes[0], 0)
	f.runBare("plan").expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning)
	f.deploy("presets: [nri-plugins]\nenforce: [nri-plugin]") // no agent can start, so the report has no targets
	f.runBare("sweep", "--dry-run").expect(t, exitOK, strings.TrimSpace(unnamed)+", or fix this error: ", "invalid configuration")
	f.deploy("presets: [nri-plugins]", "nri-topology-aware")
	f.runBare("plan").expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning, "--config")
	f.forbidConfigMap()
	f.runBare("plan").expect(t, exitOK, strings.TrimSpace(unnamed)+", or fix this error: ", "lacks this rule")
	f.proxy.SetFault(nil)

	flag := f.deploy("presets: [nfd]", "nfd-features")
	named := warning + flag + "\n"
	for _, age := range []time.Duration{0, time.Hour} {
		f.setReport(f.nodes[0], age, v1alpha1.TargetStatus{Name: "nfd-features"})
		f.nameConfigInReport(strings.TrimPrefix(flag, "--config="))
		f.runBare("plan", "nri-plugins", "--node=gone-a").expect(t, exitOK, named)
		if plan := f.runBare("sweep", "--dry-run").expect(t, exitOK).stdout; !strings.HasSuffix(plan, named) {
			t.Errorf("with a heartbeat that is %s old, the plan does not end with the warning:\n%s", age, plan)
		}
	}
	f.runBare("plan", flag).expect(t, exitOK).expectAbsent(t, warning)
	f.runBare("plan", "--node="+f.nodes[0]).expect(t, exitOK, "Nothing to remove").expectAbsent(t, warning)

	// Only a sweep that names kured would release its lock.
	f.server.Apply(t, "", kuredYAML("kured", "kube-system", "holder"))
	f.runBare("plan", "--node=holder").expect(t, exitOK, "Nothing to remove").expectAbsent(t, warning)
	f.runBare("plan", "kured", "--node=holder").expect(t, exitOK, named)

	second := newFixtureOn(t, f.server) // its report names no ConfigMap
	second.setReport(second.nodes[0], 0, v1alpha1.TargetStatus{Name: "kured-lock"})
	f.runBare("plan").expect(t, exitOK, f.namespace+named, second.namespace+unnamed)
}
