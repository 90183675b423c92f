package gossip

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// Subscribers are signaled about joins, departures and metadata updates until they are closed. The cache lists only
// live members, and the addresses of departed members expire.
func TestMemberCache(t *testing.T) {
	mc := newMemberCache()
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	member := func(name string, port uint16, eligible bool) *Member {
		return &Member{Name: name, Address: netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), port),
			Metadata: Metadata{Role: RoleAgent, Eligible: eligible}}
	}
	early := mc.subscribe()
	mc.updateMember(member("a", 1, true)) // has not joined
	mc.removeMember("a", now)
	if len(mc.listMembers()) != 0 || len(early.C) != 0 {
		t.Error("a member that never joined changed the cache")
	}
	mc.addMember(member("b", 2, false))
	mc.addMember(member("a", 1, false))
	late := mc.subscribe()
	mc.updateMember(member("a", 1, true))
	mc.removeMember("b", now)
	mc.addMember(member("b", 3, false))
	mc.removeMember("a", now)
	for name, test := range map[string]struct {
		s    *Subscription
		want Changes
	}{
		"early": {early, Changes{Joined: []string{"a", "b"}, Departed: []string{"a", "b"}}},
		"late":  {late, Changes{Joined: []string{"a", "b"}, Departed: []string{"a", "b"}}},
	} {
		if len(test.s.C) != 1 {
			t.Errorf("%s: got %d signals, want 1", name, len(test.s.C))
		}
		got := test.s.Drain()
		if !slices.Equal(got.Joined, test.want.Joined) || !slices.Equal(got.Departed, test.want.Departed) {
			t.Errorf("%s: got changes %+v, want %+v", name, got, test.want)
		}
		if again := test.s.Drain(); len(again.Joined)+len(again.Departed) != 0 {
			t.Errorf("%s: second Drain returned %+v", name, again)
		}
	}
	if got := fmt.Sprint(*mc.listMembers()[0], len(mc.listMembers())); got != fmt.Sprint(*member("b", 3, false), 1) {
		t.Errorf("got first member and count %s, want only the latest b", got)
	}
	if !mc.liveAddresses()[netip.MustParseAddrPort("10.0.0.1:3")] || len(mc.liveAddresses()) != 1 {
		t.Errorf("got live addresses %v, want only 10.0.0.1:3", mc.liveAddresses())
	}
	// The address of a departed member is kept until departureTTL has elapsed.
	for _, test := range []struct {
		later time.Duration
		found bool
	}{{0, true}, {departureTTL, true}, {departureTTL + 1, false}} {
		mc.expireDepartures(now.Add(test.later))
		if address, found := mc.lastAddress("a"); found != test.found || found && address.Port() != 1 {
			t.Errorf("after %v: got address %v, found = %t; want found = %t", test.later, address, found, test.found)
		}
	}
	if address, found := mc.lastAddress("b"); !found || address.Port() != 3 {
		t.Errorf("got address %v for b, want port 3", address)
	}
	<-early.C
	mc.updateMember(member("b", 3, true))
	if len(early.C) != 1 {
		t.Error("no signal after a metadata update")
	}
	<-early.C
	early.Close()
	mc.removeMember("b", now)
	if len(early.C) != 0 || len(early.Drain().Departed) != 0 {
		t.Error("a closed subscription received changes")
	}
}
