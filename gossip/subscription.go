package gossip

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/internal/sleep"
)

// Subscription delivers membership and metadata changes. Signals are coalesced, but names are not lost: a member that
// fails and rejoins between two calls to Drain is in both Joined and Departed. A slow subscriber never blocks gossip.
type Subscription struct {
	// C is signaled after a change. It has a buffer of one.
	C <-chan struct{}

	signals          chan struct{} // the sending side of C
	cache            *memberCache
	joined, departed sets.Set[string] // since the last Drain; guarded by cache.mu
}

// Changes holds the sorted names of the members that changed between two calls to Drain. Use Cluster.Members for the
// current state.
type Changes struct {
	Joined   []string // joined at least once
	Departed []string // left or failed at least once
}

func (mc *memberCache) subscribe() *Subscription {
	signals := make(chan struct{}, 1)
	s := &Subscription{C: signals, signals: signals, cache: mc, joined: sets.New[string](), departed: sets.New[string]()}

	mc.mu.Lock()
	defer mc.mu.Unlock()
	mc.subscribers[s] = struct{}{}
	for _, m := range mc.alive {
		s.joined.Insert(m.Name)
		sleep.Wake(s.signals)
	}
	return s
}

// Drain returns and clears the pending changes.
func (s *Subscription) Drain() Changes {
	s.cache.mu.Lock()
	joined, departed := s.joined, s.departed
	s.joined, s.departed = sets.New[string](), sets.New[string]()
	s.cache.mu.Unlock()
	return Changes{Joined: slices.Sorted(maps.Keys(joined)), Departed: slices.Sorted(maps.Keys(departed))}
}

// Close unsubscribes. It does not close C.
func (s *Subscription) Close() {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	delete(s.cache.subscribers, s)
}
