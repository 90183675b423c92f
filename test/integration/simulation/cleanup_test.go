package simulation

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestAgentWithoutNodeKeepsItsEntries verifies that gossip membership protects the entries of a running agent that has
// no Node. This happens if --node is wrong, or if the Node of a running machine was deleted (kubernetes#71398).
func TestAgentWithoutNodeKeepsItsEntries(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "trusted: true"
		f.startAgent(time.Hour, "nodeless")
		f.deleteNode("nodeless")
		f.addEntries("nodeless.example.net", "stale") // an FQDN belongs to the agent with its short name
		nodes := f.startCluster(2)

		f.consistently(3*gracePeriod, f.hasEntries(append(nodes, "nodeless", "nodeless.example.net")...))
		f.expect(f.hasNoEntries("stale"), f.hasEvent("widget-0", string(verdict.AgentWithoutNode)))
		framework.Equal(f.T, len(f.logsMatching("check --node")), 1)

		f.stopCleanly("nodeless")
		f.eventually(10*gracePeriod, f.hasNoEntries("nodeless", "nodeless.example.net"), f.hasEntries(nodes...))
	})
}

// TestRestartsWriteNothing verifies that no kind of agent restart causes a write to a widget or a warning from a sweep.
func TestRestartsWriteNothing(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "trusted: true"
		nodes := f.startCluster(3)
		settled := []condition{f.isReady, f.listsAgents(), f.isWatchedBy(nodes...), f.isOwnedBy(nodes...)}

		// A rolling restart. Each of the six processes, old and new, lists Nodes once, and each node resyncs once.
		for _, node := range nodes {
			f.stopCleanly(node)
			f.start(0, node)
			f.advance(2 * gracePeriod)
		}
		f.eventually(time.Minute, append(settled, f.hasAtMostRequests("list nodes", 6+3))...)

		// All agents crash and return before any failure is detected (memberlist#311).
		f.kill(nodes...)
		f.start(0, nodes...)
		f.advance(2 * gracePeriod)
		f.eventually(time.Minute, settled...)

		// An agent crashes and returns with another IP.
		f.kill(nodes[0])
		f.addEndpoint(nodes[0])
		f.start(0, nodes[0])
		f.advance(2 * gracePeriod)
		f.eventually(5*time.Minute, settled...)

		f.expect(f.hasRequests("patch widgets", 0), f.hasNoSweepWarnings)
		f.expectCleanup()
	})
}

// TestModeChanges reloads the configuration of a running agent, which must remove entries only while their target
// is listed in enforce, and the agent is not paused.
func TestModeChanges(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "enforce: null" // the default
		node := f.startCluster(1)[0]
		f.addStaleEntries("first")
		f.consistently(3*gracePeriod, f.hasRequests("patch widgets", 0))

		f.reconfigure(node, "enforce: [widgets]")
		f.eventually(gracePeriod, f.hasNoEntries("first"))

		f.reconfigure(node, "enforce: [widgets]\npaused: true")
		f.addStaleEntries("second")
		f.consistently(3*gracePeriod, f.hasEntries("second"), f.listsAgents())

		// An invalid file leaves the agent paused.
		f.reconfigure(node, "enforce: [widgets, typo]")
		f.consistently(3*gracePeriod, f.hasEntries("second"), f.hasState(v1alpha1.ConfigurationRejected))

		f.reconfigure(node, "enforce: [widgets]")
		f.eventually(gracePeriod, f.hasNoEntries("second"), f.hasEntries(node), f.isReady, f.listsAgents())
	})
}

// TestMistypedStopPauses edits the file during a grace period, as someone would who is in a hurry to stop the removal.
func TestMistypedStopPauses(t *testing.T) {
	for _, mistake := range []string{`paused: "true"`, "enforce: [widgets, deleted-target]"} {
		t.Run(mistake, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "clearOnStop: true"
				nodes := f.startCluster(2)
				f.addStaleEntries("deleted")
				for _, node := range nodes {
					f.reconfigure(node, mistake)
				}
				f.consistently(3*gracePeriod, f.hasEntries("deleted"), f.hasState(v1alpha1.ConfigurationRejected), f.listsAgents())
				framework.Equal(f, []any{f.report.Status.Paused, f.report.Status.Mode}, []any{true, v1alpha1.Report})
				f.stopCleanly(nodes[1])
				f.expect(f.hasRequests("patch widgets", 0))

				f.reconfigure(nodes[0], "")
				f.eventually(gracePeriod, f.hasNoEntries("deleted"), f.isReady, f.listsAgents())
			})
		})
	}
}

func TestReloadWithoutChangeKeepsGracePeriod(t *testing.T) {
	runScenario(t, func(f *fixture) {
		node := f.startCluster(1)[0]
		f.addStaleEntries("deleted")
		f.advance(gracePeriod / 2)
		f.agents[node].want.ConfigHash = f.writeConfig(node, "# a comment\npaused: false").Hash().String()
		f.eventually(gracePeriod/2+3*time.Second, f.hasNoEntries("deleted"), f.listsAgents())
	})
}

