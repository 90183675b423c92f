package document

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metav1validation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"sigs.k8s.io/structured-merge-diff/v7/fieldpath"
	"sigs.k8s.io/structured-merge-diff/v7/value"
)

// FieldManager is an element of metadata.managedFields, or the part of one that covers an entry.
type FieldManager struct {
	ManagerID
	// Fields is the set of fields that the manager owns, in the format FieldsV1.
	Fields json.RawMessage `json:"fieldsV1"`
}

// ManagerID identifies a field manager. The API server treats the applies and the updates of one name as two managers.
type ManagerID struct {
	Manager     string                            `json:"manager"`
	Operation   metav1.ManagedFieldsOperationType `json:"operation"`
	Subresource string                            `json:"subresource,omitempty"`
}

// IsValid reports whether the API server would accept the ID, and whether it is for the main resource or its status.
func (id ManagerID) IsValid() bool {
	isOperation := id.Operation == metav1.ManagedFieldsOperationApply || id.Operation == metav1.ManagedFieldsOperationUpdate
	isSubresource := id.Subresource == "" || id.Subresource == "status"
	return isOperation && isSubresource && len(metav1validation.ValidateFieldManager(id.Manager, nil)) == 0
}

// FieldSet returns m.Fields as a set, which is empty if they are malformed.
func (m *FieldManager) FieldSet() *fieldpath.Set {
	set := fieldpath.NewSet()
	if set.FromJSON(bytes.NewReader(m.Fields)) != nil {
		return fieldpath.NewSet()
	}
	return set
}

// NewFieldManager returns a manager that owns the given fields.
func NewFieldManager(id ManagerID, fields *fieldpath.Set) FieldManager {
	encoded, _ := fields.ToJSON() // cannot fail for fields that were decoded from JSON
	return FieldManager{ManagerID: id, Fields: bytes.Clone(encoded)}
}

// ParseManagers returns the managedFields in the JSON of an object, in their order, or nil if they are malformed.
func ParseManagers(data []byte) []FieldManager {
	var object struct {
		Metadata struct {
			ManagedFields []FieldManager `json:"managedFields"`
		} `json:"metadata"`
	}
	if utiljson.Unmarshal(data, &object) != nil {
		return nil
	}
	return object.Metadata.ManagedFields
}

// Claim is what one field manager owns of an entry.
type Claim struct {
	ManagerID
	// Fields holds paths from the root of the object.
	Fields *fieldpath.Set
}

// MaxClaims limits the managers of one entry. Any writer of a resource can add thousands.
const MaxClaims = 16

// Claims returns the first MaxClaims claims to each of the entries, which are in the map or list at path. Of an entry, it
// needs only Key, Index and Raw. Its cost is linear in the size of the managers and of the entries.
//
// If the map or list is atomic, or is part of an atomic field, nobody owns a single entry. Each entry then has the claims to
// that whole field, and atomic is true.
func Claims(managers []FieldManager, path FieldPath, entries []Entry) (claims [][]Claim, atomic bool) {
	claims = make([][]Claim, len(entries))
	index := entryIndex{entries: entries, byIdentity: map[string]map[string]int{}}
	prefix := path.Managed()
	mayOwnEntry := newNameFilter(entries)

	// managedFields do not say what is atomic. A field can only be so if no manager owns anything inside it.
	var wholeClaims []Claim
	deepest := 0
	for i := range managers {
		if deepest == len(prefix) && !mayOwnEntry(managers[i].Fields) {
			continue
		}
		id := managers[i].ManagerID
		parent, depth := descend(managers[i].FieldSet(), prefix)
		if depth > deepest {
			deepest, wholeClaims = depth, nil
		}
		if depth < len(prefix) {
			if depth == deepest && parent.Members.Has(prefix[depth]) && len(wholeClaims) < MaxClaims {
				wholeClaims = append(wholeClaims, Claim{ManagerID: id, Fields: fieldpath.NewSet(prefix[:depth+1])})
			}
			continue
		}

		for _, element := range elementsOf(parent) {
			n, found := index.find(element)
			if !found || len(claims[n]) == MaxClaims {
				continue
			}
			fields := fieldpath.NewSet()
			container := fields
			for _, segment := range prefix {
				container = container.Children.Descend(segment)
			}
			if parent.Members.Has(element) {
				container.Members.Insert(element)
			}
			if inside, found := parent.Children.Get(element); found {
				*container.Children.Descend(element) = *inside
			}
			claims[n] = append(claims[n], Claim{ManagerID: id, Fields: fields})
		}
	}
	if len(wholeClaims) > 0 {
		return slices.Repeat([][]Claim{wholeClaims}, len(entries)), true
	}
	return claims, false
}

