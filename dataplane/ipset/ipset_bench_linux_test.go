//go:build linux && kernel

package ipset

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
)

const benchMembers = 100_000

// createBenchSet enters a new network namespace, which sub-benchmarks do not inherit, and fills the set "bench".
func createBenchSet(b *testing.B) *Table {
	testutil.EnterNetNS(b)
	var script strings.Builder
	fmt.Fprintf(&script, "create bench hash:ip hashsize 65536 maxelem %d\n", 2*benchMembers)
	for i := range benchMembers {
		fmt.Fprintf(&script, "add bench %s\n", testutil.NthIP(i))
	}
	runIPSet(b, script.String())
	return newTestTable("^bench$")
}

// BenchmarkList lists a set of 100,000 members.
func BenchmarkList(b *testing.B) {
	b.Run("unstale", func(b *testing.B) {
		table := createBenchSet(b)
		for b.Loop() {
			count := 0
			err := table.Read(b.Context(), nil, func(dataplane.Entry) { count++ })
			if err != nil || count != benchMembers {
				b.Fatalf("listed %d members, want %d; error: %v", count, benchMembers, err)
			}
		}
	})
	b.Run("ipset-save", func(b *testing.B) {
		createBenchSet(b)
		for b.Loop() {
			if err := exec.Command("ipset", "save", "bench").Run(); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// BenchmarkDelete deletes 5,000 of 100,000 members. The time to find them is excluded.
func BenchmarkDelete(b *testing.B) {
	const staleMembers = 5000
	filter := dataplane.NewIPFilter()
	var add, del strings.Builder
	for i := 0; i < benchMembers; i += benchMembers / staleMembers {
		ip := testutil.NthIP(i)
		filter.Add(ip)
		fmt.Fprintf(&add, "add bench %s\n", ip)
		fmt.Fprintf(&del, "del bench %s\n", ip)
	}
	refill := func(b *testing.B) {
		b.StopTimer()
		runIPSet(b, add.String())
		b.StartTimer()
	}

	b.Run("unstale", func(b *testing.B) {
		table := createBenchSet(b)
		entries := testutil.ReadAll(b, table, filter)
		for b.Loop() {
			testutil.RemoveAll(b, table, entries, staleMembers)
			refill(b)
		}
	})
	b.Run("ipset-restore", func(b *testing.B) {
		createBenchSet(b)
		for b.Loop() {
			runIPSet(b, del.String())
			refill(b)
		}
	})
}
