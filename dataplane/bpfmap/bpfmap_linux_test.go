//go:build linux && kernel

package bpfmap

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
)

// newMap creates and pins a map, with defaults for MaxEntries and the flags that its type requires.
func newMap(t testing.TB, pin string, spec ebpf.MapSpec) *ebpf.Map {
	t.Helper()
	if spec.MaxEntries == 0 {
		spec.MaxEntries = 1000
	}
	if spec.Type == ebpf.LPMTrie {
		spec.Flags |= unix.BPF_F_NO_PREALLOC
	}
	m, err := ebpf.NewMap(&spec)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	if err := m.Pin(pin); err != nil {
		t.Fatal(err)
	}
	return m
}

func putEntry(t testing.TB, m *ebpf.Map, key, value []byte) {
	t.Helper()
	if err := m.Put(key, value); err != nil {
		t.Fatal(err)
	}
}

// dumpMap returns the sorted entries of m as hex "key=value" strings.
func dumpMap(t testing.TB, m *ebpf.Map) []string {
	t.Helper()
	var all []string
	var key, value []byte
	for entries := m.Iterate(); entries.Next(&key, &value); {
		all = append(all, fmt.Sprintf("%x=%x", key, value))
	}
	slices.Sort(all)
	return all
}

// ipv4Layout is the layout of a map whose key starts with the IPv4 address of its owner.
var ipv4Layout = Layout{IPFields: []IPField{{Offset: 0, Size: 4}}}

// readEntries returns both the entries that Read visits and its error.
func readEntries(t *testing.T, table *Table, filter *dataplane.IPFilter) ([]dataplane.Entry, error) {
	var entries []dataplane.Entry
	err := table.Read(t.Context(), filter, func(e dataplane.Entry) { entries = append(entries, e) })
	return entries, err
}

func chmod(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

// u32 encodes a host-endian uint32.
func u32(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// dualStackLayout is the layout of a map whose key is an IPv6 or IPv4-mapped address.
var dualStackLayout = Layout{
	Expect:   MapProperties{Type: MapHash, KeySize: 16, Name: "endpoints"},
	IPFields: []IPField{{Offset: 0, Size: 16}},
}

func TestHashMap(t *testing.T) {
	for _, mapType := range []ebpf.MapType{ebpf.Hash, ebpf.LRUHash} {
		t.Run(mapType.String(), func(t *testing.T) { testHashMap(t, mapType) })
	}
}

// testHashMap checks Read, Remove and Restore.
func testHashMap(t *testing.T, mapType ebpf.MapType) {
	pin := filepath.Join(framework.NewBPFFS(t), "endpoints")
	m := newMap(t, pin, ebpf.MapSpec{Name: "endpoints", Type: mapType, KeySize: 16, ValueSize: 4})
	for _, ip := range []string{"10.0.0.1", "10.0.0.3", "fd00::1", "::"} {
		key := testutil.IP(ip).As16()
		putEntry(t, m, key[:], u32(7))
	}
	before := dumpMap(t, m)

	table := &Table{PinPath: pin, Layout: dualStackLayout}
	if mapType == ebpf.LRUHash {
		table.Layout.Expect.Type = MapLRUHash
	}

	// Read skips the unspecified address.
	if all := testutil.ReadAll(t, table, nil); len(all) != 3 {
		t.Errorf("got entries %v, want 3", testutil.EntryTexts(all))
	}
	// The filter omits 10.0.0.3, and includes 10.0.0.9, which has no entry.
	got := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1", "fd00::1", "10.0.0.9"))
	if len(got) != 2 || got[0].IP != testutil.IP("10.0.0.1") || got[1].IP != testutil.IP("fd00::1") {
		t.Fatalf("got entries %+v, want 10.0.0.1 and fd00::1", got)
	}
	ipv4Pod, ipv6Pod := got[0], got[1]

	// Remove is idempotent, and Restore undoes it.
	toDelete := []dataplane.Entry{ipv4Pod, ipv6Pod}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), toDelete), dataplane.Removed, dataplane.Removed)
	if remaining := dumpMap(t, m); len(remaining) != len(before)-2 {
		t.Errorf("entries after Remove = %v, want two fewer than %v", remaining, before)
	}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), toDelete), dataplane.NotFound, dataplane.NotFound)
	if err := table.Restore(t.Context(), toDelete); err != nil {
		t.Fatal(err)
	}
	if restored := dumpMap(t, m); !slices.Equal(restored, before) {
		t.Errorf("entries after Restore: %v, want %v", restored, before)
	}

	// Neither Remove nor Restore may modify an entry that was updated after Read.
	putEntry(t, m, ipv4Pod.Key, u32(8))
	updated := dumpMap(t, m)
	outdated := []dataplane.Entry{ipv4Pod}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), outdated), dataplane.Conflict)
	if err := table.Restore(t.Context(), outdated); err != nil {
		t.Fatal(err)
	}
	if current := dumpMap(t, m); !slices.Equal(current, updated) {
		t.Errorf("updated entry was modified: got %v, want %v", current, updated)
	}
}

