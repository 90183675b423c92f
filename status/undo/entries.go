package undo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/internal/sleep"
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

// maxPatchOperations limits the operations in one patch to those of the largest removal patch, which has two per entry.
const maxPatchOperations = 2 * status.MaxRemovalsLimit

// conflictBackoff spreads six retries over about 3s.
var conflictBackoff = wait.Backoff{Duration: 50 * time.Millisecond, Factor: 2, Jitter: 0.5, Steps: 6}

// recordedEntry is an entry that a change restores.
type recordedEntry struct {
	*status.RemovedEntry
	removedAt time.Time
}

// isMapEntry reports whether the entry was removed from a map. Otherwise, it was removed from a list, and has an index.
func (e recordedEntry) isMapEntry() bool { return e.Key != nil }

// recordedEntries returns the entries that the change restores, merged from all of its records. Records overlap if a
// node's entries were removed more than once, or by more than one target:
//
//   - For a map, the newest record of each key wins.
//   - List items have no identity, so the newest record of each target wins as a whole. An item that two targets
//     recorded is included only once.
//
// superseded is true if an older record with different content was ignored.
func (c *Change) recordedEntries() (entries []recordedEntry, superseded bool) {
	includedValues := map[string]string{} // value of each included map key
	includedCopies := map[string]int{}    // number of included copies of each list item, by value
	newerTargets := sets.New[string]()    // targets of the records that were already merged

	for _, record := range c.sources {
		recordedCopies := map[string]int{} // a list, and so a record, can hold equal items
		for i := range record.Entries {
			entry := recordedEntry{RemovedEntry: &record.Entries[i], removedAt: record.Time}
			if entry.Path != c.Path {
				continue
			}
			value := document.Canonical(entry.Value)
			recordedCopies[value]++

			if entry.isMapEntry() {
				newerValue, included := includedValues[*entry.Key]
				if !included {
					includedValues[*entry.Key] = value
					entries = append(entries, entry)
				} else if newerValue != value {
					superseded = true
				}
				continue
			}

			switch {
			case recordedCopies[value] <= includedCopies[value]:
				// A newer record has the same item.
			case newerTargets.Has(record.Target):
				superseded = true
			default:
				includedCopies[value] = recordedCopies[value]
				entries = append(entries, entry)
			}
		}
		newerTargets.Insert(record.Target)
	}
	return entries, superseded
}

// entriesDiff is the difference between a resource and the changes for it.
type entriesDiff struct {
	metadata metav1.ObjectMeta           // of the resource
	errs     map[*Change]error           // why a change cannot be restored
	missing  map[*Change][]recordedEntry // entries that the resource lacks

	operations     []document.Operation // add the missing entries
	createdParents sets.Set[string]     // JSON pointers of the empty maps and lists that the operations add
}

// diffEntries compares the changes with the current content of their resource. It performs no I/O: the caller reads the
// resource, and passes the JSON as raw and the error as readErr. All changes must be for the same object and
// subresource.
func diffEntries(raw []byte, readErr error, changes []*Change) *entriesDiff {
	d := &entriesDiff{
		errs:           map[*Change]error{},
		missing:        map[*Change][]recordedEntry{},
		createdParents: sets.New[string](),
	}
	metadata, err := decodeResourceMetadata(raw, readErr, changes[0].Object.UID)
	if err != nil {
		d.setError(changes, err)
		return d
	}
	d.metadata = metadata

	changesByPath := map[string][]*Change{}
	for _, c := range changes {
		changesByPath[c.Path] = append(changesByPath[c.Path], c)
	}
	for _, path := range slices.Sorted(maps.Keys(changesByPath)) {
		d.diffPath(raw, changesByPath[path])
	}
	return d
}

// decodeResourceMetadata returns the metadata in raw, the JSON of a resource. It fails if readErr, the error from
// reading the resource, is not nil. It also fails if the resource's UID is not wantUID, because the entries were then
// removed from an earlier object with the same name.
func decodeResourceMetadata(raw []byte, readErr error, wantUID types.UID) (metav1.ObjectMeta, error) {
	if kube.IsNotFound(readErr) {
		return metav1.ObjectMeta{}, errResourceDeleted
	}
	if readErr != nil {
		return metav1.ObjectMeta{}, readErr
	}

	obj, err := kube.DecodeMetadata(raw)
	if err != nil {
		return metav1.ObjectMeta{}, err
	}
	if obj.UID != wantUID {
		return metav1.ObjectMeta{}, errResourceRecreated
	}
	return obj.ObjectMeta, nil
}

// setError records that none of the changes can be restored.
func (d *entriesDiff) setError(changes []*Change, err error) {
	for _, c := range changes {
		d.errs[c] = err
	}
}

