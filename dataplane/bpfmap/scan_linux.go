package bpfmap

import (
	"context"
	"errors"
	"reflect"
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
		if ip, peer, ok := t.Layout.findIP(key, filter); ok {
			visit(t.Layout.newEntry(pin, ip, peer, key, value))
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
