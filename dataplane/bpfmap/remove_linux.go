package bpfmap

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/cilium/ebpf"

	"github.com/unstale/unstale/dataplane"
)

// Remove deletes entries whose value is unchanged since Read and returns one outcome per entry. It relies on the
// syscall result, because rescanning a large map would cost more than the removal.
func (t *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	t.forEachEntry(entries, func(m *ebpf.Map, i int, mapErr error) {
		if mapErr != nil {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: mapErr}
			return
		}
		outcomes[i] = t.removeUnchanged(m, &entries[i])
	})
	return outcomes
}

// removeUnchanged deletes an entry if it still has the value that Read saw, and returns Conflict otherwise.
//
// BPF has no conditional delete, so an update can slip in between the comparison and the deletion. In that case, the new
// value is restored. The race cannot be detected before Linux 5.14.
func (t *Table) removeUnchanged(m *ebpf.Map, e *dataplane.Entry) dataplane.Outcome {
	// Compare before deleting. An updated entry may belong to a live pod, so it must not disappear even briefly, and
	// restoring it could fail if the map fills up.
	value := make([]byte, m.ValueSize())
	err := m.Lookup(e.Key, value)
	if err != nil {
		return deleteOutcome(e, err)
	}
	if !bytes.Equal(value, e.Value) {
		return dataplane.Outcome{Result: dataplane.Conflict}
	}

	// LookupAndDelete is atomic, so it detects a write that followed the lookup above.
	err = m.LookupAndDelete(e.Key, value)
	if errors.Is(err, ebpf.ErrNotSupported) { // before Linux 5.14
		return deleteOutcome(e, m.Delete(e.Key))
	}
	if err != nil || bytes.Equal(value, e.Value) {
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

func addIfAbsent(m *ebpf.Map, key, value []byte) error {
	err := m.Update(key, value, ebpf.UpdateNoExist)
	if errors.Is(err, ebpf.ErrKeyExist) {
		return nil
	}
	return err
}

func deleteOutcome(e *dataplane.Entry, err error) dataplane.Outcome {
	switch {
	case err == nil:
		return dataplane.Outcome{Result: dataplane.Removed}
	case errors.Is(err, ebpf.ErrKeyNotExist):
		return dataplane.Outcome{Result: dataplane.NotFound}
	}
	return dataplane.Outcome{Result: dataplane.Failed, Err: fmt.Errorf("delete entry %s from map %s: %w", e.Text, e.Table, err)}
}

// Restore re-adds entries. Existing keys are not overwritten.
func (t *Table) Restore(_ context.Context, entries []dataplane.Entry) error {
	var errs []error
	t.forEachEntry(entries, func(m *ebpf.Map, i int, mapErr error) {
		if mapErr != nil {
			errs = append(errs, mapErr)
			return
		}
		e := &entries[i]
		if err := addIfAbsent(m, e.Key, e.Value); err != nil {
			errs = append(errs, fmt.Errorf("restore entry %s to map %s: %w", e.Text, e.Table, err))
		}
	})
	return errors.Join(errs...)
}

// forEachEntry calls fn with the index and the map of each entry. If mapErr is set, fn must not use m.
func (t *Table) forEachEntry(entries []dataplane.Entry, fn func(m *ebpf.Map, i int, mapErr error)) {
	for pin, indexes := range dataplane.GroupByTable(entries) {
		m, openErr := openMap(pin)
		if openErr != nil {
			for _, i := range indexes {
				fn(nil, i, openErr)
			}
			continue
		}
		_, mapErr := t.findLayout(pin, m) // the pin may refer to a different map than it did during Read
		for _, i := range indexes {
			fn(m, i, mapErr)
		}
		m.Close()
	}
}
