package bpfmap

import (
	"context"
	"errors"
	"reflect"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// Read calls visit for each entry that matches filter. A failure in one map does not prevent reading the remaining
// maps. Errors are of type *dataplane.TableError.
func (t *Table) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	pins, err := t.resolvePins()
	if err != nil {
		return err
	}
	var errs []*dataplane.TableError
	for _, pin := range pins {
		if err := t.readMap(ctx, pin, filter, visit); err != nil {
			errs = append(errs, toTableError(pin, err))
		}
	}
	return dataplane.JoinErrors(errs)
}

// readMap visits the entries of a map that is readable but not writable, and also returns an error for it.
func (t *Table) readMap(ctx context.Context, pin string, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var err error
	m, openErr := openMap(pin)
	if openErr != nil && openErr.State == v1alpha1.Forbidden { // reading may still be allowed
		m, err = ebpf.LoadPinnedMap(pin, &ebpf.LoadPinOptions{ReadOnly: true})
		if err != nil {
			return openErr // unlike err, it says how to grant access
		}
	} else if openErr != nil {
		return openErr
	}
	defer m.Close()

	layout, err := t.findLayout(pin, m)
	if err != nil {
		return err
	}
	if err := layout.scan(ctx, m, pin, filter, visit); err != nil {
		return err
	}
	if openErr != nil { // the map was opened read-only
		return openErr
	}
	if info, err := m.Info(); err == nil && info.Frozen() {
		return dataplane.Errorf(v1alpha1.Forbidden, "map %s is frozen: entries cannot be removed", pin)
	}
	return nil
}

// toTableError returns err if it is a TableError. Any other error comes from reading an open map, and is considered
// temporary unless it is EPERM.
func toTableError(pin string, err error) *dataplane.TableError {
	if tableErr, ok := errors.AsType[*dataplane.TableError](err); ok {
		return tableErr
	}
	if errors.Is(err, unix.EPERM) {
		return dataplane.Errorf(v1alpha1.Forbidden,
			"read map %s: %v; the agent needs CAP_BPF and read access to the map", pin, err)
	}
	return dataplane.Errorf(v1alpha1.Unavailable, "read map %s: %v; will retry", pin, err)
}

// scan calls visit for each entry that matches filter. Batch lookups return whole hash buckets, so concurrent writes cannot
// make the scan skip or repeat other entries. With an empty filter, one lookup checks that the map can be read.
func (l *Layout) scan(ctx context.Context, m *ebpf.Map, pin string, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	// A batch fills at most 1 MiB, unless it would then be too small for a bucket.
	keySize, valueSize := int(m.KeySize()), int(m.ValueSize())
	batchSize := min(max((1<<20)/(keySize+valueSize), 64), 4096)
	keys, keyBytes := newBatchBuffer(batchSize, keySize)
	values, valueBytes := newBatchBuffer(batchSize, valueSize)

	var cursor ebpf.MapBatchCursor
	for ctx.Err() == nil {
		n, err := m.BatchLookup(&cursor, keys, values, nil)
		isLastBatch := errors.Is(err, ebpf.ErrKeyNotExist) // the last batch can still contain entries
		if err != nil && !isLastBatch {
			return err
		}
		for i := range n {
			key := keyBytes[i*keySize : (i+1)*keySize]
			if !l.mayMatch(key, filter) {
				continue
			}
			for _, found := range l.findIPs(key, filter) {
				visit(newEntry(pin, found.ip, found.peer, key, valueBytes[i*valueSize:(i+1)*valueSize]))
			}
		}
		if isLastBatch || filter.Empty() {
			return nil
		}
	}
	return ctx.Err()
}

// newBatchBuffer allocates a [][size]byte of length n, which cilium/ebpf fills without copying. It uses reflection
// because size is not a constant. raw is a flat view of the same memory.
func newBatchBuffer(n, size int) (slice any, raw []byte) {
	elementType := reflect.ArrayOf(size, reflect.TypeFor[byte]())
	buffer := reflect.MakeSlice(reflect.SliceOf(elementType), n, n)
	firstByte := (*byte)(buffer.UnsafePointer())
	return buffer.Interface(), unsafe.Slice(firstByte, n*size)
}
