package simulation

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/memnet"
)

// readinessPeriod is the period of the chart's readiness probe.
const readinessPeriod = 10 * time.Second

// always fails the test if the condition does not hold for some version of the SweepReport, until f.inject is replaced.
// Each write of the report follows a read, so no version escapes.
func (f *fixture) always(check condition) {
	f.inject = func(request) fault {
		if err := check(); err != nil && !f.Failed() {
			f.Errorf("at %s: %v", time.Now().Format(time.TimeOnly), err)
			f.logTrace()
		}
		return fault{}
	}
}

func (f *fixture) isNotHealthy() error {
	state, _ := f.report.Status.State(time.Now())
	return compare("healthy", state.Health() == v1alpha1.Healthy, false)
}

// startPod starts an agent whose endpoint begins to serve after the given time.
// The pod gets a new IP, unless hostIPs has that of an earlier pod on the node.
func (f *fixture) startPod(node string, servesAfter time.Duration, hostIPs ...string) {
	endpoint := f.addEndpoint(node)
	if len(hostIPs) > 0 {
		endpoint.Addresses = hostIPs
	}
	endpoint.Conditions.Serving = new(false)
	f.after(servesAfter, func() { endpoint.Conditions.Serving = new(true) })
	f.start(0, node)
}

// TestBlockedGossipPortIsNeverHealthy installs agents that cannot reach each other, one after another.
func TestBlockedGossipPortIsNeverHealthy(t *testing.T) {
	for name, test := range map[string]struct {
		agents                int
		peers                 int // 0 for the Service
		interval, servesAfter time.Duration
	}{
		"two at once":          {agents: 2, servesAfter: readinessPeriod},
		"two, one late":        {agents: 2, interval: 25 * time.Second, servesAfter: readinessPeriod},
		"two that serve late":  {agents: 2, interval: time.Second, servesAfter: time.Minute},
		"three":                {agents: 3, interval: 15 * time.Second, servesAfter: readinessPeriod},
		"many":                 {agents: 12, interval: 2 * time.Second, servesAfter: readinessPeriod},
		"two peers":            {agents: 2, peers: 2, interval: 15 * time.Second},
		"three peers":          {agents: 3, peers: 3, interval: 15 * time.Second},
		"many with some peers": {agents: 12, peers: 3, interval: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := rankedNodes(test.agents)
				slices.Reverse(nodes) // the first agent to report is not the one that a minority would choose
				if test.peers > 0 {
					f.usePeers(nodes[:test.peers]...)
				}
				f.always(f.isNotHealthy)
				for _, node := range nodes {
					f.network = &memnet.Network{}
					f.startPod(node, test.servesAfter)
					f.advance(test.interval)
				}
				f.eventually(test.servesAfter+30*time.Second, f.hasState(v1alpha1.AgentsUnreachable))
				f.advance(3 * time.Minute)
				f.expect(f.hasState(v1alpha1.AgentsUnreachable))
			})
		})
	}
}

// TestBlockedAgentIsNeverHealthy installs four agents, of which one cannot reach the others.
func TestBlockedAgentIsNeverHealthy(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := rankedNodes(4)
		f.always(f.isNotHealthy)
		f.network.Partition(nodes[3])
		f.start(0, nodes...)
		f.eventually(3*time.Minute, f.hasState(v1alpha1.AgentsUnreachable))

		f.inject = nil
		f.network.Heal()
		f.eventually(3*time.Minute, f.isReady)
	})
}

// TestBlockedAgentsJoinHealthyAgent adds nodes with a blocked port to a cluster that has had only one agent.
func TestBlockedAgentsJoinHealthyAgent(t *testing.T) {
	for _, count := range []int{1, 3} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			scenario := func(f *fixture) {
				nodes := rankedNodes(count + 1)
				f.start(time.Hour, nodes[count])
				f.eventually(time.Minute, f.isReady)
				for _, node := range nodes[:count] {
					f.network = &memnet.Network{}
					f.startPod(node, readinessPeriod)
				}
				f.eventually(30*time.Second, f.hasState(v1alpha1.AgentsUnreachable))
				f.consistently(3*time.Minute, f.isNotHealthy)
			}
			// The jitter of the agents' checks decides how the first agent notices the others. Each way must work.
			for range 12 {
				runScenario(t, scenario)
			}
		})
	}
}

