package sweep

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// simulator makes random changes to the cluster, both between sweeps and between the requests of a sweep.
type simulator struct {
	*fixture
	// toggle creates or deletes the Node or pod of a node.
	toggle func(node string, alive bool)

	mu        sync.Mutex // guards the following fields
	rng       *rand.Rand
	serial    int
	alive     map[string]bool      // by node
	lastAlive map[string]time.Time // by node
	nodeOf    map[string]string    // by item
	lastWrite map[string]time.Time // by item
}

func newSimulator(f *fixture, seed uint64) *simulator {
	return &simulator{
		fixture: f, rng: rand.New(rand.NewPCG(seed, 7)),
		alive: map[string]bool{}, lastAlive: map[string]time.Time{}, nodeOf: map[string]string{}, lastWrite: map[string]time.Time{},
	}
}

// mutate makes one change with a probability of 1/n.
func (s *simulator) mutate(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.rng.IntN(n) > 0 {
		return
	}
	s.serial++
	node := fmt.Sprint("node-", s.rng.IntN(5))
	name := node
	switch {
	case s.rng.IntN(2) == 0:
		s.alive[node], s.lastAlive[node] = !s.alive[node], s.clock.Now()
		s.toggle(node, s.alive[node])
		return
	case s.target.Objects != nil:
		name = fmt.Sprint("object-", s.rng.IntN(8)) // objects move between nodes
		s.applyObject(name, "labels: {node: "+node+"}", fmt.Sprintf("spec: {v: %d}", s.serial))
	default:
		s.patchStatus(fmt.Sprintf(`{"nodes":{%q:%d}}`, node, s.serial))
	}
	s.nodeOf[name], s.lastWrite[name] = node, s.clock.Now()
}

// run verifies that items are removed only after a grace period without a write or a live node, and that all stale items
// are removed eventually.
func (s *simulator) run() {
	s.start()
	s.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{
		Before: func(*http.Request) { s.mutate(8) },
		After:  func(*http.Request, int) { s.mutate(8) },
	}))
	for range 30 {
		s.mutate(1)
		s.mu.Lock()
		s.clock.Step(time.Duration(s.rng.IntN(90)) * time.Second)
		s.mu.Unlock()
		s.expectSafeRemovals(func() { s.sweep() })
	}
	s.proxy.SetFault(nil)
	s.clock.Step(time.Hour)
	s.expectSafeRemovals(func() { s.drain() })
	for name, node := range s.nodeOf {
		if !s.alive[node] {
			s.Errorf("%s of deleted node %s was not removed", name, node)
		}
	}
}

func (s *simulator) expectSafeRemovals(sweep func()) {
	s.mu.Lock()
	// A node that returns during the sweep may do so after the last check.
	alive, lastAlive := maps.Clone(s.alive), maps.Clone(s.lastAlive)
	s.mu.Unlock()
	sweep()
	s.mu.Lock()
	defer s.mu.Unlock()
	remaining := sets.New(s.remaining()...)
	for name, node := range s.nodeOf {
		if remaining.Has(name) {
			continue
		}
		if age := s.clock.Since(latest(lastAlive[node], s.lastWrite[name])); alive[node] || age < s.target.GracePeriod {
			s.Fatalf("%s of %s (alive: %t) was removed %s after its last change", name, node, alive[node], age)
		}
		delete(s.nodeOf, name)
	}
}

func TestRandomizedObjects(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulator(newObjectFixture(t, 1, "live-0"), seed)
			s.target.Objects.NodeName, s.opts.FullListInterval = byLabel, time.Duration(seed)*5*time.Minute
			s.toggle = func(node string, alive bool) {
				if alive {
					s.createNodes(node)
				} else {
					s.deleteNodes(node)
				}
			}
			s.run()
		})
	}
}

func TestRandomizedPods(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newSimulator(newFixture(t, 1, `{nodes: {live-0: 1}}`), seed)
			s.followPods()
			pods := map[string]string{}
			s.toggle = func(node string, alive bool) {
				switch variant := s.rng.IntN(2) == 0; {
				case alive:
					pods[node] = fmt.Sprint("pod-", s.serial)
					s.createPod(pods[node], daemonSetAffinity(node))
					if variant {
						s.bindPod(pods[node], node)
					}
				case variant:
					s.setPodPhase(pods[node], corev1.PodFailed)
				default:
					s.deletePod(pods[node])
				}
			}
			s.run()
		})
	}
}
