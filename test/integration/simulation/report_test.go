package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
)

// TestRandomizedReport verifies that the SweepReport converges within minutes after any sequence of agent, network and
// API server failures.
func TestRandomizedReport(t *testing.T) {
	forEachSeed(t, 8, func(server *apiServer, seed int, rng *rand.Rand) {
		f := newFixture(server)
		defer f.close()
		f.extraConfig = "sweepInterval: 1m"
		nodes := numbered("node", 7)
		if seed%2 == 1 {
			f.usePeers(nodes[:3]...)
		}
		f.start(0, nodes[:5]...)

		// Disrupt the agents while one request in 20 fails, and about as many lose their response. The hook has its
		// own generator, because requests arrive in a nondeterministic order and would disturb the sequence of rng.
		faults := rand.New(rand.NewPCG(uint64(seed), 1))
		f.inject = func(request) fault {
			if faults.IntN(20) == 0 {
				return fault{err: apierrors.NewServiceUnavailable("injected")}
			}
			return fault{loseResponse: faults.IntN(20) == 0}
		}
		for step := range 8 {
			f.advance(randomDuration(rng, time.Minute))
			f.disruptAgents(rng, nodes, step)
		}

		// After the failures end, the report must describe the running agents. An agent that was killed or could not
		// reach an owner leaves its key behind, so such keys are tolerated for now.
		f.network.Heal()
		f.inject = nil
		for _, peer := range sortedKeys(f.peerIPs) {
			if f.agents[peer] == nil {
				f.start(0, peer) // static peers are expected until they return
			}
		}
		toleratedKeys := nodes
		f.eventually(5*time.Minute, f.listsAgents(toleratedKeys...))

		// A leftover key expires after an hour, and a new owner starts that hour again. Only some seeds wait that long.
		// listsAgents gets no arguments here, so it tolerates no leftover keys.
		if seed%8 == 0 && !raceEnabled {
			f.eventually(130*time.Minute, f.listsAgents())
		}

		// Deleting the Nodes that have no agent must remove their keys within minutes.
		for _, node := range nodes {
			if f.agents[node] == nil {
				f.deleteNode(node)
			}
		}
		f.eventually(5*time.Minute, f.listsAgents(), f.hasEntries(sortedKeys(f.agents)...), f.reflectsConfigurations)
	})
}

// reflectsConfigurations holds if the SweepReport is Degraded when a running agent has an invalid configuration file,
// and Ready otherwise.
func (f *fixture) reflectsConfigurations() error {
	for _, p := range f.agents {
		if !p.want.Applied {
			return f.hasState(v1alpha1.ConfigurationRejected)()
		}
	}
	return f.isReady()
}

// disruptAgents injects one random event:
//   - An agent starts, terminates, crash-loops or gets a new configuration.
//   - A partition starts or heals.
//
// The nodes argument lists all nodes, with or without an agent. The step argument makes each new configuration unique,
// so it must differ between calls.
func (f *fixture) disruptAgents(rng *rand.Rand, nodes []string, step int) {
	running := pick(rng, sortedKeys(f.agents))
	other := pick(rng, nodes)
	switch event := rng.IntN(7); event {
	case 0: // a stopped agent starts, with a clock that may be off by an hour in either direction
		i := slices.IndexFunc(nodes, func(node string) bool { return f.agents[node] == nil })
		if i >= 0 {
			skew := time.Duration(rng.IntN(3)-1) * time.Hour
			f.start(skew, nodes[i])
		}
	case 1, 2: // an agent terminates, unless only two are left
		if len(f.agents) > 2 {
			f.stopOrKill(rng, running)
		}
	case 3: // a crash loop
		for range 5 {
			f.stopOrKill(rng, running)
			f.start(0, running)
			f.advance(randomDuration(rng, 5*time.Second))
		}
	case 4:
		f.tracef("partitioning %s and %s", running, other)
		f.network.Partition(running, other)
	case 5:
		f.tracef("healing the partition")
		f.network.Heal()
	case 6: // a configuration change, which may be invalid
		extra := pick(rng, []string{"invalid: true", fmt.Sprint("maxRemovals: ", 100+step)})
		f.reconfigure(running, extra)
	}
}

