package agent

import (
	"slices"
	"testing"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

func TestIsolatedAgentRemovesNothing(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(4)
	f.waitForReportedAgents(nodes...)
	isolated := f.waitForOwner("shared")
	f.partition(isolated)
	f.waitFor("the minority check", func() bool { return isolated.state().Minority })

	// Only its gossip membership protects this node's key now, and the isolated agent cannot see that member.
	f.server.DeleteNode(t, without(agents, isolated)[0].name)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	f.waitForSweeps()
	f.assertKeys(nodes...)
	framework.Equal(t, isolated.proxy.Counts()[f.patchClass()], 0)
	if s := isolated.agent.status(); !s.Ready || s.Eligible || s.Active {
		t.Errorf("got status %+v, want ready, ineligible and inactive", s)
	}

	f.healNetwork()
	f.waitForMembers(4)
}

func TestEvenPartition(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(4)
	f.partition(agents[:2]...)
	f.waitForMembers(2)
	framework.Equal(t, len(f.ownersOf("shared")), 2)
	f.addKeys("stale-1", "stale-2")
	f.waitForKeys(nodes...)
	f.waitForSweeps()

	f.healNetwork()
	f.waitForMembers(4)
	f.waitForOwner("shared")
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

func TestOneWayPartition(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(3)
	f.dropPackets(func(_, _, to string) bool { return to == agents[0].ip })
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	f.waitFor("failure detection", func() bool { return len(agents[1].agent.cluster.Members()) < 3 })
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.healNetwork()
	f.waitForMembers(3)
}

func TestAPIServerOutage(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(3)
	for _, a := range agents {
		a.disconnectAPI()
	}
	f.partition(agents[0])
	f.waitFor("an ineligible agent", func() bool {
		return slices.ContainsFunc(agents, func(a *testAgent) bool { return a.state().Ineligible != "" })
	})
	f.addKeys("stale")
	f.healNetwork()
	for _, a := range agents {
		a.proxy.SetFault(nil)
	}
	f.waitForKeys(nodes...)
	f.waitForMembers(3)
	f.waitForOwner("shared")
}

func TestAgentChangesAddress(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(3)
	old := without(agents, f.waitForOwner("shared"))[0]
	old.kill()
	moved := f.newAgent(old.name)
	moved.start()
	for _, a := range without(agents, old) {
		f.waitFor("the new address", func() bool {
			member, _ := a.agent.cluster.Member(moved.name)
			return member.Address.Addr().String() == moved.ip
		})
	}
	f.waitForMembers(3)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

func (a *testAgent) hasGossipProblem(problem gossip.Problem) bool {
	return a.agent.cluster.Stats().Problems[problem] > 0
}

func TestGossipKeyIsCorrectedWithoutRestart(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	first, second := f.newAgent(nodes[0]), f.newAgent(nodes[1])
	first.start()
	key := framework.ReadFile(t, f.keyFile)

	// The second agent starts with a different key.
	f.keyFile += "-second"
	writeFile(t, f.keyFile, gossip.GenerateKey())
	second.start()
	f.waitForMembers(1)
	f.waitFor("the diagnosis", func() bool {
		return first.hasGossipProblem(gossip.KeyMismatch) && second.hasGossipProblem(gossip.KeyMismatch)
	})
	f.addKeys("stale-1")
	f.waitForKeys(nodes...)

	// The second agent gets the correct key, and the two agents form one cluster.
	writeFile(t, f.keyFile, key)
	f.waitForMembers(2)
	f.waitForOwner("shared")
	f.addKeys("stale-2")
	f.waitForKeys(nodes...)
	f.assertNoSweepWarnings()
}

func TestUDPIsBlocked(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.dropPackets(func(protocol, _, _ string) bool { return protocol == "udp" })
	nodes, agents := f.startCluster(2) // more agents would converge only at the next push/pull
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	f.waitFor("the diagnosis", func() bool {
		return agents[0].hasGossipProblem(gossip.UDPBlocked) || agents[1].hasGossipProblem(gossip.UDPBlocked)
	})
	f.waitForMembers(2)
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

// A firewall can isolate an agent from the start, so that it has never seen the other members.
func TestNewIsolatedAgentRemovesNothing(t *testing.T) { testNewIsolatedAgent(t, 3) }

// The isolated agent sees exactly half of the agents that have a Node. It must also count the agent whose Node is
// deleted, which puts it in a minority.
func TestAgentWithoutNodeBreaksTie(t *testing.T) { testNewIsolatedAgent(t, 2) }

// testNewIsolatedAgent starts a cluster of the given size, deletes one Node, and adds an agent that cannot reach it.
func testNewIsolatedAgent(t *testing.T, size int) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, _ := f.startCluster(size)
	f.waitForReportedAgents(nodes...)
	f.server.DeleteNode(t, nodes[0])
	isolated := f.newAgent(f.createNode())
	f.partition(isolated)
	isolated.start()
	f.waitFor("the minority check", func() bool { return isolated.hasStarted() && isolated.state().Minority })
	f.waitForSweeps()
	f.assertKeys(nodes...)
	framework.Equal(t, isolated.proxy.Counts()["WATCH nodes"], 0)
	framework.Equal(t, isolated.agent.status().Ready, true)
}
