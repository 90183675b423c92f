package bpfmap

import (
	"context"
	"errors"
	"net"
	"net/netip"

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

// readMap is Read for a single map. It looks up the keys directly if it can compute them from the filter's IPs, and scans
// the map otherwise. If the map is readable but not writable, readMap visits the entries and also returns an error.
func (t *Table) readMap(ctx context.Context, pin string, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var err error
	m, openErr := openMap(pin)
	if isForbidden(openErr) { // reading may still be allowed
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
	return checkFrozen(pin, m)
}

// toTableError returns err if it is a TableError. Any other error comes from reading an open map, and is considered
// temporary unless it is EPERM.
func toTableError(pin string, err error) *dataplane.TableError {
	if tableErr, ok := errors.AsType[*dataplane.TableError](err); ok {
		return tableErr
	}
	if errors.Is(err, unix.EPERM) {
		return tableErrorf(v1alpha1.Forbidden,
			"read map %s: %v; the agent needs CAP_BPF and read access to the map", pin, err)
	}
	return tableErrorf(v1alpha1.Unavailable, "read map %s: %v; will retry", pin, err)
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
		if ip, peer, ok := t.Layout.findIP(key, nil); ok {
			visit(t.Layout.newEntry(pin, ip, peer, key, value))
		}
	}
	return nil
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
	case f.Size == net.IPv4len && ip.Is4():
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
	if len(l.IPFields) != 1 || l.PrefixBaseBits != nil {
		return false
	}

	field := &l.IPFields[0]
	if field.Family != nil {
		return keySize == field.Size+1
	}
	// A 16-byte field without a family does not qualify, because the layout does not say how it stores an IPv4 address.
	return field.Size == net.IPv4len && keySize == net.IPv4len
}
