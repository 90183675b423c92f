package undo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

var (
	errResourceDeleted   = errors.New("the resource that held the entries no longer exists")
	errResourceRecreated = errors.New("the resource was recreated since the entries were removed")
	errTerminating       = errors.New("the resource is terminating, and the API server does not allow adding finalizers to it")
	errEntryConflict     = errors.New("the entry exists with a different value")
	errKeyReused         = errors.New("a later record restores the same key")
	errWrongLayout       = errors.New("the path holds a map instead of a list, or vice versa")
	errPlanOutdated      = errors.New("the resource was modified after the plan was created; run undo again")
	errNotStored         = errors.New("the API server accepted the write but did not store it; the schema may have changed")
)

// conflictBackoff spreads six retries over about 3s.
var conflictBackoff = wait.Backoff{Duration: 50 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 6}

// recordedEntry is an entry that a change restores.
type recordedEntry struct {
	*status.RemovedEntry
	time time.Time
}

// recordedEntries merges the entries of the change's records. For a map, it uses the latest record of each key. List
// items have no identity, so it uses the latest record of each target, and includes an item only once if two targets
// recorded it. superseded is true if it ignored an older record with different content.
func (c *Change) recordedEntries() (entries []recordedEntry, superseded bool) {
	keys := map[string]string{}   // value of each included map key
	items := map[string]int{}     // number of included copies of each list item
	targets := sets.New[string]() // targets of the newer records
	for _, s := range c.sources {
		copies := map[string]int{} // a list can hold equal items
		for i := range s.Entries {
			entry := &s.Entries[i]
			if entry.Path != c.Path {
				continue
			}
			value := document.Canonical(entry.Value)
			copies[value]++
			switch {
			case entry.Key != nil && keys[*entry.Key] != "":
				superseded = superseded || keys[*entry.Key] != value
			case entry.Key != nil:
				keys[*entry.Key], entries = value, append(entries, recordedEntry{entry, s.Time})
			case copies[value] <= items[value]: // already included
			case targets.Has(s.Target):
				superseded = true
			default:
				items[value], entries = copies[value], append(entries, recordedEntry{entry, s.Time})
			}
		}
		targets.Insert(s.Target)
	}
	return entries, superseded
}

// entriesDiff is the difference between a resource and the changes for it.
type entriesDiff struct {
	metadata   metav1.ObjectMeta
	errs       map[*Change]error
	missing    map[*Change][]recordedEntry
	transfers  map[*Change][]ownershipTransfer
	operations []document.Operation // add the missing entries
}

// diffEntries compares changes with the current content of their resource. raw and readErr are the result of reading
// it. All changes must be for the same object and subresource. diffEntries performs no I/O.
func diffEntries(raw []byte, readErr error, changes []*Change) *entriesDiff {
	d := &entriesDiff{errs: map[*Change]error{}, missing: map[*Change][]recordedEntry{}, transfers: map[*Change][]ownershipTransfer{}}
	var obj metav1.PartialObjectMetadata
	err := readErr
	if err == nil {
		err = json.Unmarshal(raw, &obj)
	}
	if kube.IsNotFound(err) {
		err = errResourceDeleted
	} else if err == nil && obj.UID != changes[0].Object.UID {
		err = errResourceRecreated
	}
	d.metadata = obj.ObjectMeta

	byPath := map[string][]*Change{}
	for _, c := range changes {
		d.errs[c] = err
		if err == nil {
			byPath[c.Path] = append(byPath[c.Path], c)
		}
	}
	created := map[string]bool{}
	for _, path := range slices.Sorted(maps.Keys(byPath)) {
		d.diffPath(raw, byPath[path], created)
	}
	return d
}