// plainName matches the keys and strings that FieldsV1 holds without escaping them.
var plainName = regexp.MustCompile(`^[\w./-]+$`)

// newNameFilter returns a test that is false only for fields that include none of the entries. It saves decoding them, which
// allocates 4 KiB for each of thousands of managers.
func newNameFilter(entries []Entry) func(fields []byte) bool {
	names := map[string]bool{}
	for _, entry := range entries {
		name := entry.Key
		if !entry.InMap() {
			name = LookupString(entry.Raw, nil)
		}
		if !plainName.MatchString(name) {
			return func([]byte) bool { return true }
		}
		names[name] = true
	}
	return func(fields []byte) bool {
		for text := range bytes.SplitSeq(fields, []byte(`"`)) { // a key is "f:name", and an item of a set is "v:\"name\""
			if names[string(bytes.TrimSuffix(bytes.TrimPrefix(text, []byte("f:")), []byte(`\`)))] {
				return true
			}
		}
		return false
	}
}

// ListKeys returns the names of the fields that identify an item of the list at path. It returns nil unless the list has
// the listType map, and one of the managers owns an item.
func ListKeys(managers []FieldManager, path FieldPath) []string {
	for i := range managers {
		if list, depth := descend(managers[i].FieldSet(), path.Managed()); depth == len(path) {
			for _, element := range elementsOf(list) {
				if element.Key != nil {
					return keyNames(*element.Key)
				}
			}
		}
	}
	return nil
}

// ItemKey returns a text that is equal for the list items that agree in the named fields.
func ItemKey(item json.RawMessage, names []string) string {
	var fields map[string]json.RawMessage
	_ = json.Unmarshal(item, &fields) // an item that is no object has none of the fields
	var key strings.Builder
	for _, name := range names {
		key.WriteString(Canonical(fields[name]) + ",")
	}
	return key.String()
}

// Managed returns the path in the form that a set of managed fields uses.
func (p FieldPath) Managed() fieldpath.Path {
	path := make(fieldpath.Path, len(p))
	for i := range p {
		path[i].FieldName = &p[i]
	}
	return path
}

// descend follows the path for as long as the set has fields inside, and returns those fields and the number of steps.
func descend(set *fieldpath.Set, path fieldpath.Path) (inside *fieldpath.Set, depth int) {
	for ; depth < len(path); depth++ {
		child, found := set.Children.Get(path[depth])
		if !found {
			break
		}
		set = child
	}
	return set, depth
}

// elementsOf returns the keys or items of which the set has all or a part.
func elementsOf(set *fieldpath.Set) []fieldpath.PathElement {
	elements := slices.Collect(set.Members.All())
	for element := range set.Children.All() {
		if !set.Members.Has(element) {
			elements = append(elements, element)
		}
	}
	return elements
}

func keyNames(key value.FieldList) []string {
	names := make([]string, len(key))
	for i, field := range key {
		names[i] = field.Name
	}
	return names
}

// maxIdentities limits the ways in which the managers of one map or list can identify an entry, because each costs a pass
// over the entries. A schema has only one.
const maxIdentities = 4

// entryIndex finds the entry that an element of managedFields refers to, without knowing the schema.
type entryIndex struct {
	entries    []Entry
	byIdentity map[string]map[string]int
}

func (x *entryIndex) find(element fieldpath.PathElement) (index int, found bool) {
	var identity, wanted string
	var identify func(Entry) string
	switch {
	case element.FieldName != nil:
		identity, wanted = "key", *element.FieldName
		identify = func(e Entry) string { return e.Key }
	case element.Value != nil:
		identity, wanted = "value", Canonical(marshal((*element.Value).Unstructured()))
		identify = func(e Entry) string { return Canonical(e.Raw) }
	case element.Key != nil:
		names := keyNames(*element.Key)
		identity = "fields " + strings.Join(names, ",")
		for _, field := range *element.Key {
			wanted += Canonical(marshal(field.Value.Unstructured())) + ","
		}
		identify = func(e Entry) string { return ItemKey(e.Raw, names) }
	default:
		return 0, false
	}

	if x.byIdentity[identity] == nil && len(x.byIdentity) < maxIdentities {
		x.byIdentity[identity] = map[string]int{}
		for i, entry := range x.entries {
			if entry.InMap() == (element.FieldName != nil) {
				x.byIdentity[identity][identify(entry)] = i
			}
		}
	}
	index, found = x.byIdentity[identity][wanted]
	return index, found
}
