package undo

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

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
)

// maxPatchOperations limits the operations in one patch to those of the largest removal patch, which has two per entry.
const maxPatchOperations = 2 * status.MaxRemovalsLimit

type recordedEntry struct {
	status.RemovedEntry
	canonical string // of the value
	removedAt time.Time
	planned   bool // the user has reviewed the entry; Apply adds no others
	rewritten bool // at the last read, the list had a different item with the same key
}

// mergeRecords sets c.recorded to the entries of all of the change's records. Records overlap if a node's entries were
// removed more than once, or by more than one target:
//
//   - For a map, the newest record of each key wins.
//   - List items have no identity, so the newest record of each target wins as a whole. An item that two targets
//     recorded is included only once.
func (c *restoration) mergeRecords() {
	includedValues := map[string]string{} // by map key
	includedCopies := map[string]int{}    // by value of a list item
	newerTargets := sets.New[string]()

	for _, record := range c.sources {
		recordedCopies := map[string]int{} // a list, and so a record, can hold equal items
		for _, removed := range record.Entries {
			if removed.Path != c.Path {
				continue
			}
			removed.Managers = validManagers(removed.Managers)
			value := document.Canonical(removed.Value)
			entry := &recordedEntry{RemovedEntry: removed, canonical: value, removedAt: record.Time}
			recordedCopies[value]++

			switch {
			case entry.Key != nil:
				newerValue, included := includedValues[*entry.Key]
				if !included {
					includedValues[*entry.Key] = value
					c.recorded = append(c.recorded, entry)
				} else if newerValue != value {
					c.Message = noteSuperseded
				}
			case recordedCopies[value] <= includedCopies[value]:
				// A newer record has the same item.
			case newerTargets.Has(record.Target):
				c.Message = noteSuperseded
			default:
				includedCopies[value] = recordedCopies[value]
				c.recorded = append(c.recorded, entry)
			}
		}
		newerTargets.Insert(record.Target)
	}
}

// entriesDiff is the difference between a resource and the changes for it.
type entriesDiff struct {
	metadata metav1.ObjectMeta
	errs     map[*restoration]error
	missing  map[*restoration][]*recordedEntry // only for changes without an error

	operations     []document.Operation // add the missing entries
	createdParents sets.Set[string]     // JSON pointers of the empty maps and lists that the operations add
}

// diffEntries compares changes for one object and subresource with the result of reading that object. It performs no I/O.
func diffEntries(raw []byte, err error, changes []*restoration) *entriesDiff {
	d := &entriesDiff{errs: map[*restoration]error{}, missing: map[*restoration][]*recordedEntry{}, createdParents: sets.New[string]()}
	var obj *metav1.PartialObjectMetadata
	if err == nil {
		obj, err = kube.DecodeMetadata(raw)
	}
	switch {
	case kube.IsNotFound(err):
		err = errResourceDeleted
	case err == nil && obj.UID != changes[0].Object.UID:
		err = errResourceRecreated
	}
	if err != nil {
		d.setError(changes, err)
		return d
	}
	d.metadata = obj.ObjectMeta

	for _, group := range groupByPath(changes) {
		d.diffPath(raw, group)
	}
	return d
}

func (d *entriesDiff) setError(changes []*restoration, err error) {
	for _, c := range changes {
		d.errs[c] = err
	}
}

