package app

import (
	"fmt"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestStatus follows the output and exit code of the status command as a SweepReport is created, becomes healthy,
// becomes outdated, and is joined by a second one.
func TestStatus(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // newFixture's proxy would hide the second SweepReport
	runStatus := func(args ...string) result {
		t.Helper()
		return runCLI(t, append([]string{"status", "--kubeconfig", f.kubeconfig}, args...)...)
	}
	runStatus().expect(t, exitFailed, "has no SweepReport")

	// The report has a custom name, and no status yet. The output must show no totals.
	f.createReport()
	runStatus().expect(t, exitOK, f.namespace+": Unknown", "NoAgents: ").expectAbsent(t, "stale: 0")
	runStatus("--exit-code").expect(t, exitAttention)

	// An agent reports. plan finds the report too, and keeps the entry of that agent's deleted Node.
	f.setReport("gone-a", 0)
	f.setReady()
	runStatus("--exit-code").expect(t, exitOK, "Healthy", "Agents: 1")
	runCLI(t, "plan", "--kubeconfig", f.kubeconfig).withReasons().expect(t, exitOK, "Keep AgentWithoutNode")

	// A user who cannot list SweepReports gets an RBAC hint instead of "has no SweepReport".
	user := apiserver.Unique("user")
	f.server.Grant(t, user,
		rbacv1.PolicyRule{APIGroups: []string{"unstale.dev"}, Resources: []string{"sweepreports"}, Verbs: []string{"get"}})
	runStatus("--as", user).expect(t, exitFailed, "lacks this rule")
	runStatus("--as", user, f.namespace).expect(t, exitOK, "Healthy")

	// Neither a heartbeat from the future nor an invalid time counts as healthy.
	for _, heartbeat := range []string{"2099-01-01T00:00:00Z", strings.ToLower(time.Now().UTC().Format(time.RFC3339))} {
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"lastHeartbeatTime": "`+heartbeat+`"}}`)
		runStatus("--exit-code").expect(t, exitAttention, "Unknown")
	}

	// An old heartbeat makes the report stale, which hides its details.
	heartbeat := time.Now().Add(-8 * time.Hour).UTC().Format(time.RFC3339)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"lastHeartbeatTime": "`+heartbeat+`"}}`)
	runStatus("--exit-code").expect(t, exitAttention, "Unknown (last heartbeat 8h").expectAbsent(t, "\nAgents:", "stale: 0")
	runStatus("-o", "json").expect(t, exitOK, `"health": "Unknown"`, `"reason": "NoAgents"`, `"status": "Unknown"`)

	// With two reports, a name is required. A user who cannot list them gets the one with the default name.
	f.server.Apply(t, "", deploy.SweepReport)
	runStatus().expect(t, exitUsage, "specify one of", f.namespace)
	runStatus("nonesuch").expect(t, exitFailed, "has no SweepReport nonesuch")
	runStatus("--as", user).expect(t, exitOK, "unstale: Unknown")
}

func TestStatusSuggestsSweepOfHeldTargets(t *testing.T) {
	f := newFixture(t)
	target := func(name string, state v1alpha1.State) v1alpha1.TargetStatus {
		return v1alpha1.TargetStatus{Name: name, Result: v1alpha1.Result{State: state}}
	}
	f.setReport(f.nodes[0], 0,
		target("nfd-features", v1alpha1.TooManyStale), target("nri-topology-aware", v1alpha1.OK), target("--yes", v1alpha1.TooManyStale))
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "unstale sweep nfd-features --kubeconfig=")

	f.setReport(f.nodes[0], 0, target("own", v1alpha1.TooManyStale))
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "unstale sweep own --config=FILE ")
}

// TestSweepOfHoldUsesAgentsConfig has agents whose copy of a preset's target is limited to one namespace.
func TestSweepOfHoldUsesAgentsConfig(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the built-in target would read the whole cluster
	outside := newFixtureOn(t, f.server)
	const target = "nri-topology-aware"
	config := strings.Replace(framework.ReadFile(t, f.config), "name: nri,", "name: "+target+",", 1)
	source := f.applyConfigMap("agents", "unstale.yaml", "invalid")
	suggestionsIn := func(state v1alpha1.State) [][]string {
		f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: target, Result: v1alpha1.Result{State: state}})
		f.nameConfigInReport(source)
		return runCLI(t, "status", "--kubeconfig", f.kubeconfig).suggestions(t)
	}
	framework.Equal(t, suggestionsIn(v1alpha1.OK), nil)
	sweep := suggestionsIn(v1alpha1.TooManyStale)[0]
	sweep = append(sweep, "--yes")

	runCLI(t, sweep...).expect(t, exitUsage, "invalid configuration")
	f.expectNoWrites()

	f.applyConfigMap("agents", "unstale.yaml", config)
	runCLI(t, sweep...).expect(t, exitOK)
	f.expectKeys(liveKeys)
	outside.expectKeys(allKeys)
}

func TestStatusSuggestsSweepOfLargeObjects(t *testing.T) {
	f := newFixture(t)
	result := v1alpha1.Result{State: v1alpha1.OK, Message: "default/a is kept as TooLargeForHistory"}
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "nfd-features", Result: result})
	r := runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, result.Message, "unstale sweep nfd-features --kubeconfig=")
	runCLI(t, append(r.suggestions(t)[0], "--dry-run")...).expect(t, exitOK)
}

