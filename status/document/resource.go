package document

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"maps"
	"regexp"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
)

// KeepAnnotation on a shared resource, set to "true", keeps everything in it.
const KeepAnnotation = "unstale.dev/keep"

// A Resource is one shared resource as it was read at one moment. Only what concerns the target is kept of it.
type Resource struct {
	types.NamespacedName
	Type    metav1.TypeMeta // as the object says it
	UID     string
	Entries []Entry

	Found     []bool  // for each of the target's paths: there is something
	annotated bool    // it has annotations
	keep      *string // the value of KeepAnnotation, nil where it is absent
}

// An EntryPath is one place of a resource with entries of nodes: a map or a list.
type EntryPath struct {
	Path FieldPath
	// NodeField leads from an entry to the text that has the node's name. Nil: it is the key of a map, or the string
	// in a list. Empty, but not nil: it is the entry itself.
	NodeField FieldPath
	// Pattern has one group, which finds the name in that text. Nil: the text is the name.
	Pattern *regexp.Regexp
}

// An Entry is one entry of a map or a list in the resource.
type Entry struct {
	Node      string          // the name of the node it belongs to; "" where it names none
	Key       string          // in a map: its key
	Index     int             // in a list: its position from 0; in a map: -1
	PathIndex int             // which of the target's paths, from 0
	Truncated bool            // a label may have cut the name short
	Raw       json.RawMessage // the whole entry, byte for byte as the API server sent it
}

// Kept reports whether the resource carries the keep annotation.
func (r *Resource) Kept() bool { return r.keep != nil && *r.keep == "true" }

// A LayoutError says that a resource does not look as the target's configuration says.
type LayoutError struct {
	Path FieldPath
	Text string
}

func (e *LayoutError) Error() string { return e.Path.String() + " " + e.Text }

// ParseResource takes the JSON of a resource apart. A path that is absent or null has no entries; one that holds
// another kind of value than the target says is a *LayoutError. Any bytes may be passed.
func ParseResource(data []byte, paths []EntryPath) (*Resource, error) {
	var head struct {
		metav1.TypeMeta
		Metadata struct {
			Namespace   string            `json:"namespace"`
			Name        string            `json:"name"`
			UID         string            `json:"uid"`
			Annotations map[string]string `json:"annotations"`
		} `json:"metadata"`
	}
	if err := json.Unmarshal(data, &head); err != nil {
		return nil, fmt.Errorf("read the resource's JSON: %w", err)
	}
	m := head.Metadata
	if m.Name == "" || m.UID == "" {
		return nil, errors.New("read the resource's JSON: it has no metadata.name or no metadata.uid")
	}
	r := &Resource{
		NamespacedName: types.NamespacedName{Namespace: m.Namespace, Name: m.Name},
		Type:           head.TypeMeta,
		UID:            m.UID,
		annotated:      m.Annotations != nil,
	}
	if value, ok := m.Annotations[KeepAnnotation]; ok {
		r.keep = &value
	}
	for place, path := range paths {
		entries, found, err := path.entries(data, place)
		if err != nil {
			return nil, err
		}
		r.Found = append(r.Found, found)
		r.Entries = append(r.Entries, entries...)
	}
	return r, nil
}

// entries returns the entries at the path, and whether there is anything.
func (p *EntryPath) entries(data json.RawMessage, place int) (entries []Entry, found bool, err error) {
	value, err := Lookup(data, p.Path)
	if err != nil || value == nil {
		return nil, false, err
	}
	var byKey map[string]json.RawMessage
	if json.Unmarshal(value, &byKey) == nil {
		for _, key := range slices.Sorted(maps.Keys(byKey)) {
			entries = append(entries, Entry{
				Node: p.node(&key, byKey[key]), Key: key, PathIndex: place, Index: -1, Raw: byKey[key],
				Truncated: slices.Equal(p.Path, FieldPath{"metadata", "labels"}) && len(byKey[key]) >= TruncatedLabelLength,
			})
		}
		return entries, true, nil
	}
	var items []json.RawMessage
	if json.Unmarshal(value, &items) != nil {
		return nil, true, &LayoutError{p.Path, "is neither a map nor a list"}
	}
	for i, raw := range items {
		entries = append(entries, Entry{Node: p.node(nil, raw), PathIndex: place, Index: i, Raw: raw})
	}
	return entries, true, nil
}

// node returns the name of the node that an entry belongs to, "" if it names none or the pattern does not match. key
// is nil for an item of a list.
func (p *EntryPath) node(key *string, entry json.RawMessage) string {
	var text string
	if key != nil && p.NodeField == nil {
		text = *key
	} else if value, err := Lookup(entry, p.NodeField); err != nil || json.Unmarshal(value, &text) != nil {
		return ""
	}
	return FirstGroup(p.Pattern, text)
}

// cutLabel is from how many characters on a label's value may have been cut: it holds 63, and may not end with dashes
// or dots, which are then cut too.
const TruncatedLabelLength = validation.LabelValueMaxLength - 5

// FirstGroup returns what the pattern's first group matches, "" without a match. Without a pattern it returns the
// text.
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

// LookUp returns the value at path, nil where a step is absent. A null is a value without fields or items.
func Lookup(data json.RawMessage, path FieldPath) (json.RawMessage, error) {
	for i, step := range path {
		var fields map[string]json.RawMessage
		if err := json.Unmarshal(data, &fields); err != nil {
			return nil, &LayoutError{path, fmt.Sprintf("does not exist: %s has no fields", path[:i])}
		}
		if data = fields[step]; data == nil {
			return nil, nil
		}
	}
	return data, nil
}

type Fingerprint [sha256.Size]byte

// Fingerprints returns a checksum for each node with entries: it differs once any of them has changed, or the
// resource is another one.
func (r *Resource) Fingerprints() map[string]Fingerprint {
	sums := map[string]hash.Hash{}
	for _, e := range r.Entries {
		sum := sums[e.Node]
		if sum == nil {
			sum = sha256.New()
			sum.Write([]byte(r.UID))
			sums[e.Node] = sum
		}
		// The position in a list is not part of it: others come and go before it.
		fmt.Fprintf(sum, " %d %q %d ", e.PathIndex, e.Key, len(e.Raw))
		sum.Write(e.Raw)
	}
	prints := make(map[string]Fingerprint, len(sums))
	for node, sum := range sums {
		prints[node] = Fingerprint(sum.Sum(nil))
	}
	return prints
}

// EntriesOf returns the entries of those nodes.
func (r *Resource) EntriesOf(nodes []string) []Entry {
	wanted := map[string]bool{}
	for _, node := range nodes {
		wanted[node] = true
	}
	return slices.DeleteFunc(slices.Clone(r.Entries), func(e Entry) bool { return !wanted[e.Node] })
}

// SameNodes returns the entries of the nodes that the given entries belong to.
func (r *Resource) SameNodes(entries []Entry) []Entry {
	nodes := make([]string, len(entries))
	for i, e := range entries {
		nodes[i] = e.Node
	}
	return r.EntriesOf(nodes)
}

// Lacks returns those of the given entries whose node has none at that place.
func (r *Resource) Missing(entries []Entry) []Entry {
	type spot struct {
		node  string
		place int
	}
	there := map[spot]bool{}
	for _, e := range r.Entries {
		there[spot{e.Node, e.PathIndex}] = true
	}
	return slices.DeleteFunc(slices.Clone(entries), func(e Entry) bool { return there[spot{e.Node, e.PathIndex}] })
}