// diffPath compares one map or list in the raw resource with the changes, which must all have the same path. It records
// each change's missing entries, ownership transfers or error in d. It also appends the patch operations that add the
// missing entries to d.operations.
func (d *entriesDiff) diffPath(raw []byte, changes []*Change) {
	path := findPath(changes[0].newestSource().target, changes[0].Path).Path
	current, err := parseContainer(raw, path)
	if err != nil {
		d.setError(changes, err)
		return
	}

	// Handle the newest change first. If two nodes had the same key at different times, the later node gets the key.
	slices.SortStableFunc(changes, func(a, b *Change) int { return b.newestSource().Time.Compare(a.newestSource().Time) })
	var allMissing []recordedEntry
	for _, c := range changes {
		missing, err := current.findMissing(c)
		if err != nil {
			d.errs[c] = err
			continue
		}
		d.missing[c] = missing
		addsFinalizer := len(missing) > 0 && c.Path == document.FinalizersPath
		if addsFinalizer && d.metadata.DeletionTimestamp != nil {
			d.errs[c] = errTerminating
			continue
		}
		allMissing = append(allMissing, missing...)
	}
	if len(allMissing) == 0 {
		return
	}

	d.createParents(raw, path, current)
	if current.isMap {
		d.addMapEntries(path, allMissing)
	} else {
		d.addListItems(path, allMissing, len(current.items))
	}
}

// createParents appends operations that create the map or list at the path, and its parent maps, if they are missing or
// null. A writer may have dropped these fields when they became empty. The operations test the resourceVersion, so that
// they cannot overwrite a field that another writer has just added.
func (d *entriesDiff) createParents(raw []byte, path document.FieldPath, current *container) {
	for length := 1; length <= len(path); length++ {
		parent := path[:length]
		pointer := document.Pointer(parent)
		value, _ := document.Lookup(raw, parent) // parseContainer has already looked up the whole path
		if !isMissingOrNull(value) || d.createdParents.Has(pointer) {
			continue
		}

		empty := json.RawMessage("{}")
		if length == len(path) && current.isList {
			empty = json.RawMessage("[]")
		}
		d.operations = append(d.operations, resourceVersionPrecondition(d.metadata.ResourceVersion), document.Add(pointer, empty))
		d.createdParents.Insert(pointer)
	}
}

// addMapEntries appends operations that add entries to the map at path, provided that their keys are still absent.
// Testing only those keys, and not the resourceVersion, avoids conflicts with the writers of other keys.
func (d *entriesDiff) addMapEntries(path document.FieldPath, entries []recordedEntry) {
	for _, entry := range entries {
		pointer := document.Pointer(append(slices.Clone(path), *entry.Key))
		keyIsAbsent := document.Test(pointer, json.RawMessage("null")) // a missing key compares equal to null
		d.operations = append(d.operations, keyIsAbsent, document.Add(pointer, entry.Value))
	}
}

// addListItems appends operations that insert the entries into the list at the path. Each entry goes to its recorded
// index, but never beyond the list's current length. The operations test the resourceVersion, because JSON Patch cannot
// test that an item is absent.
func (d *entriesDiff) addListItems(path document.FieldPath, entries []recordedEntry, length int) {
	// Reverse the removals: the newest first, and within one removal the lowest index first. That restores the original
	// order, unless the list has changed in other ways.
	slices.SortStableFunc(entries, func(a, b recordedEntry) int {
		return cmp.Or(b.removedAt.Compare(a.removedAt), cmp.Compare(*a.Index, *b.Index))
	})

	d.operations = append(d.operations, resourceVersionPrecondition(d.metadata.ResourceVersion))
	for _, entry := range entries {
		index := min(max(*entry.Index, 0), length) // the index is untrusted, and the list may have shrunk
		pointer := document.Pointer(path) + "/" + strconv.Itoa(index)
		d.operations = append(d.operations, document.Add(pointer, entry.Value))
		length++
	}
}

// resourceVersionPrecondition returns an operation that fails a patch unless the object still has this resourceVersion.
func resourceVersionPrecondition(resourceVersion string) document.Operation {
	return document.Test("/metadata/resourceVersion", document.Quote(resourceVersion))
}

// isMissingOrNull reports whether a result of document.Lookup has no content.
func isMissingOrNull(value json.RawMessage) bool { return value == nil || string(value) == "null" }

// container holds the current content of a map or list, and tracks the entries that changes are going to add to it.
type container struct {
	// If the field is missing, both are false until the first change determines its type.
	isMap, isList bool

	// For a map.
	keys      map[string]json.RawMessage
	addedKeys sets.Set[string]

	// For a list.
	items       []json.RawMessage
	addedItems  map[string]int                           // number of added copies, by canonical value
	itemsByNode map[*document.EntryPath]map[string][]int // cached results of indexItemsByNode
}

