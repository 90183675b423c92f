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
	batchEntries, batchBytes = 4096, 1 << 20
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
func (b *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	pins, tableErr := b.resolvePins()
	if tableErr != nil {
		return tableErr
	}
	var errs []*dataplane.TableError
	for _, pin := range pins {
		if err := b.readMap(ctx, pin, filter, visit); err != nil {
			errs = append(errs, err)
		}
	}
	return dataplane.JoinErrors(errs)
}

func (b *Table) readMap(ctx context.Context, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) *dataplane.TableError {
	m, writeErr, tableErr := b.openToRead(pin)
	if tableErr != nil {
		return tableErr
	}
	defer m.Close()
	if tableErr := b.validateMap(pin, m); tableErr != nil {
		return tableErr
	}
	var err error
	switch keys, direct := b.directKeys(m, filter); {
	case direct:
		err = b.lookupKeys(m, pin, keys, visit)
	case filter.Empty():
	default:
		err = b.scanMap(ctx, m, pin, filter, visit)
	}
	if err != nil {
		return b.newReadError(pin, err)
	}
	if writeErr != nil {
		return writeErr
	}
	return checkFrozen(pin, m)
}

// openToRead opens a map, falling back to read-only access. After a fallback, writeErr holds the original error.
func (b *Table) openToRead(pin string) (m *ebpf.Map, writeErr, tableErr *dataplane.TableError) {
	m, tableErr = b.openMap(pin)
	if tableErr == nil || tableErr.State != dataplane.StateForbidden {
		return m, nil, tableErr
	}
	m, err := ebpf.LoadPinnedMap(pin, &ebpf.LoadPinOptions{ReadOnly: true})
	if err != nil {
		return nil, nil, tableErr
	}
	return m, tableErr, nil
}

// resolvePins expands Pin to a list of paths.
func (b *Table) resolvePins() ([]string, *dataplane.TableError) {
	if !b.isGlob() {
		if _, err := os.Stat(b.Pin); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
			return nil, b.diagnoseMissingPin()
		}
		return []string{b.Pin}, nil // openMap reports any other error
	}
	pins, err := filepath.Glob(b.Pin)
	if err != nil {
		return nil, &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("find maps %s: %v; check the pin path", b.Pin, err)}
	}
	// The glob may also match directories.
	pins = slices.DeleteFunc(pins, isDirectory)
	if len(pins) == 0 {
		return nil, b.diagnoseMissingPin()
	}
	return pins, nil
}

