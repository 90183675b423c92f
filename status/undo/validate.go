package undo

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	metav1validation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/objects"
)

// maxDepth limits the nesting of values. Near Go's limit of 10,000 levels, the API server can store an object that it
// then fails to decode.
const maxDepth = 200

var (
	errTooDeep    = fmt.Errorf("the record has more than %d levels of nesting", maxDepth)
	errNoTarget   = errors.New("no target allows this write; if a configuration file defines one, pass it with --config")
	errNoManifest = errors.New("the record has no manifest, because logs do not include the content of deleted objects")
	errNoCreate   = errors.New("restoring an object requires --create-objects; do not use that flag with a log: agents never log manifests, so a manifest in a log is forged")
)

// validateRecord returns the target that allows all writes of a record, or an error if the record must be refused. The
// target name in the record is untrusted, so it only breaks ties between targets that allow the writes.
func validateRecord(record *status.UndoRecord, opts *Options) (*status.Target, error) {
	switch {
	case record.ClusterUID != opts.ClusterUID:
		return nil, fmt.Errorf("the record is from another cluster: its cluster UID is %.40q, not %q", record.ClusterUID, opts.ClusterUID)
	case record.Object.Name == "" || record.Object.UID == "":
		return nil, errors.New("the record does not identify an object")
	case len(validation.IsDNS1123Subdomain(record.Node)) > 0:
		return nil, errors.New("the record has no valid node name")
	case len(record.Entries) == 0 && record.Manifest == nil:
		return nil, errNoManifest
	case isTooDeep(record.Manifest):
		return nil, errTooDeep
	}
	for _, entry := range record.Entries {
		if isTooDeep(entry.Value) {
			return nil, errTooDeep
		}
		if m := entry.FieldManager; m != nil && (m.Name == "" || len(metav1validation.ValidateFieldManager(m.Name, nil)) > 0) {
			return nil, errors.New("the record has an invalid field manager")
		}
	}

	var match *status.Target
	for i := range opts.Targets {
		t := &opts.Targets[i]
		// If several targets allow the record, prefer the one that it names.
		if allowsRecord(t, record) && (match == nil || t.Name == record.Target) {
			match = t
		}
	}
	if match == nil {
		return nil, errNoTarget
	}
	return match, nil
}

// isTooDeep reports whether the nesting of a JSON value exceeds the limit (maxDepth).
func isTooDeep(value json.RawMessage) bool {
	decoder := json.NewDecoder(bytes.NewReader(value))
	decoder.UseNumber()
	for depth := 0; depth <= maxDepth; {
		switch token, err := decoder.Token(); {
		case err != nil:
			return false
		case token == json.Delim('{') || token == json.Delim('['):
			depth++
		case token == json.Delim('}') || token == json.Delim(']'):
			depth--
		}
	}
	return true
}

// allowsRecord reports whether the target could have produced the record.
func allowsRecord(t *status.Target, record *status.UndoRecord) bool {
	ref := record.Object.Ref()
	namespaceMatches := t.Namespace == "" || ref.Namespace == t.Namespace
	nameMatches := len(t.Names) == 0 || slices.Contains(t.Names, ref.Name)
	switch {
	case ref.Resource != t.Resource || !namespaceMatches || !nameMatches:
		return false
	case t.Objects != nil:
		return len(record.Entries) == 0 && allowsManifest(t, record)
	}
	return len(record.Entries) > 0 && !slices.ContainsFunc(record.Entries, func(entry status.RemovedEntry) bool {
		path := findPath(t, entry.Path)
		hasKeyOrIndex := (entry.Key == nil) != (entry.Index == nil) // exactly one of them
		isWellFormed := hasKeyOrIndex && document.Canonical(entry.Value) != ""
		return path == nil || !isWellFormed || path.NodeName(entry.Key, entry.Value) != record.Node
	})
}

// findPath returns the entry path of the target that has the given string form, or nil.
func findPath(t *status.Target, path string) *document.EntryPath {
	if i := slices.IndexFunc(t.Paths, func(p document.EntryPath) bool { return p.Path.String() == path }); i >= 0 {
		return &t.Paths[i]
	}
	return nil
}

// allowsManifest reports whether the record's manifest matches its object reference and node, and the target selects
// it.
func allowsManifest(t *status.Target, record *status.UndoRecord) bool {
	obj, err := decodeObject(record.Manifest)
	if err != nil {
		return false
	}
	// Check the decoded form, because that is what is sent. The input may have duplicate keys.
	raw, err := json.Marshal(obj.Object)
	var typed metav1.PartialObjectMetadata
	if err != nil || utiljson.Unmarshal(raw, &typed) != nil {
		return false
	}
	selector, err := labels.Parse(t.LabelSelector)
	if err != nil || !selector.Matches(labels.Set(typed.Labels)) {
		return false
	}
	ref := record.Object
	sameVersion := typed.APIVersion == t.Resource.GroupVersion().String()
	sameObject := typed.Namespace == ref.Namespace && typed.Name == ref.Name && typed.UID == ref.UID
	return sameVersion && sameObject && objects.NodeName(&t.Objects.NodeName, &typed.ObjectMeta, raw) == record.Node
}

func decodeObject(raw []byte) (*unstructured.Unstructured, error) {
	obj := &unstructured.Unstructured{}
	return obj, utiljson.Unmarshal(raw, &obj.Object)
}
