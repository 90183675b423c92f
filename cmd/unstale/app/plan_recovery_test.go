package app

import (
	"fmt"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// recoveryFixture is a cluster with two Nodes that have opted in to node recovery.
type recoveryFixture struct {
	*fixture
	readyNode   string
	unknownNode string
	since       time.Time // when both Nodes got their Ready condition, an hour ago
}

// newRecoveryFixture installs the SweepReport and creates both Nodes on an emptyServer, because node recovery lists all Nodes.
func newRecoveryFixture(t *testing.T) *recoveryFixture {
	t.Helper()
	f := &recoveryFixture{
		fixture:     &fixture{T: t, server: installCRD(t)},
		readyNode:   apiserver.Unique("ready"),
		unknownNode: apiserver.Unique("unknown"),
		since:       time.Now().Add(-time.Hour).UTC().Truncate(time.Second),
	}
	for node, ready := range map[string]string{f.readyNode: "True", f.unknownNode: "Unknown"} {
		f.server.CreateNode(t, node, map[string]string{"unstale.dev/removable": "true"})
		condition := fmt.Sprintf(`{"type": "Ready", "status": %q, "lastTransitionTime": %q}`, ready, f.since.Format(time.RFC3339))
		f.server.PatchStatus(t, apiserver.Nodes, "", node, `{"status": {"conditions": [`+condition+`]}}`)
	}
	f.proxy = f.server.Proxy(t)
	f.kubeconfig = f.proxy.Kubeconfig(t)
	return f
}

// configurePrune writes a configuration with the given value for prune.after. It disables the limits on etcd members
// and unhealthy Nodes. The fields argument adds further nodeRecovery fields, in YAML flow style.
func (f *recoveryFixture) configurePrune(after, fields string) {
	f.Helper()
	const format = "nodeRecovery: {confirm: Label, maxUnhealthy: 100%%, prune: {after: %s, minReadyEtcdMembers: 0}, %s}\n"
	f.config = writeFile(f.T, configHeader+fmt.Sprintf(format, after, fields))
}

// TestPlanShowsNodeDeletion verifies that plan lists a Node that has been Unknown for longer than prune.after, without
// deleting it.
func TestPlanShowsNodeDeletion(t *testing.T) {
	f := newRecoveryFixture(t)
	f.configurePrune("10m", "") // the fixture's Node has been Unknown for an hour
	f.run("plan", "--exit-code").
		expect(t, exitAttention, "nodeRecovery", f.unknownNode, "Prune", "UnknownTimeoutExceeded", "Unknown for 1h",
			"1 live").
		expectAbsent(t, f.readyNode)
	f.expectNoWrites()
}

// TestPlanShowsEarliestNodeDeletion verifies that plan shows when a Node will reach prune.after. The Node has been
// Unknown for one of the two hours, so one hour remains.
func TestPlanShowsEarliestNodeDeletion(t *testing.T) {
	f := newRecoveryFixture(t)
	f.configurePrune("2h", "")
	targets := f.run("plan", "--exit-code", "-o", "json").expect(t, exitOK).decodePlan(t)
	if len(targets) != 1 || targets[0].Kind != "nodeRecovery" || len(targets[0].Resources) != 2 {
		t.Fatalf("got %+v, want one nodeRecovery target with two Nodes", targets)
	}

	findings := map[string]verdict.Finding{}
	for _, resource := range targets[0].Resources {
		findings[resource.Name] = resource.Findings[0]
		if key := resource.Findings[0].Key; key != resource.Name {
			t.Errorf("Node %s has a finding with key %s", resource.Name, key)
		}
	}

	got := findings[f.unknownNode]
	if got.Verdict != verdict.Keep || got.Reason != noderecovery.BelowThreshold {
		t.Errorf("got %+v, want Keep BelowThreshold", got)
	}
	if want := f.since.Add(2 * time.Hour); !got.NotBefore.Equal(want) {
		t.Errorf("got NotBefore %s, want %s", got.NotBefore, want)
	}

	// The text output shows the time too. Compare only the year, because this is a separate run.
	f.run("plan").expect(t, exitOK, "not before "+got.NotBefore.UTC().Format("2006"))
	f.expectNoWrites()
}

// TestPlanReportsBrokenInfrastructureSources verifies that broken infrastructure sources fail the plan, but do not
// affect the verdict for a Node that refers to none of them.
func TestPlanReportsBrokenInfrastructureSources(t *testing.T) {
	f := newRecoveryFixture(t)
	const (
		missingCRD        = "infrastructure: [{resource: {group: no.such, version: v1, resource: hosts}, match: {providerID: spec.id}}]"
		missingKubeconfig = "clusterAPI: {kubeconfig: /nonexistent}"
	)
	f.configurePrune("10m", missingCRD+", "+missingKubeconfig)
	f.run("plan").
		expect(t, exitFailed, "Prune", "infrastructure hosts.no.such: the API group no.such is not installed", "clusterAPI: ",
			"/nonexistent")
}

// TestPlanOfNodeWithUnobservedMachine verifies that a plan is complete although only a pruner can confirm that a machine
// object is gone, by having seen it before.
func TestPlanOfNodeWithUnobservedMachine(t *testing.T) {
	f := newRecoveryFixture(t)
	f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: %s, labels: {unstale.dev/removable: "true"}},
  spec: {providerID: "x://gone"}}`, f.unknownNode))
	f.configurePrune("10m", "infrastructure: [{resource: {version: v1, resource: configmaps}, match: {providerID: spec.id}}]")
	f.run("plan").expect(t, exitOK, "Refuse", "Unconfirmed")
}
