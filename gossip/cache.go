package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

// memberCache is a thread-safe copy of the membership. memberlist invokes callbacks under its lock, where calling back
// into it deadlocks and blocking stalls gossip. Callbacks therefore only update the cache and signal subscribers.
type memberCache struct {
	mu          sync.Mutex
	alive       []*Member                  // guarded by mu; kept sorted by name, because Members is called often
	departed    map[string]departure       // guarded by mu; disjoint from alive
	subscribers map[*Subscription]struct{} // guarded by mu
}

// departure records the last address of a member, and when it left or failed.
type departure struct {
	address netip.AddrPort
	when    time.Time
}

// Departure describes a member that left or failed in the last 24 hours and has not rejoined.
type Departure struct {
	Name    string
	Address netip.AddrPort // last known address
	At      time.Time
}

// departureTTL is how long the address of a departed member is kept, so that it can be pinged before its entries are
// removed.
const departureTTL = 24 * time.Hour

func newMemberCache() *memberCache {
	return &memberCache{
		departed:    make(map[string]departure),
		subscribers: make(map[*Subscription]struct{}),
	}
}

// searchLocked returns the index or insertion point of a live member. The caller must hold mu.
func (mc *memberCache) searchLocked(name string) (int, bool) {
	return slices.BinarySearchFunc(mc.alive, name, func(m *Member, name string) int {
		return strings.Compare(m.Name, name)
	})
}

// addMember adds or replaces a live member. m must not be modified afterward.
func (mc *memberCache) addMember(m *Member) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	if i, ok := mc.searchLocked(m.Name); ok {
		mc.alive[i] = m
	} else {
		mc.alive = slices.Insert(mc.alive, i, m)
	}
	delete(mc.departed, m.Name)
	for s := range mc.subscribers {
		s.pending.joined[m.Name] = struct{}{}
		s.signal()
	}
}

// updateMember replaces a live member, and reports whether it was found.
func (mc *memberCache) updateMember(m *Member) bool {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(m.Name)
	if !ok {
		return false
	}
	mc.alive[i] = m
	for s := range mc.subscribers {
		s.signal()
	}
	return true
}

func (mc *memberCache) removeMember(name string, now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(name)
	if !ok {
		return
	}
	mc.departed[name] = departure{mc.alive[i].Address, now}
	mc.alive = slices.Delete(mc.alive, i, i+1)
	for s := range mc.subscribers {
		s.pending.departed[name] = struct{}{}
		s.signal()
	}
}

// expireDepartures drops departures older than departureTTL.
func (mc *memberCache) expireDepartures(now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	maps.DeleteFunc(mc.departed, func(_ string, departed departure) bool { return now.Sub(departed.when) > departureTTL })
}

func (mc *memberCache) getMember(name string) (Member, bool) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(name)
	if !ok {
		return Member{}, false
	}
	return *mc.alive[i], true
}

// lastAddress returns the address of a live or departed member.
func (mc *memberCache) lastAddress(name string) (netip.AddrPort, bool) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	if i, ok := mc.searchLocked(name); ok {
		return mc.alive[i].Address, true
	}
	departed, ok := mc.departed[name]
	return departed.address, ok
}

func (mc *memberCache) listMembers() []*Member {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return slices.Clone(mc.alive)
}

func (mc *memberCache) listDepartures() []Departure {
	mc.mu.Lock()
	departed := make([]Departure, 0, len(mc.departed))
	for name, entry := range mc.departed {
		departed = append(departed, Departure{name, entry.address, entry.when})
	}
	mc.mu.Unlock()
	slices.SortFunc(departed, func(a, b Departure) int { return strings.Compare(a.Name, b.Name) })
	return departed
}

func (mc *memberCache) liveCount() int {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return len(mc.alive)
}

// knownCount returns the number of live and departed members.
func (mc *memberCache) knownCount() int {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return len(mc.alive) + len(mc.departed)
}

// liveAddresses returns the set of the live members' addresses.
func (mc *memberCache) liveAddresses() map[netip.AddrPort]bool {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	all := make(map[netip.AddrPort]bool, len(mc.alive))
	for _, m := range mc.alive {
		all[m.Address] = true
	}
	return all
}

// Subscription delivers membership and metadata changes. Signals are coalesced, but names are not lost: a member that
// fails and rejoins between two calls to Drain is in both Joined and Departed. A slow subscriber never blocks gossip.
type Subscription struct {
	// C is signaled after a change. It has a buffer of one.
	C <-chan struct{}

	c       chan struct{}
	cache   *memberCache
	pending changes // guarded by cache.mu
}

type changes struct{ joined, departed map[string]struct{} }

func newChanges() changes { return changes{make(map[string]struct{}), make(map[string]struct{})} }

// Changes holds the sorted names of the members that changed between two calls to Drain. Use Cluster.Members for the
// current state.
type Changes struct {
	Joined   []string // joined at least once
	Departed []string // left or failed at least once
}

// subscribe returns a subscription with all current members pending as joined.
func (mc *memberCache) subscribe() *Subscription {
	c := make(chan struct{}, 1)
	s := &Subscription{C: c, c: c, cache: mc, pending: newChanges()}
	mc.mu.Lock()
	defer mc.mu.Unlock()
	mc.subscribers[s] = struct{}{}
	for _, m := range mc.alive {
		s.pending.joined[m.Name] = struct{}{}
		s.signal()
	}
	return s
}

func (s *Subscription) signal() {
	select {
	case s.c <- struct{}{}:
	default: // a signal is already pending
	}
}

// Drain returns and clears the pending changes.
func (s *Subscription) Drain() Changes {
	s.cache.mu.Lock()
	pending := s.pending
	s.pending = newChanges()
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
