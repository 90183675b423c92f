package bpfmap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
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
)

const (
	// batchEntries and batchBytes limit the initial size of a batch lookup.
	batchEntries = 4096
	batchBytes   = 1 << 20
	// maxBatchEntries caps batch growth when a hash bucket does not fit in a batch (ENOSPC).
	maxBatchEntries = 1 << 18
	// maxScanAttempts limits the attempts at a scan that concurrent writes interrupt.
	maxScanAttempts = 3
)

// batchOpsEnabled is set to false by tests to simulate a kernel without batch operations.
var batchOpsEnabled = true

// mapTypes lists the supported map types.
var mapTypes = map[ebpf.MapType]MapType{ebpf.Hash: MapHash, ebpf.LRUHash: MapLRUHash, ebpf.LPMTrie: MapLPMTrie}

// Read calls visit for each entry that matches filter. A failure in one map does not prevent reading the remaining
// maps. Errors are of type *dataplane.TableError.
func (t *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	pins, tableErr := t.resolvePins()
	if tableErr != nil {
		return tableErr
	}
	var errs []*dataplane.TableError
	for _, pin := range pins {
		if err := t.readMap(ctx, pin, filter, visit); err != nil {
			errs = append(errs, err)
		}
	}
	return dataplane.JoinErrors(errs)
}

// readMap is Read for a single map. A map that is readable but not writable yields both its entries and an error.
func (t *Table) readMap(ctx context.Context, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) *dataplane.TableError {
	m, writeErr, tableErr := t.openToRead(pin)
	if tableErr != nil {
		return tableErr
	}
	defer m.Close()
	if tableErr := t.validateMap(pin, m); tableErr != nil {
		return tableErr
	}
	var err error
	if keys, direct := t.directKeys(m, filter); direct {
		err = t.lookupKeys(m, pin, keys, visit)
	} else if !filter.Empty() {
		err = t.scanMap(ctx, m, pin, filter, visit)
	}
	if err != nil {
		return t.newReadError(pin, err)
	}
	if writeErr != nil {
		return writeErr
	}
	return checkFrozen(pin, m)
}

// openToRead opens a map read-write, or read-only if writing is forbidden. In the latter case, writeErr explains why
// entries cannot be removed. tableErr is set if the map cannot be opened at all.
func (t *Table) openToRead(pin string) (m *ebpf.Map, writeErr, tableErr *dataplane.TableError) {
	m, tableErr = t.openMap(pin)
	if tableErr == nil || tableErr.State != dataplane.StateForbidden {
		return m, nil, tableErr
	}
	m, err := ebpf.LoadPinnedMap(pin, &ebpf.LoadPinOptions{ReadOnly: true})
	if err != nil {
		return nil, nil, tableErr
	}
	return m, tableErr, nil
}

// resolvePins expands PinPath to the paths of existing pins. It returns an error if there are none.
func (t *Table) resolvePins() ([]string, *dataplane.TableError) {
	if !t.isGlob() {
		if _, err := os.Stat(t.PinPath); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
			return nil, t.diagnoseMissingPin()
		}
		return []string{t.PinPath}, nil // openMap reports any other error
	}
	pins, err := filepath.Glob(t.PinPath)
	if err != nil {
		return nil, &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("find maps %s: %v; check the pin path", t.PinPath, err)}
	}
	// The glob may also match directories.
	pins = slices.DeleteFunc(pins, isDirectory)
	if len(pins) == 0 {
		return nil, t.diagnoseMissingPin()
	}
	return pins, nil
}

