package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/bpfmap"
)

const (
	bpfHashEntries = 1_000_000
	bpfTrieEntries = 500_000
	bpfStaleIPs    = 100
	// bpfBatchSize is the number of entries per lookup of the baseline.
	bpfBatchSize = 4096
	// bpfRatioGoal is the maximum ratio of unstale's time to that of the batch system calls.
	bpfRatioGoal = 1.2
)

var bpfBenchmark = benchmark{
	name: "bpf",
	description: fmt.Sprintf("find and delete the entries of %d IPs in a hash map of %d entries and an LPM trie of %d; baselines: batch system calls and bpftool; requires root",
		bpfStaleIPs, bpfHashEntries, bpfTrieEntries),
	run: measureBPF,
}

// bpfScenario describes a map, which is filled to its MaxEntries.
type bpfScenario struct {
	name         string
	spec         ebpf.MapSpec
	layout       bpfmap.Layout
	entriesPerIP int
	// encodeKey writes the key of entry n of nthIP(ipIndex) to key, which is zeroed.
	encodeKey func(key []byte, ipIndex, n int)
}

var bpfScenarios = []bpfScenario{
	{
		// The key is that of an eBPF connection table: IP, peer IP, ports, protocol and flags.
		name: "hash",
		spec: ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: bpfHashEntries},
		layout: bpfmap.Layout{
			Expect:   bpfmap.Expect{Type: bpfmap.MapHash, KeySize: 14},
			IPFields: []bpfmap.IPField{{Offset: 0, Size: 4, Role: bpfmap.RoleOwner}},
		},
		entriesPerIP: 50,
		encodeKey: func(key []byte, ipIndex, n int) {
			copy(key, nthIP(ipIndex).AsSlice())
			copy(key[4:], []byte{192, 0, 2, byte(n), 0, 80, byte(n), byte(ipIndex), 6, 0})
		},
	},
	{
		// The key is that of Calico's cali_v4_ip_sets: prefix length, set ID, IP, port and protocol.
		name: "trie",
		spec: ebpf.MapSpec{Type: ebpf.LPMTrie, KeySize: 20, ValueSize: 4, MaxEntries: bpfTrieEntries, Flags: unix.BPF_F_NO_PREALLOC},
		layout: bpfmap.Layout{
			Expect:       bpfmap.Expect{Type: bpfmap.MapLPMTrie, KeySize: 20},
			IPFields:     []bpfmap.IPField{{Offset: 12, Size: 4, Role: bpfmap.RoleOwner}},
			PrefixLength: &bpfmap.PrefixLengthField{Offset: 0, BaseBits: 64},
		},
		entriesPerIP: 10,
		encodeKey: func(key []byte, ipIndex, n int) {
			binary.NativeEndian.PutUint32(key, 96) // the prefix covers the 64-bit set ID and the 32-bit IP
			key[4] = byte(n)                       // the set ID
			copy(key[12:], nthIP(ipIndex).AsSlice())
		},
	},
}

