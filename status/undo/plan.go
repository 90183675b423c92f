package undo

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

const (
	fieldManager = "unstale-undo"
	// parallelObjects limits the requests in flight.
	parallelObjects = 16
	// maxDecodedBytes limits the JSON that they have decoded at once, which can take fifty times its size.
	maxDecodedBytes = 4 << 20
	// groupsPerCheck limits the writes that rely on one check of a CRD's versions.
	groupsPerCheck = 200
)

// Options defines which records may be restored.
type Options struct {
	// ClusterUID identifies the client's cluster. Records of other clusters are refused.
	ClusterUID types.UID
	// Targets limits the resources and paths that are written.
	Targets []status.Target
	// CreateObjects allows deleted objects to be created again.
	CreateObjects bool
	// UnconfirmedObjects holds the objects that no record confirms to have been deleted by unstale.
	UnconfirmedObjects sets.Set[types.UID]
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
	// Time is when the newest of the change's records says that it was removed.
	Time time.Time `json:"time"`
	// Path is empty for an object, and for a record that was refused.
	Path  string `json:"path,omitempty"`
	State State  `json:"state"`
	// Message explains a failure, or notes what Entries and Manifest do not show.
	Message string `json:"message,omitempty"`
	// Warning says why restored entries have not been given back to their field managers.
	Warning string `json:"warning,omitempty"`
	// Entries lists the entries that are added.
	Entries []status.RemovedEntry `json:"entries,omitempty"`
	// Manifest is the object that is created.
	Manifest json.RawMessage `json:"manifest,omitempty"`
	// Appliers has the sorted names of the field managers that the records say had applied the entries.
	Appliers []string `json:"-"`
}

// InState returns the changes that have the state, in their order.
func InState(changes []*Change, state State) []*Change {
	return slices.DeleteFunc(slices.Clone(changes), func(c *Change) bool { return c.State != state })
}

// restoration is the work on one Change.
type restoration struct {
	*Change
	// sources holds the valid records, newest first.
	sources []source
	// recorded holds the merged entries of sources.
	recorded []*recordedEntry
	// kept is true if the resource that held the entries has the keep annotation.
	kept bool
	// untracked is true if that resource has no managedFields.
	untracked bool
	// displaced holds the managers from which undo's write has taken an atomic map or list.
	displaced []document.Claim
}

// source is a valid record and the target that allows it.
type source struct {
	*status.UndoRecord
	target *status.Target
}

const (
	noteSuperseded    = "an older record with different content is ignored"
	noteEarlierObject = "an earlier object of this name is ignored"
	noteRewritten     = "an item that has been written again is left as it is"
	noteHandover      = "the entries are present, but still belong to the field manager " + fieldManager
)

func (c *restoration) findAppliers() []string {
	names := sets.New[string]()
	for _, entry := range c.recorded {
		for _, manager := range entry.Managers {
			if manager.Operation == metav1.ManagedFieldsOperationApply {
				names.Insert(manager.Manager)
			}
		}
	}
	return sets.List(names)
}

func (c *restoration) addNote(note string) {
	c.Message = strings.TrimPrefix(c.Message+"; "+note, "; ")
}

func (c *restoration) fieldPath() document.FieldPath {
	return findPath(c.sources[0].target, c.Path).Path
}

// groupByPath returns the changes for each path, in the order of the paths. Each group starts with its newest change.
func groupByPath(changes []*restoration) [][]*restoration {
	byPath := map[string][]*restoration{}
	for _, c := range changes {
		byPath[c.Path] = append(byPath[c.Path], c)
	}
	var groups [][]*restoration
	for _, path := range slices.Sorted(maps.Keys(byPath)) {
		slices.SortStableFunc(byPath[path], func(a, b *restoration) int { return b.sources[0].Time.Compare(a.sources[0].Time) })
		groups = append(groups, byPath[path])
	}
	return groups
}

func (c *restoration) restoresObject() bool { return c.Path == "" }

func (c *restoration) createsObject() bool { return c.State == Pending && c.restoresObject() }

func (c *restoration) subresource() string { return c.sources[0].target.Subresource() }

func (c *restoration) fail(err error) {
	c.State = Failed
	// The API server quotes the values that it rejects, and one error can be repeated for thousands of changes.
	c.Message = fmt.Sprintf("%.1000s", kube.Explain(err).Error())
}

// Plan is a set of changes for a user to review.
type Plan struct {
	// Skipped is the number of records without content. Those are actions on Nodes, and deletions without a backup, unless the
	// object exists again.
	Skipped int

	changes []*restoration
	client  *kube.Client
}

// Changes returns the changes, sorted by object, path and node. Apply updates them.
func (p *Plan) Changes() []*Change {
	changes := make([]*Change, len(p.changes))
	for i, c := range p.changes {
		if c.createsObject() && c.Manifest == nil { // not before, because a plan can drop hundreds of megabytes of objects
			c.Manifest = mustMarshal(c.newManifest().Object)
		}
		changes[i] = c.Change
	}
	return changes
}

