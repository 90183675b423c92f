//go:build linux && kernel

package bpfmap

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
)

// BenchmarkHash finds and deletes the 5,000 entries of 100 IPs among 1,000,000. The key is that of a connection table:
// IP, peer IP, ports, protocol and flags. The goal is at most 1.3 times the time of batch-syscalls.
func BenchmarkHash(b *testing.B) {
	const staleIPs, entriesPerIP = 100, 50
	// These have fixed sizes, so that cilium/ebpf passes slices of them to the kernel without copying.
	type (
		mapKey   [14]byte
		mapValue [56]byte
	)
	spec := ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: 1_000_000}
	pin := filepath.Join(framework.NewBPFFS(b), "bench")
	m := newMap(b, pin, spec)
	put := func(b *testing.B, keys []mapKey) {
		var value mapValue
		for i := range keys {
			if err := m.Put(&keys[i], &value); err != nil {
				b.Fatal(err)
			}
		}
	}

	var all, stale []mapKey
	filter := dataplane.NewIPFilter()
	ips := int(spec.MaxEntries) / entriesPerIP
	for i := range ips {
		ip := testutil.NthIP(i)
		raw := ip.As4()
		for n := range byte(entriesPerIP) {
			all = append(all, mapKey{raw[0], raw[1], raw[2], raw[3], 192, 0, 2, n, 0, 80, n, raw[3], 6, 0})
		}
		if i%(ips/staleIPs) == 0 {
			filter.Add(ip)
			stale = append(stale, all[len(all)-entriesPerIP:]...)
		}
	}
	put(b, all)

	run := func(name string, deleteStale func(*testing.B)) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				deleteStale(b)
				b.StopTimer()
				put(b, stale)
				b.StartTimer()
			}
		})
	}
	table := &Table{PinPath: pin, Layout: ipv4Layout}
	run("unstale", func(b *testing.B) { testutil.FindAndRemove(b, table, filter, len(stale)) })

	// The baselines read the whole map and delete known keys. They are lower bounds, because they examine no entry.
	keys, values := make([]mapKey, 4096), make([]mapValue, 4096)
	run("batch-syscalls", func(b *testing.B) {
		var cursor ebpf.MapBatchCursor
		var err error
		for err == nil {
			_, err = m.BatchLookup(&cursor, keys, values, nil)
		}
		if !errors.Is(err, ebpf.ErrKeyNotExist) { // marks the end of the map
			b.Fatal(err)
		}
		if _, err := m.BatchDelete(stale, nil); err != nil {
			b.Fatal(err)
		}
	})
	var script strings.Builder
	for _, key := range stale {
		fmt.Fprintf(&script, "map delete pinned %s key hex % x\n", pin, key)
	}
	run("bpftool", func(b *testing.B) {
		if err := exec.Command("bpftool", "map", "dump", "pinned", pin).Run(); err != nil {
			b.Fatal(err)
		}
		testutil.Run(b, script.String(), "bpftool", "batch", "file", "-")
	})
}
