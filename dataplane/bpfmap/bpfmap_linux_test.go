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
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
)

// setBatchOps overrides batchOpsEnabled until the test ends.
func setBatchOps(t *testing.T, enabled bool) {
	batchOpsEnabled = enabled
	t.Cleanup(func() { batchOpsEnabled = true })
}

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

func u32(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// lxcKey builds a cilium_lxc key.
func lxcKey(ip string, family byte) []byte {
	key := make([]byte, 20)
	copy(key, testutil.IP(ip).AsSlice())
	key[16] = family
	return key
}

// lxc is the layout of Cilium's endpoint map.
var lxc = Layout{
	Expect:   Expect{Type: MapHash, KeySize: 20, Name: "cilium_lxc"},
	IPFields: []IPField{{Offset: 0, Size: 16, Family: &FamilyField{16, 1, 2}, Role: RoleOwner}},
	KeepIf:   []KeepBits{{InValue, 8, 4, 1, 1}}, OwnerInterface: &InterfaceField{0},
}

func TestHashMap(t *testing.T) {
	for _, kind := range []ebpf.MapType{ebpf.Hash, ebpf.LRUHash} {
		for _, batches := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s batchOps=%v", kind, batches), func(t *testing.T) {
				setBatchOps(t, batches)
				pin := filepath.Join(framework.NewBPFFS(t), "cilium_lxc")
				m := newMap(t, pin, ebpf.MapSpec{Name: "cilium_lxc", Type: kind, KeySize: 20, ValueSize: 16})
				value := slices.Concat(u32(7), make([]byte, 12))
				host := slices.Concat(u32(1), make([]byte, 4), u32(3), make([]byte, 4))
				putEntry(t, m, lxcKey("10.0.0.1", 1), value)
				putEntry(t, m, lxcKey("10.0.0.2", 1), host)
				putEntry(t, m, lxcKey("10.0.0.3", 1), value)
				putEntry(t, m, lxcKey("fd00::1", 2), value)
				putEntry(t, m, lxcKey("10.0.0.1", 9), value)                                      // unknown family
				putEntry(t, m, append(lxcKey("10.0.0.1", 1)[:12], 1, 0, 0, 0, 1, 0, 0, 0), value) // nonzero padding
				table := &Table{PinPath: pin, Layout: lxc}
				if kind == ebpf.LRUHash {
					table.Layout.Expect.Type = MapLRUHash
				}
				before := dumpMap(t, m)

				// Read skips the two malformed keys, and marks the host entry as protected.
				all := testutil.ReadAll(t, table, nil)
				if len(all) != 4 {
					t.Errorf("got entries %v, want 4", testutil.EntryTexts(all))
				}
				got := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1", "10.0.0.2", "fd00::1", "10.0.0.9"))
				if len(got) != 3 {
					t.Fatalf("got entries %+v, want 3", got)
				}
				if got[0].IP != testutil.IP("10.0.0.1") || got[0].Interface != 7 || got[0].Protected != "" {
					t.Fatalf("got first entry %+v, want an unprotected 10.0.0.1 on interface 7", got[0])
				}
				if !strings.Contains(got[1].Protected, "keepIf") {
					t.Fatalf("got second entry %+v, want it to be protected by keepIf", got[1])
				}
				if got[2].IP != testutil.IP("fd00::1") {
					t.Fatalf("got third entry %+v, want fd00::1", got[2])
				}

				// Remove is idempotent, and Restore undoes it.
				toDelete := []dataplane.Entry{got[0], got[2]}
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
				putEntry(t, m, toDelete[0].Key, slices.Concat(u32(8), make([]byte, 12)))
				changed := dumpMap(t, m)
				testutil.ExpectOutcomes(t, table.Remove(t.Context(), toDelete[:1]), dataplane.Conflict)
				if err := table.Restore(t.Context(), toDelete[:1]); err != nil {
					t.Fatal(err)
				}
				if current := dumpMap(t, m); !slices.Equal(current, changed) {
					t.Errorf("updated entry was modified: got %v, want %v", current, changed)
				}
			})
		}
	}
}

