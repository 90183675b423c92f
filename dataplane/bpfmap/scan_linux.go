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

// scanMap calls visit once for each entry that matches filter.
func (t *Table) scanMap(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter,
	visit func(dataplane.Entry)) error {
	matching := func(visit func(dataplane.Entry)) func(key, value []byte) {
		return func(key, value []byte) {
			if !t.mayMatch(key, filter) {
				return
			}
			if ip, peer, ok := t.findIP(key, filter); ok {
				visit(t.newEntry(pin, ip, peer, key, value))
			}
		}
	}

	// Batch lookups on a hash map return each entry exactly once, so their results can be streamed.
	if batchOpsEnabled && m.Type() != ebpf.LPMTrie {
		if err := scanBatches(ctx, m, matching(visit)); !errors.Is(err, ebpf.ErrNotSupported) { // before Linux 5.6
			return err
		}
	}

	// Tries and key-by-key iteration can skip or repeat entries under concurrent writes.
	for range maxScanAttempts {
		entriesByKey := map[string]dataplane.Entry{}
		collect := matching(func(e dataplane.Entry) { entriesByKey[string(e.Key)] = e })
		err := ebpf.ErrNotSupported
		if batchOpsEnabled {
			err = scanBatches(ctx, m, collect)
		}
		if errors.Is(err, ebpf.ErrNotSupported) {
			err = scanKeys(ctx, m, collect)
		}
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

// scanBatches calls fn for each entry of m, using batch lookups. key and value are only valid until fn returns. It
// returns dataplane.ErrDumpInterrupted if a lookup is interrupted or the iteration keeps restarting.
func scanBatches(ctx context.Context, m *ebpf.Map, fn func(key, value []byte)) error {
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	batchSize := max(1, min(batchEntries, batchBytes/(keySize+valueSize)))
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
