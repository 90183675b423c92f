package agent

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const patchReportClass = "PATCH sweepreports.unstale.dev/status"

// createReport creates or recreates the fixture's SweepReport.
func (f *fixture) createReport() {
	f.Helper()
	f.server.Install(f, deploy.SweepReportCRD)
	f.reportName = cmp.Or(f.reportName, apiserver.Unique("report"))
	f.server.Apply(f, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n", f.reportName))
}

func (f *fixture) getReport() *v1alpha1.SweepReportStatus {
	f.Helper()
	var report v1alpha1.SweepReport
	if err := json.Unmarshal(f.server.GetJSON(f, "/apis/unstale.dev/v1alpha1/sweepreports/"+f.reportName), &report); err != nil {
		f.Fatal(err)
	}
	return &report.Status
}

func (f *fixture) waitForReport(condition func(*v1alpha1.SweepReportStatus) bool) {
	f.Helper()
	apiserver.Eventually(f.T, "the SweepReport", func() error {
		if s := f.getReport(); !condition(s) {
			return fmt.Errorf("unexpected status: %+v", s)
		}
		return nil
	})
}

func (f *fixture) waitForTarget(name string, condition func(*v1alpha1.TargetStatus) bool) {
	f.Helper()
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return s.Target(name) != nil && condition(s.Target(name)) })
}

// waitForCondition waits until a condition is True with the given reason.
func (f *fixture) waitForCondition(conditionType, reason string) {
	f.Helper()
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool {
		c := meta.FindStatusCondition(s.Conditions, conditionType)
		return c != nil && c.Status == metav1.ConditionTrue && c.Reason == reason
	})
}

func (f *fixture) waitForReportedAgents(want ...string) {
	f.Helper()
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return sets.KeySet(s.Nodes).Equal(sets.New(want...)) })
}

func (f *fixture) assertReportedAgents(want ...string) {
	f.Helper()
	if err := diffNames(slices.Sorted(maps.Keys(f.getReport().Nodes)), want); err != nil {
		f.Errorf("agents in the SweepReport: %v", err)
	}
}

func TestSweepReport(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(2)
	f.waitForReportedAgents(nodes...)
	owner := f.waitForOwner("shared")
	f.addKeys("stale")
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool {
		cleanedUp := s.Removed == 1 && s.Entries == 2 && s.Stale == 0
		enforcing := s.State == status.OK && s.Mode == status.Enforce
		listsOwner := len(s.Owners) == 1 && s.Owners[0].Name == owner.name
		return cleanedUp && enforcing && listsOwner
	})
	want := v1alpha1.AgentStatus{ConfigHash: agents[0].agent.status().Config, Generation: 1, Applied: true}
	framework.Equal(t, f.getReport().Nodes[nodes[0]], want)

	// A rejected configuration is reported, and the agent's key keeps the previous hash and generation.
	agents[0].writeConfig("mode: Invalid")
	f.waitForCondition(v1alpha1.ConditionDegraded, v1alpha1.ReasonConfigurationRejected)
	want.Applied = false
	framework.Equal(t, f.getReport().Nodes[nodes[0]], want)

	// Shutdown cleanup retries transient errors.
	for _, a := range agents {
		faults := []*apiserver.Fault{
			apiserver.StatusFault(http.StatusConflict, metav1.StatusReasonConflict, "modified"),
			apiserver.RetryAfterFault(http.StatusTooManyRequests, metav1.StatusReasonTooManyRequests, "overloaded", 1),
			apiserver.StatusFault(http.StatusServiceUnavailable, metav1.StatusReasonServiceUnavailable, "unavailable"),
		}
		a.proxy.SetFault(func(r *http.Request) (fault *apiserver.Fault) {
			if apiserver.Class(r) == patchReportClass && len(faults) > 0 {
				fault, faults = faults[0], faults[1:]
			}
			return fault
		})
	}
	f.stopAgents(agents[1])
	f.assertReportedAgents(nodes[0])
	f.stopAgents(agents[0])
	f.assertReportedAgents()
	f.assertKeys(nodes...)
	framework.Equal(t, meta.FindStatusCondition(f.getReport().Conditions, v1alpha1.ConditionReady).Reason, v1alpha1.ReasonNoAgents)
}

func TestSweepReportIsRepaired(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, _ := f.startCluster(2)
	waitForRepair := func() {
		t.Helper()
		f.waitForReportedAgents(nodes...)
		f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool { return s.Entries == 2 })
	}
	waitForRepair()

	// Another client removes the key of an agent and adds an unknown one.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.reportName,
		fmt.Sprintf(`{"status": {"nodes": {%q: null, "unknown": {"configHash": "", "generation": 1, "applied": true}}}}`, nodes[0]))
	waitForRepair()

	// The SweepReport is deleted and recreated without a status.
	f.server.Delete(t, v1alpha1.SweepReports, "", f.reportName)
	f.createReport()
	waitForRepair()
}

func TestCrashedAgentKeepsKeysUntilNodeIsDeleted(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(3)
	f.waitForReportedAgents(nodes...)
	f.stopAgents(agents[0]) // a clean shutdown must not affect the next incarnation
	agents[0].start()
	f.waitForMembers(3)
	f.waitForReportedAgents(nodes...)

	agents[0].kill()
	f.waitForMembers(2)
	f.waitForSweeps()
	f.assertReportedAgents(nodes...)
	f.assertKeys(nodes...)

	f.server.DeleteNode(t, nodes[0])
	f.waitForReportedAgents(nodes[1:]...)
	f.waitForKeys(nodes[1:]...)
}