// TestDirectKeys checks that keys consisting only of an IP are looked up without a scan.
func TestDirectKeys(t *testing.T) {
	pins := framework.NewBPFFS(t)
	m := newMap(t, filepath.Join(pins, "plain"), ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	for i := range byte(100) {
		putEntry(t, m, []byte{10, 0, 0, i}, u32(uint32(i)))
	}
	table := &Table{PinPath: filepath.Join(pins, "plain"),
		Layout: Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}}
	if keys, direct := table.directKeys(m, testutil.IPFilter("10.0.0.1", "fd00::1")); !direct || len(keys) != 1 {
		t.Errorf("directKeys() = %x, %v, want one key", keys, direct)
	}
	got := testutil.ReadAll(t, table, testutil.IPFilter("10.0.0.1", "10.0.0.99", "10.0.0.200", "fd00::1"))
	if len(got) != 2 || got[0].IP != testutil.IP("10.0.0.1") || got[1].IP != testutil.IP("10.0.0.99") {
		t.Errorf("got entries %v, want 10.0.0.1 and 10.0.0.99", testutil.EntryTexts(got))
	}
	testutil.ExpectOutcomes(t, table.Remove(t.Context(), got), dataplane.Removed, dataplane.Removed)
	if remaining := dumpMap(t, m); len(remaining) != 98 {
		t.Errorf("got %d remaining entries, want 98", len(remaining))
	}
}

// TestTrie checks that host entries are removed and their covering subnets are kept.
func TestTrie(t *testing.T) {
	for _, batches := range []bool{true, false} {
		t.Run(fmt.Sprintf("batchOps=%v", batches), func(t *testing.T) {
			setBatchOps(t, batches)
			pin := filepath.Join(framework.NewBPFFS(t), "cilium_ipcache")
			m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.LPMTrie, KeySize: 24, ValueSize: 8})
			key := func(bits uint32, family byte, ip string) []byte {
				return slices.Concat(u32(32+bits), []byte{0, 0, 0, family}, lxcKey(ip, 0)[:16])
			}
			putEntry(t, m, key(32, 1, "10.0.0.1"), []byte("host-v4a"))
			putEntry(t, m, key(24, 1, "10.0.0.0"), []byte("subnet24"))
			putEntry(t, m, key(31, 1, "10.0.0.2"), []byte("subnet31"))
			putEntry(t, m, key(32, 1, "10.0.0.9"), []byte("host-v4b"))
			putEntry(t, m, key(128, 2, "fd00::1"), []byte("host-v6a"))
			putEntry(t, m, key(64, 2, "fd00::"), []byte("subnet64"))
			table := &Table{PinPath: pin, Layout: Layout{
				Expect:       Expect{Type: MapLPMTrie, KeySize: 24},
				IPFields:     []IPField{{Offset: 8, Size: 16, Family: &FamilyField{7, 1, 2}, Role: RoleOwner}},
				PrefixLength: &PrefixLengthField{0, 32},
			}}
			got := testutil.ReadAll(t, table,
				testutil.IPFilter("10.0.0.1", "10.0.0.0", "10.0.0.2", "10.0.0.3", "fd00::1", "fd00::"))
			if len(got) != 2 || got[0].IP != testutil.IP("10.0.0.1") || got[1].IP != testutil.IP("fd00::1") {
				t.Fatalf("got entries %v, want 10.0.0.1 and fd00::1", testutil.EntryTexts(got))
			}
			before := dumpMap(t, m)
			testutil.ExpectOutcomes(t, table.Remove(t.Context(), got), dataplane.Removed, dataplane.Removed)
			if remaining := dumpMap(t, m); len(remaining) != 4 {
				t.Errorf("got remaining entries %v, want 4", remaining)
			}
			// The lookup now matches the covering subnet, which must be kept.
			if o := table.Remove(t.Context(), got); o[0].Result != dataplane.Conflict || len(dumpMap(t, m)) != 4 {
				t.Errorf("second Remove() = %v, want Conflict and no deletion", o)
			}
			if err := table.Restore(t.Context(), got); err != nil {
				t.Fatal(err)
			}
			if restored := dumpMap(t, m); !slices.Equal(restored, before) {
				t.Errorf("entries after Restore: %v, want %v", restored, before)
			}
		})
	}
}