// diffPath compares one map or list with the changes for it.
func (d *entriesDiff) diffPath(raw []byte, changes []*restoration) {
	path := changes[0].fieldPath()
	current, err := parseContainer(raw, path)
	if err != nil {
		d.setError(changes, err)
		return
	}

	// If two nodes had the same key at different times, the later node comes first and gets the key.
	var allMissing []*recordedEntry
	for _, c := range changes {
		missing, err := current.claimMissing(c)
		switch {
		case err != nil:
			d.errs[c] = err
		case len(missing) > 0 && c.Path == document.FinalizersPath && d.metadata.DeletionTimestamp != nil:
			d.errs[c] = errTerminating
		default:
			d.missing[c] = missing
			allMissing = append(allMissing, missing...)
		}
	}
	if len(allMissing) == 0 {
		return
	}

	d.createParents(raw, path, current.isList)
	if current.isMap {
		// Testing only the added keys, and not the resourceVersion, avoids conflicts with the writers of other keys.
		for _, entry := range allMissing {
			pointer := document.Pointer(path, *entry.Key)
			keyIsAbsent := document.Test(pointer, json.RawMessage("null")) // a missing key compares equal to null
			d.operations = append(d.operations, keyIsAbsent, document.Add(pointer, entry.Value))
		}
		return
	}

	// Reverse the removals: the newest first, and within one removal the lowest index first. That restores the original
	// order, unless the list has changed in other ways.
	slices.SortStableFunc(allMissing, func(a, b *recordedEntry) int {
		return cmp.Or(b.removedAt.Compare(a.removedAt), cmp.Compare(*a.Index, *b.Index))
	})
	d.operations = append(d.operations, document.TestResourceVersion(d.metadata.ResourceVersion)) // no test shows that an item is absent
	for i, entry := range allMissing {
		index := min(max(*entry.Index, 0), len(current.items)+i) // the index is untrusted, and the list may have shrunk
		d.operations = append(d.operations, document.Add(document.Pointer(path, strconv.Itoa(index)), entry.Value))
	}
}

// createParents adds operations that create the map or list at the path and its parents, which a writer may have dropped
// when they became empty. The operations test the resourceVersion, so that they cannot overwrite a new field.
func (d *entriesDiff) createParents(raw []byte, path document.FieldPath, isList bool) {
	for length := 1; length <= len(path); length++ {
		pointer := document.Pointer(path[:length])
		value, _ := document.Lookup(raw, path[:length]) // parseContainer has already looked up the whole path
		if !isMissingOrNull(value) || d.createdParents.Has(pointer) {
			continue
		}

		empty := json.RawMessage("{}")
		if length == len(path) && isList {
			empty = json.RawMessage("[]")
		}
		d.operations = append(d.operations, document.TestResourceVersion(d.metadata.ResourceVersion), document.Add(pointer, empty))
		d.createdParents.Insert(pointer)
	}
}

// nextPatch returns a JSON Patch that adds a batch of the missing entries, unless the object was recreated.
func (d *entriesDiff) nextPatch() []byte {
	sameUID := document.Test("/metadata/uid", document.Quote(string(d.metadata.UID)))
	batch := d.operations[:min(len(d.operations), maxPatchOperations)]
	return document.Encode(append([]document.Operation{sameUID}, batch...))
}

func isMissingOrNull(value json.RawMessage) bool { return value == nil || string(value) == "null" }

// container holds the current content of a map or list, and tracks the entries that changes are going to add to it.
type container struct {
	isMap, isList bool // if the field is missing, both are false until the first change determines its type

	keys      map[string]json.RawMessage
	addedKeys sets.Set[string]

	items       []json.RawMessage
	addedItems  map[string]int                           // number of added copies, by canonical value
	itemsByNode map[*document.EntryPath]map[string][]int // indexes in items, by the node name that a path extracts

	keyFields  []string          // identify an item, if the list has the listType map
	itemsByKey map[string]string // the canonical value of each item, if there are keyFields
}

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
	switch {
	case isMissingOrNull(value):
	case json.Unmarshal(value, &c.keys) == nil:
		c.isMap = true
	case json.Unmarshal(value, &c.items) == nil:
		c.isList = true
		if c.keyFields = document.ListKeys(document.ParseManagers(raw), path); c.keyFields != nil {
			c.itemsByKey = map[string]string{}
			for _, item := range c.items {
				c.itemsByKey[document.ItemKey(item, c.keyFields)] = document.Canonical(item)
			}
		}
	default:
		return nil, &document.LayoutError{Path: path, Text: "is neither a map nor a list"}
	}
	return c, nil
}

