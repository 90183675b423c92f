//go:build !race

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

// TestShutdownOfAllAgents verifies that agents that all stop at once clear their entries and their keys in the
// SweepReport, and do not leave the report Ready.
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

// TestShutdownWaitsForBusyOwner verifies that stopping agents wait for an owner that is slow but making progress,
// instead of asking a second agent to write. It is a small-scale version of 1,000 agents that stop at once, whose
// entries take 20 consecutive patches.
func TestShutdownWaitsForBusyOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(8)

		// Make each entry take a patch of its own, and each patch take three seconds.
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

// TestShutdownAfterOwnerCrash verifies that a stopping agent, which asks the owner of a widget to clear its entry,
// turns to another agent if that owner crashes after accepting the request. It must not wait for the full timeout of
// 32s.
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

// TestShutdownInMinority verifies that an agent that is cut off from all others still has its key cleared from the
// SweepReport when it stops.
func TestShutdownInMinority(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.network.Partition(nodes[0])
		// Wait until the isolated agent has left the active set, which closes its Node watch.
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:]...))
		f.stopCleanly(nodes[0])
	})
}

// TestShutdownAmongRecentlyStartedAgents verifies that a recently started agent has its key cleared from the
// SweepReport on shutdown, even if the only active agent has just failed.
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

// TestNonOwnerClearsKey verifies that a stopping agent's key in the SweepReport's status.nodes is cleared although the
// owner of the report is too slow. The stopping agent must then ask the next agent in the ranking.
func TestNonOwnerClearsKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		ranked := gossip.Rank(nodes, election.ReportKey, len(nodes))
		owner, stopping := ranked[0], ranked[2]
		f.injectOn("get sweepreports", fault{delay: 30 * time.Second}, owner)
		f.stopCleanly(stopping)

		// The owner must not write the key again once it has caught up.
		f.inject = nil
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestStoppingMemberGetsNoKey verifies that the SweepReport gets no key for a gossip member that is shutting down. An
// agent remains a member for a while after another agent has cleared its key, which must not come back.
func TestStoppingMemberGetsNoKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.staticPeers = true // with a Service, the member would be unverified, because it has no endpoint
		f.startCluster(2)

		// Imitate a stopping agent, which is not eligible for the active set and answers requests with an error.
		stopping := f.join("stopping", errors.New("shutting down"))
		stopping.SetEligible(false)
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestLateRequestClearsNothing verifies that a slow owner does not act on a request to clear entries after the
// requester has exited. By then, the entries may have been written again.
func TestLateRequestClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(3)
		slow := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(slow+2)%len(nodes)] // not the slow owner

		// Each of the slow owner's requests takes 14s, just under the client's timeout. The stopping agent gives an
		// owner 32s, so it gives up during the third request, which reads the widget.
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
