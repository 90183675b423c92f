package agent

import (
	"testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestNodeRecovery verifies that a pruner evaluates the Nodes, spares its own, and records the result in Events and in
// the SweepReport. Every action takes a minute of observation, so the simulations cover those.
func TestNodeRecovery(t *testing.T) {
	f := newFixture(t, "nodeRecovery: {confirm: Label, taint: {after: 1h}}", "enforce: [shared, nodeRecovery]")
	f.createReport()
	a := f.newAgent(apiserver.Unique("node"))
	f.server.CreateNode(t, a.name, map[string]string{config.RemovableLabel: "true"})
	const unknown = `{"type": "Ready", "status": "Unknown", "lastTransitionTime": "2020-01-01T00:00:00Z"}`
	f.server.PatchStatus(t, apiserver.Nodes, "", a.name, `{"status": {"conditions": [`+unknown+`]}}`)
	a.start(func(o *Options) { o.Role = gossip.RolePruner })

	f.waitForEvent("default", a.name, string(verdict.AgentRunning))
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return s.Recovery != nil && s.Recovery.HighWaterMark > 0 })
	f.waitForTarget(v1alpha1.RecoveryTarget, func(s *v1alpha1.TargetStatus) bool {
		return len(s.Owners) == 1 && s.Owners[0].Name == a.name && s.Mode == v1alpha1.Enforce
	})
	target := a.agent.targets()[1]
	framework.Equal(t, target.Target, v1alpha1.RecoveryTarget)
	framework.Equal(t, target.Owners, []string{a.name})
}
