package simulation

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// TestShutdownOfAllAgents stops all agents at once. The agents must clear their entries in the widgets and their keys
// in the SweepReport. The SweepReport must no longer be Ready afterward.
func TestShutdownOfAllAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(8)
		f.stopCleanly(nodes...)
		f.expect(f.hasNoEntries(nodes...))
		if f.isReady() == nil {
			f.Error("the report is Ready without agents")
		}
	})
}

func TestLastAgentReportsNoAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		for _, node := range f.startCluster(2) {
			f.stopCleanly(node)
		}
		f.expect(f.hasState(v1alpha1.NoAgents))
	})
}

// TestStoppingAgentsAreNotQuestioned verifies that the owner of the SweepReport, which asks members without a key whether they
// are running, sends no such request to the agents that stop in an ordinary way.
func TestStoppingAgentsAreNotQuestioned(t *testing.T) {
	runScenario(t, func(f *fixture) {
		questions := 0
		f.tap(func(_, _ string, frame []byte) []byte {
			message, _ := insecureCipher.Open(transport.KindStream, frame[4:])
			questions += bytes.Count(message, []byte(`"method":"running"`))
			return frame
		})
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(8)
		f.injectOn("patch widgets", fault{delay: 3 * time.Second}) // the agents remain members after their keys are cleared

		// The first agent's departure causes a sync while the others are still stopping.
		questions = 0
		f.agents[nodes[5]].cancel()
		f.advance(time.Second)
		f.stopCleanly(nodes[6:]...)
		framework.Equal(f.T, f.stop(nodes[5]), nil)
		framework.Equal(f.T, questions, 0)
	})
}

// TestShutdownWaitsForBusyOwner verifies that stopping agents wait for an owner that is slow but making progress. They
// must not ask a second agent to write. The test is a small-scale model of 1,000 agents that stop at once. Clearing the
// entries of that many agents takes 20 consecutive patches.
func TestShutdownWaitsForBusyOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(8)

		// With maxRemovals: 1, each entry needs a separate patch. The injected fault delays each patch by three
		// seconds.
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

// TestShutdownAfterOwnerCrash crashes a widget's owner after the owner has accepted a request to clear the entry of a
// stopping agent. The stopping agent must turn to another agent without waiting for the full timeout of 32s.
func TestShutdownAfterOwnerCrash(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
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

// TestShutdownInMinority stops an agent that is cut off from all other agents. The agent's key must still be cleared
// from the SweepReport.
func TestShutdownInMinority(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.network.Partition(nodes[0])
		// Wait until the isolated agent has left the active set, which closes its Node watch.
		f.eventually(time.Minute, f.isWatchedBy(nodes[1:]...))
		f.stopCleanly(nodes[0])
	})
}

// TestShutdownWhenNoPeerCanHelp stops an agent that can reach the API server, but ranks below more useless peers than it
// has time to try. It must clear its entries itself.
func TestShutdownWhenNoPeerCanHelp(t *testing.T) {
	for name, breakPeers := range map[string]func(f *fixture, stopping string){
		"it is cut off": func(f *fixture, stopping string) { f.network.Partition(stopping) },
		"their API requests hang": func(f *fixture, stopping string) {
			f.inject = func(req request) fault {
				if req.client != stopping {
					return fault{delay: time.Minute}
				}
				return fault{}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			skipUnderRace(t)
			runScenario(t, func(f *fixture) {
				f.targetConfig = "clearOnStop: true"
				nodes := f.startCluster(30)
				stopping := nodes[len(nodes)-1]
				breakPeers(f, stopping)

				start := time.Now()
				f.stopCleanly(stopping)
				if took := time.Since(start); took > agent.StopTimeout {
					f.Errorf("shutdown took %s, want at most %s", took, agent.StopTimeout)
				}
				f.expect(f.hasNoEntries(stopping), f.hasEntries(without(nodes, stopping)...))
			})
		})
	}
}