// parseContainer parses the map or list at path in a resource. A missing or null field yields an empty container. It
// fails if the field has any other type, or if one of its parents is not a map.
func parseContainer(raw []byte, path document.FieldPath) (*container, error) {
	value, err := document.Lookup(raw, path)
	if err != nil {
		return nil, err
	}
	c := &container{
		addedKeys:   sets.New[string](),
		addedItems:  map[string]int{},
		itemsByNode: map[*document.EntryPath]map[string][]int{},
	}
	if isMissingOrNull(value) {
		return c, nil
	}

	if err := json.Unmarshal(value, &c.keys); err == nil {
		c.isMap = true
		return c, nil
	}
	if err := json.Unmarshal(value, &c.items); err == nil {
		c.isList = true
		return c, nil
	}
	return nil, &document.LayoutError{Path: path, Text: "is neither a map nor a list"}
}

// findMissing returns the change's entries that the container lacks. It marks these entries as added, so that a later
// change does not add them again. It fails in these cases:
//   - The change has a map entry but the container is a list, or the reverse.
//   - The change mixes map entries and list items.
//   - The container has different entries for the same keys or for the same node.
func (c *container) findMissing(change *Change) ([]recordedEntry, error) {
	entries, _ := change.recordedEntries()
	wantMap := entries[0].isMapEntry()
	containerDiffers := (wantMap && c.isList) || (!wantMap && c.isMap)
	entriesAreMixed := slices.ContainsFunc(entries, func(e recordedEntry) bool { return e.isMapEntry() != wantMap })
	if containerDiffers || entriesAreMixed {
		return nil, errWrongLayout
	}

	// A missing or null field has no type yet, so the first change determines it.
	if wantMap {
		c.isMap = true
		return c.findMissingKeys(entries)
	}
	c.isList = true
	return c.findMissingItems(change, entries)
}

// findMissingKeys implements findMissing for a map. It fails if a key exists with another value, or if another change
// already adds the key.
func (c *container) findMissingKeys(entries []recordedEntry) ([]recordedEntry, error) {
	var missing []recordedEntry
	for _, entry := range entries {
		value, exists := c.keys[*entry.Key]
		switch {
		case c.addedKeys.Has(*entry.Key):
			return nil, errKeyReused
		case !exists:
			missing = append(missing, entry)
		case document.Canonical(value) != document.Canonical(entry.Value):
			return nil, errEntryConflict
		}
	}

	for _, entry := range missing {
		c.addedKeys.Insert(*entry.Key)
	}
	return missing, nil
}

// findMissingItems implements findMissing for a list. It compares items by value. An item that was recorded twice must
// be present twice. findMissingItems fails if the list has an unrecorded item for the node, because someone has then
// rewritten the node's items since the removal.
func (c *container) findMissingItems(change *Change, entries []recordedEntry) ([]recordedEntry, error) {
	presentCopies := map[string]int{}
	for _, index := range c.itemsOf(change) {
		presentCopies[document.Canonical(c.items[index])]++
	}

	var missing []recordedEntry
	wantedCopies := map[string]int{}
	for _, entry := range entries {
		value := document.Canonical(entry.Value)
		wantedCopies[value]++
		// Count the copies that other changes add too. Another target may attribute the same item to another node name.
		if wantedCopies[value] > presentCopies[value]+c.addedItems[value] {
			missing = append(missing, entry)
		}
	}
	for value, present := range presentCopies {
		if present > wantedCopies[value] {
			return nil, errEntryConflict
		}
	}

	for _, entry := range missing {
		c.addedItems[document.Canonical(entry.Value)]++
	}
	return missing, nil
}

// itemsOf returns the sorted indexes of the list items that belong to the change's node. The change's records can come
// from several targets, and each target extracts node names in its own way. An item counts if any of these targets
// attributes the item to the node.
func (c *container) itemsOf(change *Change) []int {
	indexes := sets.New[int]()
	for _, record := range change.sources {
		path := findPath(record.target, change.Path)
		indexes.Insert(c.indexItemsByNode(path)[change.Node]...)
	}
	return sets.List(indexes)
}

// indexItemsByNode returns the indexes of the list items, grouped by the node name that path extracts from each. The
// result is cached, because the changes of many nodes need it.
func (c *container) indexItemsByNode(path *document.EntryPath) map[string][]int {
	if cached, ok := c.itemsByNode[path]; ok {
		return cached
	}
	byNode := map[string][]int{}
	for i, item := range c.items {
		node := path.NodeName(nil, item)
		byNode[node] = append(byNode[node], i)
	}
	c.itemsByNode[path] = byNode
	return byNode
}

