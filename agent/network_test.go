package agent

import (
	"slices"
	"testing"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

// TestIsolatedAgentRemovesNothing cuts the owner off from the other agents. It must notice that it is in a minority and
// stop sweeping, while the majority takes over.
func TestIsolatedAgentRemovesNothing(t *testing.T) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, agents := f.startCluster(4)
	f.waitForReportedAgents(nodes...)

	// Isolate the owner. The owner then sees only itself, while the SweepReport lists four agents.
	isolated := f.waitForOwner("shared")
	f.partition(isolated)
	f.waitFor("the minority check", func() bool { return isolated.state().Minority })

	// Delete the Node of an agent in the majority. Only gossip membership protects that agent's key now. The isolated
	// agent cannot see the member, and would consider the key stale.
	f.server.DeleteNode(t, without(agents, isolated)[0].name)
	f.addKeys("stale")
	f.waitForKeys(nodes...)
	f.waitForSweeps()
	f.assertKeys(nodes...)
	framework.Equal(t, isolated.patchCount(), 0)
	if s := isolated.agent.status(); !s.Ready || s.Eligible || s.Active {
		t.Errorf("got status %+v, want ready, ineligible and inactive", s)
	}

	// Once the network heals, the agent is eligible again.
	f.healNetwork()
	f.waitForMembers(4)
}

// TestEvenPartition splits four agents into two halves, each of which elects an owner. The two owners must remove only
// stale keys, and a single owner must remain after the network heals.
func TestEvenPartition(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(4)

	// Neither half is a minority, so each elects an owner.
	f.partition(agents[:2]...)
	f.waitForMembers(2)
	framework.Equal(t, len(f.ownersOf("shared")), 2)
	f.addKeys("stale-1", "stale-2")
	f.waitForKeys(nodes...)
	f.waitForSweeps()

	// After the halves merge, one owner remains, and no live key has been lost.
	f.healNetwork()
	f.waitForMembers(4)
	f.waitForOwner("shared")
	f.waitForSweeps()
	f.assertKeys(nodes...)
	f.assertNoSweepWarnings()
}

// TestOneWayPartition drops all gossip to one agent, but not from it. Stale keys must still be removed, and all live
// keys must be kept even after another agent has declared a member dead.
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

// TestAPIServerOutage cuts all agents off from the API server, and one of them from gossip too. After the outage, all
// must become eligible again, agree on one owner, and remove the key that became stale in the meantime.
func TestAPIServerOutage(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(3)

	// The outage begins. Once an agent has noticed it, a stale key appears.
	for _, a := range agents {
		a.disconnectAPI()
	}
	f.partition(agents[0])
	f.waitFor("an ineligible agent", func() bool {
		return slices.ContainsFunc(agents, func(a *testAgent) bool { return a.state().Ineligible != "" })
	})
	f.addKeys("stale")

	// The outage ends.
	f.healNetwork()
	for _, a := range agents {
		a.proxy.SetFault(nil)
	}
	f.waitForKeys(nodes...)
	f.waitForMembers(3)
	f.waitForOwner("shared")
}

// TestAgentChangesAddress kills an agent and restarts it with another IP. The other agents must accept the new address
// for the same member name, and keep its key.
func TestAgentChangesAddress(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes, agents := f.startCluster(3)

	// Move an agent other than the owner.
	old := without(agents, f.waitForOwner("shared"))[0]
	old.kill()
	moved := f.newAgent(old.name) // has a new IP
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

// hasGossipProblem reports whether the agent's gossip has diagnosed the given problem.
func (a *testAgent) hasGossipProblem(problem gossip.Problem) bool {
	return a.agent.cluster.Stats().Problems[problem] > 0
}

// TestGossipKeyIsCorrectedWithoutRestart verifies that two agents with different gossip keys diagnose the mismatch and
// still remove only stale keys, and that they join each other once the key file is corrected.
func TestGossipKeyIsCorrectedWithoutRestart(t *testing.T) {
	f := newFixture(t, fastConfig)
	nodes := f.createNodes(2)
	f.createWidget("shared", nodes...)
	first, second := f.newAgent(nodes[0]), f.newAgent(nodes[1])
	first.start()
	key := framework.ReadFile(t, f.keyFile)

	// The second agent starts with its own key file, which holds a different key. Each agent sees only itself.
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

// TestUDPIsBlocked verifies that agents that can reach each other only over TCP diagnose the problem, remain one
// cluster, and remove only stale keys.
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

// TestNewIsolatedAgentRemovesNothing adds an agent that a firewall isolates from a cluster of three. Although it has
// never seen the other members, it must notice that it is in a minority, and remove nothing.
func TestNewIsolatedAgentRemovesNothing(t *testing.T) {
	const clusterSize = 3
	testNewIsolatedAgent(t, clusterSize)
}

// TestAgentWithoutNodeBreaksTie verifies that a running agent without a Node counts in the majority check. The test
// isolates a new agent from a cluster of two agents. One of those two has lost its Node. If only agents with a Node
// counted, the new agent would see one out of two, which is a tie. The new agent must instead conclude that it is in a
// minority, and remove nothing.
func TestAgentWithoutNodeBreaksTie(t *testing.T) {
	const clusterSize = 2
	testNewIsolatedAgent(t, clusterSize)
}

// testNewIsolatedAgent starts a cluster of the given size, and deletes the Node of one running agent. It then adds a
// new agent that cannot reach the cluster. The new agent must:
//   - learn from the SweepReport that it is in a minority
//   - stay ready
//   - neither watch Nodes nor remove the key of the deleted Node
func testNewIsolatedAgent(t *testing.T, size int) {
	f := newFixture(t, fastConfig)
	f.createReport()
	nodes, _ := f.startCluster(size)
	f.waitForReportedAgents(nodes...)

	// Once the Node is deleted, only gossip membership protects the key nodes[0]. An agent that cannot see that member
	// would consider the key stale.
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