// diffPath adds the differences for one map or list to d. created holds the JSON pointers of the parent fields that
// earlier operations add.
func (d *entriesDiff) diffPath(raw []byte, changes []*Change, created map[string]bool) {
	path := findPath(changes[0].sources[0].target, changes[0].Path).Path
	// If two nodes held the same key at different times, the later one gets it.
	slices.SortStableFunc(changes, func(a, b *Change) int { return b.sources[0].Time.Compare(a.sources[0].Time) })
	current, err := parseContainer(raw, path)
	var missing []recordedEntry
	var valid []*Change
	for _, c := range changes {
		d.errs[c] = err
		if err == nil {
			d.missing[c], d.errs[c] = current.findMissing(c)
		}
		if len(d.missing[c]) > 0 && c.Path == document.FinalizersPath && d.metadata.DeletionTimestamp != nil {
			d.errs[c] = errTerminating
		}
		if d.errs[c] == nil {
			missing, valid = append(missing, d.missing[c]...), append(valid, c)
		}
	}
	maps.Copy(d.transfers, findTransfers(d.metadata.ManagedFields, path, valid))
	if len(missing) == 0 {
		return
	}

	null, sameVersion := json.RawMessage("null"), document.Test("/metadata/resourceVersion", document.Quote(d.metadata.ResourceVersion))
	// Create any missing parents. A writer may have omitted them once they were empty.
	for i := range path {
		pointer, empty := document.Pointer(path[:i+1]), "{}"
		if i == len(path)-1 && !current.isMap {
			empty = "[]"
		}
		if value, _ := document.Lookup(raw, path[:i+1]); (value == nil || string(value) == "null") && !created[pointer] {
			created[pointer] = true
			d.operations = append(d.operations, sameVersion, document.Add(pointer, json.RawMessage(empty)))
		}
	}
	if current.isMap {
		// Testing only the keys avoids conflicts with the writers of other keys.
		for _, entry := range missing {
			pointer := document.Pointer(append(slices.Clone(path), *entry.Key))
			d.operations = append(d.operations, document.Test(pointer, null), document.Add(pointer, entry.Value))
		}
		return
	}
	// Reversing the removals restores the original order, unless the list has changed in other ways.
	slices.SortStableFunc(missing, func(a, b recordedEntry) int { return cmp.Or(b.time.Compare(a.time), cmp.Compare(*a.Index, *b.Index)) })
	d.operations = append(d.operations, sameVersion)
	for i, entry := range missing {
		index := min(max(*entry.Index, 0), len(current.items)+i)
		d.operations = append(d.operations, document.Add(document.Pointer(path)+"/"+strconv.Itoa(index), entry.Value))
	}
}

// container is the content of a map or list.
type container struct {
	isMap, isList bool // both are false while the path is missing
	keys          map[string]json.RawMessage
	claimed       map[string]bool // keys that a change adds
	items         []json.RawMessage
	addedItems    map[string]int // copies of each value that changes add
	itemsByNode   map[*document.EntryPath]map[string][]int
}

// parseContainer parses the map or list at path in a resource. A missing or null field yields an empty container.
func parseContainer(raw []byte, path document.FieldPath) (*container, error) {
	c := &container{claimed: map[string]bool{}, addedItems: map[string]int{}, itemsByNode: map[*document.EntryPath]map[string][]int{}}
	value, err := document.Lookup(raw, path)
	if err != nil || value == nil || string(value) == "null" {
		return c, err
	}
	c.isMap, c.isList = json.Unmarshal(value, &c.keys) == nil, json.Unmarshal(value, &c.items) == nil
	if !c.isMap && !c.isList {
		return nil, &document.LayoutError{Path: path, Text: "is neither a map nor a list"}
	}
	return c, nil
}

// findMissing returns the recorded entries that the container lacks, and reserves them for the change. It fails if
// the container holds different entries for the same keys or node.
func (c *container) findMissing(change *Change) (missing []recordedEntry, _ error) {
	entries, _ := change.recordedEntries()
	isMap := entries[0].Key != nil
	containerDiffers := (isMap && c.isList) || (!isMap && c.isMap)
	entriesAreMixed := slices.ContainsFunc(entries, func(e recordedEntry) bool { return (e.Key != nil) != isMap })
	if containerDiffers || entriesAreMixed {
		return nil, errWrongLayout
	}
	c.isMap, c.isList = isMap, !isMap
	if !isMap {
		return c.findMissingItems(change, entries)
	}

	for _, entry := range entries {
		switch value, exists := c.keys[*entry.Key]; {
		case c.claimed[*entry.Key]:
			return nil, errKeyReused
		case !exists:
			missing = append(missing, entry)
		case document.Canonical(value) != document.Canonical(entry.Value):
			return nil, errEntryConflict
		}
	}
	for _, entry := range missing {
		c.claimed[*entry.Key] = true
	}
	return missing, nil
}

// findMissingItems implements findMissing for a list. Items are compared by value, and equal items are counted.
func (c *container) findMissingItems(change *Change, entries []recordedEntry) (missing []recordedEntry, _ error) {
	present, wanted := map[string]int{}, map[string]int{}
	for _, index := range c.itemsOf(change) {
		present[document.Canonical(c.items[index])]++
	}
	for _, entry := range entries {
		// Another target may attribute the same item to another name.
		value := document.Canonical(entry.Value)
		wanted[value]++
		if wanted[value] > present[value]+c.addedItems[value] {
			missing = append(missing, entry)
		}
	}
	for value, n := range present {
		if n > wanted[value] {
			return nil, errEntryConflict
		}
	}
	for _, entry := range missing {
		c.addedItems[document.Canonical(entry.Value)]++
	}
	return missing, nil
}

// itemsOf returns the indexes of the list items that any target of the change attributes to its node.
func (c *container) itemsOf(change *Change) (indexes []int) {
	for _, s := range change.sources {
		path := findPath(s.target, change.Path)
		if c.itemsByNode[path] == nil {
			c.itemsByNode[path] = map[string][]int{}
			for i, item := range c.items {
				node := path.NodeName(nil, item)
				c.itemsByNode[path][node] = append(c.itemsByNode[path][node], i)
			}
		}
		indexes = append(indexes, c.itemsByNode[path][change.Node]...)
	}
	slices.Sort(indexes)
	return slices.Compact(indexes)
}