// updatePlan copies the result of the diff into a change, for the user to review. The change ends in one of three
// states:
//   - Failed, if the change cannot be restored.
//   - Unchanged, if the change needs no write.
//   - Pending otherwise. The change then lists the entries or field managers that Apply would restore.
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
	default:
		c.State = Unchanged
	}

	if _, superseded := c.recordedEntries(); superseded {
		c.addNote(noteSuperseded)
	}
}

// updateStates marks each finished change as Restored or Failed, and returns the changes that still need a write. A
// change fails if it would add an entry outside of c.planned, because the user has not reviewed that entry.
func (d *entriesDiff) updateStates(changes []*Change) (pending []*Change) {
	for _, c := range changes {
		unplanned := func(entry recordedEntry) bool { return !c.planned.Has(entry.RemovedEntry) }
		switch {
		case d.errs[c] != nil:
			c.fail(d.errs[c])
		case slices.ContainsFunc(d.missing[c], unplanned):
			c.fail(errPlanOutdated)
		case len(d.missing[c]) == 0:
			c.State = Restored
		default:
			pending = append(pending, c)
		}
	}
	return pending
}

// nextPatch returns a JSON Patch that adds a batch of the missing entries.
func (d *entriesDiff) nextPatch() []byte {
	sameUID := document.Test("/metadata/uid", document.Quote(string(d.metadata.UID)))
	return document.Encode(append([]document.Operation{sameUID}, d.operations[:min(len(d.operations), maxPatchOperations)]...))
}

func (d *entriesDiff) remainingWork(changes []*Change) int {
	steps := 0
	for _, c := range changes {
		steps += len(d.missing[c])
	}
	return steps
}

// isTestFailure reports whether a patch may have lost a race. The API server reports both a failed test operation and
// a result that violates the schema as Invalid.
func isTestFailure(err error) bool { return apierrors.IsInvalid(err) || apierrors.IsConflict(err) }

// restoreEntries restores the changes for one resource, and marks each change as Restored or Failed. It alternates
// between reading and patching the resource until a read shows that nothing is missing. After a conflict, it retries
// with backoff. If the API server rejects the content of a patch, restoreEntries bisects the changes, so that one
// invalid entry does not block the other changes.
func restoreEntries(ctx context.Context, client *kube.Client, changes []*Change) {
	ref := changes[0].Object.Ref()
	backoff := conflictBackoff
	var (
		lastPatch       []byte
		lastPatchErr    error
		workBeforeWrite int // remainingWork before the last successful write, or 0 if there was none
	)
	for {
		raw, err := client.GetRaw(ctx, ref)
		diff := diffEntries(raw, err, changes)
		pending := diff.updateStates(changes)
		if len(pending) == 0 {
			return
		}
		if len(pending) < len(changes) {
			// Compare again, because the patch must not include the operations of a change that has just failed.
			changes = pending
			diff = diffEntries(raw, nil, changes)
		}

		// The API server can accept a write but drop the written fields. Stop if the last successful write left the
		// same amount of work, because repeating the write would never end.
		work := diff.remainingWork(changes)
		if work == workBeforeWrite {
			failAll(changes, errNotStored)
			return
		}

		// Invalid has two causes: a test operation lost a race, or the API server rejected the content. If a new read
		// yields the same patch, the test operations still hold, so the content is the cause.
		patch := diff.nextPatch()
		if apierrors.IsInvalid(lastPatchErr) && bytes.Equal(patch, lastPatch) {
			bisectRejectedChanges(ctx, client, changes, lastPatchErr)
			return
		}

		lastPatch = patch
		lastPatchErr = client.Patch(ctx, ref, changes[0].subresource(), types.JSONPatchType, patch)
		if lastPatchErr == nil {
			workBeforeWrite = work
			continue
		}
		if !isTestFailure(lastPatchErr) || backoff.Steps == 0 {
			failAll(changes, lastPatchErr)
			return
		}
		if err := sleep.For(ctx, backoff.Step()); err != nil {
			failAll(changes, lastPatchErr)
			return
		}
	}
}

// bisectRejectedChanges isolates an invalid change after the API server has rejected the combined patch with err. It
// restores each half of the changes separately. If only one change is left, that change is invalid and fails with err.
func bisectRejectedChanges(ctx context.Context, client *kube.Client, changes []*Change, err error) {
	if len(changes) == 1 {
		changes[0].fail(err)
		return
	}
	middle := len(changes) / 2
	restoreEntries(ctx, client, changes[:middle])
	restoreEntries(ctx, client, changes[middle:])
}

func failAll(changes []*Change, err error) {
	for _, c := range changes {
		c.fail(err)
	}
}
