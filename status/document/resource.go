package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
)

// KeepAnnotation protects an object and all of its entries when set to "true".
const KeepAnnotation = "unstale.dev/keep"

// Resource is a snapshot of the identity and entries of a shared resource.
type Resource struct {
	types.NamespacedName
	Type    metav1.TypeMeta
	UID     string
	Entries []Entry

	Found     []bool  // whether each of the target's paths exists
	annotated bool    // metadata.annotations is present
	keep      *string // value of KeepAnnotation, or nil
	raw       []byte  // the input of ParseResource

	finalizers        []string
	deletionTimestamp *string // nil unless the resource is terminating
}

// EntryPath locates a map or list of per-node entries.
type EntryPath struct {
	Path FieldPath
	// NodeField is the field of an entry that holds the node name. If nil, the map key or list item is used. If empty
	// but not nil, the entry's value is used.
	NodeField FieldPath
	// Pattern optionally extracts the node name with its first group. It is required for finalizers, and for labels
	// and annotations without NodeField; see Validate.
	Pattern *regexp.Regexp
	// Keys limits the entries to these map keys. It is required for labels and annotations with NodeField.
	Keys []string
}

// Entry is an element of a map or list.
type Entry struct {
	Node      string          // node name; empty if the entry has none
	Key       string          // map key
	Index     int             // list index, or -1 in a map
	PathIndex int             // index into the target's paths
	Truncated bool            // the name may have been shortened to fit a label, a key or a finalizer
	Raw       json.RawMessage // JSON exactly as the API server sent it
}

// Kept reports whether the resource carries the keep annotation.
func (r *Resource) Kept() bool { return r.keep != nil && *r.keep == "true" }

// LayoutError indicates that the structure of a resource does not match a configured path.
type LayoutError struct {
	Path FieldPath
	Text string // describes the mismatch, as a predicate that follows the path
}

func (e *LayoutError) Error() string { return e.Path.String() + " " + e.Text }

// ParseResource extracts the entries at paths from untrusted JSON. A missing or null path has no entries. A value of
// the wrong type results in a *LayoutError. The result refers to data, which must not be modified.
func ParseResource(data []byte, paths []EntryPath) (*Resource, error) {
	var header struct {
		metav1.TypeMeta
		Metadata struct {
			Namespace         string            `json:"namespace"`
			Name              string            `json:"name"`
			UID               string            `json:"uid"`
			Annotations       map[string]string `json:"annotations"`
			Finalizers        []string          `json:"finalizers"`
			DeletionTimestamp *string           `json:"deletionTimestamp"`
		} `json:"metadata"`
	}
	if err := json.Unmarshal(data, &header); err != nil {
		return nil, fmt.Errorf("decode resource: %w", err)
	}
	m := header.Metadata
	if m.Name == "" || m.UID == "" {
		return nil, errors.New("decode resource: no metadata.name or no metadata.uid")
	}
	r := &Resource{
		NamespacedName:    types.NamespacedName{Namespace: m.Namespace, Name: m.Name},
		Type:              header.TypeMeta,
		UID:               m.UID,
		annotated:         m.Annotations != nil,
		raw:               data,
		finalizers:        m.Finalizers,
		deletionTimestamp: m.DeletionTimestamp,
	}
	if value, ok := m.Annotations[KeepAnnotation]; ok {
		r.keep = &value
	}
	for pathIndex, path := range paths {
		entries, found, err := path.parseEntries(data, pathIndex)
		if err != nil {
			return nil, err
		}
		r.Found = append(r.Found, found)
		r.Entries = append(r.Entries, entries...)
	}
	return r, nil
}

// maxListItems bounds the memory for a hostile list. At this length, the items of a 1.5 MiB object average 10 bytes.
// A map cannot hold much more, because its keys are unique.
const maxListItems = 150000

