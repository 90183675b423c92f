package agent

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestRemovesOnlyStaleKeys(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(4) // the last one has no agent
	f.createWidget("shared", append(nodes, "stale-1", "stale-2")...)
	agents := f.startAgents(nodes[:3]...)
	f.waitForKeys(nodes...)

	// An agent other than the owner shuts down after its Node is deleted.
	owner := f.waitForOwner("shared")
	other := without(agents, owner)[0]
	f.server.DeleteNode(t, other.name)
	f.stopAgents(other)
	nodes = without(nodes, other.name)
	f.waitForKeys(nodes...)

	// The owner crashes after its Node is deleted, so the remaining agent takes over.
	f.server.DeleteNode(t, owner.name)
	owner.kill()
	f.waitForKeys(without(nodes, owner.name)...)
}

func TestNodeDeletionTriggersSweep(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1s\nsweepInterval: 1h")
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	a := f.startAgents(nodes[0])[0]
	f.waitFor("the first sweep", func() bool { return a.agent.recorder.Status("shared") != nil })
	f.server.DeleteNode(t, nodes[1])
	f.waitForKeys(nodes[0])
}

// Gossip membership protects the key of an agent that has no Node, because --node is wrong or the Node of a running
// machine was deleted (kubernetes#71398).
func TestAgentWithoutNodeKeepsItsKey(t *testing.T) {
	f := newFixture(t, fastConfig)
	node := f.createNode()
	nodeless := apiserver.Unique("nodeless")
	f.createWidget("shared", node)
	agents := f.startAgents(node, nodeless)
	f.addKeys(nodeless, nodeless+".example.net", "stale")
	f.waitForKeys(node, nodeless, nodeless+".example.net")
	f.waitForEvent(f.namespace, "shared", string(verdict.AgentWithoutNode))
	f.waitForSweeps()
	f.assertKeys(node, nodeless, nodeless+".example.net")
	framework.Equal(t, agents[1].logs.FilterMessageSnippet("--node").Len(), 1)
}

func TestRestartsWriteNothing(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s")
	nodes, agents := f.startCluster(3)

	// A rolling restart makes six processes in total, each of which may list Nodes once.
	for _, a := range agents {
		f.stopAgents(a)
		a.start()
		f.waitForMembers(3)
	}
	if lists := f.requestCounts()["LIST nodes"]; lists > 6 {
		t.Errorf("got %d lists of Nodes, want at most 6 (one per process)", lists)
	}

	// All agents crash and return before any failure is detected (memberlist#311).
	for _, a := range agents {
		a.kill()
	}
	for _, a := range agents {
		a.start()
	}
	f.waitForMembers(3)
	f.waitForOwner("shared")
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertPatches(0)
	f.assertNoSweepWarnings()
}

// A Node is deleted and then all agents restart. The new agents never observe the Node, so they rely on the SweepReport
// to know that the key was a node name.
func TestUntrustedTargetSurvivesRollout(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s")
	f.target = "names: [shared], trusted: false"
	f.createReport()
	nodes := f.createNodes(2)
	deleted := f.createNode()
	f.createWidget("shared", append(nodes, deleted, "not-a-node")...)
	agents := f.startAgents(nodes...)
	owner := f.waitForOwner("shared")
	f.waitFor("the first sweep", func() bool { return owner.agent.recorder.Status("shared") != nil })
	f.server.DeleteNode(t, deleted)
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return len(s.PendingNodes) > 0 })

	f.stopAgents(agents...)
	f.assertPatches(0)
	f.options = "gracePeriod: 1s\nsweepInterval: 1h"
	for _, a := range agents {
		a.writeConfig()
		a.start()
	}
	f.waitForKeys(append(nodes, "not-a-node")...)
}