// skewClock changes some times in the requests to clear that a node's agent sends, because all agents share the fake clock.
// fields is a regular expression for their names. It applies to an agent that starts afterward.
func (f *fixture) skewClock(node, fields string, skew time.Duration) {
	timestamp := regexp.MustCompile(`("(?:` + fields + `)\\":\\")([-0-9]+T[:0-9]+)`)
	f.tap(func(from, _ string, frame []byte) []byte {
		message, err := insecureCipher.Open(transport.KindStream, frame[4:])
		if from != node || err != nil || !bytes.Contains(message, []byte(`"method":"clear"`)) {
			return frame
		}
		message = timestamp.ReplaceAllFunc(message, func(text []byte) []byte {
			const layout = "2006-01-02T15:04:05"
			match := timestamp.FindSubmatch(text)
			sent, _ := time.Parse(layout, string(match[2]))
			return sent.Add(skew).AppendFormat(bytes.Clone(match[1]), layout)
		})
		return encodeFrame(insecureCipher.Seal(transport.KindStream, message))
	})
}

// TestShutdownWithWrongClock verifies that the owners serve an agent that has one wrong clock. If both of its times are wrong,
// it must clear its entries itself.
func TestShutdownWithWrongClock(t *testing.T) {
	for fields, writesItself := range map[string]bool{"time": false, "serverTime": false, "time|serverTime": true} {
		for _, skew := range []time.Duration{time.Hour, -time.Hour} {
			t.Run(fields+" "+skew.String(), func(t *testing.T) {
				runScenario(t, func(f *fixture) {
					f.targetConfig = "clearOnStop: true"
					nodes := rankedNodes(8)
					others, stopping := nodes[:7], nodes[7]
					f.skewClock(stopping, fields, skew)
					f.startCluster(len(nodes))

					f.stopCleanly(stopping)
					f.expect(f.hasNoEntries(stopping), f.hasEntries(others...))
					framework.Equal(f.T, f.writes[stopping] > 0, writesItself)
				})
			})
		}
	}
}

// TestShutdownAsksPastFailingMembers verifies that each attempt has its own time. The first five members take over 30 seconds
// to fail.
func TestShutdownAsksPastFailingMembers(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(7)
		helper, stopping := nodes[5], nodes[6]
		f.injectOn("list widgets", fault{delay: 6200 * time.Millisecond, err: errForbidden}, nodes[:5]...)
		f.stopCleanly(stopping)
		f.expect(f.hasNoEntries(stopping), f.hasNoWritesBy(without(nodes, helper)...))
	})
}

// TestLastAgentWithAKeyHasSuccessor stops the only agent in the SweepReport while another one runs that is not listed yet, as
// in the rolling update of a small cluster.
func TestLastAgentWithAKeyHasSuccessor(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(1)
		f.join("successor", nil) // it has no endpoint, and so gets no key
		f.consistently(10*time.Second, f.listsAgents())
		f.stopCleanly(nodes...)
		f.expect(f.isReady)
	})
}

// TestShutdownAmongRecentlyStartedAgents stops a recently started agent just after the only active agent has failed.
// The stopping agent's key must still be cleared from the SweepReport, even if its own requests fail.
func TestShutdownAmongRecentlyStartedAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.start(time.Hour, "old")
		f.start(0, "new-0", "new-1")
		f.eventually(30*time.Second, f.listsAgents())
		// The election avoids recently started agents, so "old" is the only active one.
		f.kill("old")
		f.injectOn("patch sweepreports", fault{err: errForbidden}, "new-0")
		f.stopCleanly("new-0")
		f.expect(f.listsAgents("old")) // the key of the killed agent may remain
	})
}

// TestNonOwnerClearsKey stops an agent while the owner of the SweepReport is too slow to respond. The stopping agent
// must then ask the next agent in the ranking to clear its key in status.nodes.
func TestNonOwnerClearsKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		ranked := gossip.Rank(nodes, election.ReportKey, len(nodes))
		owner, stopping := ranked[0], ranked[2]
		f.injectOn("get sweepreports", fault{delay: 30 * time.Second}, owner)
		f.stopCleanly(stopping)

		// The slow owner must not write the key again after it has caught up.
		f.inject = nil
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestStoppingMemberGetsNoKey verifies that a gossip member that is shutting down is not added to the SweepReport's
// status.nodes. The test's member starts without a key there, like a stopping agent whose key has just been cleared.
func TestStoppingMemberGetsNoKey(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.usePeers(rankedNodes(2)...) // with a Service, the member would be unverified, because it has no endpoint
		f.startCluster(2)

		// Imitate a stopping agent, which is not eligible for the active set and answers requests with an error.
		stopping := f.join("stopping", errors.New("shutting down"))
		stopping.SetEligible(false)

		// status.nodes must have keys for the two running agents only. A key for "stopping" would fail listsAgents.
		f.consistently(2*time.Minute, f.listsAgents())
	})
}

