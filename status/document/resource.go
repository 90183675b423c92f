package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/sets"
)

// KeepAnnotation excludes an object and all of its entries from cleanup; see Keeps. Kubernetes still deletes the object
// together with its owner.
const KeepAnnotation = "unstale.dev/keep"

// Keeps reports whether a value of KeepAnnotation protects its object. value is nil if the annotation is absent. Because
// templates write "True" or "yes", every value protects, even an empty one, except for "false" in any case of letters. The chart's
// admission policies follow the same rule.
func Keeps(value *string) bool { return value != nil && strings.ToLower(*value) != "false" }

// IsKept reports whether an object with these annotations is protected by KeepAnnotation.
func IsKept(annotations map[string]string) bool {
	value, ok := annotations[KeepAnnotation]
	return ok && Keeps(&value)
}

// Resource is a snapshot of the identity and entries of a shared resource.
type Resource struct {
	types.NamespacedName
	Type    metav1.TypeMeta
	UID     string
	Labels  map[string]string
	Entries []Entry
	// JSON is the whole resource, if the caller has kept it. ParseResource does not, because managedFields can be large.
	JSON []byte

	Found     []bool  // whether each of the target's paths exists
	annotated bool    // metadata.annotations is present
	keep      *string // value of KeepAnnotation, or nil

	resourceVersion   string
	finalizers        []string
	deletionTimestamp *string // nil unless the resource is terminating
}

