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
	path    document.FieldPath // of the entry's map or list
	element string             // the entry's key in the FieldSet at path
	manager string             // name of the original manager
}

// findTransfers returns the ownership transfers that each change needs. A transfer returns an entry at the path to its
// original field manager. An entry needs a transfer if both of the following hold:
//   - Undo's field manager owns the entry now.
//   - The original manager wrote the entry with server-side apply.
//
// All changes must be for the same object, subresource and path.
func findTransfers(managedFields []metav1.ManagedFieldsEntry, path document.FieldPath, changes []*Change) map[*Change][]ownershipTransfer {
	if len(changes) == 0 {
		return nil
	}
	undoIndex := indexOfManager(managedFields, fieldManager, metav1.ManagedFieldsOperationUpdate, changes[0].subresource())
	if undoIndex < 0 {
		return nil
	}
	ownedByUndo := document.ParseFieldSet(&managedFields[undoIndex]).At(path)
	if ownedByUndo == nil {
		return nil
	}

	// Collect the entries of all changes, so that one call to Elements can look them up. origins[i] describes entries[i].
	type origin struct {
		change  *Change
		manager string
	}
	var entries []document.Entry
	var origins []origin
	for _, c := range changes {
		recorded, _ := c.recordedEntries()
		for _, entry := range recorded {
			if entry.FieldManager != nil && entry.FieldManager.Operation == metav1.ManagedFieldsOperationApply {
				entries = append(entries, entry.documentEntry())
				origins = append(origins, origin{change: c, manager: entry.FieldManager.Name})
			}
		}
	}

	transfers := map[*Change][]ownershipTransfer{}
	for i, element := range ownedByUndo.Elements(entries) {
		if element == "" {
			continue // undo does not own this entry
		}
		c := origins[i].change
		transfers[c] = append(transfers[c], ownershipTransfer{path: path, element: element, manager: origins[i].manager})
	}
	return transfers
}

// documentEntry converts the entry to the form that document.FieldSet.Elements looks up.
func (e recordedEntry) documentEntry() document.Entry {
	if e.isMapEntry() {
		return document.Entry{Key: *e.Key, Index: -1, Raw: e.Value} // -1 marks an entry of a map
	}
	return document.Entry{Raw: e.Value}
}

// indexOfManager returns the index of the entry in managedFields that has this manager name, operation and subresource,
// or -1 if there is none.
func indexOfManager(
	managedFields []metav1.ManagedFieldsEntry, name string, operation metav1.ManagedFieldsOperationType, subresource string,
) int {
	return slices.IndexFunc(managedFields, func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == name && e.Operation == operation && e.Subresource == subresource
	})
}

// transferOperations returns the JSON Patch operations that make the changes' ownership transfers. The operations test
// the object's resourceVersion, and then replace all of managedFields. There must be at least one transfer.
func transferOperations(metadata *metav1.ObjectMeta, changes []*Change, transfers map[*Change][]ownershipTransfer) []document.Operation {
	editor := newManagedFieldsEditor(metadata.ManagedFields, changes[0].subresource())
	for _, c := range changes {
		for _, transfer := range transfers[c] {
			editor.transfer(transfer)
		}
	}
	return []document.Operation{
		resourceVersionPrecondition(metadata.ResourceVersion),
		document.Add("/metadata/managedFields", mustMarshal(editor.finish())),
	}
}

// managedFieldsEditor moves fields from undo's field manager to other managers of the same subresource.
type managedFieldsEditor struct {
	managers  []metav1.ManagedFieldsEntry
	undoIndex int                       // index of undo's entry in managers
	fieldSets map[int]document.FieldSet // the parsed fields of the managers that are being edited, by index
}

// newManagedFieldsEditor returns an editor for a copy of managedFields, which must have an entry for undo's field manager
// and the subresource.
func newManagedFieldsEditor(managedFields []metav1.ManagedFieldsEntry, subresource string) *managedFieldsEditor {
	undoIndex := indexOfManager(managedFields, fieldManager, metav1.ManagedFieldsOperationUpdate, subresource)
	return &managedFieldsEditor{
		managers:  slices.Clone(managedFields),
		undoIndex: undoIndex,
		fieldSets: map[int]document.FieldSet{undoIndex: document.ParseFieldSet(&managedFields[undoIndex])},
	}
}

// transfer moves the fields of one entry from undo's field manager to the original one.
func (e *managedFieldsEditor) transfer(t ownershipTransfer) {
	undoFields := e.fieldSets[e.undoIndex]
	from := undoFields.At(t.path)
	if from[t.element] == nil {
		return // already moved, because two targets recorded the same entry
	}

	to := e.appliedFields(t.manager).Insert(t.path)
	to[t.element] = from[t.element]
	delete(from, t.element)
	pruneEmpty(undoFields, t.path)
}

// appliedFields returns the fields that a manager owns through server-side apply. The caller may edit the set. If the
// manager has no entry in managedFields, appliedFields adds an entry. A manager loses its entry when its last field is
// removed.
func (e *managedFieldsEditor) appliedFields(manager string) document.FieldSet {
	undoEntry := e.managers[e.undoIndex]
	index := indexOfManager(e.managers, manager, metav1.ManagedFieldsOperationApply, undoEntry.Subresource)
	if index < 0 {
		entry := undoEntry // keeps the API version, the time and the subresource
		entry.Manager = manager
		entry.Operation = metav1.ManagedFieldsOperationApply
		entry.FieldsV1 = nil
		index = len(e.managers)
		e.managers = append(e.managers, entry)
	}

	if e.fieldSets[index] == nil {
		e.fieldSets[index] = document.ParseFieldSet(&e.managers[index])
	}
	return e.fieldSets[index]
}

// finish returns the edited managedFields. It drops the entry of undo's field manager if that manager no longer owns
// any field. The editor must not be used afterward.
func (e *managedFieldsEditor) finish() []metav1.ManagedFieldsEntry {
	for index, fields := range e.fieldSets {
		e.managers[index].FieldsV1 = &metav1.FieldsV1{}
		e.managers[index].FieldsV1.SetRawBytes(mustMarshal(fields))
	}
	if len(e.fieldSets[e.undoIndex]) == 0 {
		return slices.Delete(e.managers, e.undoIndex, e.undoIndex+1)
	}
	return e.managers
}

// pruneEmpty removes the field at the path from the set if the field has no children. It repeats this for each parent
// of the field. An empty field must not remain, because a FieldSet would treat it as ownership of the field itself.
func pruneEmpty(set document.FieldSet, path document.FieldPath) {
	for i := len(path); i > 0; i-- {
		subtree := set.At(path[:i])
		// The key "." stands for the field itself, so it is not a child.
		hasChildren := len(subtree) > 1 || (len(subtree) == 1 && subtree["."] == nil)
		if hasChildren {
			return
		}
		parent := set.At(path[:i-1])
		delete(parent, "f:"+path[i-1]) // the key of a field in managedFields is its name with this prefix
	}
}

// mustMarshal encodes a value that was decoded from JSON, and that therefore cannot fail to encode.
func mustMarshal(value any) json.RawMessage {
	text, err := json.Marshal(value)
	if err != nil {
		panic("marshal decoded value: " + err.Error())
	}
	return text
}