// TestUnrecordedEntryIsKept verifies that an entry is not removed if its undo record cannot be written to the log.
func TestUnrecordedEntryIsKept(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	f.createWidget("shared", a.name, "stale")
	a.start(func(o *Options) {
		o.LogVerifier = func() (func() error, error) { return func() error { return errDiskFull }, nil }
	})
	f.waitFor("the error in the target's status", func() bool {
		return a.hasStarted() && strings.Contains(a.agent.targets()[0].Message, errDiskFull.Error())
	})
	f.assertKeys(a.name, "stale")
	f.assertPatches(0)
}

func TestModeChanges(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	f.createWidget("shared", a.name, "stale-1")

	// The default mode removes nothing.
	a.writeConfig(`mode: ""`)
	a.start()
	f.waitForSweeps()
	f.assertPatches(0)

	a.writeConfig("mode: Enforce")
	f.waitForKeys(a.name)

	a.writeConfig("mode: Report")
	a.waitForMode(status.Report)
	f.addKeys("stale-2")
	f.waitForSweeps()
	f.assertKeys(a.name, "stale-2")

	// An invalid file is rejected, and the agent stays in Report mode.
	a.writeConfig("mode: Invalid")
	f.waitFor("the rejection", func() bool {
		return slices.ContainsFunc(a.agent.conditions(), func(c server.Condition) bool { return c.Name == server.ConfigurationCondition })
	})
	f.waitForSweeps()
	f.assertKeys(a.name, "stale-2")

	a.writeConfig("mode: Enforce")
	f.waitForKeys(a.name)
}

// Exceeding maxStale, as when a controller deletes most Nodes by mistake (deckhouse#20743), is reported in the
// SweepReport, an Event and the log.
func TestMaxStaleHoldIsReported(t *testing.T) {
	f := newFixture(t, fastConfig, "maxStale: 50%")
	f.createReport()
	keys := []string{f.createNode(), "stale-1", "stale-2", "stale-3", "stale-4", "stale-5"}
	f.createWidget("shared", keys...)
	a := f.startAgents(keys[0])[0]
	f.waitForTarget("shared", func(s *v1alpha1.TargetStatus) bool {
		return s.State == status.TooManyStale && strings.Contains(s.Message, "5 of 6")
	})
	f.waitForCondition(v1alpha1.ConditionDegraded, v1alpha1.ReasonTargetFailed)
	f.waitForEvent("default", f.reportName, "TooManyStale")
	if a.logs.FilterField(zap.String("state", "TooManyStale")).FilterLevelExact(zap.WarnLevel).Len() == 0 {
		t.Error("no warning was logged")
	}
	f.waitForSweeps()
	f.assertKeys(keys...)
}

func TestWaitForClusterUID(t *testing.T) {
	respond := func(contentType, body string) *apiserver.Fault {
		return &apiserver.Fault{Status: http.StatusOK, Header: http.Header{"Content-Type": {contentType}}, Body: body}
	}
	t.Parallel()
	cluster := apiserver.Shared(t)
	user := apiserver.Unique("user")
	cluster.Grant(t, user, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"namespaces"}, ResourceNames: []string{"kube-system"}, Verbs: []string{"get"}})
	for name, fault := range map[string]*apiserver.Fault{
		"401":          unauthorized,
		"403":          forbidden,
		"404":          apiserver.PlainNotFound,
		"HTML":         respond("text/html", "<html>"),
		"other object": respond("application/json", `{"metadata":{"name":"other","uid":"1"}}`),
		"no UID":       respond("application/json", `{"metadata":{"name":"kube-system"}}`),
		"timeout":      {Hang: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			proxy := cluster.Proxy(t)
			proxy.SetFault(apiserver.OnEach(fault).Times(1))
			client, err := kube.NewClient(proxy.As(user), "test")
			if err != nil {
				t.Fatal(err)
			}
			core, warnings := observer.New(zap.WarnLevel)
			uid, _ := (&Agent{client: client, log: zap.New(core)}).waitForClusterUID(t.Context())
			framework.Equal(t, uid, cluster.Get(t, apiserver.Namespaces, "", "kube-system").GetUID())
			if warnings.Len() == 0 {
				t.Error("the failure was not logged")
			}
		})
	}
}
