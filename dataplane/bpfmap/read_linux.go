package bpfmap

import (
	"context"
	"errors"
	"net"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/status/api/v1alpha1"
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

	if err := t.validateMap(pin, m); err != nil {
		return err
	}
	if keys, ok := t.directKeys(m, filter); ok {
		err = t.lookupKeys(m, pin, keys, visit)
	} else if !filter.Empty() {
		err = t.scanMap(ctx, m, pin, filter, visit)
	}
	if err != nil {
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

// directKeys returns the map keys for the filter's IPs. It returns false if the map must be scanned instead, because the
// filter is nil or an IP does not determine the whole key.
func (t *Table) directKeys(m *ebpf.Map, filter *dataplane.IPFilter) ([][]byte, bool) {
	if filter == nil || len(t.IPFields) != 1 || t.PrefixBaseBits != nil {
		return nil, false
	}
	// A 16-byte field without a family does not qualify, because the layout does not say how it stores an IPv4 address.
	f, size := &t.IPFields[0], int(m.KeySize())
	if f.Family == nil && size != net.IPv4len || f.Family != nil && size != f.Size+1 {
		return nil, false
	}

	var keys [][]byte
	for ip := range filter.All() {
		if f.Family == nil && !ip.Is4() {
			continue
		}
		key := make([]byte, size)
		copy(key[f.Offset:], ip.AsSlice())
		if f.Family != nil && ip.Is4() {
			key[f.Family.Offset] = f.Family.IPv4
		} else if f.Family != nil {
			key[f.Family.Offset] = f.Family.IPv6
		}
		keys = append(keys, key)
	}
	return keys, true
}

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
		if ip, peer, ok := t.findIP(key, nil); ok {
			visit(t.newEntry(pin, ip, peer, key, value))
		}
	}
	return nil
}