// TestLateRequestClearsNothing verifies that a slow owner does not clear the entries of a stopping agent after that
// agent has exited. By then, the entries may have been written again.
func TestLateRequestClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(3)
		slow := slices.Index(nodes, widgetOwner(nodes, "widget-0"))
		stopping := nodes[(slow+2)%len(nodes)] // not the slow owner

		// Each API request of the slow owner takes 14s, just under the client's timeout. The stopping agent waits 32s
		// for an owner. It therefore gives up during the owner's third request, which reads the widget.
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

// TestClearOnStopReachesEveryOwner verifies that each owner clears a stopping agent's entry from its own widgets, even
// if it is that agent.
func TestClearOnStopReachesEveryOwner(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(3)
		stopping := widgetOwner(nodes, "widget-0")
		owners := f.owners()

		f.stopCleanly(stopping)
		f.expect(f.hasNoEntries(stopping), f.hasEntries(without(nodes, stopping)...))
		for _, node := range nodes {
			framework.Equal(f.T, f.writes[node], int(owners[node]))
		}
	})
}

// TestShutdownKeepsEntries covers the agents that must not clear their entries, although their Node is deleted just
// before they stop. A Node can be registered again while the writer of its entries keeps running.
func TestShutdownKeepsEntries(t *testing.T) {
	for name, test := range map[string]struct{ extra, target string }{
		"without clearOnStop": {},
		"not enforced":        {extra: "enforce: []", target: "clearOnStop: true"},
		"paused":              {extra: "paused: true", target: "clearOnStop: true"},
		"reportOnly":          {target: "clearOnStop: true, reportOnly: true"},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.extraConfig, f.targetConfig = test.extra, test.target
				const node = "stopping"
				f.addNodes("other")
				f.start(time.Hour, node)
				f.advance(time.Minute)
				f.expect(f.isOwnedBy(node))
				f.deleteNode(node)
				f.stopCleanly(node)
				f.expect(f.hasEntries(node), f.hasRequests("patch widgets", 0))
			})
		})
	}
}

// TestClearOnStopFollowsRequestersMode stops three agents while the owner enforces the target. Only the agent that has
// resumed from its pause may lose its entries.
func TestClearOnStopFollowsRequestersMode(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(1)
		f.start(0, "reports", "paused", "resumed") // too young to own anything
		f.writeConfig("paused", "paused: true")
		f.writeConfig("resumed", "paused: true")
		f.reconfigure("reports", "enforce: []")
		f.reconfigure("resumed", "paused: false")
		f.expect(f.isOwnedBy(nodes...), f.hasState(v1alpha1.Partial))

		f.stopCleanly("reports", "paused", "resumed")
		f.expect(f.hasEntries(nodes[0], "reports", "paused"), f.hasNoEntries("resumed"))
		f.eventually(2*time.Minute, f.hasRemoved(len(f.widgets)))
	})
}

// TestPausedOwnerClearsNothing stops an agent that the pause has not reached yet. The owner must not write
// on its behalf, so that agent clears its own entries.
func TestPausedOwnerClearsNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		owner := f.startCluster(1)[0]
		f.start(0, "enforces") // too young to own anything
		f.reconfigure(owner, "paused: true")
		f.expect(f.isOwnedBy(owner), f.listsAgents())

		f.stopCleanly("enforces")
		f.expect(f.hasNoWritesBy(owner), f.hasNoEntries("enforces"))
	})
}