// HasPending reports whether Apply would write anything.
func (p *Plan) HasPending() bool { return len(p.pendingGroups()) > 0 }

// IsRestorable reports whether a record has the content that was removed.
func IsRestorable(record status.UndoRecord) bool {
	return len(record.Entries) > 0 || record.Manifest != nil
}

// NewPlan validates the records and compares them with the cluster. It writes nothing. The result depends neither on
// the order of the records nor on duplicates. If an entry or object was removed more than once, the last removal wins.
func NewPlan(ctx context.Context, client *kube.Client, records []status.UndoRecord, opts Options) *Plan {
	restorable := slices.DeleteFunc(slices.Clone(records), func(r status.UndoRecord) bool { return !IsRestorable(r) })
	client = client.WithFieldManager(fieldManager).WithoutRateLimit()
	p := &Plan{changes: collectChanges(restorable, &opts), client: client}
	inParallel(p.pendingGroups(), func(group []*restoration) {
		first := group[0]
		if !first.restoresObject() {
			planEntries(ctx, p.client, group)
		} else if err := planObject(ctx, p.client, first); err != nil {
			first.fail(err)
		} else if first.State == Pending && !opts.CreateObjects {
			first.fail(errNoCreate)
		} else if first.State == Pending && opts.UnconfirmedObjects.Has(first.Object.UID) {
			first.addNote(noteUnconfirmed)
		}
	})
	p.addWithoutContent(ctx, slices.DeleteFunc(slices.Clone(records), IsRestorable), &opts)
	return p
}

// addWithoutContent counts each of the records as skipped, or as unchanged if its object exists again.
func (p *Plan) addWithoutContent(ctx context.Context, records []status.UndoRecord, opts *Options) {
	var deletions [][]*restoration
	seen := sets.New[status.ObjectRef]() // an agent logs each attempt
	for _, record := range records {
		deletes := func(t status.Target) bool { return t.Objects != nil && t.Resource == record.Object.Ref().Resource }
		if record.ClusterUID != opts.ClusterUID || !slices.ContainsFunc(opts.Targets, deletes) {
			p.Skipped++
		} else if !seen.Has(record.Object) {
			seen.Insert(record.Object)
			deletions = append(deletions, []*restoration{{Change: &Change{Object: record.Object, Node: record.Node, Time: record.Time}}})
		}
	}
	inParallel(deletions, func(group []*restoration) {
		if _, err := p.client.GetMetadata(ctx, group[0].Object.Ref()); err == nil {
			group[0].State = Unchanged
		}
	})
	existing := slices.DeleteFunc(slices.Concat(deletions...), func(c *restoration) bool { return c.State != Unchanged })
	p.changes, p.Skipped = append(p.changes, existing...), p.Skipped+len(deletions)-len(existing)
}

// Apply writes the pending changes, and sets their state to Restored or Failed. It can be repeated after any failure.
func (p *Plan) Apply(ctx context.Context) {
	resourceOf := func(group []*restoration) schema.GroupVersionResource { return group[0].Object.Ref().Resource }
	for pending := p.pendingGroups(); len(pending) > 0; {
		resource, n := resourceOf(pending[0]), 1
		for n < min(len(pending), groupsPerCheck) && resourceOf(pending[n]) == resource {
			n++
		}
		batch := pending[:n]
		pending = pending[n:]

		if err := status.CheckLossless(ctx, p.client, resource); err != nil {
			failAll(slices.Concat(batch...), err)
			continue
		}
		inParallel(batch, func(group []*restoration) {
			if first := group[0]; !first.restoresObject() {
				resumeTracking(ctx, p.client, group)
				restoreEntries(ctx, p.client, group)
				restoreManagers(ctx, p.client, group)
			} else if err := restoreObject(ctx, p.client, first); err != nil {
				first.fail(err)
			} else {
				first.State = Restored
			}
		})
	}
}

// inParallel calls fn for each group, for several objects at once. The groups of one object are adjacent, and take turns in their
// order, because their writes would conflict.
func inParallel(groups [][]*restoration, fn func(group []*restoration)) {
	var workers errgroup.Group
	workers.SetLimit(parallelObjects)
	decoded := semaphore.NewWeighted(maxDecodedBytes)
	for len(groups) > 0 {
		n := 1
		for n < len(groups) && groups[n][0].Object.Ref().String() == groups[0][0].Object.Ref().String() { // in any version
			n++
		}
		ofObject := groups[:n]
		groups = groups[n:]
		size := 0
		for _, c := range slices.Concat(ofObject...) {
			bytes, _ := c.size()
			size = min(size+bytes, maxDecodedBytes)
		}
		_ = decoded.Acquire(context.Background(), int64(size)) // it cannot fail, and the workers end if their context does
		workers.Go(func() error {
			defer decoded.Release(int64(size))
			for _, group := range ofObject {
				fn(group)
			}
			return nil
		})
	}
	_ = workers.Wait() // the errors are in the changes
}

