package scrub

import (
	"context"
	"net/netip"
	"os"
	"sync"

	"github.com/unstale/unstale/dataplane"
)

// fakeSets is an in-memory dataplane.Table and SetStore. It is safe for concurrent use.
type fakeSets struct {
	mu          sync.Mutex
	sets        map[string]*fakeSet
	generations uint32
	restoreErr  error
	restoredIPs []netip.Addr
	onRemove    func() // called without mu, before the removal
}

type fakeSet struct {
	generation uint32
	members    map[string]bool
}

func newFakeSets() *fakeSets { return &fakeSets{sets: map[string]*fakeSet{}} }

// update calls mutate with f.mu held.
func (f *fakeSets) update(mutate func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	mutate()
}

// setMember adds or deletes a member, creating the set if needed.
func (f *fakeSets) setMember(set, member string, present bool) {
	f.update(func() {
		if f.sets[set] == nil {
			f.generations++
			f.sets[set] = &fakeSet{f.generations, map[string]bool{}}
		}
		f.sets[set].members[member] = present
	})
}

func (f *fakeSets) destroyAll() { f.update(func() { clear(f.sets) }) }

func (f *fakeSets) has(set, member string) (ok bool) {
	f.update(func() { ok = f.sets[set] != nil && f.sets[set].members[member] })
	return ok
}

func (f *fakeSets) Read(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, set := range f.sets {
		for member, present := range set.members {
			if e := newEntry(name, member); present && filter.Has(e.IP) {
				e.Generation = set.generation
				visit(e)
			}
		}
	}
	return nil
}

func (f *fakeSets) Lookup(_ context.Context, entries []dataplane.Entry) (presence []dataplane.Presence, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range entries {
		switch set := f.sets[e.Table]; {
		case set == nil, e.Generation != 0 && e.Generation != set.generation:
			presence = append(presence, dataplane.TableDeleted)
		case set.members[e.Text]:
			presence = append(presence, dataplane.Present)
		default:
			presence = append(presence, dataplane.Absent)
		}
	}
	return presence, nil
}

func (f *fakeSets) Remove(_ context.Context, entries []dataplane.Entry) (outcomes []dataplane.Outcome) {
	if f.onRemove != nil {
		f.onRemove()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range entries {
		result := dataplane.NotFound
		if set := f.sets[e.Table]; set != nil && set.members[string(e.Key)] {
			result, set.members[string(e.Key)] = dataplane.Removed, false
		}
		outcomes = append(outcomes, dataplane.Outcome{Result: result})
	}
	return outcomes
}

func (f *fakeSets) Restore(_ context.Context, entries []dataplane.Entry) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.restoreErr != nil {
		return f.restoreErr
	}
	for _, e := range entries {
		if f.sets[e.Table] == nil {
			return os.ErrNotExist
		}
		f.sets[e.Table].members[string(e.Key)] = true
		f.restoredIPs = append(f.restoredIPs, e.IP)
	}
	return nil
}
