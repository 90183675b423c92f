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
	at      time.Time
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

// searchLocked looks up the named member in mc.alive. It returns the member's index and true. If the member is missing,
// it returns the insertion index and false. The caller must hold mc.mu.
func (mc *memberCache) searchLocked(name string) (int, bool) {
	return slices.BinarySearchFunc(mc.alive, name, func(m *Member, name string) int {
		return strings.Compare(m.Name, name)
	})
}

// addMember adds or replaces a live member, and reports the join to the subscribers. The cache forgets any earlier
// departure of the member. The cache keeps the pointer m, so the caller must not modify the member afterward.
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
		s.pending.joined.Insert(m.Name)
		s.signal()
	}
}

// updateMember replaces a live member and signals the subscribers. The subscribers see neither a join nor a departure.
// If the member is not live, updateMember does nothing and returns false.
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

// removeMember records that a live member has left or failed, and reports the departure to the subscribers. The cache
// keeps the member's last address. removeMember does nothing if the member is not live.
func (mc *memberCache) removeMember(name string, now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(name)
	if !ok {
		return
	}
	mc.departed[name] = departure{address: mc.alive[i].Address, at: now}
	mc.alive = slices.Delete(mc.alive, i, i+1)
	for s := range mc.subscribers {
		s.pending.departed.Insert(name)
		s.signal()
	}
}

// expireDepartures drops departures older than departureTTL.
func (mc *memberCache) expireDepartures(now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	maps.DeleteFunc(mc.departed, func(_ string, departed departure) bool { return now.Sub(departed.at) > departureTTL })
}

// getMember returns a copy of the named member, or false if it is not live.
func (mc *memberCache) getMember(name string) (Member, bool) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(name)
	if !ok {
		return Member{}, false
	}
	return *mc.alive[i], true
}

// lastAddress returns the current address of a live member, or the last address of a departed one. It returns false if
// the name is unknown.
func (mc *memberCache) lastAddress(name string) (netip.AddrPort, bool) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	if i, ok := mc.searchLocked(name); ok {
		return mc.alive[i].Address, true
	}
	departed, ok := mc.departed[name]
	return departed.address, ok
}

// listMembers returns the live members, sorted by name. The slice is a copy, but the members are shared with the cache.
func (mc *memberCache) listMembers() []*Member {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return slices.Clone(mc.alive)
}

// listDepartures returns the members that left or failed and have not rejoined, sorted by name.
func (mc *memberCache) listDepartures() []Departure {
	mc.mu.Lock()
	departed := make([]Departure, 0, len(mc.departed))
	for name, entry := range mc.departed {
		departed = append(departed, Departure{Name: name, Address: entry.address, At: entry.at})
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
	addresses := make(map[netip.AddrPort]bool, len(mc.alive))
	for _, m := range mc.alive {
		addresses[m.Address] = true
	}
	return addresses
}