func TestMapStates(t *testing.T) {
	pins := framework.NewBPFFS(t)
	pin := func(name string) string { return filepath.Join(pins, name) }
	plain := Layout{Expect: Expect{Type: MapHash, KeySize: 4, ValueSize: 8, Name: "plain"},
		IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}
	m := newMap(t, pin("good-1"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	putEntry(t, m, []byte{10, 0, 0, 1}, make([]byte, 8))
	newMap(t, pin("key-size"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 8, ValueSize: 8})
	newMap(t, pin("value-size"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	newMap(t, pin("name"), ebpf.MapSpec{Name: "other", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("type"), ebpf.MapSpec{Name: "plain", Type: ebpf.LRUHash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("array"), ebpf.MapSpec{Name: "plain", Type: ebpf.Array, KeySize: 4, ValueSize: 8})
	newMap(t, pin("per-cpu"), ebpf.MapSpec{Name: "plain", Type: ebpf.PerCPUHash, KeySize: 4, ValueSize: 8})
	newMap(t, pin("map-in-map"), ebpf.MapSpec{Name: "plain", Type: ebpf.HashOfMaps, KeySize: 4, ValueSize: 4,
		InnerMap: &ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 4, MaxEntries: 1}})
	newMap(t, pin("trie"), ebpf.MapSpec{Name: "plain", Type: ebpf.LPMTrie, KeySize: 8, ValueSize: 8})
	frozen := newMap(t, pin("frozen"), ebpf.MapSpec{Name: "plain", Type: ebpf.Hash, KeySize: 4, ValueSize: 8})
	putEntry(t, frozen, []byte{10, 0, 0, 1}, make([]byte, 8))
	if err := frozen.Freeze(); err != nil {
		t.Fatal(err)
	}
	regularFile := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(regularFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	anyType := Layout{IPFields: plain.IPFields}
	for _, test := range []struct {
		name, pin string
		layout    Layout
		entries   int
		state     dataplane.TableState
		message   string
	}{
		{"valid", pin("good-1"), plain, 1, dataplane.StateOK, ""},
		{"valid glob", pin("good-*"), plain, 1, dataplane.StateOK, ""},
		{"missing pin", pin("none"), plain, 0, dataplane.StateNotInstalled, "may not be running on this node"},
		{"glob without matches", pin("none*"), plain, 0, dataplane.StateNotInstalled, "may not be running on this node"},
		{"parent is a file", regularFile + "/x", plain, 0, dataplane.StateNotInstalled, "no BPF file system"},
		{"no BPF file system", filepath.Join(t.TempDir(), "x", "y"), plain, 0, dataplane.StateNotInstalled,
			"no BPF file system"},
		{"regular file", regularFile, plain, 0, dataplane.StateInvalid, "not on a BPF file system"},
		{"key size", pin("key-size"), plain, 0, dataplane.StateInvalid, "its key size is 8, expected 4"},
		{"value size", pin("value-size"), plain, 0, dataplane.StateInvalid, "its value size is 4, expected 8"},
		{"name", pin("name"), plain, 0, dataplane.StateInvalid, "its name is other, expected plain"},
		{"type", pin("type"), plain, 0, dataplane.StateInvalid, "its type is LRUHash, expected Hash"},
		{"array", pin("array"), anyType, 0, dataplane.StateInvalid, "its type is Array"},
		{"per-CPU values", pin("per-cpu"), anyType, 0, dataplane.StateInvalid, "its type is PerCPUHash"},
		{"a map of maps", pin("map-in-map"), anyType, 0, dataplane.StateInvalid, "its type is HashOfMaps"},
		{"a trie without a prefix length", pin("trie"), anyType, 0, dataplane.StateInvalid, "prefixLength is not set"},
		{"field out of bounds", pin("good-1"),
			Layout{IPFields: []IPField{{Offset: 1, Size: 4, Role: RoleOwner}}}, 0, dataplane.StateInvalid,
			"offset 1 with 4 bytes"},
		{"a family in 4 bytes", pin("good-1"),
			Layout{IPFields: []IPField{{Offset: 0, Size: 4, Family: &FamilyField{3, 1, 2}, Role: RoleOwner}}}, 0,
			dataplane.StateInvalid, "cannot have a family"},
		{"frozen", pin("frozen"), plain, 1, dataplane.StateForbidden, "is frozen"},
		{"one invalid map in glob", pin("[gk]*"), plain, 1, dataplane.StateInvalid, "its key size is 8"},
	} {
		t.Run(test.name, func(t *testing.T) {
			table := &Table{PinPath: test.pin, Layout: test.layout}
			var entries []dataplane.Entry
			err := table.Read(t.Context(), testutil.IPFilter("10.0.0.1"),
				func(e dataplane.Entry) { entries = append(entries, e) })
			var tableErr *dataplane.TableError
			state, message := dataplane.StateOK, ""
			if errors.As(err, &tableErr) {
				state, message = tableErr.State, tableErr.Message
			} else if err != nil {
				t.Errorf("got error %v, want a *TableError", err)
			}
			if state != test.state || !strings.Contains(message, test.message) || len(entries) != test.entries {
				t.Errorf("got %d entries, %s: %q; want %d, %s: %q", len(entries), state, message, test.entries, test.state, test.message)
			}
			err = table.Read(t.Context(), dataplane.NewIPFilter(), func(dataplane.Entry) { t.Error("unexpected entry") })
			if (err == nil) != (state == dataplane.StateOK) {
				t.Errorf("Read() with an empty filter = %v, want state %s", err, state)
			}
		})
	}

	// Remove fails on a frozen map.
	table := &Table{PinPath: pin("frozen"), Layout: plain}
	entry := dataplane.Entry{Table: pin("frozen"), Key: []byte{10, 0, 0, 1}, Value: make([]byte, 8)}
	if o := table.Remove(t.Context(), []dataplane.Entry{entry}); o[0].Result != dataplane.Failed || o[0].Err == nil ||
		len(dumpMap(t, frozen)) != 1 {
		t.Errorf("Remove() on a frozen map = %v, want Failed", o)
	}

	// Without privileges, the error names the missing capability.
	if err := os.Chmod(pin("good-1"), 0); err != nil {
		t.Fatal(err)
	}
	testutil.RunUnprivileged(t, func() {
		var tableErr *dataplane.TableError
		err := (&Table{PinPath: pin("good-1"), Layout: plain}).Read(t.Context(), nil, func(dataplane.Entry) {})
		if !errors.As(err, &tableErr) || tableErr.State != dataplane.StateForbidden ||
			!strings.Contains(tableErr.Message, "CAP_BPF") {
			t.Errorf("got %v, want a missing capability error", err)
		}
	})
}

// TestNonMapPins checks that programs, links and directories are rejected, and that globs skip directories.
func TestNonMapPins(t *testing.T) {
	pins := framework.NewBPFFS(t)
	pin := func(name string) string { return filepath.Join(pins, name) }
	program := func(kind ebpf.ProgramType) *ebpf.Program {
		p, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: kind, License: "GPL",
			Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { p.Close() })
		return p
	}
	attached, err := link.AttachRawTracepoint(link.RawTracepointOptions{Name: "sched_process_exit",
		Program: program(ebpf.RawTracepoint)})
	if err != nil {
		t.Fatal(err)
	}
	defer attached.Close()
	if err := errors.Join(program(ebpf.SocketFilter).Pin(pin("program")), attached.Pin(pin("link")),
		os.Mkdir(pin("map-directory"), 0o700)); err != nil {
		t.Fatal(err)
	}
	m := newMap(t, pin("map-1"), ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	putEntry(t, m, []byte{10, 0, 0, 1}, u32(1))
	layout := Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}
	for name, message := range map[string]string{"program": "object is not a map",
		"link": "object is not a map", "map-directory": "is a directory"} {
		var tableErr *dataplane.TableError
		err := (&Table{PinPath: pin(name), Layout: layout}).Read(t.Context(), nil,
			func(dataplane.Entry) { t.Error("unexpected entry") })
		if !errors.As(err, &tableErr) || tableErr.State != dataplane.StateInvalid ||
			!strings.Contains(tableErr.Message, message) {
			t.Errorf("%s: got error %v, want StateInvalid with %q", name, err, message)
		}
	}
	if got := testutil.ReadAll(t, &Table{PinPath: pin("map-*"), Layout: layout}, nil); len(got) != 1 {
		t.Errorf("got entries %v, want 1", testutil.EntryTexts(got))
	}
}

// TestMapPermissions checks that read-only maps return their entries along with StateForbidden, and that unreadable
// directories are reported.
func TestMapPermissions(t *testing.T) {
	pins := framework.NewBPFFS(t)
	layout := Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}
	one := &Table{PinPath: filepath.Join(pins, "one"), Layout: layout}
	all := &Table{PinPath: filepath.Join(pins, "*"), Layout: layout}
	m := newMap(t, one.PinPath, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	putEntry(t, m, []byte{10, 0, 0, 1}, u32(1))
	check := func(table *Table, entries int, message string) {
		t.Helper()
		var got []dataplane.Entry
		err := table.Read(t.Context(), nil, func(e dataplane.Entry) { got = append(got, e) })
		var tableErr *dataplane.TableError
		if !errors.As(err, &tableErr) || tableErr.State != dataplane.StateForbidden ||
			!strings.Contains(tableErr.Message, message) || len(got) != entries {
			t.Errorf("got %d entries and error %v, want %d and StateForbidden with %q", len(got), err, entries, message)
		}
		for _, o := range table.Remove(t.Context(), got) {
			if o.Result != dataplane.Failed || !strings.Contains(o.Err.Error(), message) {
				t.Errorf("Remove() = %v, want Failed", o)
			}
		}
		if len(dumpMap(t, m)) != 1 {
			t.Error("entry was unexpectedly removed")
		}
	}
	chmod := func(path string, mode os.FileMode) {
		t.Helper()
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
	}

	// The pin is read-only.
	chmod(one.PinPath, 0o400)
	testutil.RunUnprivileged(t, func() { check(one, 1, "permission denied") })

	// The directory cannot be listed.
	chmod(pins, 0o300)
	testutil.RunUnprivileged(t, func() { check(all, 0, "permission denied for "+pins) })

	// The file system is mounted read-only.
	chmod(pins, 0o700)
	if err := unix.Mount("", pins, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	check(one, 1, "read-only file system")
}

// TestBatchGrowsToFitBucket uses values so large that the initial batch holds one entry, fewer than a hash bucket.
func TestBatchGrowsToFitBucket(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "large")
	const valueSize = batchBytes/2 + 1
	const all = 60
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: valueSize, MaxEntries: 64,
		Flags: unix.BPF_F_NO_PREALLOC})
	for i := range byte(all) {
		putEntry(t, m, []byte{10, 0, 0, i + 1}, make([]byte, valueSize))
	}
	seen := map[string]bool{}
	table := &Table{PinPath: pin, Layout: Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}}
	got := testutil.ReadAll(t, table, nil)
	for _, e := range got {
		seen[e.Text] = true
	}
	if len(got) != all || len(seen) != all {
		t.Errorf("got %d entries, of which %d are distinct, want %d", len(got), len(seen), all)
	}
}

// TestNewerEntryIsNeverMissing checks that an updated entry remains visible to concurrent lookups during Remove.
func TestNewerEntryIsNeverMissing(t *testing.T) {
	for _, kind := range []ebpf.MapType{ebpf.Hash, ebpf.LRUHash} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			pin := filepath.Join(framework.NewBPFFS(t), "m")
			m := newMap(t, pin, ebpf.MapSpec{Type: kind, KeySize: 4, ValueSize: 4})
			key := []byte{10, 0, 0, 1}
			putEntry(t, m, key, u32(2))
			table := &Table{PinPath: pin, Layout: Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}}
			stale := slices.Repeat([]dataplane.Entry{{Table: pin, Text: "10.0.0.1", Key: key, Value: u32(1)}}, 100)
			missed := make(chan error)
			go func() {
				value := make([]byte, 4)
				for range 100000 {
					if err := m.Lookup(key, value); err != nil {
						missed <- err
						return
					}
				}
				missed <- nil
			}()
			for {
				select {
				case err := <-missed:
					if err != nil {
						t.Errorf("concurrent lookup failed: %v", err)
					}
					return
				default:
				}
				for _, o := range table.Remove(t.Context(), stale) {
					if o.Result != dataplane.Conflict {
						t.Errorf("outcome = %v, want Conflict", o)
					}
				}
			}
		})
	}
}

