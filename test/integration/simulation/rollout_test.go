package simulation

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// reportsDeletions holds if the SweepReport lists exactly the given deleted Nodes, newest first.
func (f *fixture) reportsDeletions(want ...string) condition {
	return func() error {
		var got []string
		for _, node := range f.report.Status.DeletedNodes {
			got = append(got, node.Name)
		}
		return compare("status.deletedNodes", got, want)
	}
}

// TestRollingUpdateLosesNoDeletion deletes two Nodes per second throughout a rolling update, which ends before any new agent
// is old enough. The target is not trusted, so an entry is removed only if some agent has seen its Node.
func TestRollingUpdateLosesNoDeletion(t *testing.T) {
	for name, test := range map[string]struct {
		agents      int
		servesAfter time.Duration
		lowestFirst bool
	}{
		"two agents":                  {agents: 2, servesAfter: readinessPeriod},
		"two that are ready at once":  {agents: 2, servesAfter: 100 * time.Millisecond},
		"six, highest rank first":     {agents: 6, servesAfter: 5 * time.Second},
		"six, lowest rank first":      {agents: 6, servesAfter: 5 * time.Second, lowestFirst: true},
		"a dozen, highest rank first": {agents: 12, servesAfter: time.Second},
		"a dozen, lowest rank first":  {agents: 12, servesAfter: time.Second, lowestFirst: true},
	} {
		t.Run(name, func(t *testing.T) {
			if test.agents > 2 {
				skipUnderRace(t)
			}
			runScenario(t, func(f *fixture) {
				f.extraConfig = "maxStale: 100%"
				deleted := numbered("deleted", 2*int(gracePeriod*3/2/time.Second))
				f.addNodes(deleted...)
				f.addEntries("never-a-node")
				nodes := f.startCluster(test.agents)
				if test.lowestFirst {
					slices.Reverse(nodes)
				}

				f.always(f.isReady)
				for i, node := range deleted {
					f.after(time.Duration(i)*time.Second/2, func() { f.deleteNode(node) })
				}
				for _, node := range nodes {
					framework.Equal(f.T, f.stop(node), nil)
					f.advance(2 * time.Second)
					f.startPod(node, test.servesAfter)
					f.advance(test.servesAfter)
				}

				f.eventually(6*gracePeriod, f.hasNoEntries(deleted...), f.isWatchedBy(rankedNodes(test.agents)[:min(test.agents, 5)]...))
				f.consistently(gracePeriod, f.hasEntries("never-a-node"), f.hasEntries(nodes...))
			})
		})
	}
}

// TestRollingUpdateByThirds restarts a third of the agents at a time, as the chart's DaemonSet does, starting with the active ones.
// UNSTALE_AGENTS overrides their number.
func TestRollingUpdateByThirds(t *testing.T) {
	skipUnderRace(t)
	agents, _ := strconv.Atoi(cmp.Or(os.Getenv("UNSTALE_AGENTS"), "15"))
	for name, isMassDeletion := range map[string]bool{"cleanup": false, "hold": true} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				deleted := numbered("deleted", 3)
				if isMassDeletion {
					deleted = numbered("deleted", agents+1)
				}
				f.addSmallPools(deleted...)
				nodes := f.startCluster(agents)
				if !isMassDeletion {
					f.always(f.isReady)
				}
				for i, node := range deleted {
					f.after(20*time.Second*time.Duration(i)/time.Duration(len(deleted)), func() { f.deleteNode(node) })
				}

				for third := range slices.Chunk(nodes, (34*agents+99)/100) {
					framework.Equal(f.T, f.stop(third...), nil)
					f.advance(2 * time.Second)
					for _, node := range third {
						f.startPod(node, 5*time.Second)
					}
					f.advance(5 * time.Second)
				}

				if isMassDeletion {
					f.advance(5 * gracePeriod)
					f.expect(f.hasSomeEntry(deleted, deleted), f.hasState(v1alpha1.TooManyStale))
				} else {
					f.eventually(5*gracePeriod, f.hasNoEntries(deleted...), f.hasState(v1alpha1.OK))
				}
				f.expect(f.hasEntries(nodes...), f.listsAgents())
			})
		})
	}
}

// TestStoppingAgentPublishesDeletions stops the only agent that has seen a Node, just after that Node is deleted.
func TestStoppingAgentPublishesDeletions(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(1)
		f.addStaleEntries("deleted")
		f.advance(10 * latency)
		f.stopCleanly(nodes...)

		f.start(0, nodes...)
		f.eventually(2*gracePeriod, f.hasNoEntries("deleted"))
	})
}

// TestStandbysOwnNothing runs young agents that outrank the old ones, for less time than they need to be old enough.
func TestStandbysOwnNothing(t *testing.T) {
	for oldAgents, wantStandbys := range map[int]int{1: 5, 4: 5, 5: 0} {
		t.Run(fmt.Sprint(oldAgents, " old"), func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := rankedNodes(6 + oldAgents)
				young, old := nodes[:6], nodes[6:]
				f.start(time.Hour, old...)
				f.eventually(time.Minute, f.isReady, f.isOwnedBy(old...))

				f.always(f.isReady)
				for _, node := range young {
					f.startPod(node, time.Second)
					f.advance(time.Second)
				}
				f.eventually(10*time.Second, f.isWatchedBy(slices.Concat(old, young[:wantStandbys])...))
				f.expectCleanup()
				f.expect(f.isOwnedBy(old...), f.hasNoWritesBy(young...))
			})
		})
	}
}

// TestStandbyPublishesOnlyDeletions starts a standby with a new target, which must not appear in the SweepReport while nobody
// sweeps it. The old agent then crashes, so that only the standby sees a deletion.
func TestStandbyPublishesOnlyDeletions(t *testing.T) {
	runScenario(t, func(f *fixture) {
		old := f.startCluster(1)
		f.targetName = "other"
		f.always(func() error { return compare("new target", f.report.Status.Target("other"), nil) })
		f.start(0, "young")
		f.consistently(gracePeriod/2, f.isReady, f.isOwnedBy(old...))

		f.kill(old...)
		f.addStaleEntries("deleted")
		f.eventually(2*time.Second, f.reportsDeletions("deleted"))
		f.inject = nil
	})
}
