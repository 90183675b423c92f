//go:build !race

package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/memnet"
)

// outrankingNames returns n names that outrank all nodes, both for the active set and for the SweepReport.
func outrankingNames(nodes []string, n int) (names []string) {
	for i := 0; len(names) < n; i++ {
		all := append([]string{fmt.Sprint("unverified-", i)}, nodes...)
		if gossip.Owner(all, activeSetKey) == all[0] && gossip.Owner(all, election.ReportKey) == all[0] {
			names = append(names, all[0])
		}
	}
	return names
}

func TestOnlyActiveSetWatchesAndOwns(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(8)
		f.expect(f.isWatchedBy(nodes[:5]...), f.isOwnedBy(nodes[:5]...))
		f.expectCleanup()
		f.kill(nodes[0])
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:6]...), f.isOwnedBy(nodes[1:6]...))
	})
}

// The unverified members join at once, so no agent ranks itself active until it has read the EndpointSlices.
func TestUnverifiedMembersOwnNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := rankedNodes(3)
		f.start(time.Hour, nodes...)
		for _, name := range outrankingNames(nodes, 5) {
			f.join(name, nil)
		}
		f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
		f.expectCleanup()
		f.stopCleanly(nodes[0])
		f.stopCleanly(nodes[1])
	})
}

func TestUnverifiedMembersDoNotInterruptOwners(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		clear(f.requests)
		f.addStaleEntries("deleted")
		for _, name := range outrankingNames(nodes, 7) {
			f.join(name, nil)
			f.consistently(9*time.Second, f.isReady, f.isOwnedBy(nodes...), f.hasRequests("list nodes", 0))
		}
		f.expect(f.hasEntries(false, "deleted"))
	})
}

func TestBlockedGossipPort(t *testing.T) {
	runScenario(t, func(f *fixture) {
		for _, node := range rankedNodes(7) {
			f.network = &memnet.Network{} // each agent is alone on its network
			f.start(0, node)
		}
		degraded := f.isDegraded(v1alpha1.ReasonAgentsUnreachable)
		f.eventually(time.Minute, degraded)
		f.addStaleEntries("deleted")
		f.consistently(5*time.Minute, degraded, f.hasOwners(nil), f.hasEntries(true, "deleted"),
			f.hasRequests("list nodes", 0), f.hasRequests("watch nodes", 0), f.hasRequests("list widgets", 0))
		if n := f.requests["patch sweepreports"]; n > 6 {
			f.Errorf("got %d writes of the SweepReport, want at most 6 (one per minute)", n)
		}
	})
}

func TestMinorityPartition(t *testing.T) {
	for name, static := range map[string]bool{"Service": false, "static peers": true} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.staticPeers = static
				nodes := f.startCluster(5)
				f.network.Partition(nodes[:2]...)
				degraded := f.isDegraded(v1alpha1.ReasonAgentsUnreachable)
				f.eventually(2*time.Minute, f.isWatchedBy(nodes[2:]...), f.isOwnedBy(nodes[2:]...))
				f.expectCleanup()
				f.advance(2 * time.Minute)
				f.consistently(3*time.Minute, degraded, f.isOwnedBy(nodes[2:]...))

				f.network.Heal()
				f.eventually(5*time.Minute, f.isReady, f.listsAgents(), f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
			})
		})
	}
}

func TestUnreadyAndTerminatingEndpointsAreNotExpected(t *testing.T) {
	runScenario(t, func(f *fixture) {
		for i := range 2 {
			f.addEndpoint(fmt.Sprint("unready-", i)).Conditions.Serving = new(false)
			f.addEndpoint(fmt.Sprint("terminating-", i)).Conditions.Terminating = new(true)
		}
		f.startCluster(1)
		f.expectCleanup()
		f.consistently(3*time.Minute, f.isReady)
	})
}

func TestTargetWithoutOwnerIsDegraded(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "nodeRecovery: {taint: {after: 10m, confirm: Label}}" // no agent is a pruner
		f.start(0, rankedNodes(3)...)
		degraded := f.isDegraded(v1alpha1.ReasonTargetNotSwept)
		f.eventually(3*time.Minute, degraded)
		f.expectCleanup()
		f.consistently(2*time.Minute, degraded)
	})
}