// stopOrKill terminates an agent, either gracefully or not, and removes its endpoint.
func (f *fixture) stopOrKill(rng *rand.Rand, node string) {
	if rng.IntN(2) == 0 {
		_ = f.stop(node) // the injected faults can make the shutdown fail
		return
	}
	f.kill(node)
	delete(f.endpoints, node)
}

// reconfigure rewrites an agent's configuration file with extra YAML fields, and updates the agent's expected status.
// If the file is invalid, the agent must pause its previous configuration, and report Applied as false.
func (f *fixture) reconfigure(node, extra string) {
	p := f.agents[node]
	next := f.writeConfig(node, extra)
	p.want.Applied = next != nil
	if next == nil {
		next = new(*p.config)
		next.Paused = true
	}
	if !next.IsEquivalentTo(p.config) {
		p.want.Generation++
	}
	p.config, p.want.ConfigHash, p.want.Paused = next, next.Hash().String(), next.Paused
	f.advance(30 * time.Second) // the agent must load this file before the next one is written
}

// TestIdleAgentsWriteRarely verifies the requests in an idle cluster. The only writes must be one heartbeat per minute, and the
// progress of each owner after a sweep. Agents outside the active set must only list EndpointSlices.
func TestIdleAgentsWriteRarely(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(7)

		// Use the hook to inspect every request. It injects no fault.
		f.inject = func(req request) fault {
			verb, _, _ := strings.Cut(req.action, " ")
			isWrite := !slices.Contains([]string{"get", "list", "watch"}, verb) && !req.dryRun
			isInactive := slices.Contains(nodes[5:], req.client) // the first five agents are the active set
			if isWrite && req.action != "patch sweepreports" {
				f.Errorf("got write %+v, want only patches of the SweepReport", req)
			}
			if isInactive && req.action != "list endpointslices" {
				f.Errorf("got request %+v from an inactive agent, want only lists of EndpointSlices", req)
			}
			return fault{}
		}

		const resyncs = 3 // by each of the five active agents

		// Count the heartbeats, which must be 60 to 75 seconds apart.
		clear(f.requests)
		last := f.report.Status.LastHeartbeatTime.Time
		heartbeats := 0
		patchesRarely := func() error {
			current := f.report.Status.LastHeartbeatTime.Time
			if current.Sub(last) >= time.Minute {
				last = current
				heartbeats++
			}
			if age := time.Since(last); age > 75*time.Second {
				return fmt.Errorf("the heartbeat is overdue: the last one was %s ago", age)
			}
			return f.hasAtMostRequests("patch sweepreports", heartbeats+5*resyncs)()
		}
		// The test ends before the owners refresh lastSweepTime, which they do every 15 minutes.
		f.consistently(12*time.Minute, f.isReady, f.hasAtMostRequests("list nodes", 5*resyncs), patchesRarely)
	})
}

// TestKeysOfKilledAgents verifies when a killed agent's key leaves the SweepReport: within minutes if the agent's Node
// is deleted, and otherwise after an hour. Its entries in the widgets stay for as long as the Node exists.
func TestKeysOfKilledAgents(t *testing.T) {
	skipUnderRace(t)
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		survivor, nodeKept, nodeDeleted := nodes[0], nodes[1], nodes[2]

		// The other agents must not mistake the crash for a repetition of this clean shutdown.
		f.stopCleanly(nodeKept)
		f.start(0, nodeKept)
		f.eventually(time.Minute, f.listsAgents())

		f.kill(nodeKept, nodeDeleted)
		delete(f.endpoints, nodeKept)
		delete(f.endpoints, nodeDeleted)
		f.deleteNode(nodeDeleted)

		hasKeys := func() error {
			return compare("keys", sets.KeySet(f.report.Status.Nodes), sets.New(survivor, nodeKept))
		}
		isMissing := func() error {
			agents := f.report.Status.Nodes
			return compare("missing", []bool{agents[survivor].Missing, agents[nodeKept].Missing}, []bool{false, true})
		}
		f.eventually(2*time.Minute, hasKeys, isMissing)
		f.consistently(58*time.Minute, hasKeys, isMissing)
		f.eventually(5*time.Minute, f.listsAgents(), f.hasEntries(survivor, nodeKept), f.hasNoEntries(nodeDeleted))
	})
}