// TestMapStates checks the state and message that Read reports for pins that are missing, do not match the layout, or
// cannot be modified.
func TestMapStates(t *testing.T) {
	pins := framework.NewBPFFS(t)
	pin := func(name string) string { return filepath.Join(pins, name) }
	key, value := []byte{10, 0, 0, 1}, make([]byte, 8)
	// strict matches the maps "good-1" and "frozen". Each of the other maps differs from it in the way its pin name says.
	strict := Layout{
		Expect:   MapProperties{Type: MapHash, KeySize: 4, ValueSize: 8, Name: "plain"},
		IPFields: ipv4Layout.IPFields,
	}
	good := newMap(t, pin("good-1"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	putEntry(t, good, key, value)
	frozen := newMap(t, pin("frozen"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	putEntry(t, frozen, key, value)
	if err := frozen.Freeze(); err != nil {
		t.Fatal(err)
	}
	innerMap := &ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 4, MaxEntries: 1}
	newMap(t, pin("key-size"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 8, ValueSize: 8})
	newMap(t, pin("value-size"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	newMap(t, pin("name"), ebpf.MapSpec{Name: "other", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("type"), ebpf.MapSpec{Name: "plain", Type: ebpf.LRUHash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("array"), ebpf.MapSpec{Name: "plain", Type: ebpf.Array, KeySize: 4, ValueSize: 8})
	newMap(t, pin("per-cpu"), ebpf.MapSpec{Name: "plain", Type: ebpf.PerCPUHash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("map-in-map"), ebpf.MapSpec{Name: "plain", Type: ebpf.HashOfMaps, KeySize: 4, ValueSize: 4, InnerMap: innerMap})
	newMap(t, pin("trie"), ebpf.MapSpec{Name: "plain", Type: ebpf.LPMTrie, KeySize: 8, ValueSize: 8})
	regularFile := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(regularFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	outOfBounds := Layout{IPFields: []IPField{{Offset: 1, Size: 4}}}
	tests := []struct {
		name        string
		table       Table
		wantEntries int
		wantState   v1alpha1.State
		wantMessage string
	}{
		{name: "valid", table: Table{PinPath: pin("good-1"), Layout: strict}, wantEntries: 1, wantState: v1alpha1.OK},
		{name: "valid glob", table: Table{PinPath: pin("good-*"), Layout: strict}, wantEntries: 1, wantState: v1alpha1.OK},
		{
			name:        "another layout",
			table:       Table{PinPath: pin("good-1"), Layout: outOfBounds, OtherLayouts: []Layout{dualStackLayout, strict}},
			wantEntries: 1,
			wantState:   v1alpha1.OK,
		},
		{
			name:        "none of the layouts",
			table:       Table{PinPath: pin("key-size"), Layout: strict, OtherLayouts: []Layout{dualStackLayout}},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its key size is 8, expected 4",
		},
		{
			name:        "missing pin",
			table:       Table{PinPath: pin("none"), Layout: strict},
			wantState:   v1alpha1.NotInstalled,
			wantMessage: "may not be running on this node",
		},
		{
			name:        "glob without matches",
			table:       Table{PinPath: pin("none*"), Layout: strict},
			wantState:   v1alpha1.NotInstalled,
			wantMessage: "may not be running on this node",
		},
		{
			name:        "parent is a file",
			table:       Table{PinPath: regularFile + "/x", Layout: strict},
			wantState:   v1alpha1.NotInstalled,
			wantMessage: "no BPF file system",
		},
		{
			name:        "no BPF file system",
			table:       Table{PinPath: filepath.Join(t.TempDir(), "x", "y"), Layout: strict},
			wantState:   v1alpha1.NotInstalled,
			wantMessage: "no BPF file system",
		},
		{
			name:        "regular file",
			table:       Table{PinPath: regularFile, Layout: strict},
			wantState:   v1alpha1.Invalid,
			wantMessage: "not on a BPF file system",
		},
		{
			name:        "key size",
			table:       Table{PinPath: pin("key-size"), Layout: strict},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its key size is 8, expected 4",
		},
		{
			name:        "value size",
			table:       Table{PinPath: pin("value-size"), Layout: strict},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its value size is 4, expected 8",
		},
		{
			name:        "name",
			table:       Table{PinPath: pin("name"), Layout: strict},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its name is other, expected plain",
		},
		{
			name:        "type",
			table:       Table{PinPath: pin("type"), Layout: strict},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its type is LRUHash, expected Hash",
		},
		{
			name:        "array",
			table:       Table{PinPath: pin("array"), Layout: ipv4Layout},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its type is Array",
		},
		{
			name:        "per-CPU values",
			table:       Table{PinPath: pin("per-cpu"), Layout: ipv4Layout},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its type is PerCPUHash",
		},
		{
			name:        "a map of maps",
			table:       Table{PinPath: pin("map-in-map"), Layout: ipv4Layout},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its type is HashOfMaps",
		},
		{
			name:        "a trie, whose keys may be CIDRs",
			table:       Table{PinPath: pin("trie"), Layout: ipv4Layout},
			wantState:   v1alpha1.Invalid,
			wantMessage: "its type is LPMTrie",
		},
		{
			name:        "field out of bounds",
			table:       Table{PinPath: pin("good-1"), Layout: outOfBounds},
			wantState:   v1alpha1.Invalid,
			wantMessage: "ipFields[0].offset: Invalid value: 1",
		},
		{
			name:        "frozen",
			table:       Table{PinPath: pin("frozen"), Layout: strict},
			wantEntries: 1,
			wantState:   v1alpha1.Forbidden,
			wantMessage: "is frozen",
		},
		{
			name:        "one invalid map in glob",
			table:       Table{PinPath: pin("[gk]*"), Layout: strict}, // good-1 and key-size
			wantEntries: 1,
			wantState:   v1alpha1.Invalid,
			wantMessage: "its key size is 8",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			wantOK := test.wantState == v1alpha1.OK
			entries, err := readEntries(t, &test.table, testutil.IPFilter("10.0.0.1"))
			if len(entries) != test.wantEntries {
				t.Errorf("got %d entries, want %d", len(entries), test.wantEntries)
			}
			if !wantOK {
				testutil.ExpectTableError(t, err, test.wantState, test.wantMessage)
			} else if err != nil {
				t.Errorf("unexpected error: %v", err)
			}

			// An empty filter yields no entries, but still detects the problem.
			entries, err = readEntries(t, &test.table, dataplane.NewIPFilter())
			if gotOK := err == nil; gotOK != wantOK || len(entries) != 0 {
				t.Errorf("Read() with an empty filter = %v, %v, want no entries and state %s", entries, err, test.wantState)
			}
		})
	}

	t.Run("Remove fails on a frozen map", func(t *testing.T) {
		table := &Table{PinPath: pin("frozen"), Layout: strict}
		outcomes := table.Remove(t.Context(), []dataplane.Entry{{Table: table.PinPath, Key: key, Value: value}})
		if outcomes[0].Result != dataplane.Failed || outcomes[0].Err == nil {
			t.Errorf("Remove() = %v, want Failed with an error", outcomes)
		}
		if len(dumpMap(t, frozen)) != 1 {
			t.Error("entry was unexpectedly removed")
		}
	})

	t.Run("without privileges, the error names the missing capability", func(t *testing.T) {
		table := &Table{PinPath: pin("good-1"), Layout: strict}
		chmod(t, table.PinPath, 0)
		testutil.RunUnprivileged(t, func() {
			_, err := readEntries(t, table, nil)
			testutil.ExpectTableError(t, err, v1alpha1.Forbidden, "CAP_BPF")
		})
	})
}

// newNoopProgram loads a BPF program that only returns 0.
func newNoopProgram(t *testing.T, programType ebpf.ProgramType) *ebpf.Program {
	t.Helper()
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type:         programType,
		License:      "GPL",
		Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return program
}

// TestNonMapPins checks that programs, links and directories are rejected, and that globs skip directories.
func TestNonMapPins(t *testing.T) {
	pins := framework.NewBPFFS(t)
	pin := func(name string) string { return filepath.Join(pins, name) }
	tracepoint, err := link.AttachRawTracepoint(link.RawTracepointOptions{
		Name:    "sched_process_exit",
		Program: newNoopProgram(t, ebpf.RawTracepoint),
	})
	testutil.NoError(t, err)
	defer tracepoint.Close()
	testutil.NoError(t, tracepoint.Pin(pin("link")))
	testutil.NoError(t, newNoopProgram(t, ebpf.SocketFilter).Pin(pin("program")))
	testutil.NoError(t, os.Mkdir(pin("map-directory"), 0o700))
	m := newMap(t, pin("map-1"), ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	putEntry(t, m, []byte{10, 0, 0, 1}, u32(1))

	wantMessages := map[string]string{ // by pin name
		"program":       "object is not a map",
		"link":          "object is not a map",
		"map-directory": "is a directory",
	}
	for name, wantMessage := range wantMessages {
		t.Run(name, func(t *testing.T) {
			entries, err := readEntries(t, &Table{PinPath: pin(name), Layout: ipv4Layout}, nil)
			testutil.ExpectTableError(t, err, v1alpha1.Invalid, wantMessage)
			if len(entries) != 0 {
				t.Errorf("unexpected entries %v", testutil.EntryTexts(entries))
			}
		})
	}

	t.Run("glob that matches a map and a directory", func(t *testing.T) {
		got := testutil.ReadAll(t, &Table{PinPath: pin("map-*"), Layout: ipv4Layout}, nil)
		if len(got) != 1 {
			t.Errorf("got entries %v, want 1", testutil.EntryTexts(got))
		}
	})
}

// TestMapPermissions checks that read-only maps return their entries along with Forbidden, and that unreadable
// directories are reported.
func TestMapPermissions(t *testing.T) {
	pins := framework.NewBPFFS(t)
	byPath := &Table{PinPath: filepath.Join(pins, "one"), Layout: ipv4Layout}
	byGlob := &Table{PinPath: filepath.Join(pins, "*"), Layout: ipv4Layout}
	m := newMap(t, byPath.PinPath, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	putEntry(t, m, []byte{10, 0, 0, 1}, u32(1))

	// expectForbidden checks that Read fails with wantMessage, and that the entries it returns cannot be removed.
	expectForbidden := func(table *Table, wantEntries int, wantMessage string) {
		t.Helper()
		entries, err := readEntries(t, table, nil)
		testutil.ExpectTableError(t, err, v1alpha1.Forbidden, wantMessage)
		if len(entries) != wantEntries {
			t.Errorf("got %d entries, want %d", len(entries), wantEntries)
		}
		for _, outcome := range table.Remove(t.Context(), entries) {
			if outcome.Result != dataplane.Failed || !strings.Contains(outcome.Err.Error(), wantMessage) {
				t.Errorf("Remove() = %v, want Failed with %q", outcome, wantMessage)
			}
		}
		if len(dumpMap(t, m)) != 1 {
			t.Error("entry was unexpectedly removed")
		}
	}

	// The pin is read-only, so its entry is still reported.
	chmod(t, byPath.PinPath, 0o400)
	testutil.RunUnprivileged(t, func() { expectForbidden(byPath, 1, "permission denied") })

	// The directory cannot be listed, so the glob finds no map.
	chmod(t, pins, 0o300)
	testutil.RunUnprivileged(t, func() { expectForbidden(byGlob, 0, "permission denied for "+pins) })

	// The file system is mounted read-only, which also stops root from writing.
	chmod(t, pins, 0o700)
	if err := unix.Mount("", pins, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	expectForbidden(byPath, 1, "read-only file system")
}

// TestLargeValues checks that a scan returns each entry exactly once if the values are so large that few fit in a batch, and
// the map is so full that keys share buckets.
func TestLargeValues(t *testing.T) {
	const valueSize = 1 << 19
	const total = 60
	pin := filepath.Join(framework.NewBPFFS(t), "large")
	m := newMap(t, pin, ebpf.MapSpec{
		Type:       ebpf.Hash,
		KeySize:    4,
		ValueSize:  valueSize,
		MaxEntries: 64,
		Flags:      unix.BPF_F_NO_PREALLOC,
	})
	for i := range byte(total) {
		putEntry(t, m, []byte{10, 0, 0, i + 1}, make([]byte, valueSize))
	}

	got := testutil.ReadAll(t, &Table{PinPath: pin, Layout: ipv4Layout}, nil)
	distinct := slices.Compact(testutil.EntryTexts(got)) // ReadAll sorts the entries
	if len(got) != total || len(distinct) != total {
		t.Errorf("got %d entries, of which %d are distinct, want %d", len(got), len(distinct), total)
	}
}

// TestNewerEntryIsNeverMissing calls Remove with an outdated value, as if the entry had changed after Read. Concurrent
// lookups must always find the entry.
func TestNewerEntryIsNeverMissing(t *testing.T) {
	const lookups = 100000
	key, oldValue, newValue := []byte{10, 0, 0, 1}, u32(1), u32(2)
	for _, mapType := range []ebpf.MapType{ebpf.Hash, ebpf.LRUHash} {
		t.Run(mapType.String(), func(t *testing.T) {
			pin := filepath.Join(framework.NewBPFFS(t), "m")
			m := newMap(t, pin, ebpf.MapSpec{Type: mapType, KeySize: 4, ValueSize: 4})
			putEntry(t, m, key, newValue)
			table := &Table{PinPath: pin, Layout: ipv4Layout}

			// Repeat the entry, so that Remove spends its time on removals rather than on opening the map.
			outdated := slices.Repeat([]dataplane.Entry{{Table: pin, Text: "10.0.0.1", Key: key, Value: oldValue}}, 100)
			stopRemoving := testutil.RunInLoop(t, func(int) error {
				for _, outcome := range table.Remove(t.Context(), outdated) {
					if outcome.Result != dataplane.Conflict {
						return fmt.Errorf("outcome = %v, want Conflict", outcome)
					}
				}
				return nil
			})
			defer stopRemoving()

			value := make([]byte, 4)
			for range lookups {
				if err := m.Lookup(key, value); err != nil {
					t.Fatalf("concurrent lookup failed: %v", err)
				}
			}
		})
	}
}

// TestUpdateDuringRemoval checks that a removal does not lose a concurrent update. A writer flips an entry between a
// live and a stale value until the entry is deleted. Only the stale value may be removed, so the writer's last
// successful update must have written the stale value.
func TestUpdateDuringRemoval(t *testing.T) {
	const liveValue, staleValue = 0, 1
	pin := filepath.Join(framework.NewBPFFS(t), "m")
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	table := &Table{PinPath: pin, Layout: ipv4Layout}
	stale := dataplane.Entry{Table: pin, Text: "10.0.0.1", Key: []byte{10, 0, 0, 1}, Value: u32(staleValue)}

	for range 500 { // the race is narrow, so provoke it many times
		putEntry(t, m, stale.Key, u32(liveValue))
		lastWritten := uint32(liveValue) // owned by the writer until it is stopped
		stopWriter := testutil.RunInLoop(t, func(round int) error {
			value := uint32(liveValue)
			if round%2 == 1 {
				value = staleValue
			}
			// UpdateExist fails while the entry is deleted, so the writer never recreates it.
			if err := m.Update(stale.Key, u32(value), ebpf.UpdateExist); err == nil {
				lastWritten = value
			}
			return nil
		})

		outcome := table.removeUnchanged(m, &stale)
		for outcome.Result == dataplane.Conflict {
			outcome = table.removeUnchanged(m, &stale)
		}
		stopWriter()

		if outcome.Result != dataplane.Removed || lastWritten != staleValue {
			t.Fatalf("got outcome %v with last written value %d, want Removed and %d", outcome, lastWritten, staleValue)
		}
	}
}

// TestMapReplacedAfterRead checks that Remove and Restore fail if another map has taken over the pin since Read. The
// new map has different key and value sizes.
func TestMapReplacedAfterRead(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "m")
	newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 8, ValueSize: 8})
	table := &Table{PinPath: pin, Layout: ipv4Layout}
	entriesOfOldMap := []dataplane.Entry{{Table: pin, Text: "10.0.0.1", Key: []byte{10, 0, 0, 1}, Value: u32(1)}}

	outcomes := table.Remove(t.Context(), entriesOfOldMap)
	if outcomes[0].Result != dataplane.Failed || outcomes[0].Err == nil {
		t.Errorf("Remove() = %v, want Failed with an error", outcomes)
	}
	if err := table.Restore(t.Context(), entriesOfOldMap); err == nil {
		t.Error("expected Restore to fail on a size mismatch")
	}
}

// TestLargeMap scans a map that needs many batches. The scan must find all entries of an IP, and must tell owners from
// peers. Remove must then delete only the given entries.
func TestLargeMap(t *testing.T) {
	const (
		total           = 100000
		keySize         = 14
		valueSize       = 56
		ownerIPs        = 400 // 10.0.X.Y, with X below 200 and Y below 2
		entriesPerOwner = total / ownerIPs
	)
	pin := filepath.Join(framework.NewBPFFS(t), "ct")
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: keySize, ValueSize: valueSize, MaxEntries: total})
	// Keys resemble conntrack tuples: an owner IP, a source IP, two ports, a protocol and padding. The entries are spread
	// evenly over the owner IPs.
	keys, keyBytes := newBatchBuffer(total, keySize)
	for i := range total {
		ownerIP := []byte{10, 0, byte(i % 200), byte(i / 200 % 2)}
		sourceIP := []byte{10, 1, byte(i >> 8), byte(i)}
		portsAndProtocol := []byte{0, 80, byte(i >> 16), 0, 6, 0} // the remaining bits of i make each key unique
		copy(keyBytes[i*keySize:], slices.Concat(ownerIP, sourceIP, portsAndProtocol))
	}
	values, _ := newBatchBuffer(total, valueSize)
	if _, err := m.BatchUpdate(keys, values, nil); err != nil {
		t.Fatal(err)
	}
	table := &Table{PinPath: pin, Layout: Layout{IPFields: []IPField{
		{Offset: 4, Size: 4, Peer: true},
		{Offset: 0, Size: 4},
	}}}

	// The filter has two owner IPs and one source IP. An entry that matches only by its source IP is marked as Peer.
	const wantOwned = 2 * entriesPerOwner
	var owned []dataplane.Entry
	peers := 0
	for _, e := range testutil.ReadAll(t, table, testutil.IPFilter("10.0.7.0", "10.0.8.1", "10.1.0.3")) {
		if e.Peer {
			peers++
		} else {
			owned = append(owned, e)
		}
	}
	if len(owned) != wantOwned || peers == 0 {
		t.Fatalf("got %d owner and %d peer entries, want %d and at least 1", len(owned), peers, wantOwned)
	}

	for _, outcome := range table.Remove(t.Context(), owned) {
		if outcome.Result != dataplane.Removed {
			t.Fatalf("got outcome %v, want Removed", outcome)
		}
	}
	if remaining := testutil.ReadAll(t, table, nil); len(remaining) != total-wantOwned {
		t.Errorf("got %d remaining entries, want %d", len(remaining), total-wantOwned)
	}
}

// TestMapConcurrentWriter checks that Read never misses an entry while a writer deletes and adds other entries.
func TestMapConcurrentWriter(t *testing.T) {
	const (
		otherEntries   = 5000 // entries that the filter does not match
		churnedEntries = 4096 // how many of those the writer deletes and adds again
		scans          = 100
	)
	// stableIP always exists, and the test keeps removing staleIP. The other IPs start at 10.1.10.0 to avoid both.
	otherKey := func(i int) []byte { return []byte{10, 1, byte(10 + i/256), byte(i)} }
	stableIP, staleIP := testutil.IP("10.1.0.1"), testutil.IP("10.1.0.2")

	pin := filepath.Join(framework.NewBPFFS(t), "m")
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 20000})
	for i := range otherEntries {
		putEntry(t, m, otherKey(i), u32(1))
	}
	putEntry(t, m, stableIP.AsSlice(), u32(1))
	table := &Table{PinPath: pin, Layout: ipv4Layout}

	stopWriter := testutil.RunInLoop(t, func(round int) error {
		key := otherKey(round % churnedEntries)
		if err := m.Delete(key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return err
		}
		return m.Put(key, u32(1))
	})
	defer stopWriter()

	for range scans {
		putEntry(t, m, staleIP.AsSlice(), u32(1))
		entries, err := readEntries(t, table, dataplane.NewIPFilter(stableIP, staleIP))
		if err != nil || len(entries) != 2 {
			t.Fatalf("unexpected entries %v: %v", testutil.EntryTexts(entries), err)
		}

		stale := slices.DeleteFunc(entries, func(e dataplane.Entry) bool { return e.IP != staleIP })
		testutil.ExpectOutcomes(t, table.Remove(t.Context(), stale), dataplane.Removed)
	}
}