// measureBPF measures each of bpfScenarios, with its map pinned in a temporary BPF file system.
func measureBPF(ctx context.Context, r *runner) error {
	dir, unmount, err := r.mountBPFFS()
	if err != nil {
		return err
	}
	defer unmount()
	for _, s := range bpfScenarios {
		if err := s.measure(ctx, r, filepath.Join(dir, s.name)); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return nil
}

// measure creates the map at pinPath, and records how long unstale and each baseline take to delete the same entries.
// The entries are added again after every measurement.
func (s bpfScenario) measure(ctx context.Context, r *runner, pinPath string) error {
	m, err := ebpf.NewMap(&s.spec)
	if err != nil {
		return err
	}
	defer m.Close()
	allKeys, staleKeys, staleIPs := s.generateKeys()
	if err := pinAndFillMap(m, pinPath, allKeys); err != nil {
		return err
	}

	table := &bpfmap.Table{PinPath: pinPath, Layout: s.layout}
	filter := dataplane.NewIPFilter(staleIPs...)
	deleteStaleEntries := func() error { return findAndRemoveEntries(ctx, table, filter, bpfStaleIPs*s.entriesPerIP) }

	var times, batchTimes samples
	var bpftoolTime float64
	for run := range r.runs + 1 { // run 0 is a warm-up
		r.logf("%s: run %d of %d", s.name, run, r.runs)
		millis, err := timeMillis(deleteStaleEntries)
		refillErr := putKeys(m, staleKeys)
		if err := errors.Join(err, refillErr); err != nil {
			return err
		}

		batchMillis, err := timeBatchCalls(m, staleKeys)
		refillErr = putKeys(m, staleKeys)
		if err := errors.Join(err, refillErr); err != nil {
			return err
		}
		if run > 0 {
			times = append(times, millis)
			batchTimes = append(batchTimes, batchMillis)
		}

		if run == 1 { // bpftool is too slow to repeat
			bpftoolTime, err = r.timeBPFTool(ctx, pinPath, staleKeys, int(s.spec.KeySize))
			refillErr = putKeys(m, staleKeys)
			if err := errors.Join(err, refillErr); err != nil {
				return err
			}
		}
	}

	r.addMetric("bpf/"+s.name, "ms", times...).
		withBaseline("BatchLookup of all entries and BatchDelete of known keys", batchTimes...).
		wantRatioAtMost(bpfRatioGoal)
	r.addMetric("bpf/"+s.name+"/bpftool", "ms", times...).
		withBaseline("bpftool map dump and a batch file of deletes; one run", bpftoolTime)
	return nil
}

// generateKeys selects evenly spaced IPs as stale. It returns the concatenated keys of all entries, the concatenated
// keys of the stale IPs' entries, and the stale IPs.
func (s bpfScenario) generateKeys() (allKeys, staleKeys []byte, staleIPs []netip.Addr) {
	entries := int(s.spec.MaxEntries)
	keySize := int(s.spec.KeySize)
	allKeys = make([]byte, entries*keySize)
	for i := range entries {
		key := allKeys[i*keySize : (i+1)*keySize]
		s.encodeKey(key, i/s.entriesPerIP, i%s.entriesPerIP)
	}

	// The keys of one IP are adjacent in allKeys.
	bytesPerIP := s.entriesPerIP * keySize
	ipCount := entries / s.entriesPerIP
	staleStride := ipCount / bpfStaleIPs
	for i := range bpfStaleIPs {
		ipIndex := i * staleStride
		keysOfIP := allKeys[ipIndex*bytesPerIP : (ipIndex+1)*bytesPerIP]
		staleIPs = append(staleIPs, nthIP(ipIndex))
		staleKeys = append(staleKeys, keysOfIP...)
	}
	return allKeys, staleKeys, staleIPs
}

// pinAndFillMap pins a map at pinPath, and adds an entry for each of the concatenated keys.
func pinAndFillMap(m *ebpf.Map, pinPath string, keys []byte) error {
	pinErr := m.Pin(pinPath)
	putErr := putKeys(m, keys)
	return errors.Join(pinErr, putErr)
}

// putKeys adds an entry with a zero value for each of the concatenated keys.
func putKeys(m *ebpf.Map, keys []byte) error {
	value := make([]byte, m.ValueSize())
	for key := range slices.Chunk(keys, int(m.KeySize())) {
		if err := m.Put(key, value); err != nil {
			return err
		}
	}
	return nil
}

// timeBatchCalls returns the milliseconds that it takes to read the whole map and delete the given keys with batch
// system calls. This is a lower bound, because it does not examine any entry.
func timeBatchCalls(m *ebpf.Map, staleKeys []byte) (float64, error) {
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	keys := asArraySlice(make([]byte, bpfBatchSize*keySize), keySize)
	values := asArraySlice(make([]byte, bpfBatchSize*valueSize), valueSize)
	toDelete := asArraySlice(staleKeys, keySize)

	return timeMillis(func() (err error) {
		var cursor ebpf.MapBatchCursor
		for err == nil {
			_, err = m.BatchLookup(&cursor, keys, values, nil)
		}
		if !errors.Is(err, ebpf.ErrKeyNotExist) { // marks the end of the map
			return err
		}
		_, err = m.BatchDelete(toDelete, nil)
		return err
	})
}

// asArraySlice reinterprets data as a [][size]byte, which cilium/ebpf passes to the kernel without copying. It needs
// reflection, because size is not a constant. The result shares its memory with data.
func asArraySlice(data []byte, size int) any {
	n := len(data) / size
	elementType := reflect.ArrayOf(size, reflect.TypeFor[byte]()) // [size]byte
	arrayType := reflect.ArrayOf(n, elementType)                  // [n][size]byte
	array := reflect.NewAt(arrayType, unsafe.Pointer(unsafe.SliceData(data))).Elem()
	return array.Slice(0, n).Interface()
}

// timeBPFTool returns the milliseconds that bpftool takes to dump the map and delete the given keys.
func (r *runner) timeBPFTool(ctx context.Context, pinPath string, staleKeys []byte, keySize int) (float64, error) {
	var script strings.Builder
	for key := range slices.Chunk(staleKeys, keySize) {
		fmt.Fprintf(&script, "map delete pinned %s key", pinPath)
		for _, b := range key {
			fmt.Fprintf(&script, " %d", b)
		}
		script.WriteByte('\n')
	}
	scriptFile := filepath.Join(r.tempDir, "bpftool-batch")
	if err := os.WriteFile(scriptFile, []byte(script.String()), 0o600); err != nil {
		return 0, err
	}

	return timeMillis(func() error {
		if err := runTool(ctx, "", "bpftool", "map", "dump", "pinned", pinPath); err != nil {
			return err
		}
		return runTool(ctx, "", "bpftool", "batch", "file", scriptFile)
	})
}
