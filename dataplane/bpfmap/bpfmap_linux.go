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

// readMap is Read for a single map. It looks up the keys directly if it can compute them from the filter's IPs.
// Otherwise, it scans the map. With an empty filter, readMap only checks the state of the map.
//
// If the map is readable but not writable, readMap visits the entries and also returns an error.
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
	keys, canLookUp := t.directKeys(m, filter)
	switch {
	case canLookUp:
		err = t.lookupKeys(m, pin, keys, visit)
	case !filter.Empty():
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
// entries cannot be removed. openErr is set if the map cannot be opened at all.
func (t *Table) openToRead(pin string) (m *ebpf.Map, writeErr, openErr *dataplane.TableError) {
	m, readWriteErr := t.openMap(pin)
	if readWriteErr == nil {
		return m, nil, nil
	}
	if readWriteErr.State != dataplane.StateForbidden {
		return nil, nil, readWriteErr
	}

	m, err := ebpf.LoadPinnedMap(pin, &ebpf.LoadPinOptions{ReadOnly: true})
	if err != nil {
		// Report the first error, which already says how to grant access.
		return nil, nil, readWriteErr
	}
	return m, readWriteErr, nil
}

// tableErrorf returns a TableError with a formatted message.
func tableErrorf(state dataplane.TableState, format string, args ...any) *dataplane.TableError {
	return &dataplane.TableError{State: state, Message: fmt.Sprintf(format, args...)}
}

// resolvePins expands PinPath to the paths of existing pins. It returns an error if there are none.
func (t *Table) resolvePins() ([]string, *dataplane.TableError) {
	if !t.isGlob() {
		_, err := os.Stat(t.PinPath)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
			return nil, t.diagnoseMissingPin()
		}
		return []string{t.PinPath}, nil // openMap reports any other error
	}

	pins, err := filepath.Glob(t.PinPath)
	if err != nil {
		return nil, tableErrorf(dataplane.StateInvalid, "find maps %s: %v; check the pin path", t.PinPath, err)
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

// diagnoseMissingPin explains why PinPath matched no map. It inspects the closest existing parent directory to tell
// whether the BPF file system is not mounted, the directory cannot be listed, or the map just does not exist.
func (t *Table) diagnoseMissingPin() *dataplane.TableError {
	dir := filepath.Dir(t.PinPath)
	onBPFFS, err := isOnBPFFS(dir)
	for err != nil && dir != "/" && dir != "." {
		dir = filepath.Dir(dir)
		onBPFFS, err = isOnBPFFS(dir)
	}

	foundParent := err == nil
	if foundParent && !onBPFFS {
		return tableErrorf(dataplane.StateNotInstalled,
			"map %s not found: no BPF file system at %s; mount it into the pod or wait for the network plugin to start",
			t.PinPath, dir)
	}
	if foundParent && t.isGlob() && isPermissionDenied(dir) {
		return tableErrorf(dataplane.StateForbidden,
			"find maps %s: permission denied for %s; grant the agent read access to the directory", t.PinPath, dir)
	}
	return tableErrorf(dataplane.StateNotInstalled,
		"map %s not found; the network plugin may not be running on this node", t.PinPath)
}

// isOnBPFFS reports whether path is on a BPF file system. It fails if path does not exist or is not accessible.
func isOnBPFFS(path string) (bool, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return false, err
	}
	return stat.Type == unix.BPF_FS_MAGIC, nil
}

// openMap opens a pinned map read-write. This mode also gives a better error if the pin is a BPF link: the error names
// the wrong object type, whereas a read-only open fails with a generic EINVAL.
func (t *Table) openMap(pin string) (*ebpf.Map, *dataplane.TableError) {
	m, err := ebpf.LoadPinnedMap(pin, nil)
	if err != nil {
		return nil, diagnoseOpenError(pin, err)
	}
	return m, nil
}

// diagnoseOpenError converts an error from opening pin read-write to a TableError that names the likely cause.
func diagnoseOpenError(pin string, err error) *dataplane.TableError {
	if errors.Is(err, fs.ErrNotExist) { // unpinned since resolvePins
		return tableErrorf(dataplane.StateNotInstalled, "map %s no longer exists", pin)
	}

	onBPFFS, statErr := isOnBPFFS(pin)
	switch {
	case statErr == nil && !onBPFFS:
		return tableErrorf(dataplane.StateInvalid, "open map %s: file is not on a BPF file system; check the pin path", pin)
	case isDirectory(pin):
		return tableErrorf(dataplane.StateInvalid, "open map %s: path is a directory; check the pin path", pin)
	case errors.Is(err, unix.EROFS):
		return tableErrorf(dataplane.StateForbidden,
			"open map %s for writing: %v; mount the BPF file system read-write to allow removals", pin, err)
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return tableErrorf(dataplane.StateForbidden,
			"open map %s for writing: %v; the agent needs CAP_BPF (CAP_SYS_ADMIN before Linux 5.8) and access to the file",
			pin, err)
	case strings.Contains(err.Error(), "is not a Map"): // cilium/ebpf has no sentinel error for this
		return tableErrorf(dataplane.StateInvalid, "open map %s: pinned object is not a map; check the pin path", pin)
	default:
		return tableErrorf(dataplane.StateUnavailable, "open map %s: %v", pin, err)
	}
}

// validateMap returns an error unless m has a supported type, has the properties in Layout.Expect, and has keys and
// values that are large enough for the fields of the layout.
func (t *Table) validateMap(pin string, m *ebpf.Map) *dataplane.TableError {
	mismatch := func(property string, got, want any) *dataplane.TableError {
		return tableErrorf(dataplane.StateInvalid,
			"skipping map %s: its %s is %v, expected %v; check that the layout matches the network plugin version",
			pin, property, got, want)
	}

	mapType, supported := mapTypes[m.Type()]
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	want := t.Layout.Expect // zero values match any map
	switch {
	case !supported:
		return mismatch("type", m.Type(), "Hash, LRUHash or LPMTrie")
	case want.Type != "" && want.Type != mapType:
		return mismatch("type", mapType, want.Type)
	case mapType == MapLPMTrie && t.Layout.PrefixLength == nil:
		return mismatch("type", mapType, "Hash or LRUHash because prefixLength is not set")
	case want.KeySize != 0 && want.KeySize != keySize:
		return mismatch("key size", keySize, want.KeySize)
	case want.ValueSize != 0 && want.ValueSize != valueSize:
		return mismatch("value size", valueSize, want.ValueSize)
	}

	if want.Name != "" {
		info, err := m.Info()
		if err != nil {
			return t.newReadError(pin, err)
		}
		if info.Name != want.Name {
			return mismatch("name", info.Name, want.Name)
		}
	}

	if err := t.Layout.checkSizes(keySize, valueSize); err != nil {
		return tableErrorf(dataplane.StateInvalid, "skipping map %s: %v", pin, err)
	}
	return nil
}

// checkFrozen returns a StateForbidden error if m is frozen, that is, read-only for user space. If the map's info is
// unavailable, it assumes that m is not frozen.
func checkFrozen(pin string, m *ebpf.Map) *dataplane.TableError {
	info, err := m.Info()
	if err == nil && info.Frozen() {
		return tableErrorf(dataplane.StateForbidden, "map %s is frozen: entries cannot be removed", pin)
	}
	return nil
}

// newReadError converts an error from reading an open map to a TableError. Anything but EPERM is considered temporary.
func (t *Table) newReadError(pin string, err error) *dataplane.TableError {
	if errors.Is(err, unix.EPERM) {
		return tableErrorf(dataplane.StateForbidden,
			"read map %s: %v; the agent needs CAP_BPF and read access to the map", pin, err)
	}
	return tableErrorf(dataplane.StateUnavailable, "read map %s: %v; will retry", pin, err)
}

// directKeys returns the map keys for the filter's IPs. It returns false if the caller must scan the map instead:
//   - The filter is nil.
//   - An IP does not determine the whole key.
//   - The map is a trie, where a lookup is a longest prefix match.
func (t *Table) directKeys(m *ebpf.Map, filter *dataplane.IPFilter) ([][]byte, bool) {
	size := int(m.KeySize())
	// canBuildKey also rules out tries, because their keys include a prefix length.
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
		// No filter is needed, because the keys were built from the wanted IPs.
		if ip, role, ok := t.Layout.findIP(key, nil); ok {
			visit(t.Layout.newEntry(pin, ip, role, key, value))
		}
	}
	return nil
}

