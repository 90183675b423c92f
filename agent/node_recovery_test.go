package agent

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// asPruner is an option for testAgent.start. It gives the agent the role that may taint and delete failed Nodes.
func asPruner(o *Options) { o.Role = gossip.RolePruner }

// setNodeReady sets the status of a Node's Ready condition, with a last transition an hour ago.
func (f *fixture) setNodeReady(name, ready string) {
	f.Helper()
	anHourAgo := time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)
	condition := fmt.Sprintf(`{"type": "Ready", "status": %q, "lastTransitionTime": %q}`, ready, anHourAgo)
	f.server.PatchStatus(f, apiserver.Nodes, "", name, `{"status": {"conditions": [`+condition+`]}}`)
}

// isTainted reports whether the Node has the taint of node recovery, whose value is "unstale".
func (f *fixture) isTainted(name string) bool {
	f.Helper()
	return strings.Contains(string(f.server.GetJSON(f, "/api/v1/nodes/"+name)), `"value":"unstale"`)
}

// recoveryActionSample matches a sample of the metric that counts node recovery actions.
var recoveryActionSample = regexp.MustCompile(`unstale_node_recovery_actions_total\{.*`)

// assertSingleRecoveryAction checks that the agent's metrics count the given action once, and no other action.
func (a *testAgent) assertSingleRecoveryAction(action string) {
	t := a.f.T
	t.Helper()
	metrics := serveGet(t, a.agent.metrics.Handler(), "/")
	want := fmt.Sprintf("unstale_node_recovery_actions_total{action=%q} 1", action)
	framework.Equal(t, recoveryActionSample.FindAllString(metrics, -1), []string{want})
}

// TestNodeRecovery verifies that node recovery survives a failover. A pruner is an agent whose role allows it to taint
// and delete Nodes. One pruner is elected at a time. The first pruner taints a failed Node, and the second pruner
// deletes that Node. The test is slow, because each pruner first observes the Node's Lease for a minute.
func TestNodeRecovery(t *testing.T) {
	t.Parallel()
	// Recovery depends on all Nodes, so it needs its own server.
	f := newFixtureOn(t, apiserver.Start(t), `gracePeriod: 1s
sweepInterval: 2s
nodeRecovery:
  taint: {after: 1s, confirm: Label}
  prune: {after: 3s, minReadyEtcdMembers: 0, maxUnhealthy: 100%, interval: 1s}`)
	f.createReport()
	// The status of each Node's Ready condition.
	readyByNode := map[string]string{
		"pruner-1": "True",
		"pruner-2": "True",
		"worker":   "True",
		"running":  "Unknown", // its agent is running
		"failed":   "Unknown", // has no agent
	}
	for name, ready := range readyByNode {
		f.server.CreateNode(t, name, map[string]string{config.RemovableLabel: "true"})
		f.setNodeReady(name, ready)
	}

	pruners := []*testAgent{f.newAgent("pruner-1"), f.newAgent("pruner-2")}
	for _, a := range pruners {
		a.start(asPruner)
	}
	f.startAgents("worker", "running")
	elected := f.agents[pruners[0].state().Pruner]
	successor := without(pruners, elected)[0]

	// The elected pruner taints the failed Node, and is then killed.
	f.waitForEvent("default", "failed", "NodeTainted")
	framework.Equal(t, f.isTainted("failed"), true)
	elected.assertSingleRecoveryAction("Taint")
	elected.kill()
	f.setNodeReady(elected.name, "False") // with Unknown, recovery would treat this Node as failed too

	// The successor deletes the Node "failed". It leaves the unready Node "running" alone, because that Node's agent is
	// running.
	f.waitForEvent("default", "failed", "NodeDeleted")
	framework.Equal(t, f.server.Exists(t, apiserver.Nodes, "", "failed"), false)
	successor.assertSingleRecoveryAction("Prune")
	framework.Equal(t, f.isTainted("running"), false)
	// One Event explains why the unready Node was left alone.
	framework.Equal(t, f.listEvents("default", "running")[string(verdict.AgentRunning)], 1)

	// The SweepReport records the original number of Nodes, the deletion and the new owner.
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		return s.Recovery != nil && int(s.Recovery.HighWaterMark) == len(readyByNode) && !s.Recovery.LastDeletionTime.IsZero()
	})
	f.waitForReportedOwner(noderecovery.Target, successor)

	// Both pruners wrote to Nodes, and no other agent did.
	for _, a := range f.agents {
		counts := a.proxy.Counts()
		writes := counts["PATCH nodes"] + counts["DELETE nodes"]
		wantWrites := slices.Contains(pruners, a)
		if (writes > 0) != wantWrites {
			t.Errorf("%s wrote Nodes %d times", a.name, writes)
		}
	}
}

// TestReportModeInterruptsRecovery verifies that a change to Report mode takes effect while node recovery is blocked in
// a request, instead of waiting for that request to time out and be retried.
func TestReportModeInterruptsRecovery(t *testing.T) {
	f := newFixture(t, "sweepInterval: 1m\nnodeRecovery: {prune: {after: 10m}}")
	f.createReport()
	a := f.newAgent(f.createNode())

	// Block the requests that list full Node objects. Only recovery sends such requests; the other components list only
	// metadata.
	var recoveryLists atomic.Int32
	a.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		metadataOnly := strings.Contains(r.Header.Get("Accept"), "PartialObjectMetadata")
		if apiserver.Class(r) != "LIST nodes" || metadataOnly {
			return nil
		}
		recoveryLists.Add(1)
		return &apiserver.Fault{Hang: true}
	})
	a.start(asPruner)
	f.waitFor("the first list", func() bool { return recoveryLists.Load() > 0 })

	// The agent applies the new mode while the first list still hangs. A second list would mean that the first had
	// timed out.
	a.writeConfig("mode: Report")
	a.waitForMode(status.Report)
	framework.Equal(t, recoveryLists.Load(), 1)
}

// TestMissingPrunerIsDegraded verifies that the SweepReport becomes Degraded if node recovery is configured, but no
// agent has the pruner role to run it.
func TestMissingPrunerIsDegraded(t *testing.T) {
	f := newFixture(t, fastConfig, "nodeRecovery: {prune: {after: 10m}}")
	f.createReport()

	// A target counts as a problem only once it has been pending for a while. Backdate the condition to skip that wait.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.reportName, `{"status": {"conditions": [{
		"type": "Ready", "status": "False", "reason": "SweepPending", "message": "",
		"lastTransitionTime": "2020-01-01T00:00:00Z"
	}]}}`)

	// The only agent is not a pruner. It sweeps the target "shared", but node recovery stays pending.
	f.startCluster(1)
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.State == status.OK })
	f.waitForCondition(v1alpha1.ConditionDegraded, v1alpha1.ReasonTargetNotSwept)
	framework.Equal(t, f.getReport().Target(noderecovery.Target).State, v1alpha1.Pending)
}