func TestStatusSuggestsCheckOfMissingAgent(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {
		"nodes": {"`+f.nodes[1]+`": {"configHash": "a", "generation": 1, "applied": true, "missing": true}},
		"conditions": [{"type": "Ready", "status": "True", "reason": "OK", "message": "", "lastTransitionTime": "2026-07-01T12:00:00Z"}]
	}}`)
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).
		expect(t, exitOK, "Agents: 1; missing on "+f.nodes[1], "unstale why "+f.nodes[1]+" --kubeconfig=")
	runCLI(t, "why", f.nodes[1], "--kubeconfig", f.kubeconfig).expect(t, exitOK, f.nodes[1])
}

// TestStatusAdvisesOnUnreachableAgents verifies that the next step is about gossip, of which why knows nothing.
func TestStatusAdvisesOnUnreachableAgents(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {
		"nodes": {"`+f.nodes[1]+`": {"configHash": "a", "generation": 1, "applied": true, "missing": true}},
		"conditions": [{"type": "Ready", "status": "False", "reason": "AgentsUnreachable", "message": "",
			"lastTransitionTime": "2026-07-01T12:00:00Z"}]
	}}`)
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).
		expect(t, exitOK, "Next step: ", "7947", "TCP", "UDP").expectAbsent(t, "unstale why")
}

func TestStatusSuggestsPresetsWithoutTargets(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	f.setReady()
	r := runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "No targets are configured", "unstale presets")
	runCLI(t, r.suggestions(t)[0]...).expect(t, exitOK, "nri-plugins")

	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"kernelTables": {"conntrack": "Report"}}}`)
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK).expectAbsent(t, "No targets", "unstale presets")
}

// TestStatusAwaitsTheConfigMap follows a change from the ConfigMap to two agents.
func TestStatusAwaitsTheConfigMap(t *testing.T) {
	f := newFixture(t)
	status := func() result { return runCLI(t, "status", f.namespace, "--exit-code", "--kubeconfig", f.kubeconfig) }
	load := func(node, text string) {
		hash, err := config.HashOf([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
			fmt.Sprintf(`{"status": {"nodes": {%q: {"configHash": %q, "generation": 1, "applied": true}}}}`, node, hash))
	}
	const before, after = configHeader + "paused: false", configHeader + "paused: true\nfieldOfANewerVersion: 1"
	f.setReport(f.nodes[0], 0)
	f.nameConfigInReport(f.applyConfigMap("agents", "unstale.yaml", before+" # a comment"))
	f.setReady()
	load(f.nodes[0], before)
	load(f.nodes[1], before)
	status().expect(t, exitOK, ": Healthy")

	f.applyConfigMap("agents", "unstale.yaml", after)
	status().expect(t, exitAttention, ": Unknown", "has not reached the agents on "+f.nodes[0]+", "+f.nodes[1], "Next step: Wait").expectAbsent(t, "PAUSED")
	load(f.nodes[0], after)
	status().expect(t, exitAttention, "has not reached the agents on "+f.nodes[1])
	load(f.nodes[1], after)
	status().expect(t, exitOK).expectAbsent(t, "has not reached")

	f.applyConfigMap("agents", "unstale.yaml", "not: [YAML")
	status().expect(t, exitAttention, "has not reached")
	f.nameConfigInReport("configmap:" + f.namespace + "/deleted")
	status().expect(t, exitAttention, ": Degraded", "does not exist", "upgrade the release")
	f.forbidConfigMap()
	status().expect(t, exitOK, "Warning: cannot tell whether the agents have loaded", "lacks this rule")
}

func TestStatusSaysWhyStaleStateStays(t *testing.T) {
	f := newFixture(t)
	stale := v1alpha1.Result{State: v1alpha1.OK, Mode: v1alpha1.Report, StaleNames: []string{"gone-a"}}
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "widgets", Result: stale})
	f.setReady()
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "add widgets to enforce")

	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"paused": true, "nodes": {"`+f.nodes[0]+`": {"paused": true}}}}`)
	runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "PAUSED", "gone-a").expectAbsent(t, "enforce")
}

// TestStatusExplainsStalledRollout has two dead nodes of three.
func TestStatusExplainsStalledRollout(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	f.setReady()
	f.nameConfigInReport(f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config)))
	runStatus := func(maxUnavailable string, updated, unavailable int) result {
		f.server.Apply(t, f.namespace, fmt.Sprintf(`{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: agents},
			spec: {updateStrategy: {rollingUpdate: {maxUnavailable: %s}}, selector: {matchLabels: {a: b}},
				template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: none}]}}},
			status: {desiredNumberScheduled: 3, updatedNumberScheduled: %d, numberUnavailable: %d, currentNumberScheduled: 3, numberMisscheduled: 0, numberReady: 1}}`,
			maxUnavailable, updated, unavailable))
		return runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig)
	}

	runStatus("34%", 0, 2).expect(t, exitOK, "has updated 0 of 3 agents", "maxUnavailable=3").expectAbsent(t, "Next step: Wait")
	for _, r := range []result{runStatus("3", 0, 2), runStatus("34%", 2, 1), runStatus("34%", 3, 2)} {
		r.expect(t, exitOK, "Next step: Wait").expectAbsent(t, "maxUnavailable")
	}
}
