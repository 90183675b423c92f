package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unstale/unstale/internal/sleep"
)

// memberCache is a thread-safe copy of the membership. memberlist invokes callbacks under its lock, where calling back
// into it deadlocks and blocking stalls gossip. Callbacks therefore only update the cache and signal subscribers.
type memberCache struct {
	mu          sync.Mutex
	alive       []*Member            // immutable members, kept sorted by name, because Members is called often
	departed    map[string]Departure // disjoint from alive
	subscribers map[*Subscription]struct{}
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
		departed:    make(map[string]Departure),
		subscribers: make(map[*Subscription]struct{}),
	}
}

func (mc *memberCache) searchLocked(name string) (int, bool) {
	return slices.BinarySearchFunc(mc.alive, name, func(m *Member, name string) int {
		return strings.Compare(m.Name, name)
	})
}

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
		s.joined.Insert(m.Name)
		sleep.Wake(s.signals)
	}
}

func (mc *memberCache) updateMember(m *Member) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	if i, ok := mc.searchLocked(m.Name); ok {
		if previous := mc.alive[i]; previous.Incarnation == m.Incarnation {
			m.StartTime = previous.StartTime
		}
		mc.alive[i] = m
		for s := range mc.subscribers {
			sleep.Wake(s.signals)
		}
	}
}

func (mc *memberCache) removeMember(name string, now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	i, ok := mc.searchLocked(name)
	if !ok {
		return
	}
	mc.departed[name] = Departure{Name: name, Address: mc.alive[i].Address, At: now}
	mc.alive = slices.Delete(mc.alive, i, i+1)
	for s := range mc.subscribers {
		s.departed.Insert(name)
		sleep.Wake(s.signals)
	}
}

func (mc *memberCache) expireDepartures(now time.Time) {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	maps.DeleteFunc(mc.departed, func(_ string, d Departure) bool { return now.Sub(d.At) > departureTTL })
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
	return departed.Address, ok
}

func (mc *memberCache) listMembers() []*Member {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return slices.Clone(mc.alive)
}

func (mc *memberCache) listDepartures() []Departure {
	mc.mu.Lock()
	departed := slices.Collect(maps.Values(mc.departed))
	mc.mu.Unlock()
	slices.SortFunc(departed, func(a, b Departure) int { return strings.Compare(a.Name, b.Name) })
	return departed
}

func (mc *memberCache) liveCount() int {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return len(mc.alive)
}

func (mc *memberCache) knownCount() int {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	return len(mc.alive) + len(mc.departed)
}

func (mc *memberCache) liveAddresses() map[netip.AddrPort]bool {
	mc.mu.Lock()
	defer mc.mu.Unlock()
	addresses := make(map[netip.AddrPort]bool, len(mc.alive))
	for _, m := range mc.alive {
		addresses[m.Address] = true
	}
	return addresses
}