// PendingObjects returns the record of each object that Apply would create.
func (p *Plan) PendingObjects() (records []status.UndoRecord) {
	for _, c := range p.changes {
		if c.createsObject() {
			records = append(records, *c.sources[0].UndoRecord)
		}
	}
	return records
}

// DropPendingObjects removes those objects from the plan.
func (p *Plan) DropPendingObjects() {
	p.changes = slices.DeleteFunc(p.changes, (*restoration).createsObject)
}

// RemovedAgainBy returns the names of the targets that would remove a pending change again, if agents enforce them.
// It leaves out the changes that the keep annotation protects, and those of the nodes for which isLive returns true.
func (p *Plan) RemovedAgainBy(isLive func(node string) bool) sets.Set[string] {
	targets := sets.New[string]()
	for _, c := range p.changes {
		if c.State == Pending && !c.kept && !isLive(c.Node) {
			targets.Insert(c.sources[0].Target)
		}
	}
	return targets
}

// pendingGroups returns the pending changes, grouped so that one request can write each group. A group is either a single
// change that creates an object, or all changes that add entries to the same object and subresource.
func (p *Plan) pendingGroups() [][]*restoration {
	type groupKey struct {
		object         status.ObjectRef
		subresource    string
		restoresObject bool
	}
	var groups [][]*restoration
	indexByKey := map[groupKey]int{}
	for _, c := range p.changes {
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

// collectChanges validates the records, and merges them into one change for each deleted object, and for each object, path
// and node that lost entries. Invalid records yield Failed changes. It does not read the cluster.
func collectChanges(records []status.UndoRecord, opts *Options) []*restoration {
	type changeKey struct {
		object              status.ObjectRef
		path, node, refusal string
	}
	changes := map[changeKey]*restoration{}
	for _, record := range newestFirst(records) {
		target, err := validateRecord(record, opts)
		if err != nil {
			refused := &restoration{Change: &Change{Object: record.Object, Node: record.Node, Time: record.Time}}
			refused.fail(err)
			changes[changeKey{object: record.Object, node: record.Node, refusal: refused.Message}] = refused
			continue
		}

		keys := sets.New[changeKey]()
		for _, entry := range record.Entries {
			keys.Insert(changeKey{object: record.Object, path: entry.Path, node: record.Node})
		}
		if target.Objects != nil {
			object := record.Object
			object.UID = "" // only one of the deleted objects with this name can be restored
			keys.Insert(changeKey{object: object})
		}
		for key := range keys {
			if changes[key] == nil {
				changes[key] = &restoration{Change: &Change{Object: record.Object, Node: record.Node, Time: record.Time, Path: key.path, State: Pending}}
			}
			c := changes[key]
			c.sources = append(c.sources, source{UndoRecord: record, target: target})
			if record.Object.UID != c.Object.UID {
				c.Message = noteEarlierObject
			}
		}
	}

	for _, c := range changes {
		c.mergeRecords()
		c.Appliers = c.findAppliers()
	}
	return slices.SortedFunc(maps.Values(changes), func(a, b *restoration) int {
		return cmp.Or(
			strings.Compare(a.Object.Ref().String(), b.Object.Ref().String()),
			strings.Compare(a.Path, b.Path),
			strings.Compare(a.Node, b.Node),
			strings.Compare(a.Object.Version, b.Object.Version),
			cmp.Compare(a.Object.UID, b.Object.UID),
			strings.Compare(a.Message, b.Message),
		)
	})
}

// newestFirst breaks ties by content, so that the order of the input is irrelevant.
func newestFirst(records []status.UndoRecord) []*status.UndoRecord {
	content := make(map[*status.UndoRecord]string, len(records))
	for i := range records {
		text, _ := json.Marshal(&records[i]) // a record that cannot be encoded fails validation
		hash := sha256.Sum256(text)
		content[&records[i]] = string(hash[:])
	}
	return slices.SortedFunc(maps.Keys(content), func(a, b *status.UndoRecord) int {
		return cmp.Or(b.Time.Compare(a.Time), strings.Compare(content[a], content[b]))
	})
}

// CountUnrestorable returns the number of removed entries that undo cannot put back: the finalizers of terminating resources,
// and all entries of a resource whose deletion the sweep has completed.
func CountUnrestorable(reports []status.TargetReport) (count int) {
	others, deleted := map[string]int{}, sets.New[string]() // by the resource's UID
	for _, report := range reports {
		for _, r := range report.Resources {
			for _, f := range r.Findings {
				switch {
				case !f.Removed:
				case !r.Terminating || f.Path != document.FinalizersPath:
					others[r.UID] += f.Entries
				case f.Message == status.CompletesDeletion:
					deleted.Insert(r.UID)
					fallthrough
				default:
					count += f.Entries
				}
			}
		}
	}
	for uid := range deleted {
		count += others[uid]
	}
	return count
}
