package agent

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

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

// TestRemovesOnlyStaleKeys verifies that the agents remove the keys of nonexistent nodes, and keep all other keys. It
// also covers two deleted Nodes: the agent of the first shuts down, and the agent of the second is the owner and
// crashes.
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

// TestNodeDeletionTriggersSweep verifies that the key of a deleted Node is removed without waiting for the next
// periodic sweep, which is an hour away.
func TestNodeDeletionTriggersSweep(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1s\nsweepInterval: 1h")
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	a := f.startAgents(nodes[0])[0]
	a.waitForFirstSweep("shared")

	f.server.DeleteNode(t, nodes[1])
	f.waitForKeys(nodes[0])
}

// TestAgentWithoutNodeKeepsItsKey verifies that gossip membership protects the keys of a running agent that has no
// Node. This happens if --node is wrong, or if the Node of a running machine was deleted (kubernetes#71398).
func TestAgentWithoutNodeKeepsItsKey(t *testing.T) {
	f := newFixture(t, fastConfig)
	node := f.createNode()
	nodeless := apiserver.Unique("nodeless")
	nodelessFQDN := nodeless + ".example.net"
	f.createWidget("shared", node)
	f.startAgents(node, nodeless)

	// Only the key that belongs to neither a Node nor an agent is removed. An FQDN belongs to the agent with its short
	// name.
	f.addKeys(nodeless, nodelessFQDN, "stale")
	f.waitForKeys(node, nodeless, nodelessFQDN)
	f.waitForEvent(f.namespace, "shared", string(verdict.AgentWithoutNode))
	f.waitForSweeps()
	f.assertKeys(node, nodeless, nodelessFQDN)

	// The agent without a Node has warned about its flag once.
	warnings := f.agents[nodeless].logs.FilterMessageSnippet("--node")
	framework.Equal(t, warnings.Len(), 1)
}