// scanMap iterates over the entire map and calls visit for each entry that matches filter.
//
// Batch lookups on a hash map return each entry exactly once, so their results are streamed to visit. Tries and
// key-by-key iteration can skip or repeat entries under concurrent writes, so they go through scanBuffered.
func (t *Table) scanMap(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	if !batchOpsEnabled {
		return t.scanBuffered(ctx, m, pin, filter, scanKeys, visit)
	}
	if m.Type() == ebpf.LPMTrie {
		return t.scanBuffered(ctx, m, pin, filter, scanBatchesOrKeys, visit)
	}

	err := scanBatches(ctx, m, t.newMatcher(pin, filter, visit))
	if errors.Is(err, ebpf.ErrNotSupported) { // before Linux 5.6
		return t.scanBuffered(ctx, m, pin, filter, scanKeys, visit)
	}
	return err
}

// scanFunc iterates over m and calls fn with the raw key and value of each entry.
type scanFunc func(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error

// scanBuffered runs the given scan function and buffers the entries that match the filter. After a complete scan,
// scanBuffered calls visit once per key. If concurrent writes interrupt the scan, scanBuffered starts over. It makes at
// most maxScanAttempts attempts.
func (t *Table) scanBuffered(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter, scan scanFunc,
	visit func(dataplane.Entry)) error {
	for range maxScanAttempts {
		entriesByKey := map[string]dataplane.Entry{}
		collect := func(e dataplane.Entry) { entriesByKey[string(e.Key)] = e }
		err := scan(ctx, m, t.newMatcher(pin, filter, collect))
		if errors.Is(err, dataplane.ErrDumpInterrupted) {
			continue
		}
		if err != nil {
			return err
		}

		for _, e := range entriesByKey {
			visit(e)
		}
		return nil
	}
	return dataplane.ErrDumpInterrupted
}

// newMatcher returns the callback that a scanFunc calls for each raw key and value. The callback skips a key unless the
// filter matches an IP in the key. For a match, the callback builds an Entry and calls visit. pin becomes the Entry's
// Table field.
func (t *Table) newMatcher(pin string, filter *dataplane.IPFilter, visit func(dataplane.Entry)) func(key, value []byte) {
	return func(key, value []byte) {
		if !t.Layout.mayMatch(key, filter) {
			return
		}
		if ip, role, ok := t.Layout.findIP(key, filter); ok {
			visit(t.Layout.newEntry(pin, ip, role, key, value))
		}
	}
}

// scanBatchesOrKeys iterates over m using batch lookups, or one key at a time if the kernel does not support them for m.
func scanBatchesOrKeys(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	err := scanBatches(ctx, m, fn)
	if errors.Is(err, ebpf.ErrNotSupported) {
		return scanKeys(ctx, m, fn)
	}
	return err
}

// scanBatches calls fn for each entry of m, using batch lookups. key and value are only valid until fn returns. It
// returns dataplane.ErrDumpInterrupted if a lookup is interrupted or the iteration keeps restarting.
func scanBatches(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	entriesThatFit := batchBytes / (keySize + valueSize)
	batchSize := max(1, min(batchEntries, entriesThatFit))
	keys, keyBytes := newBatchBuffer(batchSize, keySize)
	values, valueBytes := newBatchBuffer(batchSize, valueSize)

	var cursor ebpf.MapBatchCursor
	entriesRead := 0
	for {
		if err := ctx.Err(); err != nil {
			return err
		}

		n, err := m.BatchLookup(&cursor, keys, values, nil)
		isLastBatch := errors.Is(err, ebpf.ErrKeyNotExist) // the last batch can still contain entries
		switch {
		case errors.Is(err, unix.ENOSPC) && batchSize < maxBatchEntries:
			// The kernel returns only whole hash buckets, and the next one does not fit. Retry with a larger batch.
			batchSize *= 2
			keys, keyBytes = newBatchBuffer(batchSize, keySize)
			values, valueBytes = newBatchBuffer(batchSize, valueSize)
			continue
		case errors.Is(err, unix.EINTR), errors.Is(err, unix.EAGAIN):
			return dataplane.ErrDumpInterrupted
		case err != nil && !isLastBatch:
			return err
		}

		for i := range n {
			key := keyBytes[i*keySize : (i+1)*keySize]
			value := valueBytes[i*valueSize : (i+1)*valueSize]
			fn(key, value)
		}
		if isLastBatch {
			return nil
		}

		// The kernel restarts a trie iteration when the cursor key is deleted, so a scan might never end. Give up after
		// twice the capacity of the map.
		entriesRead += n
		if entriesRead > 2*int(m.MaxEntries()) {
			return dataplane.ErrDumpInterrupted
		}
	}
}

// newBatchBuffer allocates a [][size]byte of length n, which cilium/ebpf fills without copying. It uses reflection
// because size is not a constant. raw is a flat view of the same memory.
func newBatchBuffer(n, size int) (slice any, raw []byte) {
	elementType := reflect.ArrayOf(size, reflect.TypeFor[byte]())
	buffer := reflect.MakeSlice(reflect.SliceOf(elementType), n, n)
	firstByte := (*byte)(buffer.UnsafePointer())
	return buffer.Interface(), unsafe.Slice(firstByte, n*size)
}

// scanKeys calls fn for each entry of m, reading one key at a time. It returns dataplane.ErrDumpInterrupted if concurrent
// deletions keep restarting the iteration.
func scanKeys(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	var key, value []byte
	iterator := m.Iterate()
	for n := 0; iterator.Next(&key, &value); n++ {
		// Check for cancellation once per batchEntries keys, as a batched scan would.
		if n%batchEntries == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		fn(key, value)
	}

	err := iterator.Err()
	if errors.Is(err, ebpf.ErrIterationAborted) {
		return dataplane.ErrDumpInterrupted
	}
	return err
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

// removeUnchanged deletes an entry if it still has the value that Read saw, and returns Conflict otherwise.
//
// BPF has no conditional delete, so an update can slip in between the comparison and the deletion. In that case, the new
// value is restored. The race cannot be detected for tries or before Linux 5.14.
func (t *Table) removeUnchanged(m *ebpf.Map, e *dataplane.Entry) dataplane.Outcome {
	// Compare before deleting. An updated entry may belong to a live pod, so it must not disappear even briefly, and
	// restoring it could fail if the map fills up.
	//
	// In a trie, Lookup returns the longest matching prefix. That is the entry itself if it still exists, but may otherwise be
	// a subnet that covers it. The subnet is safe, because Delete requires an exact match.
	value := make([]byte, m.ValueSize())
	err := m.Lookup(e.Key, value)
	switch {
	case errors.Is(err, ebpf.ErrKeyNotExist):
		return dataplane.Outcome{Result: dataplane.NotFound}
	case err != nil:
		return failedOutcome(e, err)
	case !bytes.Equal(value, e.Value):
		return dataplane.Outcome{Result: dataplane.Conflict}
	}

	if m.Type() == ebpf.LPMTrie { // tries do not support LookupAndDelete
		return deleteOutcome(e, m.Delete(e.Key))
	}
	// LookupAndDelete is atomic, so it detects a write that followed the lookup above.
	err = m.LookupAndDelete(e.Key, value)
	if errors.Is(err, ebpf.ErrNotSupported) { // before Linux 5.14
		return deleteOutcome(e, m.Delete(e.Key))
	}
	deletedNewerValue := err == nil && !bytes.Equal(value, e.Value)
	if !deletedNewerValue {
		return deleteOutcome(e, err)
	}

	// Report Conflict even if the restore fails: after Failed, the caller might restore the stale value.
	outcome := dataplane.Outcome{Result: dataplane.Conflict}
	if err := addIfAbsent(m, e.Key, value); err != nil {
		outcome.Err = fmt.Errorf("map %s: entry %s changed to value %x during removal and could not be restored: %w",
			e.Table, e.Text, value, err)
	}
	return outcome
}

// addIfAbsent adds an entry to m. If the key already exists, it keeps the existing value and returns nil.
func addIfAbsent(m *ebpf.Map, key, value []byte) error {
	err := m.Update(key, value, ebpf.UpdateNoExist)
	if errors.Is(err, ebpf.ErrKeyExist) {
		return nil
	}
	return err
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
		if err := addIfAbsent(m, e.Key, e.Value); err != nil {
			errs = append(errs, fmt.Errorf("restore entry %s to map %s: %w", e.Text, e.Table, err))
		}
	})
	return errors.Join(errs...)
}

