//go:build !race

package simulation

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/api/v1alpha1"
)

// TestRandomizedReport verifies that the SweepReport converges within minutes after any sequence of agent, network and
// API server failures.
func TestRandomizedReport(t *testing.T) {
	forEachSeed(t, 12, func(t *testing.T, seed int, rng *rand.Rand) {
		f := newFixture(t)
		defer f.close()
		f.staticPeers = seed%2 == 1
		f.extraConfig = "sweepInterval: 1m"
		nodes := numbered("node", 7)
		f.start(0, nodes[:5]...)
		f.inject = func(request) fault {
			if rand.N(20) == 0 {
				return fault{err: apierrors.NewServiceUnavailable("injected")}
			}
			return fault{loseResponse: rand.N(20) == 0}
		}
		for step := range 8 {
			f.advance(randomDuration(rng, time.Minute))
			f.disruptAgents(rng, nodes, step)
		}
		f.network.Heal()
		f.inject = nil

		// An agent that was killed or could not reach an owner leaves its key behind.
		f.eventually(5*time.Minute, f.listsAgents(nodes...))
		if seed%12 == 0 {
			f.eventually(130*time.Minute, f.listsAgents()) // a key expires after an hour, and a new owner starts that hour again
		}
		for _, node := range nodes {
			if f.agents[node] == nil {
				f.setNode(node, false)
			}
		}
		f.eventually(5*time.Minute, f.listsAgents(), f.hasEntries(true, sortedKeys(f.agents)...), func() error {
			for _, p := range f.agents {
				if !p.want.Applied {
					return f.isDegraded(v1alpha1.ReasonConfigurationRejected)()
				}
			}
			return f.isReady()
		})
	})
}

// disruptAgents injects one random event.
func (f *fixture) disruptAgents(rng *rand.Rand, nodes []string, step int) {
	running := pick(rng, sortedKeys(f.agents))
	other := pick(rng, nodes)
	terminate := func() {
		if rng.IntN(2) == 0 {
			_ = f.stop(running)
			return
		}
		f.kill(running)
		delete(f.endpoints, running)
	}
	switch n := rng.IntN(7); {
	case n == 0: // a stopped agent starts
		if i := slices.IndexFunc(nodes, func(node string) bool { return f.agents[node] == nil }); i >= 0 {
			f.start(time.Duration(rng.IntN(3)-1)*time.Hour, nodes[i]) // with clock skew
		}
	case n <= 2 && len(f.agents) > 2:
		terminate()
	case n == 3: // a crash loop
		for range 5 {
			terminate()
			f.start(0, running)
			f.advance(randomDuration(rng, 5*time.Second))
		}
	case n == 4:
		f.tracef("partitioning %s and %s", running, other)
		f.network.Partition(running, other)
	case n == 5:
		f.tracef("healing the partition")
		f.network.Heal()
	case n == 6: // a configuration change, which may be invalid
		want := &f.agents[running].want
		hash := f.writeConfig(running, pick(rng, []string{"invalid: true", fmt.Sprint("maxRemovals: ", 100+step)}))
		want.Applied = hash != ""
		if want.Applied {
			want.ConfigHash = hash
			want.Generation++
		}
		f.advance(30 * time.Second) // the agent must load this file before the next one is written
	}
}

func TestIdleAgentsWriteOnlyHeartbeats(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(7)
		f.inject = func(req request) fault {
			verb, _, _ := strings.Cut(req.action, " ")
			isWrite := !slices.Contains([]string{"get", "list", "watch"}, verb)
			isInactive := slices.Contains(nodes[5:], req.client) // the first five agents are the active set
			if isWrite && req.action != "patch sweepreports" {
				f.Errorf("got write %+v, want only patches of the SweepReport", req)
			}
			if isInactive && req.action != "list endpointslices" {
				f.Errorf("got request %+v from an inactive agent, want only lists of EndpointSlices", req)
			}
			return fault{}
		}
		clear(f.requests)
		last := f.report.Status.LastHeartbeatTime.Time
		heartbeats := 0
		// The test ends before the owners refresh lastSweepTime, which they do every 15 minutes.
		f.consistently(12*time.Minute, f.isReady, f.hasRequests("list nodes", 0), func() error {
			if current := f.report.Status.LastHeartbeatTime.Time; current.Sub(last) >= time.Minute {
				last = current
				heartbeats++
			}
			return cmp.Or(compare("heartbeat overdue", time.Since(last) > 75*time.Second, false), f.hasRequests("patch sweepreports", heartbeats)())
		})
	})
}

// TestKeysOfKilledAgents verifies that a killed agent's key leaves the SweepReport within minutes if its Node is deleted,
// and otherwise after an hour.
func TestKeysOfKilledAgents(t *testing.T) {
	runScenario(t, func(f *fixture) {
		nodes := f.startCluster(3)
		f.kill(nodes[1:]...)
		delete(f.endpoints, nodes[1])
		delete(f.endpoints, nodes[2])
		f.setNode(nodes[2], false)
		hasKeys := func() error { return compare("keys", sets.KeySet(f.report.Status.Nodes), sets.New(nodes[:2]...)) }
		f.eventually(2*time.Minute, hasKeys)
		f.consistently(58*time.Minute, hasKeys)
		f.eventually(5*time.Minute, f.listsAgents())
	})
}

// Repair does not wait for the sweep interval, and drops a former target even if its owner's clock was ahead.
func TestEditedReportIsRepaired(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "sweepInterval: 24h"
		nodes := f.startCluster(3)
		future := metav1.NewTime(time.Now().AddDate(100, 0, 0))
		f.report.ResourceVersion = f.nextRevision()
		f.report.Status = v1alpha1.SweepReportStatus{LastHeartbeatTime: future, Targets: []v1alpha1.TargetStatus{
			{Name: "former", Owners: []v1alpha1.OwnerStatus{{Name: "former", SweepSummary: v1alpha1.SweepSummary{LastSweepTime: future}}}},
		}}
		f.eventually(90*time.Second, f.isReady, f.listsAgents(), f.isOwnedBy(nodes...), func() error {
			return compare("targets", len(f.report.Status.Targets), 1)
		})
	})
}

func (f *fixture) hasRemoved(want int) condition {
	return func() error { return compare("status.removed", int(f.report.Status.Removed), want) }
}

func TestRecreatedReportKeepsTotals(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(3)
		f.expectCleanup()
		f.advance(2 * time.Minute)
		f.report = v1alpha1.SweepReport{ObjectMeta: f.newMeta("", f.report.Name)}
		f.eventually(90*time.Second, f.isReady, f.listsAgents(), f.hasRemoved(len(f.widgets)))
	})
}

// TestLostResponseCountsOnce verifies that each removal is counted once, although the response to every patch is lost.
func TestLostResponseCountsOnce(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		f.inject = func(req request) fault { return fault{loseResponse: strings.HasPrefix(req.action, "patch")} }
		f.expectCleanup()
		f.advance(2 * time.Minute)
		f.expect(f.hasRemoved(len(f.widgets)))
	})
}