// TestReadyDoesNotFlap runs up to an hour of node churn and rolling updates, in rounds of ten minutes.
func TestReadyDoesNotFlap(t *testing.T) {
	skipUnderRace(t)
	for name, test := range map[string]struct{ agents, peers, rounds int }{
		"Service":      {agents: 6, rounds: 6},
		"two agents":   {agents: 2, rounds: 3},
		"static peers": {agents: 4, peers: 3, rounds: 2},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				peers := rankedNodes(test.agents)[:test.peers]
				if test.peers > 0 {
					f.usePeers(peers...)
				}
				f.addNodes(numbered("without-agent", 10)...) // so that the deletions stay below maxStale
				f.startCluster(test.agents)
				f.always(f.isReady)

				// The removals hit the agents that matter most: the report's owner, if it is not a peer.
				victim := func() string {
					others := slices.DeleteFunc(sortedKeys(f.agents), func(node string) bool { return slices.Contains(peers, node) })
					if slices.Contains(others, f.report.Status.Reporter) {
						return f.report.Status.Reporter
					}
					return gossip.Owner(others, election.ReportKey)
				}
				var removed []string
				for round := range test.rounds {
					end := time.Now().Add(10 * time.Minute)
					f.startPod(fmt.Sprint("new-", round), readinessPeriod)
					f.advance(time.Duration(round) * 25 * time.Second)

					node := victim()
					removed = append(removed, node)
					if round%2 == 0 {
						f.deleteNode(node)
						framework.Equal(f.T, f.stop(node), nil)
					} else {
						// Kubernetes needs 50s to notice a dead node, and longer to delete it and its pod.
						f.kill(node)
						f.after(50*time.Second, func() { f.endpoints[node].Conditions.Serving = new(false) })
						f.after(2*time.Minute, func() { f.deleteNode(node) })
						f.after(3*time.Minute, func() { delete(f.endpoints, node) })
					}
					f.advance(30 * time.Second)

					if round%3 != 1 {
						for _, node := range sortedKeys(f.agents) {
							hostIPs := f.endpoints[node].Addresses // agents use the host's network
							framework.Equal(f.T, f.stop(node), nil)
							f.advance(5 * time.Second)
							servesAfter := time.Second + time.Duration(round)*2*time.Second
							f.startPod(node, servesAfter, hostIPs...)
							f.advance(servesAfter)
						}
					}
					f.advance(time.Until(end))
				}
				f.expect(f.isReady, f.listsAgents(), f.hasNoEntries(removed...), f.hasEntries(sortedKeys(f.nodes)...))
			})
		})
	}
}

// TestAbandonedTargetIsNotHealthy verifies that a target keeps its result only for as long as a new owner may need.
func TestAbandonedTargetIsNotHealthy(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "sweepInterval: 1m"
		nodes := f.startCluster(3)
		owner := widgetOwner(nodes, "widget-0")

		// The owner now sweeps another target instead, but stays active.
		f.targetName = "other"
		f.reconfigure(owner, f.extraConfig)
		f.eventually(4*time.Minute, f.hasTargetState(v1alpha1.NotSwept), f.hasState(v1alpha1.NotSwept))
	})
}

// TestTypeOfNamedResourcesIsUninstalled removes and restores the CRD of a target that names its resources. Only their owners
// read them, and none of these agents owns the target as a whole.
func TestTypeOfNamedResourcesIsUninstalled(t *testing.T) {
	nodes := rankedNodes(3)
	var names []string // one for each other agent
	for _, owner := range without(nodes, widgetOwner(nodes, "")) {
		names = append(names, widgetOwnedBy(nodes, owner))
	}

	for _, names := range [][]string{names[:1], names} {
		t.Run(fmt.Sprint(len(names)), func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "namespace: default, names: " + string(mustMarshal(names))
				f.extraConfig = "sweepInterval: 1m\nenforce: []"
				for _, name := range names {
					f.createWidget(name)
				}
				f.startCluster(3)

				f.always(f.isReady)
				f.hasNoWidgetCRD = true
				f.eventually(2*time.Minute, f.hasTargetState(v1alpha1.NotInstalled))
				f.consistently(5*time.Minute, f.hasTargetState(v1alpha1.NotInstalled)) // longer than a target can be without an owner
				f.expect(f.pagesShow(v1alpha1.OK, "Not installed in this cluster: widgets."))

				f.hasNoWidgetCRD = false
				f.eventually(2*time.Minute, f.hasTargetState(v1alpha1.OK))
			})
		})
	}
}

