package simulation

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/kube"
)

// TestShutdownOfAllAgents stops all agents at once. The agents must clear their entries in the widgets and their keys
// in the SweepReport. The SweepReport must no longer be Ready afterward.
func TestShutdownOfAllAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(8)
		f.stopCleanly(nodes...)
		f.expect(f.hasNoEntries(nodes...))
		if f.isReady() == nil {
			f.Error("the report is Ready without agents")
		}
	})
}

// TestShutdownWaitsForBusyOwner verifies that stopping agents wait for an owner that is slow but making progress. They
// must not ask a second agent to write. The test is a small-scale model of 1,000 agents that stop at once. Clearing the
// entries of that many agents takes 20 consecutive patches.
func TestShutdownWaitsForBusyOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(8)

		// With maxRemovals: 1, each entry needs a separate patch. The injected fault delays each patch by three
		// seconds.
		for _, node := range nodes {
			f.writeConfig(node, "maxRemovals: 1")
		}
		f.advance(30 * time.Second) // reload
		f.injectOn("patch widgets", fault{delay: 3 * time.Second})

		f.stopCleanly(nodes...)
		f.expect(f.hasNoEntries(nodes...))
		if got, want := f.requests["patch widgets"], len(nodes)*len(f.widgets); got != want {
			f.Errorf("got %d patches, want %d: a second writer competed with the owner", got, want)
		}
	})
}

// TestShutdownAfterOwnerCrash crashes a widget's owner after the owner has accepted a request to clear the entry of a
// stopping agent. The stopping agent must turn to another agent without waiting for the full timeout of 32s.
func TestShutdownAfterOwnerCrash(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(3)
		owner := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(owner+1)%len(nodes)] // not the owner

		// The owner is killed while it is reading the widget.
		f.injectOn("get widgets", fault{delay: 5 * time.Second})
		f.after(500*time.Millisecond, func() { f.kill(nodes[owner]) })
		start := time.Now()
		f.stopCleanly(stopping)
		if took := time.Since(start); took > 20*time.Second {
			f.Errorf("shutdown took %s, want at most 20s: the agent must not wait for the crashed owner", took)
		}
		f.expect(f.hasNoEntries(stopping))
	})
}

// TestShutdownInMinority stops an agent that is cut off from all other agents. The agent's key must still be cleared
// from the SweepReport.
func TestShutdownInMinority(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.network.Partition(nodes[0])
		// Wait until the isolated agent has left the active set, which closes its Node watch.
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:]...))
		f.stopCleanly(nodes[0])
	})
}

// TestShutdownAmongRecentlyStartedAgents stops a recently started agent just after the only active agent has failed.
// The stopping agent's key must still be cleared from the SweepReport.
func TestShutdownAmongRecentlyStartedAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.start(time.Hour, "old")
		f.start(0, "new-0", "new-1")
		f.eventually(30*time.Second, f.listsAgents())
		// The election avoids recently started agents, so "old" is the only active one.
		f.kill("old")
		f.stopCleanly("new-0")
		f.expect(f.listsAgents("old")) // the key of the killed agent may remain
	})
}

// TestNonOwnerClearsKey stops an agent while the owner of the SweepReport is too slow to respond. The stopping agent
// must then ask the next agent in the ranking to clear its key in status.nodes.
func TestNonOwnerClearsKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		ranked := gossip.Rank(nodes, election.ReportKey, len(nodes))
		owner, stopping := ranked[0], ranked[2]
		f.injectOn("get sweepreports", fault{delay: 30 * time.Second}, owner)
		f.stopCleanly(stopping)

		// The slow owner must not write the key again after it has caught up.
		f.inject = nil
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestStoppingMemberGetsNoKey verifies that a gossip member that is shutting down is not added to the SweepReport's
// status.nodes. The test's member starts without a key there, like a stopping agent whose key has just been cleared.
func TestStoppingMemberGetsNoKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.staticPeers = true // with a Service, the member would be unverified, because it has no endpoint
		f.startCluster(2)

		// Imitate a stopping agent, which is not eligible for the active set and answers requests with an error.
		stopping := f.join("stopping", errors.New("shutting down"))
		stopping.SetEligible(false)

		// status.nodes must have keys for the two running agents only. A key for "stopping" would fail listsAgents.
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestLateRequestClearsNothing verifies that a slow owner does not clear the entries of a stopping agent after that
// agent has exited. By then, the entries may have been written again.
func TestLateRequestClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(3)
		slow := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(slow+2)%len(nodes)] // not the slow owner

		// Each API request of the slow owner takes 14s, just under the client's timeout. The stopping agent waits 32s
		// for an owner. It therefore gives up during the owner's third request, which reads the widget.
		f.inject = func(req request) fault {
			if req.client == nodes[slow] && slices.Contains([]string{"discover", "list widgets", "get widgets"}, req.action) {
				return fault{delay: kube.RequestTimeout - time.Second}
			}
			return fault{}
		}

		// Another agent clears the entries instead.
		f.stopCleanly(stopping)
		f.expect(f.hasNoEntries(stopping))

		// The entries are written again, and must survive the late request.
		f.addNodes(stopping)
		f.consistently(time.Minute, f.hasEntries(stopping))
	})
}