// TestRestartsWriteNothing verifies that neither a rolling restart nor a crash of all agents causes a write to the
// target or a warning from a sweep.
func TestRestartsWriteNothing(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s")
	nodes, agents := f.startCluster(3)

	// Restart the three agents one by one. Each of the six processes, old and new, may list Nodes once.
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

// TestUntrustedTargetSurvivesRollout verifies that the key of a deleted Node is removed even if all agents restart
// during its grace period. An untrusted target loses only keys that are known to have been node names. The new agents
// never saw the Node, so they must learn its name from the SweepReport.
func TestUntrustedTargetSurvivesRollout(t *testing.T) {
	f := newFixture(t, "gracePeriod: 1h\nsweepInterval: 1s")
	f.target = "names: [shared], trusted: false"
	f.createReport()
	nodes := f.createNodes(2)
	deleted := f.createNode()
	f.createWidget("shared", append(nodes, deleted, "not-a-node")...)
	agents := f.startAgents(nodes...)
	owner := f.waitForOwner("shared")
	owner.waitForFirstSweep("shared")

	// The Node is deleted. Its key stays for now, and the owner records its name in the SweepReport.
	f.server.DeleteNode(t, deleted)
	f.waitForReport(func(s *v1alpha1.SweepReportStatus) bool { return len(s.PendingNodes) > 0 })

	// The agents restart with a short grace period. They remove the deleted Node's key, and keep the key "not-a-node".
	f.stopAgents(agents...)
	f.assertPatches(0)
	f.options = "gracePeriod: 1s\nsweepInterval: 1h"
	for _, a := range agents {
		a.writeConfig()
		a.start()
	}
	f.waitForKeys(append(nodes, "not-a-node")...)
}

// TestUnrecordedEntryIsKept verifies that an entry is not removed if its undo record cannot be written to the log. The
// undo record is the log line from which a removed entry can be restored.
func TestUnrecordedEntryIsKept(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	f.createWidget("shared", a.name, "stale")

	// The log appears healthy beforehand, but the check that follows the write of the records fails.
	verifyWrite := func() error { return errDiskFull }
	a.start(func(o *Options) {
		o.LogVerifier = func() (verify func() error, err error) { return verifyWrite, nil }
	})

	f.waitFor("the error in the target's status", func() bool {
		return a.hasStarted() && strings.Contains(a.agent.targets()[0].Message, errDiskFull.Error())
	})
	f.assertKeys(a.name, "stale")
	f.assertPatches(0)
}

// TestModeChanges reloads the configuration of a running agent, and verifies that it removes keys only in Enforce mode.
func TestModeChanges(t *testing.T) {
	f := newFixture(t, fastConfig)
	a := f.newAgent(f.createNode())
	f.createWidget("shared", a.name, "stale-1")

	// The default mode removes nothing.
	a.writeConfig(`mode: ""`)
	a.start()
	f.waitForSweeps()
	f.assertPatches(0)

	// Enforce mode removes the stale key.
	a.writeConfig("mode: Enforce")
	f.waitForKeys(a.name)

	// In Report mode, a new stale key is kept.
	a.writeConfig("mode: Report")
	a.waitForMode(status.Report)
	f.addKeys("stale-2")
	f.waitForSweeps()
	f.assertKeys(a.name, "stale-2")

	// An invalid file is rejected, and the agent stays in Report mode.
	a.writeConfig("mode: Invalid")
	f.waitFor("the rejection", func() bool {
		return slices.ContainsFunc(a.agent.conditions(), func(c server.Condition) bool {
			return c.Name == server.ConfigurationCondition
		})
	})
	f.waitForSweeps()
	f.assertKeys(a.name, "stale-2")

	// A valid file is applied again after the rejection.
	a.writeConfig("mode: Enforce")
	f.waitForKeys(a.name)
}

// TestMaxStaleHoldIsReported verifies that nothing is removed if the share of stale keys exceeds maxStale, as when a
// controller deletes most Nodes by mistake (deckhouse#20743). The SweepReport, an Event and the log must all say so.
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
	// The SweepReport is cluster-scoped, so its Events are in the default namespace.
	f.waitForEvent("default", f.reportName, "TooManyStale")
	warnings := a.logs.FilterLevelExact(zap.WarnLevel).FilterField(zap.String("state", "TooManyStale"))
	if warnings.Len() == 0 {
		t.Error("no warning was logged")
	}

	f.waitForSweeps()
	f.assertKeys(keys...)
}

// TestWaitForClusterUID makes the first request for the kube-system namespace fail in various ways. The agent must log
// a warning, retry, and return the real UID, with no permission other than to get that namespace.
func TestWaitForClusterUID(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Shared(t)
	user := apiserver.Unique("user")
	cluster.Grant(t, user, rbacv1.PolicyRule{
		APIGroups:     []string{""},
		Resources:     []string{"namespaces"},
		ResourceNames: []string{"kube-system"},
		Verbs:         []string{"get"},
	})

	for name, fault := range map[string]*apiserver.Fault{
		"401":          unauthorized,
		"403":          forbidden,
		"404":          apiserver.PlainNotFound,
		"HTML":         respondWith("text/html", "<html>"),
		"other object": respondWith("application/json", `{"metadata":{"name":"other","uid":"1"}}`),
		"no UID":       respondWith("application/json", `{"metadata":{"name":"kube-system"}}`),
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
			agent := &Agent{client: client, log: zap.New(core)}

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			uid, _ := agent.waitForClusterUID(ctx)
			framework.Equal(t, uid, cluster.Get(t, apiserver.Namespaces, "", "kube-system").GetUID())
			if warnings.Len() == 0 {
				t.Error("the failure was not logged")
			}
		})
	}
}

// respondWith returns a fault that replaces the API server's response with a 200 and the given body.
func respondWith(contentType, body string) *apiserver.Fault {
	return &apiserver.Fault{Status: http.StatusOK, Header: http.Header{"Content-Type": {contentType}}, Body: body}
}
