package simulation

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework/memnet"
)

// outrankingNames returns n member names that would win the election against all nodes, both for the active set and for
// the ownership of the SweepReport.
func outrankingNames(nodes []string, n int) []string {
	var names []string
	for i := 0; len(names) < n; i++ {
		name := fmt.Sprint("unverified-", i)
		members := append([]string{name}, nodes...)
		if gossip.Owner(members, activeSetKey) == name && gossip.Owner(members, election.ReportKey) == name {
			names = append(names, name)
		}
	}
	return names
}

// TestOnlyActiveSetWatchesAndOwns verifies that only the five highest-ranked agents watch Nodes and own widgets, and
// that the sixth takes over when one of them is killed.
func TestOnlyActiveSetWatchesAndOwns(t *testing.T) {
	runScenario(t, func(f *fixture) {
		// The nodes are in rank order, and the active set has five members.
		nodes := f.startCluster(8)
		f.expect(f.isWatchedBy(nodes[:5]...), f.isOwnedBy(nodes[:5]...))
		f.expectCleanup()

		f.kill(nodes[0])
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:6]...), f.isOwnedBy(nodes[1:6]...))
	})
}

// TestUnverifiedMembersOwnNothing verifies that unverified gossip members, which have no endpoint, cannot displace the
// agents. The five unverified members outrank the agents, and would fill the active set. They join as soon as the
// agents start, so no agent considers itself active before it has read the EndpointSlices.
func TestUnverifiedMembersOwnNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := rankedNodes(3)
		f.start(time.Hour, nodes...)
		for _, name := range outrankingNames(nodes, 5) {
			f.join(name, nil)
		}

		f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
		f.expectCleanup()

		// A stopping agent must not rely on an unverified member, which confirms every request without doing anything.
		f.stopCleanly(nodes[0])
		f.stopCleanly(nodes[1])
	})
}

// TestUnverifiedMembersDoNotInterruptOwners verifies that the agents keep their widgets and their Node watches while
// higher-ranked members without an endpoint join one after another.
func TestUnverifiedMembersDoNotInterruptOwners(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		clear(f.requests)
		f.addStaleEntries("deleted")

		// The seven joins take just over one grace period. The entries are therefore gone only if no join has restarted
		// the grace period.
		for _, name := range outrankingNames(nodes, 7) {
			f.join(name, nil)
			f.consistently(9*time.Second, f.isReady, f.isOwnedBy(nodes...), f.hasRequests("watch nodes", 0))
		}
		f.expect(f.hasNoEntries("deleted"))
	})
}

// TestAgentWithoutEndpoint verifies that the first agent of an installation waits until the Service lists it.
func TestAgentWithoutEndpoint(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.unlisted = sets.New("first")
		f.start(0, "first")
		f.consistently(time.Minute, f.isWatchedBy())
		f.expect(f.hasState(v1alpha1.NoEligibleAgents))

		f.unlisted = nil
		f.eventually(time.Minute, f.isReady)
		f.expectCleanup()
	})
}

// TestStandbyWithoutEndpoint has EndpointSlices that lag behind a rolling update. The target is not trusted, so the entries go
// only if the new agent has seen the Node.
func TestStandbyWithoutEndpoint(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.addNodes("deleted")
		old := f.startCluster(1)[0]
		f.unlisted = sets.New("new")
		f.start(0, "new")
		f.advance(8 * time.Second)
		f.expect(f.isWatchedBy(old, "new"))

		f.stopCleanly(old)
		f.deleteNode("deleted")
		f.unlisted = nil
		f.eventually(2*gracePeriod, f.hasNoEntries("deleted"))
	})
}

// TestBlockedGossipPort runs agents that cannot reach each other, so each agent is a minority of one. The agents must
// report the problem, remove nothing, and put almost no load on the API server.
func TestBlockedGossipPort(t *testing.T) {
	runScenario(t, func(f *fixture) {
		for _, node := range rankedNodes(7) {
			f.network = &memnet.Network{} // each agent is alone on its network
			f.start(0, node)
		}
		degraded := f.hasState(v1alpha1.AgentsUnreachable)
		f.eventually(time.Minute, degraded)

		f.addStaleEntries("deleted")
		f.consistently(5*time.Minute, degraded, f.hasOwners(nil), f.hasEntries("deleted"),
			f.hasRequests("list nodes", 0), f.hasRequests("watch nodes", 0), f.hasRequests("list widgets", 0))
		if n := f.requests["patch sweepreports"]; n > 6 {
			f.Errorf("got %d writes of the SweepReport, want at most 6 (one per minute)", n)
		}
	})
}