// EntryPath locates a map or a list of per-node entries.
type EntryPath struct {
	// Path is a path under status, such as status.nodes, or metadata.annotations, metadata.labels or
	// metadata.finalizers. Required.
	Path FieldPath `json:"path"`
	// NodeField is the path of the node name within an entry, or "." (in Go, empty but not nil) for the entry's value.
	// Defaults to the key in a map, and to the element in a list of strings.
	NodeField FieldPath `json:"nodeField,omitzero"`
	// Pattern is an RE2 expression whose only capture group extracts the node name; entries that do not match are kept.
	// Finalizers, and labels and annotations without nodeField, require one that is anchored with ^ and $, is literal
	// outside the group, and matches none of Kubernetes' own names.
	Pattern *regexp.Regexp `json:"pattern,omitempty"`
	// Keys lists the labels or annotations whose value holds a node name. Only those with nodeField take it, and they
	// require it.
	Keys []string `json:"keys,omitempty"`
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

// noIndex is the Index of an entry in a map.
const noIndex = -1

// InMap reports whether the entry is identified by its Key in a map, rather than by its Index in a list.
func (e Entry) InMap() bool { return e.Index < 0 }

// Kept reports whether the resource is protected by KeepAnnotation.
func (r *Resource) Kept() bool { return Keeps(r.keep) }

// LayoutError indicates that the structure of a resource does not match a configured path.
type LayoutError struct {
	Path FieldPath
	Text string // describes the mismatch, as a predicate that follows the path
}

func (e *LayoutError) Error() string { return e.Path.String() + " " + e.Text }

// ParseResource extracts the entries at paths from untrusted JSON. A missing or null path has no entries. A value of
// the wrong type results in a *LayoutError.
func ParseResource(data []byte, paths []EntryPath) (*Resource, error) {
	var header struct {
		metav1.TypeMeta
		Metadata struct {
			Namespace         string            `json:"namespace"`
			Name              string            `json:"name"`
			UID               string            `json:"uid"`
			ResourceVersion   string            `json:"resourceVersion"`
			Labels            map[string]string `json:"labels"`
			Annotations       map[string]string `json:"annotations"`
			Finalizers        []string          `json:"finalizers"`
			DeletionTimestamp *string           `json:"deletionTimestamp"`
		} `json:"metadata"`
	}
	// Unlike encoding/json, this matches field names exactly. A custom resource can also have a field such as "Metadata".
	if err := utiljson.Unmarshal(data, &header); err != nil {
		return nil, fmt.Errorf("decode resource: %w", err)
	}
	metadata := header.Metadata
	if metadata.Name == "" || metadata.UID == "" {
		return nil, errors.New("decode resource: no metadata.name or no metadata.uid")
	}

	r := &Resource{
		NamespacedName:    types.NamespacedName{Namespace: metadata.Namespace, Name: metadata.Name},
		Type:              header.TypeMeta,
		UID:               metadata.UID,
		resourceVersion:   metadata.ResourceVersion,
		Labels:            metadata.Labels,
		annotated:         metadata.Annotations != nil,
		finalizers:        metadata.Finalizers,
		deletionTimestamp: metadata.DeletionTimestamp,
	}
	if value, ok := metadata.Annotations[KeepAnnotation]; ok {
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

// parseEntries returns the entries at the path, with those of a map sorted by key, and whether the path exists.
func (p *EntryPath) parseEntries(data json.RawMessage, pathIndex int) (entries []Entry, found bool, err error) {
	value, err := Lookup(data, p.Path)
	if err != nil || value == nil {
		return nil, false, err
	}

	var byKey map[string]json.RawMessage
	if json.Unmarshal(value, &byKey) == nil { // a map, or null
		entries = slices.Grow(entries, len(byKey))
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			raw := byKey[key]
			entries = append(entries, Entry{
				Node:      p.NodeName(&key, raw),
				Key:       key,
				Index:     noIndex,
				PathIndex: pathIndex,
				Truncated: p.mayBeTruncated(&key, raw),
				Raw:       raw,
			})
		}
		return entries, true, nil
	}

	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		return nil, true, &LayoutError{Path: p.Path, Text: "is neither a map nor a list"}
	}
	if len(items) > maxListItems {
		text := fmt.Sprintf("has %d elements, more than the limit of %d", len(items), maxListItems)
		return nil, true, &LayoutError{Path: p.Path, Text: text}
	}
	entries = slices.Grow(entries, len(items))
	for i, raw := range items {
		entries = append(entries, Entry{
			Node:      p.NodeName(nil, raw),
			Index:     i,
			PathIndex: pathIndex,
			Truncated: p.mayBeTruncated(nil, raw),
			Raw:       raw,
		})
	}
	return entries, true, nil
}

// NodeName returns the node name of an entry, given its map key and JSON value. key is nil for a list item. It returns
// "" if the entry is not among p.Keys, is a finalizer or key that belongs to Kubernetes, or does not match p.Pattern.
func (p *EntryPath) NodeName(key *string, entry json.RawMessage) string {
	if len(p.Keys) > 0 && (key == nil || !slices.Contains(p.Keys, *key)) {
		return ""
	}
	text := p.nodeText(key, entry)
	isFinalizerOrKey := p.InMetadata() && p.NodeField == nil
	if isFinalizerOrKey && reservedName.MatchString(text) {
		return ""
	}
	return FirstGroup(p.Pattern, text)
}

// nodeText returns the text that holds an entry's node name, before p.Pattern is applied.
func (p *EntryPath) nodeText(key *string, entry json.RawMessage) string {
	if key != nil && p.NodeField == nil {
		return *key
	}
	return LookupString(entry, p.NodeField)
}

// mayBeTruncated reports whether the writer of an entry may have truncated or hashed the node name to fit a length
// limit of the API server.
func (p *EntryPath) mayBeTruncated(key *string, entry json.RawMessage) bool {
	switch {
	case !p.InMetadata():
		return false
	case p.NodeField == nil: // the name is in a finalizer or a key
		return IsNearQualifiedNameLimit(p.nodeText(key, entry))
	case p.Path.String() == LabelsPath: // the name is in a label value
		return len(entry) >= TruncatedLabelLength // counting the JSON quotes errs toward keeping the entry
	default:
		return false
	}
}

// TruncatedLabelLength is the length from which a label value may be a truncated name. It is below the limit of 63
// because trailing dashes and dots are also trimmed.
const TruncatedLabelLength = content.LabelValueMaxLength - 5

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

// Lookup returns the value at path, or nil if it is missing. An empty path selects data itself. It returns a
// *LayoutError if a parent is neither an object nor null.
func Lookup(data json.RawMessage, path FieldPath) (json.RawMessage, error) {
	for i, segment := range path {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal(data, &fields); err != nil {
			return nil, &LayoutError{Path: path, Text: fmt.Sprintf("does not exist: %s has no fields", path[:i])}
		}
		data = fields[segment]
		if data == nil {
			return nil, nil
		}
	}
	return data, nil
}

// LookupString returns the string at path, or "" if the value is missing or not a string.
func LookupString(data json.RawMessage, path FieldPath) string {
	var text string
	value, err := Lookup(data, path)
	if err != nil || json.Unmarshal(value, &text) != nil {
		return ""
	}
	return text
}

// EntriesOf returns the entries of the given nodes.
func (r *Resource) EntriesOf(nodes []string) []Entry {
	wanted := sets.New(nodes...)
	return slices.DeleteFunc(slices.Clone(r.Entries), func(e Entry) bool { return !wanted.Has(e.Node) })
}
