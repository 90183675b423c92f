package agent

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// createReport creates the fixture's SweepReport. An agent uses it only if its configuration is written afterward.
func (f *fixture) createReport() {
	f.Helper()
	f.server.Install(f, deploy.SweepReportCRD+deploy.RemovalCRD)
	f.reportName = apiserver.Unique("report")
	const manifest = "apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n"
	f.server.Apply(f, "", fmt.Sprintf(manifest, f.reportName))
}

// getReport returns the current status of the fixture's SweepReport.
func (f *fixture) getReport() *v1alpha1.SweepReportStatus {
	f.Helper()
	body := f.server.GetJSON(f, "/apis/unstale.dev/v1alpha1/sweepreports/"+f.reportName)
	var report v1alpha1.SweepReport
	if err := json.Unmarshal(body, &report); err != nil {
		f.Fatal(err)
	}
	return &report.Status
}

// waitForReport waits until the status of the SweepReport satisfies condition.
func (f *fixture) waitForReport(condition func(*v1alpha1.SweepReportStatus) bool) {
	f.Helper()
	apiserver.Eventually(f.T, "the SweepReport", func() error {
		if s := f.getReport(); !condition(s) {
			return fmt.Errorf("unexpected status: %+v", s)
		}
		return nil
	})
}

// waitForTarget waits until the SweepReport lists the named target, and condition returns true for the target's status.
func (f *fixture) waitForTarget(name string, condition func(*v1alpha1.TargetStatus) bool) {
	f.Helper()
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		target := s.Target(name)
		return target != nil && condition(target)
	})
}

// waitForReportedAgents waits until status.nodes of the SweepReport has a key for each given agent, and no other keys.
func (f *fixture) waitForReportedAgents(want ...string) {
	f.Helper()
	wantSet := sets.New(want...)
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return sets.KeySet(s.Nodes).Equal(wantSet) })
}

// assertReportedAgents fails the test unless status.nodes of the SweepReport lists exactly the given agents now.
func (f *fixture) assertReportedAgents(want ...string) {
	f.Helper()
	got := slices.Sorted(maps.Keys(f.getReport().Nodes))
	if err := diffNames(got, want); err != nil {
		f.Errorf("agents in the SweepReport: %v", err)
	}
}

// TestSweepReport follows the SweepReport through the life of two agents: a removal, a rejected configuration file, and
// their shutdown.
func TestSweepReport(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(2)
	f.waitForReportedAgents(nodes...)

	// The report shows the result of a removal, the owner, and the configuration that each agent has applied.
	owner := agents[0].agent.owners()[0].Owner
	f.addKeys("stale")
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool {
		cleanedUp := s.Removed == 1 && s.Live == 2 && s.Stale == 0 // the keys of the two Nodes remain
		enforcing := s.State == status.OK && s.Mode == status.Enforce
		listsOwner := len(s.Owners) == 1 && s.Owners[0].Name == owner
		return cleanedUp && enforcing && listsOwner
	})
	want := v1alpha1.AgentStatus{ConfigHash: agents[0].agent.status().Config, Generation: 1, Applied: true}
	framework.Equal(t, f.getReport().Nodes[nodes[0]], want)

	// A rejected configuration is reported, and pauses the agent.
	agents[0].writeConfig("enforce: [typo]")
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		state, _ := s.State(time.Now())
		return state == v1alpha1.ConfigurationRejected && s.Nodes[nodes[0]].Paused
	})
	want = v1alpha1.AgentStatus{ConfigHash: agents[0].agent.status().Config, Generation: 2, Paused: true}
	framework.Equal(t, f.getReport().Nodes[nodes[0]], want)

	// A stopping agent is removed from status.nodes. The Widget keeps its keys.
	framework.Equal(t, agents[1].stop(), nil)
	f.assertReportedAgents(nodes[0])
	framework.Equal(t, agents[0].stop(), nil)
	f.assertReportedAgents()
	f.assertKeys(nodes...)
	framework.Equal(t, meta.IsStatusConditionTrue(f.getReport().Conditions, v1alpha1.ConditionReady), false)
}
