package scrub

import (
	"context"
	"os"
	"sync"

	"github.com/unstale/unstale/dataplane"
)

// fakeSets is an in-memory dataplane.Table and npm.SetStore. It is safe for concurrent use.
type fakeSets struct {
	mu          sync.Mutex
	sets        map[string]*fakeSet
	generations uint32 // number of sets created so far
	restoreErr  error  // fails Restore
	onRemove    func() // called without mu, before the removal
}

// fakeSet is one set. Its generation distinguishes it from earlier sets with the same name.
type fakeSet struct {
	generation uint32
	members    map[string]bool
}

func newFakeSets() *fakeSets { return &fakeSets{sets: map[string]*fakeSet{}} }

// setRestoreErr makes Restore fail with err. nil clears the error.
func (f *fakeSets) setRestoreErr(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.restoreErr = err
}

// ensureSetLocked returns the named set, and creates it if it does not exist. The caller must hold f.mu.
func (f *fakeSets) ensureSetLocked(name string) *fakeSet {
	if f.sets[name] == nil {
		f.generations++
		f.sets[name] = &fakeSet{generation: f.generations, members: map[string]bool{}}
	}
	return f.sets[name]
}

// createSet creates an empty set, unless the set exists.
func (f *fakeSets) createSet(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ensureSetLocked(name)
}

// addMember adds a member to a set, and creates the set if needed.
func (f *fakeSets) addMember(set, member string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ensureSetLocked(set).members[member] = true
}

// deleteMember deletes a member from a set, which must exist.
func (f *fakeSets) deleteMember(set, member string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.sets[set].members, member)
}

// destroyAll deletes every set, as a writer does before it rebuilds them.
func (f *fakeSets) destroyAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.sets)
}

// has reports whether the set exists and contains member.
func (f *fakeSets) has(set, member string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.sets[set] != nil && f.sets[set].members[member]
}

// Read passes the members of all sets to the visit function. It skips IPs that the filter does not match.
func (f *fakeSets) Read(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, set := range f.sets {
		for member := range set.members {
			e := newEntry(name, member)
			if filter.Has(e.IP) {
				e.Generation = set.generation
				visit(e)
			}
		}
	}
	return nil
}

// Lookup returns the presence of each entry. It reports TableDeleted if the set no longer exists, or was recreated since the
// entry was read. An entry with generation 0 matches any set with its name.
func (f *fakeSets) Lookup(_ context.Context, entries []dataplane.Entry) ([]dataplane.Presence, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var presence []dataplane.Presence
	for _, e := range entries {
		set := f.sets[e.Table]
		switch {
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

// Remove runs the onRemove hook, and then deletes the members from their sets, regardless of generation.
func (f *fakeSets) Remove(_ context.Context, entries []dataplane.Entry) (outcomes []dataplane.Outcome) {
	if f.onRemove != nil {
		f.onRemove()
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range entries {
		result := dataplane.NotFound
		set := f.sets[e.Table]
		member := string(e.Key)
		if set != nil && set.members[member] {
			delete(set.members, member)
			result = dataplane.Removed
		}
		outcomes = append(outcomes, dataplane.Outcome{Result: result})
	}
	return outcomes
}

// Restore adds the members back to their sets. It fails if an error is injected, or if a set no longer exists.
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
	}
	return nil
}
