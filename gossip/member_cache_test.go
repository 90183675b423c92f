package gossip

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// TestMemberCache verifies that:
//   - an open subscription is signaled about joins, departures and metadata updates
//   - the cache lists only live members
//   - the addresses of departed members expire
func TestMemberCache(t *testing.T) {
	cache := newMemberCache()
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	addressA := netip.MustParseAddrPort("10.0.0.1:1")
	oldAddressB := netip.MustParseAddrPort("10.0.0.1:2")
	newAddressB := netip.MustParseAddrPort("10.0.0.1:3")
	ineligible := Metadata{Role: RoleAgent}
	eligible := Metadata{Role: RoleAgent, Eligible: true}

	// Updating or removing a member that has not joined does nothing.
	early := cache.subscribe()
	cache.updateMember(&Member{Name: "a", Address: addressA, Metadata: eligible})
	cache.removeMember("a", now)
	if len(cache.listMembers()) != 0 || len(early.C) != 0 {
		t.Error("a member that never joined changed the cache")
	}

	// Both members join and depart, and b returns with a new address. A subscription that starts after the first joins
	// reports the same changes as one that started before.
	cache.addMember(&Member{Name: "b", Address: oldAddressB, Metadata: ineligible})
	cache.addMember(&Member{Name: "a", Address: addressA, Metadata: ineligible})
	late := cache.subscribe()
	cache.updateMember(&Member{Name: "a", Address: addressA, Metadata: eligible})
	cache.removeMember("b", now)
	cache.addMember(&Member{Name: "b", Address: newAddressB, Metadata: ineligible})
	cache.removeMember("a", now)
	wantChanges := Changes{Joined: []string{"a", "b"}, Departed: []string{"a", "b"}}
	checkPendingChanges(t, "early", early, wantChanges)
	checkPendingChanges(t, "late", late, wantChanges)

	// Only b is live, at its new address.
	wantB := Member{Name: "b", Address: newAddressB, Metadata: ineligible}
	if got := cache.listMembers(); len(got) != 1 || *got[0] != wantB {
		t.Errorf("got members %v, want only %v", got, wantB)
	}
	if got := cache.liveAddresses(); len(got) != 1 || !got[newAddressB] {
		t.Errorf("got live addresses %v, want only %v", got, newAddressB)
	}

	// The cache keeps a's address until departureTTL has elapsed. It keeps b's address for longer, because b has
	// returned.
	for _, elapsed := range []time.Duration{0, departureTTL} {
		cache.expireDepartures(now.Add(elapsed))
		if address, found := cache.lastAddress("a"); !found || address != addressA {
			t.Errorf("after %v: got address %v for a, found = %t; want %v", elapsed, address, found, addressA)
		}
	}
	cache.expireDepartures(now.Add(departureTTL + time.Nanosecond))
	if address, found := cache.lastAddress("a"); found {
		t.Errorf("got address %v for a, want it to have expired", address)
	}
	if address, found := cache.lastAddress("b"); !found || address != newAddressB {
		t.Errorf("got address %v for b, want %v", address, newAddressB)
	}

	// A metadata update alone signals subscribers.
	<-early.C
	cache.updateMember(&Member{Name: "b", Address: newAddressB, Metadata: eligible})
	if len(early.C) != 1 {
		t.Error("no signal after a metadata update")
	}

	// A closed subscription receives nothing.
	<-early.C
	early.Close()
	cache.removeMember("b", now)
	if len(early.C) != 0 || len(early.Drain().Departed) != 0 {
		t.Error("a closed subscription received changes")
	}
}

// checkPendingChanges verifies that a subscription has been signaled, and that Drain returns the wanted changes exactly
// once. It leaves the signal in the channel.
func checkPendingChanges(t *testing.T, name string, sub *Subscription, want Changes) {
	t.Helper()
	if len(sub.C) != 1 {
		t.Errorf("%s: got %d signals, want 1", name, len(sub.C))
	}
	got := sub.Drain()
	if !slices.Equal(got.Joined, want.Joined) || !slices.Equal(got.Departed, want.Departed) {
		t.Errorf("%s: got changes %+v, want %+v", name, got, want)
	}
	again := sub.Drain()
	if len(again.Joined) != 0 || len(again.Departed) != 0 {
		t.Errorf("%s: second Drain returned %+v", name, again)
	}
}
