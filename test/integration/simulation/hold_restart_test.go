package simulation

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// addSmallPools creates Nodes, and gives each an entry in one widget. No widget gets enough of them to exceed maxStale itself.
func (f *fixture) addSmallPools(nodes ...string) {
	widgets := sortedKeys(f.widgets)
	for i, node := range nodes {
		f.createNode(node)
		f.widgets[widgets[i%len(widgets)]].Status.Nodes[node] = 1
	}
}

// hasSomeEntry holds if exactly the wanted nodes, out of the given ones, have an entry in any widget.
func (f *fixture) hasSomeEntry(nodes, want []string) condition {
	return func() error {
		got := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return f.hasNoEntries(node)() == nil })
		return compare("nodes with entries", got, want)
	}
}

// expectHold expects the entries of the deleted Nodes to stay until end, and to be removed soon after an hour from now.
func (f *fixture) expectHold(deleted []string, end time.Time) {
	f.Helper()
	latestEnd := time.Now().Add(time.Hour + 2*gracePeriod)
	f.advance(time.Until(end) - time.Second)
	f.expect(f.hasSomeEntry(deleted, deleted), f.hasTargetState(status.TooManyStale))
	f.eventually(time.Until(latestEnd), f.hasNoEntries(deleted...))
}

// TestAllAgentsDieInMassDeletion deletes most Nodes one by one. All agents are killed at some point of that, replacements may
// join, and new agents start later. In the runs with an odd seed, half of the Nodes are left, and nothing may be held.
func TestAllAgentsDieInMassDeletion(t *testing.T) {
	forEachSeed(t, 6, func(server *apiServer, seed int, rng *rand.Rand) {
		f := newFixture(server)
		defer f.close()
		f.targetConfig = "trusted: true"
		workers := numbered("worker", 10+rng.IntN(10))
		f.addSmallPools(workers...)
		agents := f.startCluster(2)

		isMassDeletion := seed%2 == 0
		deleted := workers[:len(f.nodes)/2]
		if isMassDeletion {
			deleted = workers[:len(deleted)+1+rng.IntN(3)]
		}
		end, fatal := time.Now().Add(time.Hour), pick(rng, deleted)
		for _, node := range deleted {
			if node == fatal {
				f.kill(agents...)
			}
			f.deleteNode(node)
			f.advance(randomDuration(rng, 3*time.Second))
		}
		for _, node := range numbered("replacement", rng.IntN(2)*len(deleted)) {
			f.createNode(node)
		}
		f.advance(randomDuration(rng, 30*time.Minute))

		f.start(0, agents...)
		if isMassDeletion {
			f.expectHold(deleted, end)
		} else {
			f.eventually(3*gracePeriod, f.hasNoEntries(deleted...), f.hasNeverHeld)
		}
		f.expect(f.hasSomeEntry(workers, workers[len(deleted):]))
	})
}

// TestCountOutlivesAgent deletes eleven of 13 Nodes while the only agent is down.
func TestCountOutlivesAgent(t *testing.T) {
	skipUnderRace(t)
	for name, tc := range map[string]struct {
		downtime  time.Duration
		firstRead fault
		wantHold  bool
	}{
		"it returns at once":        {wantHold: true},
		"it cannot read the report": {firstRead: fault{err: errForbidden}, wantHold: true},
		"it returns after an hour":  {downtime: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "trusted: true"
				agent := f.startCluster(1)[0]
				workers := numbered("worker", 12)
				f.createNode(workers[0])
				f.advance(time.Second) // so that the newest Nodes are among the deleted ones
				f.addSmallPools(workers...)
				f.advance(100 * time.Millisecond) // only the shutdown publishes these Nodes
				f.stopCleanly(agent)
				deleted := workers[1:]
				f.deleteAndWait(deleted...)
				f.advance(tc.downtime)

				f.injectOn("get sweepreports", tc.firstRead)
				f.start(time.Hour, agent)
				f.eventually(time.Minute, f.isWatchedBy(agent))
				f.inject = nil
				if tc.wantHold {
					f.consistently(3*gracePeriod, f.hasSomeEntry(deleted, deleted))
					f.expect(f.hasTargetState(status.TooManyStale))
				} else {
					f.eventually(2*gracePeriod, f.hasNoEntries(deleted...), f.hasNeverHeld)
				}
			})
		})
	}
}

// TestHeartbeatRevivesNoOldCount has an agent that may not read the Nodes send the first heartbeat after a day.
func TestHeartbeatRevivesNoOldCount(t *testing.T) {
	runScenario(t, func(f *fixture) {
		yesterday := metav1.NewTime(time.Now().AddDate(0, 0, -1))
		f.report.Status.LastHeartbeatTime, f.report.Status.NodeHistory = yesterday, v1alpha1.NodeHistory{Count: 20, NewestTime: yesterday}
		f.targetConfig = "trusted: true"
		f.addEntries("deleted")
		f.injectOn("get nodes", fault{err: errForbidden})
		f.start(time.Hour, "node-0")
		f.eventually(5*time.Minute, f.hasState(v1alpha1.NoEligibleAgents))
		f.inject = nil
		f.eventually(5*gracePeriod, f.hasNoEntries("deleted"), f.hasNeverHeld)
	})
}

// TestUpgradeDuringHold starts from the report of paused agents that kept no node history, and saw a drop from 13 Nodes to 2.
func TestUpgradeDuringHold(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		workers := numbered("worker", 12)
		f.addSmallPools(workers...)
		deleted, end := workers[1:], time.Now().Add(time.Hour)
		for i, node := range deleted {
			f.deleteNode(node)
			stored := v1alpha1.DeletedNode{Name: node, DeletionTime: metav1.Now(), NodeCount: int64(13 - i)}
			f.report.Status.DeletedNodes = append(f.report.Status.DeletedNodes, stored)
		}
		f.advance(50 * time.Minute)
		f.addNodes(numbered("replacement", 11)...)
		f.start(0, "node-0")
		f.expectHold(deleted, end)
	})
}