// claimMissing returns the change's entries that the container lacks, and keeps later changes from adding them again.
func (c *container) claimMissing(change *restoration) ([]*recordedEntry, error) {
	hasKeys := slices.ContainsFunc(change.recorded, func(e *recordedEntry) bool { return e.Key != nil })
	hasItems := slices.ContainsFunc(change.recorded, func(e *recordedEntry) bool { return e.Key == nil })
	mustBeMap, mustBeList := hasKeys || c.isMap, hasItems || c.isList
	if mustBeMap && mustBeList {
		return nil, errWrongLayout
	}
	c.isMap, c.isList = hasKeys, hasItems
	if c.keyFields != nil {
		return c.claimMissingKeyedItems(change)
	}
	if c.isList {
		return c.claimMissingItems(change)
	}

	var missing []*recordedEntry
	for _, entry := range change.recorded {
		value, exists := c.keys[*entry.Key]
		switch {
		case c.addedKeys.Has(*entry.Key):
			return nil, errKeyReused
		case !exists:
			missing = append(missing, entry)
		case document.Canonical(value) != entry.canonical:
			return nil, errEntryConflict
		}
	}
	for _, entry := range missing {
		c.addedKeys.Insert(*entry.Key)
	}
	return missing, nil
}

// claimMissingKeyedItems compares list items by their keys, so that a rewritten item does not keep the node's other items from
// being restored. It is a conflict only if there are no others.
func (c *container) claimMissingKeyedItems(change *restoration) ([]*recordedEntry, error) {
	var missing []*recordedEntry
	for _, entry := range change.recorded {
		key := document.ItemKey(entry.Value, c.keyFields)
		value, exists := c.itemsByKey[key]
		entry.rewritten = exists && value != entry.canonical
		if !exists {
			missing = append(missing, entry)
			c.itemsByKey[key] = entry.canonical
		}
	}
	if !slices.ContainsFunc(change.recorded, func(e *recordedEntry) bool { return !e.rewritten }) {
		return nil, errEntryConflict
	}
	return missing, nil
}

// claimMissingItems compares list items by value. An item that was recorded twice must be present twice. An unrecorded
// item of the node is a conflict, because without keys, it can be the new form of any recorded item.
func (c *container) claimMissingItems(change *restoration) ([]*recordedEntry, error) {
	presentCopies := map[string]int{}
	for index := range c.itemsOf(change) {
		presentCopies[document.Canonical(c.items[index])]++
	}

	var missing []*recordedEntry
	wantedCopies := map[string]int{}
	for _, entry := range change.recorded {
		wantedCopies[entry.canonical]++
		// Count the copies that other changes add too. Another target may attribute the same item to another node name.
		if wantedCopies[entry.canonical] > presentCopies[entry.canonical]+c.addedItems[entry.canonical] {
			missing = append(missing, entry)
		}
	}
	for value, present := range presentCopies {
		if present > wantedCopies[value] {
			return nil, errEntryConflict
		}
	}

	for _, entry := range missing {
		c.addedItems[entry.canonical]++
	}
	return missing, nil
}

// itemsOf returns the indexes of the list items that any of the change's targets attributes to the change's node.
func (c *container) itemsOf(change *restoration) sets.Set[int] {
	paths := sets.New[*document.EntryPath]()
	for _, record := range change.sources {
		paths.Insert(findPath(record.target, change.Path))
	}

	indexes := sets.New[int]()
	for path := range paths {
		if c.itemsByNode[path] == nil {
			byNode := map[string][]int{}
			for i, item := range c.items {
				node := path.NodeName(nil, item)
				byNode[node] = append(byNode[node], i)
			}
			c.itemsByNode[path] = byNode
		}
		indexes.Insert(c.itemsByNode[path][change.Node]...)
	}
	return indexes
}