func (b *Table) isGlob() bool { return strings.ContainsAny(b.Pin, `*?[\`) }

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

// diagnoseMissingPin inspects the closest existing parent directory to explain why Pin matched no map.
func (b *Table) diagnoseMissingPin() *dataplane.TableError {
	dir := filepath.Dir(b.Pin)
	for {
		var s unix.Statfs_t
		err := unix.Statfs(dir, &s)
		switch {
		case err == nil && s.Type != unix.BPF_FS_MAGIC:
			return &dataplane.TableError{State: dataplane.StateNotInstalled,
				Message: fmt.Sprintf("map %s not found: no BPF file system at %s; mount it into the pod or wait for the network plugin to start", b.Pin, dir)}
		case err == nil && b.isGlob() && isPermissionDenied(dir):
			return &dataplane.TableError{State: dataplane.StateForbidden,
				Message: fmt.Sprintf("find maps %s: permission denied for %s; grant the agent read access to the directory", b.Pin, dir)}
		case err == nil, dir == "/", dir == ".":
			return &dataplane.TableError{State: dataplane.StateNotInstalled,
				Message: fmt.Sprintf("map %s not found; the network plugin may not be running on this node", b.Pin)}
		}
		dir = filepath.Dir(dir)
	}
}

// openMap opens a pinned map read-write. In any other mode a pinned link fails with a generic EINVAL and cannot be
// reported as the wrong object type.
func (b *Table) openMap(pin string) (*ebpf.Map, *dataplane.TableError) {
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
func (b *Table) validateMap(pin string, m *ebpf.Map) *dataplane.TableError {
	invalid := func(op string, got, want any) *dataplane.TableError {
		return &dataplane.TableError{State: dataplane.StateInvalid,
			Message: fmt.Sprintf("skipping map %s: its %s is %v, expected %v; check that the layout matches the network plugin version", pin, op, got, want)}
	}
	kind, known := mapTypes[m.Type()]
	want := b.Layout.Expect
	switch {
	case !known:
		return invalid("type", m.Type(), "Hash, LRUHash or LPMTrie")
	case want.Type != "" && want.Type != kind:
		return invalid("type", kind, want.Type)
	case kind == MapLPMTrie && b.Layout.PrefixLength == nil:
		return invalid("type", kind, "Hash or LRUHash because prefixLength is not set")
	case want.KeySize != 0 && want.KeySize != int(m.KeySize()):
		return invalid("key size", m.KeySize(), want.KeySize)
	case want.ValueSize != 0 && want.ValueSize != int(m.ValueSize()):
		return invalid("value size", m.ValueSize(), want.ValueSize)
	}
	if want.Name != "" {
		info, err := m.Info()
		if err != nil {
			return b.newReadError(pin, err)
		}
		if info.Name != want.Name {
			return invalid("name", info.Name, want.Name)
		}
	}
	if err := b.Layout.checkSizes(int(m.KeySize()), int(m.ValueSize())); err != nil {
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

func (b *Table) newReadError(pin string, err error) *dataplane.TableError {
	state, hint := dataplane.StateUnavailable, "will retry"
	if errors.Is(err, unix.EPERM) {
		state, hint = dataplane.StateForbidden, "the agent needs CAP_BPF and read access to the map"
	}
	return &dataplane.TableError{State: state, Message: fmt.Sprintf("read map %s: %v; %s", pin, err, hint)}
}

// directKeys returns the keys for the IPs in filter. It returns false if the map must be scanned instead: filter is
// nil, the IP does not determine the key, or the map is a trie, where a lookup is a longest prefix match.
func (b *Table) directKeys(m *ebpf.Map, filter *dataplane.IPFilter) ([][]byte, bool) {
	size := int(m.KeySize())
	if filter == nil || !b.Layout.canBuildKey(size) {
		return nil, false
	}
	var keys [][]byte
	for a := range filter.All() {
		if key := b.Layout.buildKey(a, size); key != nil {
			keys = append(keys, key)
		}
	}
	return keys, true
}

func (b *Table) lookupKeys(m *ebpf.Map, pin string, keys [][]byte, visit func(dataplane.Entry)) error {
	value := make([]byte, m.ValueSize())
	for _, key := range keys {
		err := m.Lookup(key, value)
		if errors.Is(err, ebpf.ErrKeyNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if a, role, ok := b.Layout.findIP(key, nil); ok {
			visit(b.Layout.newEntry(pin, a, role, key, value))
		}
	}
	return nil
}

// scanMap iterates over the entire map. Batch lookups on a hash map return each entry once and are streamed to visit.
// Other scans can skip or repeat entries when interrupted, so they are buffered, deduplicated and retried.
func (b *Table) scanMap(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	newVisitor := func(fn func(dataplane.Entry)) func(key, value []byte) {
		return func(key, value []byte) {
			if !b.Layout.mayMatch(key, filter) {
				return
			}
			if a, role, ok := b.Layout.findIP(key, filter); ok {
				fn(b.Layout.newEntry(pin, a, role, key, value))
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
		if err = read(ctx, m, collect); errors.Is(err, ebpf.ErrNotSupported) {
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
	for read := 0; ; {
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
		if read += n; last {
			return nil
		}
		if read > 2*int(m.MaxEntries()) {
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
func (b *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	b.forEachEntry(entries, func(m *ebpf.Map, i int, tableErr *dataplane.TableError) {
		if tableErr != nil {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: tableErr}
			return
		}
		outcomes[i] = b.removeUnchanged(m, &entries[i])
	})
	return outcomes
}

// removeUnchanged deletes an entry if its value is unchanged. If an update races with the deletion, the new value is
// restored. That race cannot be detected for tries or before Linux 5.14.
func (b *Table) removeUnchanged(m *ebpf.Map, e *dataplane.Entry) dataplane.Outcome {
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
		// Failed would let the caller restore the stale value in place of the new one.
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
func (b *Table) Restore(_ context.Context, entries []dataplane.Entry) error {
	var errs []error
	b.forEachEntry(entries, func(m *ebpf.Map, i int, tableErr *dataplane.TableError) {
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
func (b *Table) forEachEntry(entries []dataplane.Entry, fn func(m *ebpf.Map, i int, tableErr *dataplane.TableError)) {
	byMap := map[string][]int{}
	for i := range entries {
		byMap[entries[i].Table] = append(byMap[entries[i].Table], i)
	}
	for pin, indexes := range byMap {
		m, tableErr := b.openMap(pin)
		if tableErr == nil {
			tableErr = b.validateMap(pin, m)
		}
		slices.Sort(indexes)
		for _, i := range indexes {
			fn(m, i, tableErr)
		}
		if m != nil {
			m.Close()
		}
	}
}

// buildKey returns the key for an IP, or nil if the IP does not determine the key or does not fit the layout.
func (l *Layout) buildKey(a netip.Addr, keySize int) []byte {
	if !l.canBuildKey(keySize) {
		return nil
	}
	f := &l.Addresses[0]
	key := make([]byte, keySize)
	switch {
	case f.Family != nil && a.Is4():
		ipv4 := a.As4()
		copy(key[f.Offset:], ipv4[:])
		key[f.Family.Offset] = f.Family.IPv4
	case f.Family != nil:
		ipv6 := a.As16()
		copy(key[f.Offset:], ipv6[:])
		key[f.Family.Offset] = f.Family.IPv6
	case f.Size == ipv4Size && a.Is4():
		ipv4 := a.As4()
		copy(key[f.Offset:], ipv4[:])
	default:
		return nil
	}
	return key
}

// canBuildKey reports whether a key consists only of an IP and an optional family. A 16-byte field without a family
// does not qualify, because it has two possible IPv4 encodings.
func (l *Layout) canBuildKey(keySize int) bool {
	if len(l.Addresses) != 1 || l.PrefixLength != nil {
		return false
	}
	f := &l.Addresses[0]
	size := f.Size
	if f.Family != nil {
		size++
	}
	return size == keySize && (f.Size == ipv4Size || f.Family != nil)
}