// TestUpdateDuringRemoval checks that an update racing with the deletion is not lost.
func TestUpdateDuringRemoval(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "m")
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4})
	table := &Table{PinPath: pin, Layout: Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}}
	e := dataplane.Entry{Table: pin, Text: "10.0.0.1", Key: []byte{10, 0, 0, 1}, Value: u32(1)}
	for range 500 {
		putEntry(t, m, e.Key, u32(0))
		// The writer alternates between the values 0 and 1. Only 1 matches e, so it must be the last value written.
		stop, last := make(chan struct{}), make(chan uint32)
		go func() {
			var wrote uint32
			for n := uint32(0); ; n++ {
				select {
				case <-stop:
					last <- wrote
					return
				default:
				}
				if m.Update(e.Key, u32(n%2), ebpf.UpdateExist) == nil { // never creates an entry
					wrote = n % 2
				}
			}
		}()
		o := table.removeUnchanged(m, &e)
		for o.Result == dataplane.Conflict {
			o = table.removeUnchanged(m, &e)
		}
		close(stop)
		if wrote := <-last; o.Result != dataplane.Removed || wrote != 1 {
			t.Fatalf("got outcome %v with last written value %d, want Removed and 1", o, wrote)
		}
	}
}

// TestMapReplacedAfterRead covers a pin that now refers to a map with different key and value sizes.
func TestMapReplacedAfterRead(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "m")
	newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 8, ValueSize: 8})
	table := &Table{PinPath: pin, Layout: Layout{IPFields: []IPField{{Offset: 0, Size: 4, Role: RoleOwner}}}}
	entries := []dataplane.Entry{{Table: pin, Text: "10.0.0.1", Key: []byte{10, 0, 0, 1}, Value: u32(1)}}
	if o := table.Remove(t.Context(), entries); o[0].Result != dataplane.Failed || o[0].Err == nil {
		t.Errorf("Remove() = %v, want Failed", o)
	}
	if err := table.Restore(t.Context(), entries); err == nil {
		t.Error("expected Restore to fail on a size mismatch")
	}
}