// updatePlan records in a change what Apply would write, or marks the change as Unchanged or Failed.
func (d *entriesDiff) updatePlan(c *Change) {
	switch {
	case d.errs[c] != nil:
		c.fail(d.errs[c])
	case len(d.missing[c]) > 0:
		c.planned = sets.New[*status.RemovedEntry]()
		for _, entry := range d.missing[c] {
			c.planned.Insert(entry.RemovedEntry)
			c.Entries = append(c.Entries, *entry.RemovedEntry)
		}
	case len(d.transfers[c]) > 0:
		for _, t := range d.transfers[c] {
			c.addNote(fmt.Sprintf("only the field manager %q is restored", t.manager))
		}
	default:
		c.State = Unchanged
	}
	if _, superseded := c.recordedEntries(); superseded {
		c.addNote(noteSuperseded)
	}
}

// updateStates marks changes as Restored or Failed if they need no further write, and returns those that are still
// pending. A change fails if it would add an entry that the user has not reviewed.
func (d *entriesDiff) updateStates(changes []*Change) (pending []*Change) {
	for _, c := range changes {
		unplanned := func(entry recordedEntry) bool { return !c.planned.Has(entry.RemovedEntry) }
		switch {
		case d.errs[c] != nil:
			c.fail(d.errs[c])
		case slices.ContainsFunc(d.missing[c], unplanned):
			c.fail(errPlanOutdated)
		case len(d.missing[c])+len(d.transfers[c]) == 0:
			c.State = Restored
		default:
			pending = append(pending, c)
		}
	}
	return pending
}

// nextPatch returns a JSON Patch that adds the next batch of missing entries. If none are missing, it restores their
// field managers.
func (d *entriesDiff) nextPatch(changes []*Change) (subresource string, patch []byte) {
	subresource, operations := changes[0].sources[0].target.Subresource(), d.operations
	if len(operations) == 0 {
		// A subresource ignores changes to managedFields.
		subresource, operations = "", transferOperations(&d.metadata, changes, d.transfers)
	}
	// This is the size of the largest removal patch, which has two operations per entry.
	const maxOperations = 2 * status.MaxRemovalsLimit
	operations = operations[:min(len(operations), maxOperations)]
	uidTest := document.Test("/metadata/uid", document.Quote(string(d.metadata.UID)))
	return subresource, document.Encode(append([]document.Operation{uidTest}, operations...))
}

// remainingWork returns a number that each effective write reduces. It detects writes that the API server discards.
func (d *entriesDiff) remainingWork(changes []*Change) (n int) {
	for _, c := range changes {
		n += 2*len(d.missing[c]) + len(d.transfers[c]) // an added entry may need one transfer
	}
	return n
}

// isTestFailure reports whether a patch may have lost a race. The API server reports both a failed test operation and
// a result that violates the schema as Invalid.
func isTestFailure(err error) bool { return apierrors.IsInvalid(err) || apierrors.IsConflict(err) }

// restoreEntries patches one resource until a read shows that the changes are complete, and marks each as Restored or
// Failed. It retries after a conflict. If the API server rejects a patch, it splits the changes to isolate the invalid
// one.
func restoreEntries(ctx context.Context, client *kube.Client, changes []*Change) {
	ref, backoff := changes[0].Object.Ref(), conflictBackoff
	var (
		lastPatch     []byte
		lastErr       error
		lastRemaining int // before the last successful write
	)
	for {
		raw, err := client.GetRaw(ctx, ref)
		diff := diffEntries(raw, err, changes)
		pending := diff.updateStates(changes)
		if len(pending) == 0 {
			return
		}
		if len(pending) < len(changes) { // the operations must not include those of finished changes
			changes, diff = pending, diffEntries(raw, nil, pending)
		}

		subresource, patch := diff.nextPatch(changes)
		rejected := apierrors.IsInvalid(lastErr) && bytes.Equal(patch, lastPatch) // the patch is unchanged, so it did not lose a race
		switch {
		case diff.remainingWork(changes) == lastRemaining:
			failAll(changes, errNotStored)
			return
		case rejected && len(changes) > 1: // bisect, so that one invalid entry does not block the others
			restoreEntries(ctx, client, changes[:len(changes)/2])
			restoreEntries(ctx, client, changes[len(changes)/2:])
			return
		case rejected:
			failAll(changes, lastErr)
			return
		}

		lastPatch, lastErr = patch, client.Patch(ctx, ref, subresource, types.JSONPatchType, patch)
		if lastErr == nil {
			lastRemaining = diff.remainingWork(changes)
		} else if !isTestFailure(lastErr) || backoff.Steps == 0 || kube.Sleep(ctx, backoff.Step()) != nil {
			failAll(changes, lastErr)
			return
		}
	}
}

func failAll(changes []*Change, err error) {
	for _, c := range changes {
		c.fail(err)
	}
}