// TestMinorityMarksMissingAgents leaves too few agents to elect an owner of the report. The heartbeat of the survivor must not
// vouch for the others.
func TestMinorityMarksMissingAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(5)
		f.kill(nodes[1:]...)
		f.eventually(5*time.Minute, f.hasState(v1alpha1.AgentsUnreachable), func() error {
			var missing []bool
			for _, node := range nodes {
				missing = append(missing, f.report.Status.Nodes[node].Missing)
			}
			return compare("missing", missing, []bool{false, true, true, true, true})
		})
	})
}

// TestEditedReportIsRepaired verifies that the agents repair an overwritten SweepReport without waiting for the sweep
// interval. The agents must drop the target "former", which is no longer configured. That target has timestamps in the
// future, as if its owner's clock had been ahead.
func TestEditedReportIsRepaired(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "sweepInterval: 24h"
		nodes := f.startCluster(3)

		future := metav1.NewTime(time.Now().AddDate(100, 0, 0))
		f.report.ResourceVersion = f.nextRevision()
		f.report.Status = v1alpha1.SweepReportStatus{LastHeartbeatTime: future, Targets: []v1alpha1.TargetStatus{
			{Name: "former", Owners: []v1alpha1.OwnerStatus{{Name: "former", Result: v1alpha1.Result{LastSweepTime: future}}}},
		}}

		// Only the configured target, widgets, may remain.
		f.eventually(90*time.Second, f.isReady, f.listsAgents(), f.isOwnedBy(nodes...), func() error {
			return compare("targets", len(f.report.Status.Targets), 1)
		})
	})
}

// hasRemoved holds if the SweepReport counts want removed entries in total.
func (f *fixture) hasRemoved(want int) condition {
	return func() error { return compare("status.removed", int(f.report.Status.Removed), want) }
}

// TestRecreatedReportKeepsTotals verifies that the agents restore the status, including the number of removed entries,
// after the SweepReport is deleted and recreated.
func TestRecreatedReportKeepsTotals(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(3)
		f.expectCleanup()          // removes one entry from each widget
		f.advance(2 * time.Minute) // the count reaches the SweepReport
		f.report = v1alpha1.SweepReport{ObjectMeta: f.newMeta("", f.report.Name)}
		f.eventually(90*time.Second, f.isReady, f.listsAgents(), f.hasRemoved(len(f.widgets)))
	})
}

// TestLostResponseCountsOnce verifies that each removal is counted once, although the response to every patch is lost.
func TestLostResponseCountsOnce(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		f.inject = func(req request) fault { return fault{loseResponse: strings.HasPrefix(req.action, "patch")} }
		f.expectCleanup()          // removes one entry from each widget
		f.advance(2 * time.Minute) // the count reaches the SweepReport
		f.expect(f.hasRemoved(len(f.widgets)))
	})
}

// TestOnlyASoleOwnerDoubtsAPath has one resource with the target's path, so that one of two owners sees none.
func TestOnlyASoleOwnerDoubtsAPath(t *testing.T) {
	runScenario(t, func(f *fixture) {
		agents := f.startCluster(2)
		expectDoubt := func(want bool) {
			f.Helper()
			f.advance(6 * time.Minute)
			framework.Equal(f, strings.Contains(f.report.Status.Target("widgets").Message, "is the path right"), want)
		}
		for _, name := range sortedKeys(f.widgets)[1:] {
			f.widgets[name].Status.Nodes = nil
		}
		expectDoubt(false)
		framework.Equal(f, len(f.owners()), 2)

		f.stopCleanly(agents[1])
		f.widgets["widget-0"].Status.Nodes = nil
		expectDoubt(true)
	})
}