// TestDuplicateAgentClearsNothing starts a second agent for a node that already has one. When the duplicate exits, it
// must not clear the node's entries, which the original agent still needs. The duplicate joins a random peer, which
// decides whether its requests are rejected or time out, so the scenario is repeated.
func TestDuplicateAgentClearsNothing(t *testing.T) {
	forEachSeed(t, 20, func(server *apiServer, _ int, _ *rand.Rand) {
		f := newFixture(server)
		defer f.close()
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(2)
		node := nodes[0]
		original := f.agents[node]
		defer original.cancel()

		// With the same IP, the duplicate cannot bind its port.
		f.start(0, node)
		if err := f.stop(node); err == nil || !strings.Contains(err.Error(), "in use") {
			f.Errorf("got %v, want a port conflict", err)
		}

		// With another IP, it detects the name conflict.
		f.start(0, node)
		f.advance(5 * time.Second)
		expectEntriesLeft(f, f.stop(node))

		f.agents[node] = original
		// The duplicate's departure makes the node look missing, until the original refutes it.
		keepsKeys := func() error {
			return compare("status.nodes", sortedKeys(f.report.Status.Nodes), slices.Sorted(slices.Values(nodes)))
		}
		f.consistently(time.Minute, f.hasEntries(nodes...), keepsKeys)
		f.expect(f.listsAgents())
	})
}

// TestReplacedAgentClearsNothingMore starts another agent for a node while its first agent is shutting down. When the
// first agent falls back to serving its own request, the entries belong to the new one.
func TestReplacedAgentClearsNothingMore(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(2)
		owner := widgetOwner(nodes, "widget-0")
		stopping := nodes[1-slices.Index(nodes, owner)]
		f.injectOn("list widgets", fault{delay: 10 * time.Second, err: errForbidden}, owner)

		f.after(2*time.Second, func() {
			delete(f.endpoints, owner) // so that the new agent joins the stopping one
			f.join(stopping, nil)
			f.addNodes(stopping)
		})
		expectEntriesLeft(f, f.stop(stopping))
		f.expect(f.hasEntries(stopping))
	})
}

func expectEntriesLeft(f *fixture, err error) {
	f.Helper()
	if _, ok := errors.AsType[*agent.EntriesLeftError](err); !ok {
		f.Errorf("got %v, want an EntriesLeftError", err)
	}
}

// TestShutdownWithoutAPIServer verifies that an agent exits in time while all API requests hang.
func TestShutdownWithoutAPIServer(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(3)
		f.inject = func(request) fault { return fault{delay: time.Minute} }

		start := time.Now()
		expectEntriesLeft(f, f.stop(nodes[0]))
		if took := time.Since(start); took > agent.StopTimeout {
			f.Errorf("shutdown took %s, want at most %s", took, agent.StopTimeout)
		}
		f.inject = nil
	})
}

// TestShutdownDuringOutage stops one or all agents while the API server fails. It then denies requests for a moment, as a server
// does that has just started.
func TestShutdownDuringOutage(t *testing.T) {
	for name, outage := range map[string]fault{
		"refused":     {err: errRefused},
		"unavailable": {err: apierrors.NewServiceUnavailable("injected")},
		"throttled":   {err: apierrors.NewTooManyRequests("injected", 1)},
		"hanging":     {delay: time.Minute},
	} {
		for _, size := range []struct{ running, stopping int }{{1, 1}, {8, 1}, {8, 8}} {
			t.Run(fmt.Sprint(name, size), func(t *testing.T) {
				runScenario(t, func(f *fixture) {
					f.targetConfig = "clearOnStop: true"
					nodes := f.startCluster(size.running)
					start := time.Now()
					f.inject = func(request) fault {
						switch elapsed := time.Since(start); {
						case elapsed < 25*time.Second:
							return outage
						case elapsed < 28*time.Second:
							return fault{err: errForbidden}
						}
						return fault{}
					}
					f.stopCleanly(nodes[:size.stopping]...)
					f.expect(f.hasNoEntries(nodes[:size.stopping]...), f.hasEntries(nodes[size.stopping:]...))
				})
			})
		}
	}
}