// TestLargeMap covers a scan that spans many batches.
func TestLargeMap(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "ct")
	const all = 100000
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 14, ValueSize: 56, MaxEntries: all})
	// Each key starts with one of 400 owner IPs, which therefore have 250 entries each, followed by a source IP.
	keys, bytes := newBatchBuffer(all, 14)
	for i := range all {
		copy(bytes[i*14:], []byte{10, 0, byte(i % 200), byte(i / 200 % 2), 10, 1, byte(i >> 8), byte(i), 0, 80,
			byte(i >> 16), 0, 6, 0})
	}
	values, _ := newBatchBuffer(all, 56)
	if _, err := m.BatchUpdate(keys, values, nil); err != nil {
		t.Fatal(err)
	}
	table := &Table{PinPath: pin,
		Layout: Layout{IPFields: []IPField{{Offset: 4, Size: 4, Role: RoleSource},
			{Offset: 0, Size: 4, Role: RoleOwner}}}}
	got := testutil.ReadAll(t, table, testutil.IPFilter("10.0.7.0", "10.0.8.1", "10.1.0.3"))
	var toDelete []dataplane.Entry
	peers := 0
	for _, e := range got {
		if e.Peer {
			peers++
			continue
		}
		toDelete = append(toDelete, e)
	}
	if len(toDelete) != 500 || peers == 0 {
		t.Fatalf("got %d owner and %d peer entries, want 500 and at least 1", len(toDelete), peers)
	}
	for _, o := range table.Remove(t.Context(), toDelete) {
		if o.Result != dataplane.Removed {
			t.Fatal(o)
		}
	}
	if remaining := testutil.ReadAll(t, table, nil); len(remaining) != all-500 {
		t.Errorf("got %d remaining entries, want %d", len(remaining), all-500)
	}
}

