package gossip

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"
)

// Subscription delivers membership and metadata changes. Signals are coalesced, but names are not lost: a member that
// fails and rejoins between two calls to Drain is in both Joined and Departed. A slow subscriber never blocks gossip.
type Subscription struct {
	// C is signaled after a change. It has a buffer of one.
	C <-chan struct{}

	signals chan struct{} // the sending side of C
	cache   *memberCache
	pending pendingChanges // guarded by cache.mu
}

// pendingChanges accumulates member names until the next Drain.
type pendingChanges struct{ joined, departed sets.Set[string] }

func newPendingChanges() pendingChanges {
	return pendingChanges{joined: sets.New[string](), departed: sets.New[string]()}
}

// Changes holds the sorted names of the members that changed between two calls to Drain. Use Cluster.Members for the
// current state.
type Changes struct {
	Joined   []string // joined at least once
	Departed []string // left or failed at least once
}

// subscribe registers a new subscription. Its first Drain reports all current members as joined, so that the subscriber
// needs no separate initial list.
func (mc *memberCache) subscribe() *Subscription {
	signals := make(chan struct{}, 1)
	s := &Subscription{C: signals, signals: signals, cache: mc, pending: newPendingChanges()}

	mc.mu.Lock()
	defer mc.mu.Unlock()
	mc.subscribers[s] = struct{}{}
	for _, m := range mc.alive {
		s.pending.joined.Insert(m.Name)
		s.signal()
	}
	return s
}

func (s *Subscription) signal() { trySignal(s.signals) }

// Drain returns and clears the pending changes.
func (s *Subscription) Drain() Changes {
	s.cache.mu.Lock()
	pending := s.pending
	s.pending = newPendingChanges()
	s.cache.mu.Unlock()
	return Changes{
		Joined:   slices.Sorted(maps.Keys(pending.joined)),
		Departed: slices.Sorted(maps.Keys(pending.departed)),
	}
}

// Close unsubscribes. It does not close C.
func (s *Subscription) Close() {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	delete(s.cache.subscribers, s)
}
