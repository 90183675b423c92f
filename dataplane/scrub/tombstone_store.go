package scrub

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unstale/unstale/dataplane"
)

// SetStore is implemented by tables whose entries are plain set members, and so remain valid for a later pod. Its methods
// address entries by Entry.Table, regardless of configuration, and must be safe to call concurrently with Table.Read.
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

// list returns a copy of all tombstones.
func (s *tombstoneStore) list() []tombstone {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.items))
}

// remove saves the tombstones and then removes their members. If it returns an error, no member was removed.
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
	outcomes := s.sets.Remove(ctx, tombstoneEntries(tombstones))
	for i, t := range tombstones {
		if !s.mayBeRemoved(ctx, t, outcomes[i]) {
			delete(items, t.id())
			if previous, ok := s.items[t.id()]; ok {
				items[t.id()] = previous
			}
			s.dirty = true
		}
	}
	s.items = items
	return outcomes, nil
}

// mayBeRemoved reports whether a removal may have taken effect, which is possible even if it failed.
func (s *tombstoneStore) mayBeRemoved(ctx context.Context, t tombstone, outcome dataplane.Outcome) bool {
	if outcome.Result != dataplane.Failed {
		return outcome.Result == dataplane.Removed
	}
	presence, err := s.sets.Lookup(ctx, []dataplane.Entry{t.entry()})
	return err != nil || presence[0] != dataplane.Present
}

// restore adds a member back and reports whether it did. It does nothing if the tombstone is obsolete or already restored.
func (s *tombstoneStore) restore(ctx context.Context, id string) (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.pruneLocked(ctx, []string{id}); err != nil {
		return false, err
	}
	t, ok := s.items[id]
	if !ok || t.Restored {
		return false, nil
	}
	if err := s.sets.Restore(ctx, []dataplane.Entry{t.entry()}); err != nil {
		return false, err
	}
	if t.Membership == "" {
		delete(s.items, id) // the writer's next resync takes over the member
	} else {
		t.Restored = true
		s.items[id] = t
	}
	s.dirty = true
	return true, nil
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

// dropObsolete drops the obsolete tombstones among candidates from the store, and returns the other candidates.
func (s *tombstoneStore) dropObsolete(ctx context.Context, candidates []tombstone) ([]tombstone, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ids []string
	for _, t := range candidates {
		ids = append(ids, t.id())
	}
	if err := s.pruneLocked(ctx, ids); err != nil {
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
		if t.isObsolete(presence[i]) {
			delete(s.items, t.id())
			s.dirty = true
		}
	}
	return nil
}

// flush saves pending changes. Losing them is safe, because pruning detects members that are present again.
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
