package simulation

import (
	"fmt"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// startWithOutrankedAgent starts six agents, and returns their nodes in rank order. The last agent watches Nodes at first, and then
// loses its rank to the first.
func (f *fixture) startWithOutrankedAgent() []string {
	nodes := rankedNodes(6)
	f.addNodes(nodes...)
	f.start(time.Hour, nodes[1:]...)
	f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes[1:]...))
	f.start(time.Hour, nodes[0])
	f.eventually(2*time.Minute, f.listsAgents(), f.isWatchedBy(nodes[:5]...))
	return nodes
}

// deleteAndWait deletes Nodes, and gives the agents the time to record that.
func (f *fixture) deleteAndWait(nodes ...string) {
	for _, node := range nodes {
		f.deleteNode(node)
	}
	f.advance(15 * time.Second)
}

func (f *fixture) hasNeverHeld() error {
	return compare("a hold was announced", f.events.Has(f.report.Name+" TooManyStale"), false)
}

// TestScaleDownAfterGrowthStartsNoHold lets ten Nodes grow to 20 while an agent does not watch, and then deletes three.
func TestScaleDownAfterGrowthStartsNoHold(t *testing.T) {
	skipUnderRace(t)
	for name, tc := range map[string]struct {
		recorded, unrecorded []string
	}{
		"all deletions are recorded": {recorded: []string{"new-0", "old-0", "old-1"}},
		"the last is not recorded":   {recorded: []string{"old-0", "old-1"}, unrecorded: []string{"old-2"}},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.addNodes(numbered("old", 4)...)
				nodes := f.startWithOutrankedAgent()
				f.addNodes(numbered("new", 10)...)
				f.deleteAndWait(tc.recorded...)
				if tc.unrecorded != nil {
					f.injectOn("patch sweepreports", fault{err: errForbidden})
					f.deleteAndWait(tc.unrecorded...)
				}
				_ = f.stop(nodes[0]) // it cannot clear its key while writes to the SweepReport fail
				f.eventually(2*time.Minute, f.isWatchedBy(nodes[1:]...))
				f.inject = nil

				f.eventually(3*gracePeriod, f.hasNoEntries(tc.recorded...), f.hasNoEntries(tc.unrecorded...), f.isReady)
				f.expect(f.hasNeverHeld, f.hasEntries(sortedKeys(f.nodes)...))
			})
		})
	}
}

// TestReturningAgentKeepsPeak lets ten Nodes grow to 20 and shrink to 17 while an agent does not watch. After its return, more
// Nodes are deleted. That drop exceeds maxStale only if it is counted from 20.
func TestReturningAgentKeepsPeak(t *testing.T) {
	skipUnderRace(t)
	for name, tc := range map[string]struct {
		left     int
		report   fault // for the returning agent's reads of the SweepReport
		wantHold bool
	}{
		"half is left":           {left: 10},
		"less than half is left": {left: 9, wantHold: true},
		"the report is slow":     {left: 9, report: fault{delay: 1900 * time.Millisecond}, wantHold: true},
		// In these cases, the agent must watch all the same.
		"the report is too slow":  {left: 9, report: fault{delay: 2100 * time.Millisecond}, wantHold: true},
		"the report is forbidden": {left: 9, report: fault{err: errForbidden}, wantHold: true},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.addNodes(numbered("old", 4)...)
				nodes := f.startWithOutrankedAgent()
				f.addNodes(numbered("new", 10)...)
				f.deleteAndWait(numbered("old", 3)...)
				f.injectOn("get sweepreports", tc.report, nodes[5])
				f.stopCleanly(nodes[0])
				f.eventually(2*time.Minute, f.isWatchedBy(nodes[1:]...))
				f.inject = nil
				f.eventually(3*gracePeriod, f.hasNoEntries(numbered("old", 3)...), f.isReady)

				deleted := numbered("new", len(f.nodes)-tc.left)
				f.deleteAndWait(deleted...)
				if tc.wantHold {
					f.consistently(5*gracePeriod, f.hasEntries(deleted...), f.hasTargetState(status.TooManyStale))
				} else {
					f.eventually(2*gracePeriod, f.hasNoEntries(deleted...), f.hasNeverHeld)
				}
			})
		})
	}
}

// TestHoldSurvivesMissedEvents deletes and replaces most Nodes during a gap in the watch of some agents. Afterward, fewer than
// half of the nodes in each widget are gone, so only the drop in the number of Nodes can hold the removals.
func TestHoldSurvivesMissedEvents(t *testing.T) {
	skipUnderRace(t)
	for name, runGap := range map[string]func(f *fixture, replaceNodes func()){
		"an agent loses and regains its rank": func(f *fixture, replaceNodes func()) {
			nodes := f.startWithOutrankedAgent()

			// The entries of this node become stale only after the returning agent has reported its own view of the deletions.
			f.join("deleted-0", nil).SetEligible(false)
			f.advance(time.Minute)
			replaceNodes()
			f.stopCleanly(nodes[0])
			f.eventually(2*time.Minute, f.isWatchedBy(nodes[1:]...))
			f.advance(2 * time.Minute)
			f.network.Kill("deleted-0")
		},
		"slow agents are throttled": func(f *fixture, replaceNodes func()) {
			f.startCluster(3)
			f.inject = func(request) fault { return fault{delay: 3 * time.Second} }
			f.eventually(12*time.Minute, f.hasState(v1alpha1.NoEligibleAgents))
			f.inject = func(request) fault { return fault{err: apierrors.NewTooManyRequests("injected", 1)} }
			f.advance(2 * time.Minute)
			replaceNodes()
			f.inject = nil
		},
		"the API server is unreachable": func(f *fixture, replaceNodes func()) {
			f.startCluster(3)
			f.setDown(true)
			f.advance(3 * time.Minute)
			replaceNodes()
			f.compact()
			f.setDown(false)
		},
		"the watches stall": func(f *fixture, replaceNodes func()) {
			f.extraConfig = "sweepInterval: 2m" // so that a list finds the replacements before the watches time out
			f.startCluster(3)
			for _, w := range f.openWatches() {
				w.stalledUntil = time.Now().Add(time.Hour)
			}
			replaceNodes()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				deleted, replacements := numbered("deleted", 12), numbered("replacement", 12)
				f.addNodes(deleted...)
				var end time.Time
				runGap(f, func() {
					end = time.Now().Add(time.Hour)
					for _, node := range deleted {
						f.deleteNode(node)
					}
					f.advance(5 * time.Second)
					f.addNodes(replacements...)
				})

				f.consistently(time.Until(end)-time.Second, f.hasEntries(deleted...))
				f.expect(f.hasTargetState(status.TooManyStale))
				f.eventually(10*time.Minute, f.hasNoEntries(deleted...), f.hasEntries(replacements...), f.isReady)
			})
		})
	}
}

// TestGradualReplacementStartsNoHold replaces all workers within an hour, one at a time.
func TestGradualReplacementStartsNoHold(t *testing.T) {
	skipUnderRace(t)
	for name, isMissed := range map[string]bool{"seen by the watches": false, "found by lists": true} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				workers := numbered("worker", 12)
				f.addNodes(workers...)
				f.startCluster(3)
				for i, worker := range workers {
					f.deleteNode(worker)
					f.addNodes(fmt.Sprint("replacement-", i))
					if isMissed {
						f.dropWatches()
						f.compact()
					}
					f.eventually(3*gracePeriod, f.hasNoEntries(worker))
				}
				f.expect(f.hasEntries(sortedKeys(f.nodes)...))
			})
		})
	}
}
