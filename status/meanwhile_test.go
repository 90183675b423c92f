package status

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/test/apiserver"
)

// A bustle is what others do in a cluster, also between any two requests of a sweep. It knows what has lived since the
// sweep began: that must not go.
type bustle struct {
	*scene
	random *rand.Rand
	names  []string // of nodes
	act    func()   // does one thing

	mu      sync.Mutex
	lives   map[string]bool // by node, whether what objects and keys live with is there; guarded by mu
	always  map[string]bool // likewise, since the sweep began; guarded by mu
	written map[string]bool // what was written since then; guarded by mu
}

func newBustle(s *scene, seed uint64) *bustle {
	b := &bustle{scene: s, random: rand.New(rand.NewPCG(seed, 7)), lives: map[string]bool{}}
	for range 5 {
		b.names = append(b.names, apiserver.Unique("bustle"))
	}
	return b
}

func (b *bustle) any() string { return b.names[b.random.IntN(len(b.names))] }

// comes and goes say what happened to a node, or to its last pod.
func (b *bustle) comes(node string) { b.lives[node] = true }

func (b *bustle) goes(node string) { delete(b.lives, node); delete(b.always, node) }

// sweep sweeps while others go on, and returns what must still be there: what was written meanwhile, and what belongs
// to whom lived all the time.
func (b *bustle) sweep(departed ...string) (written, always map[string]bool) {
	b.Helper()
	b.mu.Lock()
	b.always, b.written = maps.Clone(b.lives), map[string]bool{}
	b.mu.Unlock()
	b.proxy.SetFault(func(*http.Request) *apiserver.Fault {
		b.mu.Lock()
		defer b.mu.Unlock()
		before, after := b.random.IntN(8) == 0, b.random.IntN(8) == 0
		return &apiserver.Fault{Before: func(*http.Request) { b.perhaps(before) },
			After: func(*http.Request, int) { b.perhaps(after) }}
	})
	b.sweeper.Sweep(b.Context(), departed...)
	b.proxy.SetFault(nil)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.written, b.always
}

func (b *bustle) perhaps(really bool) {
	if really {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.act()
	}
}

// play lets things happen, between sweeps and within them; check sees what each sweep has left.
func (b *bustle) play(steps int, check func(written, always map[string]bool)) {
	b.Helper()
	for range steps {
		if b.random.IntN(3) > 0 {
			b.perhaps(true)
			continue
		}
		b.tick(time.Duration(b.random.IntN(90)) * time.Second)
		check(b.sweep(b.any()))
	}
}

// Random histories: whatever happens between two requests, an object stays whose Node exists all the time, or that was
// written since the sweep began; and in the end those of gone nodes are gone.
func TestObjectsInABustle(t *testing.T) {
	for seed := range uint64(2) {
		s := newObjectScene(t, 1, NodeNameSource{Label: "example.com/node"}, "anchor , labels: {example.com/node: KEEP0}}")
		s.sweeper.WholeInterval = 10 * time.Minute
		b := newBustle(s, seed)
		nodeOf, made := map[string]string{}, 0
		b.act = func() {
			node := b.any()
			switch b.random.IntN(5) {
			case 0, 1:
				if b.lives[node] {
					s.server.DeleteNode(t, node)
					b.goes(node)
				} else {
					s.server.CreateNodes(t, node)
					b.comes(node)
				}
			case 2:
				s.nodes.Seen(node) // its agent leaves, whether its Node exists or not
			default:
				name := fmt.Sprint("o", b.random.IntN(8)) // also one that moves from node to node
				s.server.Apply(t, s.target.Namespace,
					fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s, labels: {example.com/node: "+
						"%s}}\nspec: {n: %d}\n",
						s.target.Resource.Group, name, node, made))
				nodeOf[name], made = node, made+1
				if b.written != nil {
					b.written[name] = true
				}
			}
		}
		removed := 0
		check := func(written, always map[string]bool) {
			t.Helper()
			left := strings.Fields(s.objects())
			for name, node := range nodeOf {
				if slices.Contains(left, name) {
					continue
				}
				if written[name] || always[node] {
					t.Fatalf("seed %d: %s of %s is gone; written meanwhile: %t, its Node existed all the time: %t",
						seed, name, node, written[name], always[node])
				}
				delete(nodeOf, name)
				removed++
			}
		}
		b.play(80, check)
		b.act = func() {}
		s.tick(time.Hour)
		for node := range maps.Clone(b.lives) {
			s.server.DeleteNode(t, node)
			b.goes(node)
		}
		s.tick(time.Second)
		s.settle()
		check(nil, nil)
		for name, node := range nodeOf {
			if !b.lives[node] {
				t.Errorf("seed %d: %s of %s is left", seed, name, node)
			}
		}
		if removed == 0 {
			t.Errorf("seed %d: nothing was removed, so this shows little", seed)
		}
	}
}

// The same of keys that live with pods: which wait for their node, are bound, finish, are deleted, and are made again.
func TestPodsInABustle(t *testing.T) {
	for seed := range uint64(2) {
		p := newPodScene(t, `{nodes: {KEEP0: 1}}`)
		p.pod("anchor", p.existing[0], "Running")
		b := newBustle(p.scene, seed)
		type pod struct {
			name  string
			bound bool
		}
		pods, keys, made := map[string]pod{}, map[string]bool{}, 0
		b.act = func() {
			node := b.any()
			now, is := pods[node]
			made++
			switch what := b.random.IntN(6); {
			case what < 2:
				p.merge(fmt.Sprintf(`{"status": {"nodes": {%q: %d}}}`, node, made))
				keys[node] = true
				if b.written != nil {
					b.written[node] = true
				}
			case !is:
				now = pod{fmt.Sprint("pod-", made), what == 2}
				if now.bound {
					p.pod(now.name, node, "Running")
				} else {
					p.unbound(now.name, node)
				}
				pods[node] = now
				b.comes(node)
			case !now.bound:
				p.bind(now.name, node)
				pods[node] = pod{now.name, true}
			case what == 5:
				p.server.PatchStatus(t, apiserver.Pods, p.target.Namespace, now.name, `{"status": {"phase": "Failed"}}`)
				delete(pods, node)
				b.goes(node)
			default:
				p.server.Delete(t, apiserver.Pods, p.target.Namespace, now.name)
				delete(pods, node)
				b.goes(node)
			}
		}
		removed := 0
		check := func(written, always map[string]bool) {
			t.Helper()
			left := p.left()
			for node := range keys {
				if strings.Contains(left, fmt.Sprintf("%q", node)) {
					continue
				}
				if written[node] || always[node] {
					t.Fatalf(
						"seed %d: the key of %s is gone; written meanwhile: %t, its pod was there all the time: %t",
						seed, node, written[node], always[node])
				}
				delete(keys, node)
				removed++
			}
		}
		b.play(80, check)
		b.act = func() {}
		for node, pod := range pods {
			p.server.Delete(t, apiserver.Pods, p.target.Namespace, pod.name)
			b.goes(node)
		}
		p.tick(time.Second)
		p.settle()
		check(nil, nil)
		for node := range keys {
			if !b.lives[node] {
				t.Errorf("seed %d: the key of %s is left", seed, node)
			}
		}
		if removed == 0 {
			t.Errorf("seed %d: nothing was removed, so this shows little", seed)
		}
	}
}