// forEachEntry calls fn once per entry, with the entry's map and the entry's index in entries. It opens and validates
// each map only once. If a map cannot be opened or is invalid, forEachEntry still calls fn for that map's entries. In
// that case, tableErr is non-nil and fn must not use m.
func (t *Table) forEachEntry(entries []dataplane.Entry, fn func(m *ebpf.Map, i int, tableErr *dataplane.TableError)) {
	indexesByPin := map[string][]int{}
	for i := range entries {
		pin := entries[i].Table
		indexesByPin[pin] = append(indexesByPin[pin], i)
	}

	for pin, indexes := range indexesByPin {
		m, tableErr := t.openMap(pin)
		if tableErr == nil {
			// The pin may refer to a different map than it did during Read.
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

	f := &l.IPFields[0] // canBuildKey ensures that this is the only field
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
	default: // without a family, canBuildKey allows only a 4-byte field, which cannot hold an IPv6 address
		return nil
	}
	return key
}

// canBuildKey reports whether a key consists only of one IP and an optional family byte, so that it can be computed
// from the IP.
func (l *Layout) canBuildKey(keySize int) bool {
	if len(l.IPFields) != 1 || l.PrefixLength != nil {
		return false
	}

	field := &l.IPFields[0]
	if field.Family != nil {
		return keySize == field.Size+familySize
	}
	// A 16-byte field without a family does not qualify, because the layout does not say how it stores an IPv4 address.
	return field.Size == ipv4Size && keySize == ipv4Size
}
