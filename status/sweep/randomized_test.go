package sweep

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	simulatedNodes   = 5
	simulatedObjects = 8
	simulatedSweeps  = 30
)

// simulator makes random changes to the cluster, both between sweeps and between the requests of a sweep.
type simulator struct {
	*fixture

	mu        sync.Mutex // guards the following fields
	rng       *rand.Rand
	serial    int                  // number of changes so far, used for unique values and names
	alive     map[string]bool      // whether each node is alive
	lastAlive map[string]time.Time // when each node last became alive or stopped being alive
	nodeOf    map[string]string    // the node of each existing item
	lastWrite map[string]time.Time // when each item was last written
}

// newSimulator returns a simulator whose random choices are determined by seed.
func newSimulator(f *fixture, seed uint64) *simulator {
	return &simulator{
		fixture:   f,
		rng:       rand.New(rand.NewPCG(seed, 7)), // the second seed is arbitrary
		alive:     map[string]bool{},
		lastAlive: map[string]time.Time{},
		nodeOf:    map[string]string{},
		lastWrite: map[string]time.Time{},
	}
}

// mutateWithProbability changes a random node with a probability between 0 and 1. It either toggles whether the node is
// alive, or writes an item for the node.
func (s *simulator) mutateWithProbability(probability float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rng.Float64() >= probability {
		return
	}
	s.serial++
	node := fmt.Sprint("node-", s.rng.IntN(simulatedNodes))
	if s.rng.IntN(2) == 0 {
		s.alive[node] = !s.alive[node]
		s.lastAlive[node] = s.clock.Now()
		if s.alive[node] {
			s.createNodes(node)
		} else {
			s.deleteNodes(node)
		}
	} else {
		s.writeItemLocked(node)
	}
}

// writeItemLocked creates or modifies the entry of a node. For a target of objects, it assigns a random object to the
// node instead, so objects move between nodes. The caller must hold s.mu.
func (s *simulator) writeItemLocked(node string) {
	name := node
	if s.target.Objects != nil {
		name = fmt.Sprint("object-", s.rng.IntN(simulatedObjects))
		s.applyObject(name, "labels: {node: "+node+"}", fmt.Sprintf("spec: {v: %d}", s.serial))
	} else {
		s.patchStatus(fmt.Sprintf(`{"nodes":{%q:%d}}`, node, s.serial))
	}
	s.nodeOf[name] = node
	s.lastWrite[name] = s.clock.Now()
}

// advanceClock advances the clock by a random duration of up to one and a half grace periods.
func (s *simulator) advanceClock() {
	s.mu.Lock()
	defer s.mu.Unlock()
	const maxSeconds = int(gracePeriod/time.Second) * 3 / 2
	s.clock.Step(time.Duration(s.rng.IntN(maxSeconds)) * time.Second)
}

// run sweeps repeatedly while the cluster changes at random. It verifies that:
//   - an item is removed only after a full grace period in which the item was not written and its node was not alive;
//   - all stale items are removed eventually.
func (s *simulator) run() {
	s.start()

	// Change the cluster before every sweep, and around some of the sweep's requests.
	s.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{
		Before: func(*http.Request) { s.mutateWithProbability(1.0 / 8) },
		After:  func(*http.Request, int) { s.mutateWithProbability(1.0 / 8) },
	}))
	for range simulatedSweeps {
		s.mutateWithProbability(1)
		s.advanceClock()
		s.expectSafeRemovals(func() { s.sweep() })
	}

	// Once the changes stop, only the items of live nodes may remain.
	s.proxy.SetFault(nil)
	s.clock.Step(time.Hour)
	s.expectSafeRemovals(func() { s.sweepUntilIdle() })
	for name, node := range s.nodeOf {
		if !s.alive[node] {
			s.Errorf("%s of deleted node %s was not removed", name, node)
		}
	}
}

// expectSafeRemovals calls the sweep function, and checks each removed item. During the preceding grace period, the
// item must not have been written, and its node must not have been alive. The simulator then forgets the removed items.
func (s *simulator) expectSafeRemovals(sweep func()) {
	// Use the state of the nodes before the sweep. A node that returns during the sweep may return after the sweep's
	// last liveness check, so the removal is not an error.
	s.mu.Lock()
	alive := maps.Clone(s.alive)
	lastAlive := maps.Clone(s.lastAlive)
	s.mu.Unlock()

	sweep()

	s.mu.Lock()
	defer s.mu.Unlock()
	remaining := sets.New(s.remaining()...)
	for name, node := range s.nodeOf {
		if remaining.Has(name) {
			continue
		}
		lastChange := latest(lastAlive[node], s.lastWrite[name])
		age := s.clock.Since(lastChange)
		if alive[node] || age < s.target.GracePeriod {
			s.Fatalf("%s of %s (alive: %t) was removed %s after its last change", name, node, alive[node], age)
		}
		delete(s.nodeOf, name)
	}
}

// TestRandomizedObjects runs the simulator against a target of objects, while Nodes are created and deleted.
func TestRandomizedObjects(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulator(newObjectFixture(t, liveNodes(1), "live-0"), seed)
			s.target.Objects.NodeName = byLabel
			s.run()
		})
	}
}

// TestRandomizedEntries runs the simulator against a target of entries.
func TestRandomizedEntries(t *testing.T) {
	newSimulator(newFixture(t, liveNodes(1), `{nodes: {live-0: 1}}`), 0).run()
}

// TestRandomizedLaggingWatch creates and deletes Nodes while the watch reports that arbitrarily late. No item may be
// removed while its Node exists, under any alias, and all others must be removed once the watch has caught up.
func TestRandomizedLaggingWatch(t *testing.T) {
	nodes := numbered("node-%d.example", 4)
	nodeOf := map[string]string{}
	for i, node := range nodes {
		for _, item := range []string{node, fmt.Sprint("node-", i), node + ".net", "host-" + node} {
			nodeOf[item] = node
		}
	}
	removals := 0
	for seed := range uint64(5) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inVirtualTime(t, liveNodes(1), nil, func(f *virtualCluster) {
				rng := rand.New(rand.NewPCG(seed, 0))
				f.start()
				var pending []func() // the events that the current watch has not delivered
				step := func(d time.Duration) {
					watch := f.watch
					f.clock.Step(d)
					synctest.Wait()
					if f.watch != watch {
						pending = nil
					}
				}

				for range 60 {
					node, event := nodes[rng.IntN(len(nodes))], "ADDED"
					f.hostnames[node] = "host-" + node
					if f.nodes.Has(node) {
						f.nodes.Delete(node)
						event = "DELETED"
					} else {
						f.nodes.Insert(node)
					}
					pending = append(pending, func() { f.sendEvents(event, []string{node}) })
					for len(pending) > 0 && rng.IntN(3) == 0 {
						pending[0]()
						pending = pending[1:]
					}
					for item := range nodeOf {
						f.items[item] = initialValue
					}

					step(time.Duration(1+rng.IntN(90)) * time.Second)
					result := f.sweep()
					removals += result.Report.Removed()
					for item, node := range nodeOf {
						if _, ok := f.items[item]; !ok && f.nodes.Has(node) {
							f.Fatalf("removed %s of the live Node %s", item, node)
						}
					}
				}

				step(10 * time.Second) // a rebuild of the cache may be due
				for _, deliver := range pending {
					deliver()
				}
				f.sweepUntilIdle()
				for item := range f.items {
					expectEqual(f, "the Node of "+item+" exists", f.nodes.Has(nodeOf[item]), true)
				}
			})
		})
	}
	if removals == 0 {
		t.Error("the scenarios removed nothing while the watch lagged")
	}
}
