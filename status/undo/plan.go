package undo

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// fieldManager is the field manager of all writes.
const fieldManager = "unstale-undo"

// Options defines which records may be restored.
type Options struct {
	// ClusterUID identifies the client's cluster. Records of other clusters are refused.
	ClusterUID types.UID
	// Targets limits the resources and paths that are written.
	Targets []status.Target
	// CreateObjects allows deleted objects to be created again.
	CreateObjects bool
}

// State is the state of a Change.
type State string

// Valid states.
const (
	Pending   State = "Pending"   // Apply will write the change
	Restored  State = "Restored"  // Apply wrote the change
	Unchanged State = "Unchanged" // the cluster already has the recorded content
	Failed    State = "Failed"    // the change was refused, conflicts with existing data, or could not be written
)

// Change restores one object, or the entries of one node at one path.
type Change struct {
	Object status.ObjectRef `json:"object"`
	Node   string           `json:"node"`
	// Path is empty for an object, and for a record that was refused.
	Path  string `json:"path,omitempty"`
	State State  `json:"state"`
	// Message explains a failure, or a write that Entries and Manifest do not show.
	Message string `json:"message,omitempty"`
	// Entries lists the entries that are added.
	Entries []status.RemovedEntry `json:"entries,omitempty"`
	// Manifest is the object that is created.
	Manifest map[string]any `json:"manifest,omitempty"`

	// sources holds the valid records, newest first.
	sources []source
	// planned holds the entries of sources that the user reviews as Entries. Apply adds no others.
	planned sets.Set[*status.RemovedEntry]
}

// source is a valid record and the target that allows it.
type source struct {
	*status.UndoRecord
	target *status.Target
}

// noteSuperseded is the note for a change whose records disagree.
const noteSuperseded = "an older record with different content is ignored"

// addNote appends a note to the message.
func (c *Change) addNote(note string) { c.Message = strings.TrimPrefix(c.Message+"; "+note, "; ") }

// fail marks the change as Failed. It does nothing if err is nil.
func (c *Change) fail(err error) {
	if err != nil {
		c.State = Failed
		c.Message = kube.Explain(err).Error()
	}
}

// Plan is a set of changes for a user to review.
type Plan struct {
	// Changes is sorted by object, path and node.
	Changes []*Change

	client *kube.Client
}

// NewPlan validates the records and compares them with the cluster. It writes nothing. The result depends neither on
// the order of the records nor on duplicates. If an entry or object was removed more than once, the last removal wins.
func NewPlan(ctx context.Context, client *kube.Client, records []status.UndoRecord, opts Options) *Plan {
	p := &Plan{Changes: collectChanges(records, &opts), client: client.WithFieldManager(fieldManager)}
	for _, group := range p.pendingGroups() {
		raw, err := p.client.GetRaw(ctx, group[0].Object.Ref())
		if group[0].Path == "" {
			evaluateObject(group[0], raw, err)
			if group[0].State == Pending && !opts.CreateObjects {
				group[0].fail(errNoCreate)
			}
			continue
		}
		diff := diffEntries(raw, err, group)
		for _, c := range group {
			diff.updatePlan(c)
		}
	}
	return p
}

// Apply writes the pending changes, and sets their state to Restored or Failed. It can be repeated after any failure.
func (p *Plan) Apply(ctx context.Context) {
	for _, group := range p.pendingGroups() {
		if group[0].Path != "" {
			restoreEntries(ctx, p.client, group)
			continue
		}
		group[0].State = Restored
		group[0].fail(restoreObject(ctx, p.client, group[0]))
	}
}

// Count returns the number of changes in a state.
func (p *Plan) Count(state State) (n int) {
	for _, c := range p.Changes {
		if c.State == state {
			n++
		}
	}
	return n
}

// pendingGroups returns the pending changes, grouped so that one request can write each group.
func (p *Plan) pendingGroups() (groups [][]*Change) {
	type groupKey struct {
		object      status.ObjectRef
		subresource string
		isObject    bool
	}
	positions := map[groupKey]int{}
	for _, c := range p.Changes {
		if c.State != Pending {
			continue
		}
		key := groupKey{c.Object, c.sources[0].target.Subresource(), c.Path == ""}
		if _, ok := positions[key]; !ok {
			positions[key] = len(groups)
			groups = append(groups, nil)
		}
		groups[positions[key]] = append(groups[positions[key]], c)
	}
	return groups
}

// collectChanges returns a Pending change for each item that has a valid record, and Failed ones for invalid records.
func collectChanges(records []status.UndoRecord, opts *Options) []*Change {
	type changeKey struct {
		object            status.ObjectRef
		path, node, cause string
	}
	changes := map[changeKey]*Change{}
	for _, record := range newestFirst(records) {
		target, err := validateRecord(record, opts)
		if err != nil {
			c := &Change{Object: record.Object, Node: record.Node}
			c.fail(err)
			changes[changeKey{object: c.Object, node: c.Node, cause: c.Message}] = c
			continue
		}
		keys := []changeKey{{object: record.Object}}
		keys[0].object.UID = "" // only the last incarnation of an object can be restored
		if target.Objects == nil {
			keys = nil
			for _, entry := range record.Entries {
				keys = append(keys, changeKey{object: record.Object, path: entry.Path, node: record.Node})
			}
		}
		for _, key := range keys {
			if changes[key] == nil {
				changes[key] = &Change{Object: record.Object, Node: record.Node, Path: key.path, State: Pending}
			}
			if c := changes[key]; len(c.sources) == 0 || c.sources[len(c.sources)-1].UndoRecord != record {
				c.sources = append(c.sources, source{record, target})
			}
		}
	}
	return slices.SortedFunc(maps.Values(changes), func(a, b *Change) int {
		return cmp.Or(strings.Compare(a.Object.Ref().String(), b.Object.Ref().String()), strings.Compare(a.Path, b.Path), strings.Compare(a.Node, b.Node),
			strings.Compare(a.Object.Version, b.Object.Version), cmp.Compare(a.Object.UID, b.Object.UID), strings.Compare(a.Message, b.Message))
	})
}

// newestFirst returns pointers to the records, newest first. Ties are broken by content, so that the order of the input
// is irrelevant.
func newestFirst(records []status.UndoRecord) []*status.UndoRecord {
	content := make(map[*status.UndoRecord]string, len(records))
	for i := range records {
		text, _ := json.Marshal(&records[i]) // a record that cannot be encoded fails validation
		content[&records[i]] = string(text)
	}
	return slices.SortedFunc(maps.Keys(content), func(a, b *status.UndoRecord) int {
		return cmp.Or(b.Time.Compare(a.Time), strings.Compare(content[a], content[b]))
	})
}
