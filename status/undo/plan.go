package undo

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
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

// restoresObject reports whether the change creates an object, rather than adding entries. The change must be valid.
func (c *Change) restoresObject() bool { return c.Path == "" }

// newestSource returns the most recent record of the change. The change must be valid.
func (c *Change) newestSource() source { return c.sources[0] }

// subresource returns the subresource to which the change's entries are written, or "" for the main resource.
func (c *Change) subresource() string { return c.newestSource().target.Subresource() }

// addSource appends a record to c.sources. The record must not be newer than the existing sources. addSource ignores a
// repeat of the last record. Repeats occur when a record has several entries at one path.
func (c *Change) addSource(s source) {
	alreadyAdded := len(c.sources) > 0 && c.sources[len(c.sources)-1].UndoRecord == s.UndoRecord
	if !alreadyAdded {
		c.sources = append(c.sources, s)
	}
}

// addNote appends a note to the message.
func (c *Change) addNote(note string) {
	if c.Message != "" {
		c.Message += "; "
	}
	c.Message += note
}

// fail marks the change as Failed, and replaces its message with an explanation of err, which must not be nil.
func (c *Change) fail(err error) {
	c.State = Failed
	// The API server quotes the values that it rejects, and one error can be repeated for thousands of changes.
	c.Message = fmt.Sprintf("%.1000s", kube.Explain(err).Error())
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
		first := group[0]
		raw, readErr := p.client.GetRaw(ctx, first.Object.Ref())

		if first.restoresObject() { // the group has no other changes
			evaluateObject(first, raw, readErr)
			if first.State == Pending && !opts.CreateObjects {
				first.fail(errNoCreate)
			}
			continue
		}

		diff := diffEntries(raw, readErr, group)
		for _, c := range group {
			diff.updatePlan(c)
		}
	}
	return p
}

// Apply writes the pending changes, and sets their state to Restored or Failed. It can be repeated after any failure.
func (p *Plan) Apply(ctx context.Context) {
	for _, group := range p.pendingGroups() {
		first := group[0]
		if err := status.CheckLossless(ctx, p.client, first.Object.Ref().Resource); err != nil {
			for _, c := range group {
				c.fail(err)
			}
			continue
		}
		if !first.restoresObject() {
			restoreEntries(ctx, p.client, group)
			continue
		}

		if err := restoreObject(ctx, p.client, first); err != nil {
			first.fail(err)
		} else {
			first.State = Restored
		}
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

// pendingGroups returns the pending changes, grouped so that one request can write each group. A group is either a single
// change that creates an object, or all changes that add entries to the same object and subresource.
func (p *Plan) pendingGroups() [][]*Change {
	type groupKey struct {
		object         status.ObjectRef
		subresource    string
		restoresObject bool
	}
	var groups [][]*Change
	indexByKey := map[groupKey]int{}
	for _, c := range p.Changes {
		if c.State != Pending {
			continue
		}
		key := groupKey{object: c.Object, subresource: c.subresource(), restoresObject: c.restoresObject()}
		index, exists := indexByKey[key]
		if !exists {
			index = len(groups)
			indexByKey[key] = index
			groups = append(groups, nil)
		}
		groups[index] = append(groups[index], c)
	}
	return groups
}

// changeKey identifies a change. Records with the same key are merged into one change.
type changeKey struct {
	object  status.ObjectRef
	path    string
	node    string
	refusal string // why the record is invalid; empty for a valid one
}

// collectChanges validates the records and merges them into a sorted list of changes. It does not read the cluster. The
// list has:
//   - One Pending change for each deleted object.
//   - One Pending change for each combination of object, path and node that lost entries.
//   - One Failed change for each combination of object, node and error among the invalid records.
func collectChanges(records []status.UndoRecord, opts *Options) []*Change {
	changes := map[changeKey]*Change{}
	for _, record := range newestFirst(records) {
		target, err := validateRecord(record, opts)
		if err != nil {
			refused := &Change{Object: record.Object, Node: record.Node}
			refused.fail(err)
			changes[changeKey{object: record.Object, node: record.Node, refusal: refused.Message}] = refused
			continue
		}

		for _, key := range changeKeys(record, target) {
			if changes[key] == nil {
				changes[key] = &Change{Object: record.Object, Node: record.Node, Path: key.path, State: Pending}
			}
			changes[key].addSource(source{UndoRecord: record, target: target})
		}
	}
	return slices.SortedFunc(maps.Values(changes), compareChanges)
}

// changeKeys returns the keys of the changes that a valid record contributes to. A record of a deleted object yields
// one key. Any other record yields one key per removed entry, and entries at the same path yield equal keys.
func changeKeys(record *status.UndoRecord, target *status.Target) []changeKey {
	if target.Objects != nil {
		// Undo can restore only one object per name. Clear the UID, so that all deleted objects with this name share
		// one change.
		object := record.Object
		object.UID = ""
		return []changeKey{{object: object}}
	}

	var keys []changeKey
	for _, entry := range record.Entries {
		keys = append(keys, changeKey{object: record.Object, path: entry.Path, node: record.Node})
	}
	return keys
}

// compareChanges orders changes by object, path and node. The other fields break ties, so that the order is deterministic.
func compareChanges(a, b *Change) int {
	return cmp.Or(
		strings.Compare(a.Object.Ref().String(), b.Object.Ref().String()),
		strings.Compare(a.Path, b.Path),
		strings.Compare(a.Node, b.Node),
		strings.Compare(a.Object.Version, b.Object.Version),
		cmp.Compare(a.Object.UID, b.Object.UID),
		strings.Compare(a.Message, b.Message),
	)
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
