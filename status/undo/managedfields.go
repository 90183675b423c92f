package undo

import (
	"encoding/json"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/document"
)

// When undo adds an entry, the API server makes undo its field manager. A writer that uses server-side apply could then
// no longer change the entry without a conflict, or remove it. Undo therefore edits managedFields to return the entry
// to its original manager. Applying under the writer's name instead would delete all other fields that the writer owns.
//
// An atomic map or list is never transferred, because that would hand over the entries of other nodes too.

// ownershipTransfer moves the ownership of an entry from fieldManager to its original manager.
type ownershipTransfer struct {
	path    document.FieldPath
	element string // key in the FieldSet at path
	manager string
}

// findTransfers returns the transfers for the recorded entries at path that fieldManager currently owns.
func findTransfers(managedFields []metav1.ManagedFieldsEntry, path document.FieldPath, changes []*Change) map[*Change][]ownershipTransfer {
	if len(changes) == 0 {
		return nil
	}
	i := indexOfManager(managedFields, fieldManager, metav1.ManagedFieldsOperationUpdate, changes[0].sources[0].target.Subresource())
	if i < 0 {
		return nil
	}
	owned := document.ParseFieldSet(&managedFields[i]).At(path)
	if owned == nil {
		return nil
	}

	var entries []document.Entry
	var owners []*Change
	var managers []string
	for _, c := range changes {
		recorded, _ := c.recordedEntries()
		for _, e := range recorded {
			if e.FieldManager == nil || e.FieldManager.Operation != metav1.ManagedFieldsOperationApply {
				continue
			}
			entry := document.Entry{Raw: e.Value}
			if e.Key != nil {
				entry.Key = *e.Key
				entry.Index = -1 // a map entry has no index
			}
			entries = append(entries, entry)
			owners = append(owners, c)
			managers = append(managers, e.FieldManager.Name)
		}
	}
	transfers := map[*Change][]ownershipTransfer{}
	for i, element := range owned.Elements(entries) {
		if element != "" {
			transfers[owners[i]] = append(transfers[owners[i]], ownershipTransfer{path, element, managers[i]})
		}
	}
	return transfers
}

// indexOfManager returns the index of the matching entry in managedFields, or -1.
func indexOfManager(managedFields []metav1.ManagedFieldsEntry, name string, operation metav1.ManagedFieldsOperationType, subresource string) int {
	return slices.IndexFunc(managedFields, func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == name && e.Operation == operation && e.Subresource == subresource
	})
}

// transferOperations returns the operations that perform the transfers. There must be at least one.
func transferOperations(metadata *metav1.ObjectMeta, changes []*Change, transfers map[*Change][]ownershipTransfer) []document.Operation {
	managedFields := slices.Clone(metadata.ManagedFields)
	subresource := changes[0].sources[0].target.Subresource()
	own := indexOfManager(managedFields, fieldManager, metav1.ManagedFieldsOperationUpdate, subresource)
	sets := map[int]document.FieldSet{own: document.ParseFieldSet(&managedFields[own])}
	for _, c := range changes {
		for _, t := range transfers[c] {
			from := sets[own].At(t.path)
			if from[t.element] == nil {
				continue // two targets recorded the same entry
			}
			i := indexOfManager(managedFields, t.manager, metav1.ManagedFieldsOperationApply, subresource)
			if i < 0 {
				entry := managedFields[own]
				entry.Manager = t.manager
				entry.Operation = metav1.ManagedFieldsOperationApply
				entry.FieldsV1 = nil
				i = len(managedFields)
				managedFields = append(managedFields, entry)
			}
			if sets[i] == nil {
				sets[i] = document.ParseFieldSet(&managedFields[i])
			}
			sets[i].Insert(t.path)[t.element] = from[t.element]
			delete(from, t.element)
			pruneEmpty(sets[own], t.path)
		}
	}
	for i, set := range sets {
		managedFields[i].FieldsV1 = &metav1.FieldsV1{}
		managedFields[i].FieldsV1.SetRawBytes(mustMarshal(set))
	}
	if len(sets[own]) == 0 {
		managedFields = slices.Delete(managedFields, own, own+1)
	}
	return []document.Operation{
		document.Test("/metadata/resourceVersion", document.Quote(metadata.ResourceVersion)),
		document.Add("/metadata/managedFields", mustMarshal(managedFields)),
	}
}

// pruneEmpty removes the fields along path that have no children left. In a FieldSet, a field without children would
// claim ownership of the field itself.
func pruneEmpty(set document.FieldSet, path document.FieldPath) {
	for i := len(path); i > 0; i-- {
		subtree := set.At(path[:i])
		// The key "." stands for the field itself, so it is not a child.
		hasChildren := len(subtree) > 1 || (len(subtree) == 1 && subtree["."] == nil)
		if hasChildren {
			return
		}
		delete(set.At(path[:i-1]), "f:"+path[i-1])
	}
}

// mustMarshal encodes a value that was decoded from JSON.
func mustMarshal(value any) json.RawMessage {
	text, err := json.Marshal(value)
	if err != nil {
		panic("marshal decoded value: " + err.Error())
	}
	return text
}