// parseEntries returns the entries at the path, and whether the path exists.
func (p *EntryPath) parseEntries(data json.RawMessage, pathIndex int) (entries []Entry, found bool, err error) {
	value, err := Lookup(data, p.Path)
	if err != nil || value == nil {
		return nil, false, err
	}
	var byKey map[string]json.RawMessage
	if json.Unmarshal(value, &byKey) == nil {
		entries = slices.Grow(entries, len(byKey))
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			entries = append(entries, Entry{
				Node: p.NodeName(&key, byKey[key]), Key: key, PathIndex: pathIndex, Index: -1, Raw: byKey[key],
				Truncated: p.mayBeTruncated(&key, byKey[key]),
			})
		}
		return entries, true, nil
	}
	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		return nil, true, &LayoutError{p.Path, "is neither a map nor a list"}
	}
	if len(items) > maxListItems {
		return nil, true, &LayoutError{p.Path, fmt.Sprintf("has %d items, more than the limit of %d", len(items), maxListItems)}
	}
	entries = slices.Grow(entries, len(items))
	for i, raw := range items {
		entries = append(entries, Entry{Node: p.NodeName(nil, raw), PathIndex: pathIndex, Index: i, Raw: raw, Truncated: p.mayBeTruncated(nil, raw)})
	}
	return entries, true, nil
}

// NodeName returns the node name of an entry, or "" if it has none. key is nil for a list item.
func (p *EntryPath) NodeName(key *string, entry json.RawMessage) string {
	if len(p.Keys) > 0 && (key == nil || !slices.Contains(p.Keys, *key)) {
		return ""
	}
	text := p.nodeText(key, entry)
	if p.inMetadata() && p.NodeField == nil && reservedName.MatchString(text) {
		return ""
	}
	return FirstGroup(p.Pattern, text)
}

// nodeText returns the key, item or field that holds the node name, or "" if it is not a string.
func (p *EntryPath) nodeText(key *string, entry json.RawMessage) (text string) {
	if key != nil && p.NodeField == nil {
		return *key
	}
	if value, err := Lookup(entry, p.NodeField); err != nil || json.Unmarshal(value, &text) != nil {
		return ""
	}
	return text
}

// mayBeTruncated reports whether the text that holds the node name is close to a length limit of the API server.
func (p *EntryPath) mayBeTruncated(key *string, entry json.RawMessage) bool {
	switch {
	case !p.inMetadata():
		return false
	case p.NodeField == nil:
		return mayBeShortened(p.nodeText(key, entry))
	}
	return p.Path.String() == LabelsPath && len(entry) >= TruncatedLabelLength
}

// TruncatedLabelLength is the length from which a label value may be a truncated name. It is below the limit of 63
// because trailing dashes and dots are also trimmed.
const TruncatedLabelLength = validation.LabelValueMaxLength - 5

// FirstGroup returns the first submatch, or "" if there is none. If pattern is nil, it returns text.
func FirstGroup(pattern *regexp.Regexp, text string) string {
	if pattern == nil {
		return text
	}
	match := pattern.FindStringSubmatch(text)
	if len(match) < 2 {
		return ""
	}
	return match[1]
}

// Lookup returns the value at path, or nil if it is missing. It returns a *LayoutError if a parent is neither an object
// nor null.
func Lookup(data json.RawMessage, path FieldPath) (json.RawMessage, error) {
	for i, segment := range path {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal(data, &fields); err != nil {
			return nil, &LayoutError{path, fmt.Sprintf("does not exist: %s has no fields", path[:i])}
		}
		if data = fields[segment]; data == nil {
			return nil, nil
		}
	}
	return data, nil
}

// EntriesOf returns the entries of the given nodes.
func (r *Resource) EntriesOf(nodes []string) []Entry {
	wanted := map[string]bool{}
	for _, node := range nodes {
		wanted[node] = true
	}
	return slices.DeleteFunc(slices.Clone(r.Entries), func(e Entry) bool { return !wanted[e.Node] })
}
