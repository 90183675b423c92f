package simulation

import (
	"fmt"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// TestHoldSurvivesMissedEvents deletes and replaces most Nodes during a gap in the watch of some agents. Afterward, fewer than
// half of the nodes in each widget are gone, so only the drop in the number of Nodes can hold the removals.
func TestHoldSurvivesMissedEvents(t *testing.T) {
	skipUnderRace(t)
	for name, runGap := range map[string]func(f *fixture, replaceNodes func()){
		"an agent loses and regains its rank": func(f *fixture, replaceNodes func()) {
			nodes := rankedNodes(6)
			f.addNodes(nodes...)
			f.start(time.Hour, nodes[1:]...)
			f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes[1:]...))
			f.start(time.Hour, nodes[0])
			f.eventually(2*time.Minute, f.listsAgents(), f.isWatchedBy(nodes[:5]...))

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
