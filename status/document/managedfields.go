package document

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// FieldManager identifies an entry of metadata.managedFields within one subresource.
type FieldManager struct {
	Name      string                            `json:"name"`
	Operation metav1.ManagedFieldsOperationType `json:"operation"`
}

// FieldSet is a decoded metav1.FieldsV1: a tree whose keys are "f:NAME" for a field, "v:JSON" for an item of a set,
// "k:JSON" for the key fields of a list item, and "." for the parent itself.
type FieldSet map[string]FieldSet

// ParseFieldSet decodes the fields of a manager. It returns an empty, non-nil set if they are missing or malformed.
func ParseFieldSet(entry *metav1.ManagedFieldsEntry) FieldSet {
	if entry.FieldsV1 == nil {
		return FieldSet{}
	}
	var set FieldSet
	err := json.Unmarshal(entry.FieldsV1.GetRawBytes(), &set)
	if err != nil || set == nil {
		return FieldSet{}
	}
	return set
}

// At returns the subtree at path, or nil if there is none. In managedFields, the key of a field is "f:" and its name.
func (s FieldSet) At(path FieldPath) FieldSet {
	for _, segment := range path {
		s = s["f:"+segment]
	}
	return s
}

// Insert adds path to the set, as nested "f:NAME" keys, and returns its subtree.
func (s FieldSet) Insert(path FieldPath) FieldSet {
	for _, segment := range path {
		if s["f:"+segment] == nil {
			s["f:"+segment] = FieldSet{}
		}
		s = s["f:"+segment]
	}
	return s
}

// Elements returns, for each entry, the key of s that refers to it, or "" if there is none. s must be the subtree of
// the entries' map or list. The keys have one of the forms that managedFields uses:
//   - "f:KEY" for a map entry;
//   - "k:JSON", with the item's key fields, for an item of a list that has key fields (listType=map);
//   - "v:JSON", with the whole item, for an item of any other list (listType=set).
func (s FieldSet) Elements(entries []Entry) []string {
	byCanonicalForm := s.listElementsByCanonicalForm()
	keyFieldSets := s.listKeyFields()

	elements := make([]string, len(entries))
	for i, entry := range entries {
		switch {
		case entry.InMap():
			if s["f:"+entry.Key] != nil {
				elements[i] = "f:" + entry.Key
			}
		case len(keyFieldSets) == 0:
			elements[i] = byCanonicalForm["v:"+Canonical(entry.Raw)]
		default:
			for _, fields := range keyFieldSets {
				if element := byCanonicalForm["k:"+selectFields(entry.Raw, fields)]; element != "" {
					elements[i] = element
				}
			}
		}
	}
	return elements
}

// listElementsByCanonicalForm returns a map from the canonical form of each "k:JSON" and "v:JSON" key of s to the
// original key. The map finds a list item regardless of how the item's JSON is formatted.
func (s FieldSet) listElementsByCanonicalForm() map[string]string {
	elements := map[string]string{}
	for element := range s {
		prefix, value, _ := strings.Cut(element, ":")
		if prefix == "k" || prefix == "v" {
			elements[prefix+":"+Canonical(json.RawMessage(value))] = element
		}
	}
	return elements
}

// listKeyFields returns the distinct combinations of field names in the "k:JSON" keys of s. A list with key fields
// usually has one combination, such as {"port", "protocol"}.
func (s FieldSet) listKeyFields() [][]string {
	var combinations [][]string
	for element := range s {
		keyJSON, ok := strings.CutPrefix(element, "k:")
		if !ok {
			continue
		}
		var key map[string]json.RawMessage
		if err := json.Unmarshal([]byte(keyJSON), &key); err != nil {
			continue
		}
		fields := slices.Sorted(maps.Keys(key))
		seen := slices.ContainsFunc(combinations, func(other []string) bool { return slices.Equal(other, fields) })
		if !seen {
			combinations = append(combinations, fields)
		}
	}
	return combinations
}

// selectFields returns the canonical JSON of an object that is reduced to the given fields, or "" if the input cannot
// be decoded as an object.
func selectFields(object json.RawMessage, fields []string) string {
	var values map[string]json.RawMessage
	if json.Unmarshal(object, &values) != nil {
		return ""
	}
	maps.DeleteFunc(values, func(field string, _ json.RawMessage) bool { return !slices.Contains(fields, field) })
	selected, _ := json.Marshal(values) // the values were just decoded
	return Canonical(selected)
}

// FieldManagers returns the manager of each entry, or nil if it has none. If an entry has several, server-side apply
// takes precedence. The entries of an atomic map or list have no manager of their own.
func (r *Resource) FieldManagers(paths []EntryPath, entries []Entry) []*FieldManager {
	managers := make([]*FieldManager, len(entries))
	var obj metav1.PartialObjectMetadata
	if json.Unmarshal(r.raw, &obj) != nil {
		return managers
	}
	for _, managed := range obj.ManagedFields {
		set := ParseFieldSet(&managed)
		manager := &FieldManager{Name: managed.Manager, Operation: managed.Operation}
		isApply := managed.Operation == metav1.ManagedFieldsOperationApply
		for pathIndex, path := range paths {
			subtree := set.At(path.Path)
			if len(subtree) == 0 {
				continue
			}
			for i, element := range subtree.Elements(entries) {
				managesEntry := element != "" && entries[i].PathIndex == pathIndex
				if managesEntry && (managers[i] == nil || isApply) {
					managers[i] = manager
				}
			}
		}
	}
	return managers
}
