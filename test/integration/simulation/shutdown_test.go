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

func TestShutdownOfAllAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(8)
		f.stopCleanly(nodes...)
		f.expect(f.hasEntries(false, nodes...))
		if f.isReady() == nil {
			f.Error("the report is Ready without agents")
		}
	})
}

// This is a small-scale version of 1,000 agents that stop at once, whose entries take 20 consecutive patches.
func TestShutdownWaitsForBusyOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(8)
		for _, node := range nodes {
			f.writeConfig(node, "maxRemovals: 1")
		}
		f.advance(30 * time.Second) // reload
		f.injectOn("patch widgets", fault{delay: 3 * time.Second})
		f.stopCleanly(nodes...)
		f.expect(f.hasEntries(false, nodes...))
		if got, want := f.requests["patch widgets"], len(nodes)*len(f.widgets); got != want {
			f.Errorf("got %d patches, want %d: a second writer competed with the owner", got, want)
		}
	})
}

// An agent does not wait for the timeout of an owner that crashed after accepting its request.
func TestShutdownAfterOwnerCrash(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(3)
		owner := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(owner+1)%3]
		f.injectOn("get widgets", fault{delay: 5 * time.Second})
		f.after(500*time.Millisecond, func() { f.kill(nodes[owner]) })
		start := time.Now()
		f.stopCleanly(stopping)
		if took := time.Since(start); took > 20*time.Second {
			f.Errorf("shutdown took %s, want at most 20s: the agent must not wait for the crashed owner", took)
		}
		f.expect(f.hasEntries(false, stopping))
	})
}

func TestShutdownInMinority(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.network.Partition(nodes[0])
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:]...))
		f.stopCleanly(nodes[0])
	})
}

// A recently started agent has its key cleared on shutdown, even if the only active agent has just failed.
func TestShutdownAmongRecentlyStartedAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.start(time.Hour, "old")
		f.start(0, "new-0", "new-1")
		f.eventually(30*time.Second, f.listsAgents())
		f.kill("old")
		f.stopCleanly("new-0")
		f.expect(f.listsAgents("old"))
	})
}

// TestNonOwnerClearsKey verifies that a stopping agent's key is cleared although the owner of the SweepReport is too slow.
func TestNonOwnerClearsKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		ranked := gossip.Rank(f.startCluster(3), election.ReportKey, 3)
		f.injectOn("get sweepreports", fault{delay: 30 * time.Second}, ranked[0])
		f.stopCleanly(ranked[2])
		f.inject = nil
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// An agent remains a member for a while after another agent has cleared its key.
func TestStoppingMemberGetsNoKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.staticPeers = true
		f.startCluster(2)
		f.join("stopping", errors.New("shutting down")).SetEligible(false)
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// A slow owner serves a request after the requester has exited and its entry has been written again.
func TestLateRequestClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.clearOnStop = true
		nodes := f.startCluster(3)
		slow := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(slow+2)%3]
		// The requester gives up on this owner after 32s, during the owner's third request, which reads the widget.
		f.inject = func(req request) fault {
			if req.client == nodes[slow] && slices.Contains([]string{"discover", "list widgets", "get widgets"}, req.action) {
				return fault{delay: kube.RequestTimeout - time.Second}
			}
			return fault{}
		}
		f.stopCleanly(stopping)
		f.expect(f.hasEntries(false, stopping))
		f.addNodes(stopping)
		f.consistently(time.Minute, f.hasEntries(true, stopping))
	})
}
