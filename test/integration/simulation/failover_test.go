package simulation

import (
	"testing"
	"time"
)

// TestFailoverOnAPIErrors verifies that an owner gives up its widgets while all of its requests fail, and takes them
// back afterward.
func TestFailoverOnAPIErrors(t *testing.T) {
	for name, err := range map[string]error{"unauthorized": errUnauthorized, "forbidden": errForbidden, "refused": errRefused} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := f.startCluster(2)
				owner := widgetOwner(nodes, "widget-0")
				f.inject = func(req request) fault {
					if req.client == owner {
						return fault{err: err}
					}
					return fault{}
				}
				f.eventually(2*time.Minute, f.isWatchedBy(without(nodes, owner)...))
				f.expectCleanup()

				f.inject = nil
				f.eventually(2*time.Minute, f.isReady, f.isWatchedBy(nodes...), f.isOwnedBy(nodes...))
				f.expectCleanup()
			})
		})
	}
}

// TestOwnerCrashesDuringRemoval kills an owner at each stage of its patch. The next owner must remove what is left, but
// only after a full grace period of its own.
func TestOwnerCrashesDuringRemoval(t *testing.T) {
	for name, injected := range map[string]fault{
		"before the patch": {err: errLost},
		"during the patch": {delay: time.Minute},
		"after the patch":  {loseResponse: true},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := f.startCluster(3)
				owner := widgetOwner(nodes, "widget-0")
				f.addStaleEntries("deleted")
				f.inject = func(req request) fault {
					if req.client != owner || req.action != "patch widgets" || req.name != "widget-0" {
						return fault{}
					}
					if f.agents[owner] != nil {
						f.kill(owner)
					}
					return injected
				}
				f.eventually(2*gracePeriod, func() error { return compare("agents", len(f.agents), 2) })

				isApplied := injected.loseResponse
				f.consistently(gracePeriod, func() error {
					_, kept := f.widgets["widget-0"].Status.Nodes["deleted"]
					return compare("the entry is kept", kept, !isApplied)
				})
				f.eventually(time.Minute, f.hasNoEntries("deleted"), f.hasEntries(nodes...))
			})
		})
	}
}

// TestStallsRestartNoGracePeriod has a datastore that stalls several times within each grace period.
func TestStallsRestartNoGracePeriod(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "gracePeriod: 10m"
		f.usePeers(rankedNodes(2)...)
		f.startCluster(2)
		f.addStaleEntries("deleted")
		f.advance(time.Minute)
		for range 4 {
			end := time.Now().Add(30 * time.Second)
			f.inject = func(request) fault { return fault{delay: max(time.Until(end), 0)} }
			f.advance(127 * time.Second) // out of step with the checks
		}
		f.eventually(2*time.Minute, f.hasNoEntries("deleted"))
	})
}
