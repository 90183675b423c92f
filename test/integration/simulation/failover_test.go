package simulation

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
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

// TestSlowOwner delays all requests of one owner. It must hand over if, and only if, it cannot confirm a removal.
func TestSlowOwner(t *testing.T) {
	skipUnderRace(t)
	for delay, handsOver := range map[time.Duration]bool{
		time.Second:             false,
		1900 * time.Millisecond: false,
		2100 * time.Millisecond: true, // beyond the timeout of a confirmation
		3 * time.Second:         true,
		8 * time.Second:         true,
		14 * time.Second:        true,
		20 * time.Second:        true, // beyond the timeout of any request
	} {
		t.Run(delay.String(), func(t *testing.T) {
			runWithEachRoster(t, 2, func(f *fixture) {
				nodes := f.startCluster(2)
				slow := widgetOwner(nodes, "widget-0")
				f.inject = func(req request) fault {
					if req.client == slow {
						return fault{delay: delay}
					}
					return fault{}
				}
				f.addStaleEntries("deleted")
				f.advance(3 * time.Minute)
				if f.hasNoEntries("deleted")() != nil && f.isReady() == nil {
					f.Error("the agents are Healthy, although the owner is too slow to remove anything")
				}
				f.eventually(5*time.Minute, f.hasNoEntries("deleted"), f.hasEntries(nodes...))

				owners := nodes
				if handsOver {
					owners = without(nodes, slow)
				}
				f.eventually(time.Minute, f.isReady, f.isOwnedBy(owners...))
				f.consistently(6*time.Minute, f.isReady, f.isOwnedBy(owners...))

				f.inject = nil
				f.eventually(2*time.Minute, f.isReady, f.isOwnedBy(nodes...))
			})
		})
	}
}

// TestSilentOwner denies all patches of one owner, which therefore can neither remove anything nor say so.
func TestSilentOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "sweepInterval: 10s"
		nodes := f.startCluster(2)
		silent := without(nodes, f.report.Status.Reporter)[0]
		f.inject = func(req request) fault {
			if req.client == silent && strings.HasPrefix(req.action, "patch ") {
				return fault{err: errForbidden}
			}
			return fault{}
		}
		f.addStaleEntries("deleted")
		f.eventually(5*time.Minute, f.hasState(v1alpha1.NotSwept))
		framework.Equal(f.T, f.report.Status.Targets[0].Message, "the owner on "+silent+" has stopped reporting; check its log")
		f.inject = nil
		f.eventually(time.Minute, f.isReady, f.hasNoEntries("deleted"))
	})
}

// TestBusyOwnerStaysHealthy has an owner whose pass takes five minutes, or 60 sweep intervals.
func TestBusyOwnerStaysHealthy(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "sweepInterval: 5s"
		for _, name := range numbered("extra", 114) {
			f.createWidget(name)
		}
		f.startCluster(1)
		f.injectOn("get widgets", fault{delay: 10 * time.Second})
		clear(f.requests)
		f.consistently(15*time.Minute, f.isReady)
		f.expect(f.hasAtMostRequests("patch sweepreports", 2*15)) // one heartbeat and one row per minute
	})
}

// TestSlowAPIServer delays all requests of all agents, for less and then for more than five minutes.
func TestSlowAPIServer(t *testing.T) {
	runWithEachRoster(t, 2, func(f *fixture) {
		f.targetConfig = "gracePeriod: 6m"
		nodes := f.startCluster(2)
		slow := func(request) fault { return fault{delay: 3 * time.Second} }
		f.addStaleEntries("first")
		f.inject = slow
		f.advance(4*time.Minute + 20*time.Second) // the last quick answer can be 30 seconds older
		f.inject = nil
		f.eventually(2*time.Minute, f.hasNoEntries("first"))

		f.addStaleEntries("second")
		f.inject = slow
		f.advance(5*time.Minute + 30*time.Second)
		f.inject = nil
		f.consistently(6*time.Minute, f.hasEntries("second"))
		f.eventually(3*time.Minute, f.hasNoEntries("second"), f.hasEntries(nodes...), f.isReady)
	})
}

// TestSlowAgentsSeeMassDeletion replaces most Nodes while all agents are too slow to be elected. Only a watch shows that drop.
func TestSlowAgentsSeeMassDeletion(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		deleted := numbered("deleted", 12)
		f.addNodes(deleted...)
		nodes := f.startCluster(7)
		f.inject = func(request) fault { return fault{delay: 3 * time.Second} }
		f.eventually(12*time.Minute, f.hasState(v1alpha1.NoEligibleAgents))
		for _, node := range deleted {
			f.deleteNode(node)
		}
		f.advance(time.Minute)
		f.addNodes(numbered("replacement", 12)...)
		f.eventually(time.Minute, f.isWatchedBy(nodes[:5]...))

		f.inject = nil
		f.consistently(10*time.Minute, f.hasEntries(deleted...))
		f.expect(f.hasState(v1alpha1.TooManyStale))
	})
}

// TestRandomDelaysRestartNoGracePeriod has a grace period as long as that of kured's lock. Half of all answers are too slow to
// confirm a removal.
func TestRandomDelaysRestartNoGracePeriod(t *testing.T) {
	skipUnderRace(t)
	runWithEachRoster(t, 2, func(f *fixture) {
		f.targetConfig = "gracePeriod: 1h"
		nodes := f.startCluster(2)
		rng := rand.New(rand.NewPCG(0, 0))
		f.inject = func(request) fault { return fault{delay: randomDuration(rng, 4*time.Second)} }
		f.addStaleEntries("deleted")
		f.consistently(time.Hour, f.hasEntries("deleted"), f.isOwnedBy(nodes...))
		f.eventually(time.Hour, f.hasNoEntries("deleted"), f.hasEntries(nodes...)) // too soon for a second grace period
	})
}

// TestRareQuickAnswersKeepAnOwner makes every 20th answer quick. At the regular interval, an agent would ask only ten times
// in five minutes.
func TestRareQuickAnswersKeepAnOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "gracePeriod: 15m"
		f.usePeers(rankedNodes(1)...) // with the Service, an agent that is alone checks more often
		f.startCluster(1)
		f.addStaleEntries("deleted")
		f.inject = func(req request) fault {
			if req.action == "get nodes" && f.requests[req.action]%20 != 0 {
				return fault{delay: 3 * time.Second}
			}
			return fault{}
		}
		f.advance(14 * time.Minute)
		f.inject = nil
		f.eventually(2*time.Minute, f.hasNoEntries("deleted"))
	})
}