// TestDeniedAgentStopsAtOnce revokes the agents' permissions or their token, as an uninstallation does.
func TestDeniedAgentStopsAtOnce(t *testing.T) {
	for _, denial := range []error{errForbidden, apierrors.NewUnauthorized("injected")} {
		for outage, limit := range map[time.Duration]time.Duration{0: 5 * time.Second, 5 * time.Second: 20 * time.Second} {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "clearOnStop: true"
				nodes := f.startCluster(1)
				start := time.Now()
				f.inject = func(request) fault {
					if time.Since(start) < outage {
						return fault{err: errRefused}
					}
					return fault{err: denial}
				}
				expectEntriesLeft(f, f.stop(nodes...))
				if took := time.Since(start); took > limit {
					f.Errorf("shutdown took %s after an outage of %s, want at most %s", took, outage, limit)
				}
			})
		}
	}
}

// TestShutdownPublishesRemovals stops the only agent right after a sweep has removed entries, and lets it clear its own.
func TestShutdownPublishesRemovals(t *testing.T) {
	for _, outage := range []time.Duration{0, 10 * time.Second} {
		runScenario(t, func(f *fixture) {
			f.targetConfig = "clearOnStop: true"
			nodes := f.startCluster(1)
			f.injectOn("patch sweepreports", fault{err: errRefused})
			f.addStaleEntries("deleted")
			f.eventually(2*gracePeriod, f.hasNoEntries("deleted"))

			f.injectOn("list widgets", fault{delay: 3 * time.Second}) // its own entries go after its key
			if outage > 0 {
				f.down = true
				f.after(outage, func() { f.down = false })
			}
			f.stopCleanly(nodes...)
			f.expect(f.hasRemoved(2 * len(f.widgets)))
		})
	}
}

// TestShutdownCountsRemovalsOnce has the SweepReport's patches take effect, but answers them too late for the first step of a shutdown.
func TestShutdownCountsRemovalsOnce(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(1)
		f.injectOn("patch sweepreports", fault{err: errRefused})
		f.addStaleEntries("deleted")
		f.eventually(2*gracePeriod, f.hasNoEntries("deleted"))

		f.injectOn("patch sweepreports", fault{responseDelay: 1500 * time.Millisecond})
		f.stopCleanly(nodes...)
		f.expect(f.hasRemoved(len(f.widgets)))
	})
}

// TestShutdownBeforeStartup stops an agent that has not reached the API server yet. It must clear nothing.
func TestShutdownBeforeStartup(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		f.injectOn("get namespaces", fault{delay: time.Minute})
		f.start(0, "node")
		framework.Equal(f.T, f.stop("node"), nil)
		framework.Equal(f.T, f.requests, map[string]int{"get namespaces": 1})
	})
}

// TestShutdownRetriesReport verifies that a stopping agent's key is cleared despite transient errors.
func TestShutdownRetriesReport(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(1)
		errs := []error{
			apierrors.NewConflict(v1alpha1.SweepReports.GroupResource(), "unstale", errors.New("injected")),
			apierrors.NewTooManyRequests("injected", 1),
			apierrors.NewServiceUnavailable("injected"),
		}
		f.inject = func(req request) (next fault) {
			if req.action == "patch sweepreports" && len(errs) > 0 {
				next.err, errs = errs[0], errs[1:]
			}
			return next
		}
		f.stopCleanly(nodes...)
		framework.Equal(f.T, len(errs), 0)
	})
}

// TestReportOwnerCrashesDuringShutdown kills the owner of the SweepReport while it is removing the keys of all other
// agents. Those keys must still be removed.
func TestReportOwnerCrashesDuringShutdown(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(4)
		owner := gossip.Owner(nodes, election.ReportKey)
		f.injectOn("patch sweepreports", fault{delay: time.Minute}, owner)
		f.after(time.Second, func() { f.kill(owner) })

		f.stopCleanly(without(nodes, owner)...)
		framework.Equal(f.T, sortedKeys(f.report.Status.Nodes), []string{owner})
	})
}

func TestShutdownWithoutService(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		agents := f.startCluster(3)
		f.hasNoService = true
		f.eventually(3*time.Minute, f.hasState(v1alpha1.NoEligibleAgents))
		f.stopCleanly(agents...)
		f.expect(f.hasNoEntries(agents...))
	})
}
