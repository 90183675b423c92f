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

// benchKey has a fixed size, so that cilium/ebpf passes a slice of keys to the kernel without copying it.
type benchKey interface{ [14]byte | [20]byte }

// BenchmarkHash finds and deletes the 5,000 entries of 100 IPs among 1,000,000. The key is that of a connection table:
// IP, peer IP, ports, protocol and flags.
func BenchmarkHash(b *testing.B) {
	spec := ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: 1_000_000}
	benchmarkMap[[14]byte, [56]byte](b, spec, ipv4Layout, 50, func(ip [4]byte, n byte) [14]byte {
		return [14]byte{ip[0], ip[1], ip[2], ip[3], 192, 0, 2, n, 0, 80, n, ip[3], 6, 0}
	})
}

// BenchmarkTrie finds and deletes the 1,000 entries of 100 IPs among 500,000. The key is that of Calico's
// cali_v4_ip_sets: prefix length, set ID, IP, port and protocol.
func BenchmarkTrie(b *testing.B) {
	spec := ebpf.MapSpec{Type: ebpf.LPMTrie, KeySize: 20, ValueSize: 4, MaxEntries: 500_000}
	layout := Layout{
		Expect:         MapProperties{Type: MapLPMTrie, KeySize: 20},
		IPFields:       []IPField{{Offset: 12, Size: 4}},
		PrefixBaseBits: new(64),
	}
	benchmarkMap[[20]byte, [4]byte](b, spec, layout, 10, func(ip [4]byte, setID byte) (key [20]byte) {
		copy(key[:], u32(64+32))
		key[4] = setID
		copy(key[12:], ip[:])
		return key
	})
}

func benchmarkMap[K benchKey, V any](b *testing.B, spec ebpf.MapSpec, layout Layout, entriesPerIP int, newKey func(ip [4]byte, n byte) K) {
	const staleIPs = 100
	pin := filepath.Join(framework.NewBPFFS(b), "bench")
	m := newMap(b, pin, spec)
	put := func(b *testing.B, keys []K) {
		var value V
		for i := range keys {
			if err := m.Put(&keys[i], &value); err != nil {
				b.Fatal(err)
			}
		}
	}

	var all, stale []K
	filter := dataplane.NewIPFilter()
	ips := int(spec.MaxEntries) / entriesPerIP
	for i := range ips {
		ip := testutil.NthIP(i)
		for n := range entriesPerIP {
			all = append(all, newKey(ip.As4(), byte(n)))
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
	table := &Table{PinPath: pin, Layout: layout}
	run("unstale", func(b *testing.B) { testutil.FindAndRemove(b, table, filter, len(stale)) })

	// The baselines read the whole map and delete known keys. They are lower bounds, because they examine no entry.
	keys, values := make([]K, 4096), make([]V, 4096)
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