// TestMapConcurrentWriter checks that Read never misses a stable entry while other entries change.
func TestMapConcurrentWriter(t *testing.T) {
	for _, kind := range []ebpf.MapType{ebpf.Hash, ebpf.LPMTrie} {
		for _, batches := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s batchOps=%v", kind, batches), func(t *testing.T) {
				setBatchOps(t, batches)
				pin := filepath.Join(framework.NewBPFFS(t), "m")
				m := newMap(t, pin, ebpf.MapSpec{Type: kind, KeySize: 12, ValueSize: 4, MaxEntries: 20000})
				key := func(c, d byte) []byte {
					return slices.Concat(u32(32), []byte{10, 1, c, d}, []byte{0, 0, 0, 0})
				}
				for i := range 5000 {
					putEntry(t, m, key(byte(10+i>>8), byte(i)), u32(1))
				}
				putEntry(t, m, key(0, 1), u32(1))
				layout := Layout{IPFields: []IPField{{Offset: 4, Size: 4, Role: RoleOwner}}}
				if kind == ebpf.LPMTrie {
					layout.PrefixLength = &PrefixLengthField{0, 0}
				}
				table := &Table{PinPath: pin, Layout: layout}
				stop, stopped := make(chan struct{}), make(chan error, 1)
				go func() {
					for i := 0; ; i++ {
						select {
						case <-stop:
							stopped <- nil
							return
						default:
						}
						k := key(byte(10+i>>8&15), byte(i))
						if err := errors.Join(m.Delete(k), m.Put(k, u32(1))); err != nil &&
							!errors.Is(err, ebpf.ErrKeyNotExist) {
							stopped <- err
							return
						}
					}
				}()
				scans, interrupted := 0, 0
				for end := time.Now().Add(time.Second); scans < 10 || time.Now().Before(end); scans++ {
					putEntry(t, m, key(0, 2), u32(1))
					var entries []dataplane.Entry
					err := table.Read(t.Context(), testutil.IPFilter("10.1.0.1", "10.1.0.2"), func(e dataplane.Entry) {
						entries = append(entries, e)
					})
					var tableErr *dataplane.TableError
					if errors.As(err, &tableErr) && tableErr.State == dataplane.StateUnavailable && len(entries) == 0 {
						interrupted++
						continue
					}
					if err != nil || len(entries) != 2 {
						t.Fatalf("unexpected entries %v: %v", testutil.EntryTexts(entries), err)
					}
					toDelete := slices.DeleteFunc(entries,
						func(e dataplane.Entry) bool { return e.IP != testutil.IP("10.1.0.2") })
					testutil.ExpectOutcomes(t, table.Remove(t.Context(), toDelete), dataplane.Removed)
				}
				if interrupted == scans {
					t.Errorf("all %d scans were interrupted", scans)
				}
				close(stop)
				if err := <-stopped; err != nil {
					t.Errorf("concurrent writer failed: %v", err)
				}
			})
		}
	}
}

// TestScanKeysInterrupted checks that scanKeys fails if its cursor key is repeatedly deleted.
func TestScanKeysInterrupted(t *testing.T) {
	pin := filepath.Join(framework.NewBPFFS(t), "m")
	m := newMap(t, pin, ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 20})
	encodeKey := func(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }
	putEntry(t, m, encodeKey(1), encodeKey(0))
	n, interrupted := uint32(1), true
	replaceCursorKey := func([]byte, []byte) {
		if interrupted {
			if err := m.Delete(encodeKey(n)); err != nil {
				t.Error(err)
			}
			n++
			putEntry(t, m, encodeKey(n), encodeKey(0))
		}
	}
	if err := scanKeys(t.Context(), m, replaceCursorKey); !errors.Is(err, dataplane.ErrDumpInterrupted) {
		t.Errorf("scanKeys() = %v, want ErrDumpInterrupted", err)
	}
	interrupted = false
	if err := scanKeys(t.Context(), m, replaceCursorKey); err != nil {
		t.Errorf("unexpected error without concurrent writes: %v", err)
	}
}
