package scrub

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unstale/unstale/dataplane"
)

// SetStore is implemented by tables whose entries are plain set members, and so remain valid for a later pod. Its methods
// locate entries by Entry.Table, regardless of configuration, and must be safe to call concurrently with Table.Read.
type SetStore interface {
	// Lookup returns the presence of each entry, in order.
	Lookup(context.Context, []dataplane.Entry) ([]dataplane.Presence, error)
	// Remove and Restore behave as in dataplane.Table.
	Remove(context.Context, []dataplane.Entry) []dataplane.Outcome
	Restore(context.Context, []dataplane.Entry) error
}

// tombstoneStore keeps tombstones consistent with the kernel and the journal. A member is never missing from its set
// without a tombstone on disk. It is safe for concurrent use.
type tombstoneStore struct {
	sets    SetStore
	journal JournalDir
	bootID  string

	// mu is held across kernel calls. Otherwise a lookup between saving a tombstone and removing its member would
	// conclude that the writer had added the member again.
	mu    sync.Mutex
	items map[string]tombstone // by id; guarded by mu
	dirty bool                 // items differs from the journal; guarded by mu
}

func (s *tombstoneStore) isEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.items) == 0
}

// list returns a copy of all tombstones.
func (s *tombstoneStore) list() []tombstone {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.items))
}

// remove saves the tombstones to disk and then removes their members from the kernel. If it returns an error, no member was
// removed. A tombstone is discarded again if its member turns out to be missing or modified.
func (s *tombstoneStore) remove(ctx context.Context, tombstones []tombstone) ([]dataplane.Outcome, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	items := maps.Clone(s.items)
	for _, t := range tombstones {
		t.Restored = false
		items[t.id()] = t
	}
	if err := s.journal.saveTombstones(s.bootID, items); err != nil {
		return nil, err
	}
	entries := tombstoneEntries(tombstones)
	outcomes := s.sets.Remove(ctx, entries)
	presence, err := s.sets.Lookup(ctx, entries)
	previous := s.items
	s.items = items
	for i := range tombstones {
		t := items[tombstones[i].id()]
		switch {
		case outcomes[i].Result == dataplane.NotFound, outcomes[i].Result == dataplane.Conflict:
			delete(items, t.id())
			if old, ok := previous[t.id()]; ok { // a concurrent sweep or revocation may have removed it
				items[t.id()] = old
			}
			s.dirty = true
		case err != nil, presence[i] == dataplane.TableDeleted:
			// The set may have been replaced since it was read, in which case the member was removed from the new set.
			// Clear the generation so that the tombstone applies to either.
			t.Generation = 0
			items[t.id()] = t
			s.dirty = true
		default:
			s.observeLocked(t, presence[i])
		}
	}
	return outcomes, nil
}

// restore adds the members of the given tombstones back to their sets. It returns the result of each attempt by ID.
// Tombstones that are obsolete or already restored are omitted.
func (s *tombstoneStore) restore(ctx context.Context, ids []string) map[string]error {
	s.mu.Lock()
	defer s.mu.Unlock()
	lookupErr := s.pruneLocked(ctx, ids)
	results := map[string]error{}
	for _, id := range ids {
		t, ok := s.items[id]
		if !ok || t.Restored {
			continue
		}
		err := lookupErr
		if err == nil {
			err = s.sets.Restore(ctx, []dataplane.Entry{t.entry()})
		}
		if err == nil {
			s.observeLocked(t, dataplane.Present)
		}
		results[id] = err
	}
	return results
}

// observeLocked drops a tombstone or marks it as restored, according to the presence of its member. The caller must hold
// s.mu.
func (s *tombstoneStore) observeLocked(t tombstone, presence dataplane.Presence) {
	switch {
	case t.isObsolete(presence):
		delete(s.items, t.id())
		s.dirty = true
	case presence == dataplane.Present && !t.Restored:
		t.Restored = true
		s.items[t.id()] = t
		s.dirty = true
	}
}

// prune drops obsolete tombstones. It releases the lock after each set, so that restores are not delayed.
func (s *tombstoneStore) prune(ctx context.Context) (lastErr error) {
	bySet := map[string][]tombstone{}
	for _, t := range s.list() {
		bySet[t.Set] = append(bySet[t.Set], t)
	}
	for _, tombstones := range bySet {
		if _, err := s.dropObsolete(ctx, tombstones); err != nil {
			lastErr = err
		}
	}
	return lastErr
}

// dropObsolete checks the given tombstones against the kernel, and deletes the obsolete ones from the store. It returns the
// ones that are still in the store.
func (s *tombstoneStore) dropObsolete(ctx context.Context, candidates []tombstone) ([]tombstone, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.pruneLocked(ctx, tombstoneIDs(candidates)); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(candidates), func(t tombstone) bool {
		_, ok := s.items[t.id()]
		return !ok
	}), nil
}

// pruneLocked drops the obsolete tombstones among ids. The caller must hold s.mu.
func (s *tombstoneStore) pruneLocked(ctx context.Context, ids []string) error {
	var tombstones []tombstone
	for _, id := range ids {
		if t, ok := s.items[id]; ok {
			tombstones = append(tombstones, t)
		}
	}
	presence, err := s.sets.Lookup(ctx, tombstoneEntries(tombstones))
	if err != nil {
		return err
	}
	for i, t := range tombstones {
		s.observeLocked(t, presence[i])
	}
	return nil
}

// flush saves pending changes to the journal. Losing them in a crash is safe, because prune recomputes them from the kernel.
func (s *tombstoneStore) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.dirty {
		return nil
	}
	err := s.journal.saveTombstones(s.bootID, s.items)
	s.dirty = err != nil
	return err
}

func tombstoneEntries(tombstones []tombstone) []dataplane.Entry {
	entries := make([]dataplane.Entry, len(tombstones))
	for i := range tombstones {
		entries[i] = tombstones[i].entry()
	}
	return entries
}

func tombstoneIDs(tombstones []tombstone) []string {
	ids := make([]string, len(tombstones))
	for i := range tombstones {
		ids[i] = tombstones[i].id()
	}
	return ids
}