// TestMinorityPartition verifies that the majority takes over all widgets during a partition. The agents in the
// minority must become active again once the partition heals.
func TestMinorityPartition(t *testing.T) {
	runWithEachRoster(t, 5, func(f *fixture) {
		nodes := f.startCluster(5)

		// Two of the five agents are cut off.
		f.network.Partition(nodes[:2]...)
		degraded := f.hasState(v1alpha1.AgentsUnreachable)
		f.eventually(2*time.Minute, f.isWatchedBy(nodes[2:]...), f.isOwnedBy(nodes[2:]...))
		f.expectCleanup()
		f.advance(2 * time.Minute)
		f.consistently(3*time.Minute, degraded, f.isOwnedBy(nodes[2:]...))

		f.network.Heal()
		f.eventually(5*time.Minute, f.isReady, f.listsAgents(), f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
	})
}

// TestMinorityWaitsBeforeDroppingRows cuts off the reporter. The other agents cannot write the SweepReport, so they
// neither repair their rows nor take over the heartbeat.
func TestMinorityWaitsBeforeDroppingRows(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(5)
		rows := slices.Clone(f.report.Status.Targets[0].Owners)
		reporter := f.report.Status.Reporter
		f.injectOn("patch sweepreports", fault{err: errForbidden}, without(nodes, reporter)...)
		f.network.Partition(reporter)
		f.eventually(3*time.Minute, f.hasState(v1alpha1.AgentsUnreachable))

		// The reporter dropped rows until it noticed the partition. It must leave them alone if they are written again.
		f.report.Status.Targets[0].Owners = slices.DeleteFunc(rows, func(row v1alpha1.OwnerStatus) bool { return row.Name == reporter })
		f.report.ResourceVersion = f.nextRevision()
		f.consistently(v1alpha1.HeartbeatInterval*3/2, f.hasOwners(f.owners()))
		f.eventually(2*time.Minute, f.hasOwners(nil))
	})
}

// TestUnreadyAndTerminatingEndpointsAreNotExpected verifies that an agent does not expect unready or terminating pods
// to be reachable. The test has four such pods and one agent. If the agent counted those pods, it would see only one of
// five expected members. It would then conclude that it is in a minority, and not sweep.
func TestUnreadyAndTerminatingEndpointsAreNotExpected(t *testing.T) {
	runScenario(t, func(f *fixture) {
		for i := range 2 {
			f.addEndpoint(fmt.Sprint("unready-", i)).Conditions.Serving = new(false)
			f.addEndpoint(fmt.Sprint("terminating-", i)).Conditions.Terminating = new(true)
		}
		f.start(time.Hour, rankedNodes(1)...)
		f.advance(10 * time.Second)
		f.expectCleanup()
		f.eventually(90*time.Second, f.isReady) // the unready pods might be starting
		f.consistently(3*time.Minute, f.isReady)
	})
}

// TestTargetWithoutOwnerIsDegraded verifies that the SweepReport is Degraded while no agent can run node recovery, and
// that the widgets are cleaned up regardless.
func TestTargetWithoutOwnerIsDegraded(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "nodeRecovery: {confirm: Label, taint: {after: 10m}}" // no agent is a pruner
		f.start(0, rankedNodes(3)...)
		degraded := f.hasState(v1alpha1.NotSwept)
		f.eventually(3*time.Minute, degraded)
		f.expectCleanup()
		f.consistently(2*time.Minute, degraded)
	})
}

