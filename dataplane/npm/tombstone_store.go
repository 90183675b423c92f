package npm

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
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
	sets SetStore
	save func(map[string]Tombstone) error

	// mu is held across kernel calls. Otherwise a lookup between saving a tombstone and removing its member would
	// conclude that the writer had added the member again.
	mu    sync.Mutex
	items map[string]Tombstone // by id; guarded by mu
	dirty bool                 // items differs from the journal; guarded by mu
}

func (s *tombstoneStore) isEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.items) == 0
}

func (s *tombstoneStore) list() []Tombstone {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.items))
}

func (s *tombstoneStore) listRemoved() []Tombstone {
	return slices.DeleteFunc(s.list(), func(t Tombstone) bool { return t.Restored })
}

// markMoved sets Moved in the tombstones of the given pods whose status lists an IP, if the pod has finished or the tombstone's
// IP is not listed. It reports whether any changed.
//
// A status without an IP never counts. NPM ignores it in a finished pod, and may have missed it in a running one.
func (s *tombstoneStore) markMoved(pods []podip.Pod) (changed bool) {
	byUID := map[string]*podip.Pod{}
	for i := range pods {
		byUID[pods[i].UID] = &pods[i]
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for id, t := range s.items {
		pod := byUID[t.Pod.UID]
		if t.Moved || pod == nil {
			continue
		}
		leftIP := pod.IsTerminal() || !slices.Contains(pod.IPs, t.IP)
		if len(pod.IPs) > 0 && leftIP {
			t.Moved, s.dirty, changed = true, true, true
			s.items[id] = t
		}
	}
	return changed
}

// remove saves the tombstones to disk and then removes their members from the kernel, so that a crash in between cannot lose
// track of a member. It returns one outcome per tombstone. If it returns an error, no member was removed. A tombstone is
// discarded again if its member turns out to be missing or modified.
func (s *tombstoneStore) remove(ctx context.Context, tombstones []Tombstone) ([]dataplane.Outcome, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Work on a copy, so that the store is unchanged if saving fails.
	updated := maps.Clone(s.items)
	for _, t := range tombstones {
		updated[t.ID()] = t
	}
	if err := s.save(updated); err != nil {
		return nil, err
	}

	entries := tombstoneEntries(tombstones)
	outcomes := s.sets.Remove(ctx, entries)
	presence, lookupErr := s.sets.Lookup(ctx, entries)

	// Adopt the copy, and correct it according to what happened in the kernel.
	previous := s.items
	s.items = updated
	for i := range tombstones {
		t := s.items[tombstones[i].ID()]
		result := outcomes[i].Result
		switch {
		case result == dataplane.NotFound, result == dataplane.Conflict:
			// This call did not remove the member, but a concurrent call may have. Keep any earlier tombstone.
			delete(s.items, t.ID())
			if earlier, ok := previous[t.ID()]; ok {
				s.items[t.ID()] = earlier
			}
			s.dirty = true
		case lookupErr != nil, presence[i] == dataplane.TableDeleted:
			// The set may have been replaced since it was read, in which case the member was removed from the new set.
			// Clear the generation so that the tombstone applies to either.
			t.Generation = 0
			s.items[t.ID()] = t
			s.dirty = true
		default:
			s.observeLocked(t, presence[i])
		}
	}
	return outcomes, nil
}

// restore adds the members of the tombstones with the given IDs back to their sets. It returns the error of each attempt by ID,
// which is nil on success. Tombstones that are obsolete or already restored are skipped, and are not in the result.
func (s *tombstoneStore) restore(ctx context.Context, ids []string) map[string]error {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Check the kernel first, so that no member is added to a set that the writer has rebuilt since the removal.
	lookupErr := s.pruneLocked(ctx, ids)

	errorsByID := map[string]error{}
	for _, id := range ids {
		t, ok := s.items[id]
		if !ok || t.Restored {
			continue
		}
		if lookupErr != nil {
			errorsByID[id] = lookupErr
			continue
		}
		err := s.sets.Restore(ctx, []dataplane.Entry{t.Entry()})
		errorsByID[id] = err
		if err == nil {
			s.observeLocked(t, dataplane.Present)
		}
	}
	return errorsByID
}

// observeLocked records whether the tombstone's member is in its set, and drops a tombstone that is no longer needed.
func (s *tombstoneStore) observeLocked(t Tombstone, presence dataplane.Presence) {
	switch {
	case presence == dataplane.Absent && !t.Restored:
		// The member may still have to be restored.
	case presence == dataplane.Present:
		// Keep the tombstone, to revoke the member when no pod needs it.
		s.dirty = s.dirty || !t.Restored
		t.Restored = true
		s.items[t.ID()] = t
	default:
		// The set was destroyed or rebuilt, or the writer deleted a restored member and so knows that it is missing.
		delete(s.items, t.ID())
		s.dirty = true
	}
}

func (s *tombstoneStore) prune(ctx context.Context, ids []string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pruneLocked(ctx, ids)
}

// pruneLocked compares the given tombstones with the kernel. It ignores unknown IDs.
func (s *tombstoneStore) pruneLocked(ctx context.Context, ids []string) error {
	var tombstones []Tombstone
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
	if err := s.save(s.items); err != nil {
		return err
	}
	s.dirty = false
	return nil
}

func tombstoneEntries(tombstones []Tombstone) []dataplane.Entry {
	entries := make([]dataplane.Entry, len(tombstones))
	for i := range tombstones {
		entries[i] = tombstones[i].Entry()
	}
	return entries
}