// TestMaxStaleHoldIsReported verifies that nothing is removed if the share of stale entries exceeds maxStale, as when a
// controller deletes most Nodes by mistake (deckhouse#20743). The SweepReport, an Event and the log must all say so.
func TestMaxStaleHoldIsReported(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		f.addStaleEntries(numbered("deleted", 5)...)
		f.consistently(3*gracePeriod, f.hasRequests("patch widgets", 0))

		f.expect(f.hasState(v1alpha1.TooManyStale), f.hasEvent(f.report.Name, "TooManyStale"))
		framework.Equal(f.T, f.report.Status.Target("widgets").State, status.TooManyStale)
		if len(f.logsMatching(`^WARN.*TooManyStale.*5 of 6`)) == 0 {
			f.Error("no warning was logged")
		}
		if message := f.report.Status.Target("widgets").Message; !strings.Contains(message, "first pause the agents") || !strings.Contains(message, "pod network works") {
			f.Errorf("the message does not say what to do after a mistake: %s", message)
		}
	})
}

// TestUnavailableTargetDoesNotAffectOthers makes every read of one target fail, as with a broken conversion webhook. The
// agents must keep sweeping the other target, and the errors must not cause a new election.
func TestUnavailableTargetDoesNotAffectOthers(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = `- name: broken
  resource: {group: broken.example.com, version: v1, resource: widgets}
  namespace: default
  names: [broken]
  paths: [{path: status.nodes}]`
		f.inject = func(req request) fault {
			if req.name == "broken" {
				return fault{err: apierrors.NewInternalError(errors.New("conversion webhook failed"))}
			}
			return fault{}
		}
		nodes := rankedNodes(3)
		f.start(time.Hour, nodes...)
		f.eventually(time.Minute, f.hasState(v1alpha1.Unavailable), f.isWatchedBy(nodes...))

		f.consistently(3*time.Minute, f.isWatchedBy(nodes...), f.hasRequests("list nodes", len(nodes)))
		f.expectCleanup()
	})
}

// TestManyResources verifies that every widget is cleaned by its own owner, and that the SweepReport adds up the
// results. The target has over 30,000 entries, which exceeds the number of items that an agent keeps in memory.
func TestManyResources(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		const widgetCount, nodeCount = 150, 200
		f.targetConfig = "trusted: true"
		for _, name := range numbered("widget", widgetCount) {
			f.createWidget(name)
		}
		nodes, stale := numbered("node", nodeCount), numbered("deleted", 5)
		f.addNodes(nodes...)
		f.addEntries(stale...)
		agents := rankedNodes(3)
		f.onRemove = func(req request, _ string, _ fault) {
			framework.Equal(f.T, req.client, widgetOwner(agents, req.name))
		}

		f.start(time.Hour, agents...)
		f.eventually(3*gracePeriod, f.hasNoEntries(stale...), f.hasRemoved(widgetCount*len(stale)))
		f.expect(f.hasEntries(nodes...), f.hasRequests("patch widgets", widgetCount), f.isOwnedBy(agents...))
		f.eventually(time.Minute, f.isReady, func() error {
			target := f.report.Status.Target("widgets")
			return compare("entries and stale entries", []int{int(target.Total()), int(target.Stale)}, []int{widgetCount * nodeCount, 0})
		})
		framework.Equal(f.T, len(f.writes), len(agents))
	})
}

// TestLoadIsIndependentOfClusterSize verifies that only the active agents send requests while nothing changes, and that
// they send no more in a larger cluster. All agents must then be able to stop at once.
func TestLoadIsIndependentOfClusterSize(t *testing.T) {
	skipUnderRace(t)
	requestsBySize := map[int]int{}
	for _, size := range []int{6, 50} {
		runScenario(t, func(f *fixture) {
			f.extraConfig = "sweepInterval: 30s"
			nodes := f.startCluster(size)
			active := nodes[:5]
			f.advance(time.Minute)

			f.inject = func(req request) fault {
				switch {
				case req.action == "list endpointslices": // rejoins are random, and come from any agent
				case slices.Contains(active, req.client):
					requestsBySize[size]++
				default:
					f.Errorf("got request %+v from an inactive agent", req)
				}
				return fault{}
			}
			f.consistently(2*time.Minute, f.isReady, f.isWatchedBy(active...))
			f.inject = nil

			f.stopCleanly(nodes...)
		})
	}
	// The margin covers the jitter of the intervals.
	if small, large := requestsBySize[6], requestsBySize[50]; small == 0 || large > small*3/2 {
		t.Errorf("got %d requests from 50 agents and %d from 6, want about the same", large, small)
	}
}