// TestOnlyOwnersPublishRows verifies that an agent has no row in a target of which it owns neither a resource nor the whole. Its row
// would vouch for the target, or fail it, although that agent does not sweep it.
func TestOnlyOwnersPublishRows(t *testing.T) {
	nodes := rankedNodes(3)
	wholeOwner := widgetOwner(nodes, "")
	keyOwner := without(nodes, wholeOwner)[0]
	name := widgetOwnedBy(nodes, keyOwner)
	named := "namespace: default, names: [" + name + "]"

	for testName, test := range map[string]struct {
		targetConfig        string
		hasWidget, hasNoCRD bool
		want                map[string]int64 // the number of swept resources in each row
	}{
		"one resource":                 {hasWidget: true, want: map[string]int64{keyOwner: 1}},
		"no resources":                 {want: map[string]int64{wholeOwner: 0}},
		"no type":                      {hasNoCRD: true, want: map[string]int64{wholeOwner: 0}},
		"no type for a named resource": {targetConfig: named, hasNoCRD: true, want: map[string]int64{wholeOwner: 0, keyOwner: 0}},
	} {
		t.Run(testName, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig, f.extraConfig, f.hasNoWidgetCRD = test.targetConfig, "enforce: []", test.hasNoCRD
				clear(f.widgets)
				if test.hasWidget {
					f.createWidget(name)
				}
				f.startCluster(3)
				f.eventually(2*time.Minute, f.hasOwners(test.want))
				f.consistently(5*time.Minute, f.hasOwners(test.want))
			})
		})
	}
}

// TestNoResultIsInheritedFromDeadAgents verifies that new agents do not vouch for results from before an outage.
func TestNoResultIsInheritedFromDeadAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(2)
		f.kill(nodes...)
		clear(f.endpoints)
		f.advance(10 * time.Minute)

		f.injectOn("list widgets", fault{delay: 10 * time.Second})
		f.start(0, "new-0", "new-1")
		f.consistently(12*time.Second, f.isNotHealthy)
		f.eventually(30*time.Second, f.isReady)
	})
}

// TestNoResultIsInheritedFromEarlierConfiguration verifies that the agents are not healthy until they have swept with a new configuration.
func TestNoResultIsInheritedFromEarlierConfiguration(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(3)
		f.injectOn("list widgets", fault{delay: 12 * time.Second})
		f.reconfigureAll("maxRemovals: 7")
		f.eventually(15*time.Second, func() error {
			hasReloaded := func(node string) bool { return f.report.Status.Nodes[node].Generation == 2 }
			return compare("the agents that have not reloaded", len(slices.DeleteFunc(sortedKeys(f.agents), hasReloaded)), 0)
		})
		f.consistently(5*time.Second, f.isNotHealthy)
		f.eventually(time.Minute, f.isReady)
	})
}

// TestForbiddenClearsWithNextSuccess verifies that a 403 is reported, and only until a reconcile succeeds.
func TestForbiddenClearsWithNextSuccess(t *testing.T) {
	for want, resolve := range map[v1alpha1.State]func(*fixture){
		v1alpha1.OK:      func(f *fixture) { f.inject = nil },
		v1alpha1.Partial: func(f *fixture) { f.reconfigureAll("paused: true") },
	} {
		t.Run(string(want), func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := f.startCluster(3)
				f.injectOn("patch widgets", fault{err: errForbidden})
				f.addStaleEntries("deleted")
				f.eventually(2*gracePeriod, f.hasState(v1alpha1.Forbidden))
				f.consistently(10*time.Second, f.hasState(v1alpha1.Forbidden), f.isOwnedBy(nodes...))

				resolve(f)
				f.eventually(30*time.Second, f.hasState(want), f.isOwnedBy(nodes...))
			})
		})
	}
}

// TestSyncDuringLastShutdown stops the last agent while one of its updates of the SweepReport is under way.
func TestSyncDuringLastShutdown(t *testing.T) {
	for name, widgetErr := range map[string]error{"healthy": nil, "degraded": errForbidden} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				nodes := rankedNodes(1)
				f.injectOn("list widgets", fault{err: widgetErr})
				f.start(time.Hour, nodes...)
				f.advance(time.Minute)

				var started bool
				injectBefore := f.inject
				f.inject = func(req request) fault {
					if req.action != "get sweepreports" || started {
						return injectBefore(req)
					}
					started = true
					return fault{delay: 2 * time.Second}
				}
				f.eventually(2*time.Minute, func() error { return compare("started", started, true) })
				f.stopCleanly(nodes...)
				f.advance(5 * time.Second)
				f.expect(f.hasState(v1alpha1.NoAgents))
			})
		})
	}
}