func TestAllAgentsForbiddenToReadNodes(t *testing.T) {
	for _, action := range []string{"get nodes", "list nodes", "watch nodes"} {
		t.Run(action, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.injectOn(action, fault{err: errForbidden})
				f.start(0, rankedNodes(3)...)
				f.advance(4 * time.Minute)
				clear(f.requests)
				f.consistently(5*time.Minute, f.isDegraded(v1alpha1.ReasonNoEligibleAgents), f.hasRequests("list widgets", 0))

				f.inject = nil
				f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(rankedNodes(3)...))
				f.expectCleanup()
			})
		})
	}
}

func TestForbiddenAgentYieldsTarget(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.injectOn("patch widgets", fault{err: errForbidden}, widgetOwner(nodes, "widget-0"))
		f.addStaleEntries("deleted")
		f.eventually(2*gracePeriod+30*time.Second, f.hasEntries(false, "deleted"), f.isDegraded(v1alpha1.ReasonTargetFailed))
		f.eventually(15*time.Minute, f.isReady) // the 403 expires
	})
}

// Only one widget needs a write, so reconciles of the others keep succeeding.
func TestTargetForbiddenToAllAgentsSettles(t *testing.T) {
	for _, interval := range []string{"5m", "20m"} {
		t.Run(interval, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.extraConfig = "sweepInterval: " + interval
				nodes := f.startCluster(3)
				f.injectOn("patch widgets", fault{err: errForbidden})
				f.setNode("deleted", true)
				f.widgets["widget-0"].Status.Nodes["deleted"] = 1
				f.setNode("deleted", false)
				f.advance(5 * gracePeriod)
				f.consistently(25*time.Minute, f.isDegraded(v1alpha1.ReasonTargetFailed), f.hasOwners(f.owners()))

				f.inject = nil
				f.eventually(time.Hour, f.hasEntries(false, "deleted"), f.isReady, f.isOwnedBy(nodes...))
			})
		})
	}
}

func TestCrashLoopingAgentOwnsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		crashing, stable := rankedNodes(4)[0], rankedNodes(4)[1:]
		f.start(time.Hour, stable...)
		f.eventually(time.Minute, f.isReady, f.isOwnedBy(stable...))
		clear(f.requests)
		f.addStaleEntries("deleted")
		for range 4 {
			f.start(0, crashing)
			f.consistently(gracePeriod*2/3, f.isOwnedBy(stable...), f.hasRequests("list nodes", 0))
			f.kill(crashing)
		}
		f.expect(f.hasEntries(false, "deleted"))
	})
}

// All agents restart several times during a maxStale hold. The target is not trusted, so the SweepReport must
// also record that the names were once Nodes.
func TestHoldSurvivesOwnerChanges(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(2)
		deleted := numbered("deleted", 6)
		f.addStaleEntries(deleted...)
		end := time.Now().Add(time.Hour)
		for i, d := range []time.Duration{10 * time.Minute, 20 * time.Minute, 20 * time.Minute} {
			f.consistently(d, f.hasEntries(true, deleted...))
			f.expect(f.isDegraded(v1alpha1.ReasonTargetFailed))
			if i%2 == 0 {
				f.kill(nodes...)
			} else {
				f.stopCleanly(nodes...)
			}
			f.start(0, nodes...)
		}
		f.consistently(time.Until(end), f.hasEntries(true, deleted...))
		f.eventually(15*time.Second, f.hasEntries(false, deleted...), f.hasEntries(true, nodes...), f.isReady)
	})
}

func TestCleanupResumesAfterOutage(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.addStaleEntries("deleted")
		f.advance(gracePeriod / 2)
		f.setDown(true)
		f.advance(5 * time.Minute)
		f.compact()
		f.setDown(false)
		f.consistently(gracePeriod, f.hasEntries(true, "deleted"))
		f.eventually(2*time.Minute, f.hasEntries(false, "deleted"), f.isReady, f.listsAgents(), f.isOwnedBy(nodes...))
	})
}