// TestAllAgentsForbiddenToReadNodes denies all agents one of the permissions to get, list and watch Nodes. The agents
// must not sweep, and the SweepReport must show why.
func TestAllAgentsForbiddenToReadNodes(t *testing.T) {
	for _, action := range []string{"get nodes", "list nodes", "watch nodes"} {
		t.Run(action, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.injectOn(action, fault{err: errForbidden})
				f.start(0, rankedNodes(3)...)
				f.advance(4 * time.Minute)
				clear(f.requests)
				f.consistently(5*time.Minute, f.hasState(v1alpha1.NoEligibleAgents), f.hasRequests("list widgets", 0))

				// Once the permission is granted, the agents recover without a restart.
				f.inject = nil
				f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(rankedNodes(3)...))
				f.expectCleanup()
			})
		})
	}
}

// TestCrashLoopingAgentOwnsNothing verifies that a crash-looping agent takes no widgets from the other agents, even
// with the highest rank. Each of its runs is shorter than the grace period, so the agent would never remove anything.
func TestCrashLoopingAgentOwnsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := rankedNodes(6) // with fewer than five old agents, the young one would watch Nodes as a standby
		crashing, stable := nodes[0], nodes[1:]
		f.start(time.Hour, stable...)
		f.eventually(time.Minute, f.isReady, f.isOwnedBy(stable...))

		// An agent starts a watch when it becomes active, so the absence of new watches shows that the active set never changes.
		clear(f.requests)
		f.addStaleEntries("deleted")
		for range 4 {
			f.start(0, crashing)
			f.consistently(gracePeriod*2/3, f.isOwnedBy(stable...), f.hasRequests("watch nodes", 0))
			f.kill(crashing)
		}
		f.expect(f.hasNoEntries("deleted"))
	})
}

// TestHoldSurvivesOwnerChanges verifies that agent restarts neither shorten nor extend a hold. A hold postpones
// removals for an hour when more entries are stale than maxStale allows. A new owner must learn two facts from the
// SweepReport:
//   - when the hold started;
//   - that the stale names were once Nodes, which matters because the target is not trusted.
func TestHoldSurvivesOwnerChanges(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(2)
		// Six of the eight entries in each widget become stale, which exceeds the default maxStale of 50%.
		deleted := numbered("deleted", 6)
		f.addStaleEntries(deleted...)
		end := time.Now().Add(time.Hour)

		// Restart all agents three times within the hour, alternating between SIGKILL and SIGTERM.
		for i, d := range []time.Duration{10 * time.Minute, 20 * time.Minute, 20 * time.Minute} {
			f.consistently(d, f.hasEntries(deleted...))
			f.expect(f.hasState(v1alpha1.TooManyStale))
			if i%2 == 0 {
				f.kill(nodes...)
			} else {
				f.stopCleanly(nodes...)
			}
			f.start(0, nodes...)
		}

		// The entries remain until the original hour is over, and are then removed promptly.
		f.consistently(time.Until(end), f.hasEntries(deleted...))
		f.eventually(15*time.Second, f.hasNoEntries(deleted...), f.hasEntries(nodes...), f.isReady)
	})
}

// TestCleanupResumesAfterOutage verifies that an API server outage restarts the grace period of a stale entry, and that
// the entry is removed afterward.
func TestCleanupResumesAfterOutage(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.addStaleEntries("deleted")
		f.advance(gracePeriod / 2)

		// The watches cannot resume after the outage, because their revision has been compacted. One agent loses
		// gossip too.
		f.setDown(true)
		f.network.Partition(nodes[0])
		f.advance(5 * time.Minute)
		f.compact()
		f.network.Heal()
		f.setDown(false)

		f.consistently(gracePeriod, f.hasEntries("deleted"))
		f.eventually(5*time.Minute, f.hasNoEntries("deleted"), f.hasEntries(nodes...), f.isReady, f.listsAgents(),
			f.isOwnedBy(nodes...))
	})
}

// TestSuccessorOfRestartedOwnerFinishes verifies that a restarted owner does not take its resources back just before its
// successor's grace period ends. That period begins late, as it does when the successor is slow to notice.
func TestSuccessorOfRestartedOwnerFinishes(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(2) // among more agents, gossip can miss the successor for 30 seconds
		owner := f.report.Status.Targets[0].Owners[0].Name
		f.kill(owner)
		f.start(0, owner)
		f.advance(gracePeriod / 4)

		f.addStaleEntries("deleted")
		f.consistently(gracePeriod-5*time.Second, f.hasEntries("deleted"))
		f.eventually(gracePeriod/4, f.hasNoEntries("deleted"))
	})
}
