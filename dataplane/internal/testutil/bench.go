package testutil

import (
	"net/netip"
	"testing"

	"github.com/unstale/unstale/dataplane"
)

// NthIP returns the IP with index i in 100.0.0.0/8.
func NthIP(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{100, byte(i >> 16), byte(i >> 8), byte(i)})
}

// FindAndRemove removes the entries that match filter. It fails the benchmark unless it removes exactly want entries.
func FindAndRemove(b *testing.B, table dataplane.Table, filter *dataplane.IPFilter, want int) {
	b.Helper()
	var entries []dataplane.Entry
	if err := table.Read(b.Context(), filter, func(e dataplane.Entry) { entries = append(entries, e) }); err != nil {
		b.Fatal(err)
	}
	RemoveAll(b, table, entries, want)
}

// RemoveAll removes entries. It fails the benchmark unless it removes exactly want entries.
func RemoveAll(b *testing.B, table dataplane.Table, entries []dataplane.Entry, want int) {
	b.Helper()
	if len(entries) != want {
		b.Fatalf("found %d entries, want %d", len(entries), want)
	}
	for _, outcome := range table.Remove(b.Context(), entries) {
		if outcome.Result != dataplane.Removed {
			b.Fatalf("an entry was not removed: %v", outcome)
		}
	}
}