func (t *Table) isGlob() bool { return strings.ContainsAny(t.PinPath, `*?[\`) }

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// isPermissionDenied reports whether opening dir is forbidden. filepath.Glob silently ignores this error.
func isPermissionDenied(dir string) bool {
	f, err := os.Open(dir)
	if err == nil {
		f.Close()
	}
	return errors.Is(err, fs.ErrPermission)
}

// diagnoseMissingPin inspects the closest existing parent directory to explain why PinPath matched no map.
func (t *Table) diagnoseMissingPin() *dataplane.TableError {
	dir := filepath.Dir(t.PinPath)
	for {
		var s unix.Statfs_t
		err := unix.Statfs(dir, &s)
		switch {
		case err == nil && s.Type != unix.BPF_FS_MAGIC:
			return &dataplane.TableError{State: dataplane.StateNotInstalled,
				Message: fmt.Sprintf("map %s not found: no BPF file system at %s; mount it into the pod or wait for the network plugin to start", t.PinPath, dir)}
		case err == nil && t.isGlob() && isPermissionDenied(dir):
			return &dataplane.TableError{State: dataplane.StateForbidden,
				Message: fmt.Sprintf("find maps %s: permission denied for %s; grant the agent read access to the directory", t.PinPath, dir)}
		case err == nil, dir == "/", dir == ".":
			return &dataplane.TableError{State: dataplane.StateNotInstalled,
				Message: fmt.Sprintf("map %s not found; the network plugin may not be running on this node", t.PinPath)}
		}
		dir = filepath.Dir(dir)
	}
}

// openMap opens a pinned map read-write and classifies any failure. The mode matters for the diagnosis: opening a pinned
// BPF link read-only fails with a generic EINVAL instead of an error about the object's type.
func (t *Table) openMap(pin string) (*ebpf.Map, *dataplane.TableError) {
	m, err := ebpf.LoadPinnedMap(pin, nil)
	var s unix.Statfs_t
	switch {
	case err == nil:
		return m, nil
	case errors.Is(err, fs.ErrNotExist): // unpinned since resolvePins
		return nil, &dataplane.TableError{State: dataplane.StateNotInstalled,
			Message: fmt.Sprintf("map %s no longer exists", pin)}
	case unix.Statfs(pin, &s) == nil && s.Type != unix.BPF_FS_MAGIC:
		return nil, &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("open map %s: file is not on a BPF file system; check the pin path", pin)}
	case isDirectory(pin):
		return nil, &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("open map %s: path is a directory; check the pin path", pin)}
	case errors.Is(err, unix.EROFS):
		return nil, &dataplane.TableError{State: dataplane.StateForbidden,
			Message: fmt.Sprintf("open map %s for writing: %v; mount the BPF file system read-write to allow removals",
				pin, err)}
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return nil, &dataplane.TableError{State: dataplane.StateForbidden,
			Message: fmt.Sprintf("open map %s for writing: %v; the agent needs CAP_BPF (CAP_SYS_ADMIN before Linux 5.8) and access to the file", pin, err)}
	case strings.Contains(err.Error(), "is not a Map"):
		return nil, &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("open map %s: pinned object is not a map; check the pin path", pin)}
	}
	return nil, &dataplane.TableError{State: dataplane.StateUnavailable, Message: fmt.Sprintf("open map %s: %v", pin, err)}
}

// validateMap returns an error if m does not match the configured layout.
func (t *Table) validateMap(pin string, m *ebpf.Map) *dataplane.TableError {
	invalid := func(property string, got, want any) *dataplane.TableError {
		return &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("skipping map %s: its %s is %v, expected %v; check that the layout matches the network plugin version", pin, property, got, want)}
	}
	kind, known := mapTypes[m.Type()]
	want := t.Layout.Expect
	switch {
	case !known:
		return invalid("type", m.Type(), "Hash, LRUHash or LPMTrie")
	case want.Type != "" && want.Type != kind:
		return invalid("type", kind, want.Type)
	case kind == MapLPMTrie && t.Layout.PrefixLength == nil:
		return invalid("type", kind, "Hash or LRUHash because prefixLength is not set")
	case want.KeySize != 0 && want.KeySize != int(m.KeySize()):
		return invalid("key size", m.KeySize(), want.KeySize)
	case want.ValueSize != 0 && want.ValueSize != int(m.ValueSize()):
		return invalid("value size", m.ValueSize(), want.ValueSize)
	}
	if want.Name != "" {
		info, err := m.Info()
		if err != nil {
			return t.newReadError(pin, err)
		}
		if info.Name != want.Name {
			return invalid("name", info.Name, want.Name)
		}
	}
	if err := t.Layout.checkSizes(int(m.KeySize()), int(m.ValueSize())); err != nil {
		return &dataplane.TableError{State: dataplane.StateInvalid, Message: fmt.Sprintf("skipping map %s: %v", pin, err)}
	}
	return nil
}

// checkFrozen returns a StateForbidden error if m is frozen.
func checkFrozen(pin string, m *ebpf.Map) *dataplane.TableError {
	info, err := m.Info()
	if err == nil && info.Frozen() {
		return &dataplane.TableError{State: dataplane.StateForbidden,
			Message: fmt.Sprintf("map %s is frozen: entries cannot be removed", pin)}
	}
	return nil
}

func (t *Table) newReadError(pin string, err error) *dataplane.TableError {
	state, hint := dataplane.StateUnavailable, "will retry"
	if errors.Is(err, unix.EPERM) {
		state, hint = dataplane.StateForbidden, "the agent needs CAP_BPF and read access to the map"
	}
	return &dataplane.TableError{State: state, Message: fmt.Sprintf("read map %s: %v; %s", pin, err, hint)}
}

// directKeys returns the keys for the IPs in filter. It returns false if the map must be scanned instead: filter is
// nil, the IP does not determine the key, or the map is a trie, where a lookup is a longest prefix match.
func (t *Table) directKeys(m *ebpf.Map, filter *dataplane.IPFilter) ([][]byte, bool) {
	size := int(m.KeySize())
	if filter == nil || !t.Layout.canBuildKey(size) {
		return nil, false
	}
	var keys [][]byte
	for ip := range filter.All() {
		if key := t.Layout.buildKey(ip, size); key != nil {
			keys = append(keys, key)
		}
	}
	return keys, true
}

// lookupKeys calls visit for each of the keys that exists in m.
func (t *Table) lookupKeys(m *ebpf.Map, pin string, keys [][]byte, visit func(dataplane.Entry)) error {
	value := make([]byte, m.ValueSize())
	for _, key := range keys {
		err := m.Lookup(key, value)
		if errors.Is(err, ebpf.ErrKeyNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if ip, role, ok := t.Layout.findIP(key, nil); ok {
			visit(t.Layout.newEntry(pin, ip, role, key, value))
		}
	}
	return nil
}

// scanMap iterates over the entire map. Batch lookups on a hash map return each entry exactly once, so their results are
// streamed to visit. Tries and key-by-key iteration can skip or repeat entries under concurrent writes, so their results
// are buffered and deduplicated, and an interrupted scan is retried.
func (t *Table) scanMap(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	newVisitor := func(fn func(dataplane.Entry)) func(key, value []byte) {
		return func(key, value []byte) {
			if !t.Layout.mayMatch(key, filter) {
				return
			}
			if ip, role, ok := t.Layout.findIP(key, filter); ok {
				fn(t.Layout.newEntry(pin, ip, role, key, value))
			}
		}
	}
	read := scanBatches
	if !batchOpsEnabled {
		read = scanKeys
	} else if m.Type() != ebpf.LPMTrie {
		if err := scanBatches(ctx, m, newVisitor(visit)); !errors.Is(err, ebpf.ErrNotSupported) {
			return err
		}
		read = scanKeys // before Linux 5.6
	}
	var err error
	for range maxScanAttempts {
		entries := map[string]dataplane.Entry{}
		collect := newVisitor(func(e dataplane.Entry) { entries[string(e.Key)] = e })
		err = read(ctx, m, collect)
		if errors.Is(err, ebpf.ErrNotSupported) {
			err = scanKeys(ctx, m, collect)
		}
		if err == nil {
			for _, e := range entries {
				visit(e)
			}
		}
		if !errors.Is(err, dataplane.ErrDumpInterrupted) {
			return err
		}
	}
	return err
}

// scanBatches iterates over m using batch lookups. key and value are only valid until fn returns.
func scanBatches(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	size := max(1, min(batchEntries, batchBytes/(keySize+valueSize)))
	keys, keyBytes := newBatchBuffer(size, keySize)
	values, valueBytes := newBatchBuffer(size, valueSize)
	var cursor ebpf.MapBatchCursor
	entriesRead := 0
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := m.BatchLookup(&cursor, keys, values, nil)
		last := errors.Is(err, ebpf.ErrKeyNotExist)
		switch {
		case err == nil, last:
		case errors.Is(err, unix.ENOSPC) && size < maxBatchEntries:
			size *= 2
			keys, keyBytes = newBatchBuffer(size, keySize)
			values, valueBytes = newBatchBuffer(size, valueSize)
			continue
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN):
			return dataplane.ErrDumpInterrupted
		default:
			return err
		}
		for i := range n {
			fn(keyBytes[i*keySize:(i+1)*keySize], valueBytes[i*valueSize:(i+1)*valueSize])
		}
		entriesRead += n
		if last {
			return nil
		}
		if entriesRead > 2*int(m.MaxEntries()) {
			// The kernel restarts a trie iteration when the cursor key is deleted.
			return dataplane.ErrDumpInterrupted
		}
	}
}

// newBatchBuffer allocates a [][size]byte of length n, which cilium/ebpf fills without copying. It also returns a flat
// view of the same memory.
func newBatchBuffer(n, size int) (slice any, raw []byte) {
	v := reflect.MakeSlice(reflect.SliceOf(reflect.ArrayOf(size, reflect.TypeFor[byte]())), n, n)
	return v.Interface(), unsafe.Slice((*byte)(v.UnsafePointer()), n*size)
}

// scanKeys iterates over m one key at a time. It returns dataplane.ErrDumpInterrupted if the iteration is aborted.
func scanKeys(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	var key, value []byte
	entries := m.Iterate()
	for n := 0; entries.Next(&key, &value); n++ {
		if n%batchEntries == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		fn(key, value)
	}
	if err := entries.Err(); !errors.Is(err, ebpf.ErrIterationAborted) {
		return err
	}
	return dataplane.ErrDumpInterrupted
}

// Remove deletes entries whose value is unchanged since Read and returns one outcome per entry. It relies on the
// syscall result, because rescanning a large map would cost more than the removal.
func (t *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	t.forEachEntry(entries, func(m *ebpf.Map, i int, tableErr *dataplane.TableError) {
		if tableErr != nil {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: tableErr}
			return
		}
		outcomes[i] = t.removeUnchanged(m, &entries[i])
	})
	return outcomes
}

// removeUnchanged deletes an entry if its value is unchanged. If an update races with the deletion, the new value is
// restored. That race cannot be detected for tries or before Linux 5.14.
func (t *Table) removeUnchanged(m *ebpf.Map, e *dataplane.Entry) dataplane.Outcome {
	value := make([]byte, m.ValueSize())
	// Compare before deleting. An updated entry may belong to a live pod, so it must not disappear even briefly, and
	// restoring it could fail if the map fills up. In a trie, an existing host entry is its own longest prefix match.
	err := m.Lookup(e.Key, value)
	switch {
	case errors.Is(err, ebpf.ErrKeyNotExist):
		return dataplane.Outcome{Result: dataplane.NotFound}
	case err != nil:
		return failedOutcome(e, err)
	case !bytes.Equal(value, e.Value):
		return dataplane.Outcome{Result: dataplane.Conflict}
	}
	if m.Type() == ebpf.LPMTrie {
		return deleteOutcome(e, m.Delete(e.Key))
	}
	// LookupAndDelete is atomic, so it detects a write that followed the lookup above.
	err = m.LookupAndDelete(e.Key, value)
	switch {
	case errors.Is(err, ebpf.ErrNotSupported): // before Linux 5.14
		return deleteOutcome(e, m.Delete(e.Key))
	case err != nil, bytes.Equal(value, e.Value):
		return deleteOutcome(e, err)
	}
	if err := m.Update(e.Key, value, ebpf.UpdateNoExist); err != nil && !errors.Is(err, ebpf.ErrKeyExist) {
		// Report Conflict rather than Failed: after Failed, the caller might restore the stale value.
		return dataplane.Outcome{Result: dataplane.Conflict,
			Err: fmt.Errorf("map %s: entry %s changed to value %x during removal and could not be restored: %w",
				e.Table, e.Text, value, err)}
	}
	return dataplane.Outcome{Result: dataplane.Conflict}
}

func failedOutcome(e *dataplane.Entry, err error) dataplane.Outcome {
	return dataplane.Outcome{Result: dataplane.Failed,
		Err: fmt.Errorf("delete entry %s from map %s: %w", e.Text, e.Table, err)}
}

// deleteOutcome converts the result of a delete syscall to an Outcome.
func deleteOutcome(e *dataplane.Entry, err error) dataplane.Outcome {
	switch {
	case err == nil:
		return dataplane.Outcome{Result: dataplane.Removed}
	case errors.Is(err, ebpf.ErrKeyNotExist):
		return dataplane.Outcome{Result: dataplane.NotFound}
	}
	return failedOutcome(e, err)
}

// Restore re-adds entries. Existing keys are not overwritten.
func (t *Table) Restore(_ context.Context, entries []dataplane.Entry) error {
	var errs []error
	t.forEachEntry(entries, func(m *ebpf.Map, i int, tableErr *dataplane.TableError) {
		if tableErr != nil {
			errs = append(errs, tableErr)
			return
		}
		e := &entries[i]
		if err := m.Update(e.Key, e.Value, ebpf.UpdateNoExist); err != nil && !errors.Is(err, ebpf.ErrKeyExist) {
			errs = append(errs, fmt.Errorf("restore entry %s to map %s: %w", e.Text, e.Table, err))
		}
	})
	return errors.Join(errs...)
}

// forEachEntry opens and validates each map once and calls fn with the index of each of its entries. fn must not use m
// if tableErr is non-nil.
func (t *Table) forEachEntry(entries []dataplane.Entry, fn func(m *ebpf.Map, i int, tableErr *dataplane.TableError)) {
	byMap := map[string][]int{}
	for i := range entries {
		byMap[entries[i].Table] = append(byMap[entries[i].Table], i)
	}
	for pin, indexes := range byMap {
		m, tableErr := t.openMap(pin)
		if tableErr == nil {
			tableErr = t.validateMap(pin, m)
		}
		for _, i := range indexes {
			fn(m, i, tableErr)
		}
		if m != nil {
			m.Close()
		}
	}
}

// buildKey returns the key for an IP, or nil if the IP does not determine the key or does not fit the layout.
func (l *Layout) buildKey(ip netip.Addr, keySize int) []byte {
	if !l.canBuildKey(keySize) {
		return nil
	}
	f := &l.IPFields[0]
	key := make([]byte, keySize)
	switch {
	case f.Family != nil && ip.Is4():
		ipv4 := ip.As4()
		copy(key[f.Offset:], ipv4[:])
		key[f.Family.Offset] = f.Family.IPv4
	case f.Family != nil:
		ipv6 := ip.As16()
		copy(key[f.Offset:], ipv6[:])
		key[f.Family.Offset] = f.Family.IPv6
	case f.Size == ipv4Size && ip.Is4():
		ipv4 := ip.As4()
		copy(key[f.Offset:], ipv4[:])
	default:
		return nil
	}
	return key
}

// canBuildKey reports whether a key consists only of an IP and an optional family. A 16-byte field without a family
// does not qualify, because it has two possible IPv4 encodings.
func (l *Layout) canBuildKey(keySize int) bool {
	if len(l.IPFields) != 1 || l.PrefixLength != nil {
		return false
	}
	f := &l.IPFields[0]
	size := f.Size
	if f.Family != nil {
		size++
	}
	return size == keySize && (f.Size == ipv4Size || f.Family != nil)
}
