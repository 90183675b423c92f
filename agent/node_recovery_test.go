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

func asPruner(o *Options) { o.Role = gossip.RolePruner }

// setNodeReady sets a Ready condition that last changed an hour ago.
func (f *fixture) setNodeReady(name, ready string) {
	f.Helper()
	f.server.PatchStatus(f, apiserver.Nodes, "", name, fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`,
		ready, time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
}

func (f *fixture) isTainted(name string) bool {
	f.Helper()
	return strings.Contains(string(f.server.GetJSON(f, "/api/v1/nodes/"+name)), `"value":"unstale"`)
}

// One pruner taints a failed Node, and its successor deletes it. Each first observes the Node's Lease for a minute.
func TestNodeRecovery(t *testing.T) {
	t.Parallel()
	// Recovery depends on all Nodes, so it needs its own server.
	f := newFixtureOn(t, apiserver.Start(t), `gracePeriod: 1s
sweepInterval: 2s
nodeRecovery:
  taint: {after: 1s, confirm: Label}
  prune: {after: 3s, minReadyEtcdMembers: 0, maxUnhealthy: 100%, interval: 1s}`)
	f.createReport()
	for name, ready := range map[string]string{"pruner-1": "True", "pruner-2": "True", "worker": "True", "running": "Unknown", "failed": "Unknown"} {
		f.server.CreateNode(t, name, map[string]string{config.RemovableLabel: "true"})
		f.setNodeReady(name, ready)
	}
	pruners := []*testAgent{f.newAgent("pruner-1"), f.newAgent("pruner-2")}
	for _, a := range pruners {
		a.start(asPruner)
	}
	f.startAgents("worker", "running")
	first := f.agents[pruners[0].state().Pruner]
	second := without(pruners, first)[0]
	assertAction := func(a *testAgent, action string) {
		t.Helper()
		got := regexp.MustCompile(`unstale_node_recovery_actions_total\{.*`).FindAllString(serveGet(t, a.agent.metrics.Handler(), "/"), -1)
		framework.Equal(t, got, []string{fmt.Sprintf("unstale_node_recovery_actions_total{action=%q} 1", action)})
	}

	// The elected pruner taints the failed Node, and is then killed.
	f.waitForEvent("default", "failed", "NodeTainted")
	framework.Equal(t, f.isTainted("failed"), true)
	assertAction(first, "Taint")
	first.kill()
	f.setNodeReady(first.name, "False") // Unknown would be another failed Node

	// Its successor deletes that Node, but leaves alone the unready Node whose agent is running.
	f.waitForEvent("default", "failed", "NodeDeleted")
	framework.Equal(t, f.server.Exists(t, apiserver.Nodes, "", "failed"), false)
	assertAction(second, "Prune")
	framework.Equal(t, f.isTainted("running"), false)
	framework.Equal(t, f.listEvents("default", "running")[string(verdict.AgentRunning)], 1)
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		return s.Recovery != nil && s.Recovery.HighWaterMark == 5 && !s.Recovery.LastDeletionTime.IsZero()
	})
	f.waitForTarget(noderecovery.Target, func(s *v1alpha1.TargetStatus) bool { return len(s.Owners) == 1 && s.Owners[0].Name == second.name })

	// Both pruners wrote to Nodes, and no other agent did.
	for _, a := range f.agents {
		counts := a.proxy.Counts()
		if writes := counts["PATCH nodes"] + counts["DELETE nodes"]; (writes > 0) != slices.Contains(pruners, a) {
			t.Errorf("%s wrote Nodes %d times", a.name, writes)
		}
	}
}

func TestReportModeInterruptsRecovery(t *testing.T) {
	f := newFixture(t, "sweepInterval: 1m\nnodeRecovery: {prune: {after: 10m}}")
	f.createReport()
	a := f.newAgent(f.createNode())
	var lists atomic.Int32 // of complete Nodes, which only recovery reads
	a.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "LIST nodes" && !strings.Contains(r.Header.Get("Accept"), "PartialObjectMetadata") {
			lists.Add(1)
			return &apiserver.Fault{Hang: true}
		}
		return nil
	})
	a.start(asPruner)
	f.waitFor("the first list", func() bool { return lists.Load() > 0 })
	a.writeConfig("mode: Report")
	a.waitForMode(status.Report)
	framework.Equal(t, lists.Load(), 1)
}

func TestMissingPrunerIsDegraded(t *testing.T) {
	f := newFixture(t, fastConfig, "nodeRecovery: {prune: {after: 10m}}")
	f.createReport()
	// Backdate the condition to skip the timeout.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.reportName,
		`{"status": {"conditions": [{"type": "Ready", "status": "False", "reason": "SweepPending", "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}`)
	f.startCluster(1)
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.State == status.OK })
	f.waitForCondition(v1alpha1.ConditionDegraded, v1alpha1.ReasonTargetNotSwept)
	framework.Equal(t, f.getReport().Target(noderecovery.Target).State, v1alpha1.Pending)
}
