package undo

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/internal/nesting"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/objects"
)

const (
	// maxDepth limits the nesting of values. Near Go's limit of 10,000 levels, the API server can store an object that
	// it then fails to decode.
	maxDepth = 9_900
	// maxManagerDepth is twice what a sweep records.
	maxManagerDepth = 200
)

var (
	errTooDeep  = errors.New("the record has too many levels of nesting")
	errNoTarget = errors.New("no target allows this write; if a configuration file defines one, pass it with --config")
	errNoCreate = errors.New("restoring an object requires --create-objects; use it only if you trust the machine that wrote these records")
)

// validateRecord returns a target that allows all of the record's writes. It returns an error if the record must be
// refused. The record's own target name is untrusted, so that name only breaks a tie between several such targets.
func validateRecord(record *status.UndoRecord, opts *Options) (*status.Target, error) {
	switch {
	case record.ClusterUID != opts.ClusterUID:
		return nil, fmt.Errorf("the record is from another cluster: its cluster UID is %.40q, not %q", record.ClusterUID, opts.ClusterUID)
	case record.Object.Name == "" || record.Object.UID == "":
		return nil, errors.New("the record does not identify an object")
	case len(validation.IsDNS1123Subdomain(record.Node)) > 0:
		return nil, errors.New("the record has no valid node name")
	case nesting.Exceeds(record.Manifest, maxDepth),
		slices.ContainsFunc(record.Entries, func(e status.RemovedEntry) bool { return nesting.Exceeds(e.Value, maxDepth) }):
		return nil, errTooDeep
	}

	var match *status.Target
	for i := range opts.Targets {
		target := &opts.Targets[i]
		if (match == nil || target.Name == record.Target) && allowsRecord(target, record) {
			match = target
		}
	}
	if match == nil {
		return nil, errNoTarget
	}
	return match, nil
}

// validManagers returns the recorded managers that undo may write. Invalid ones are no reason to refuse their entry.
func validManagers(recorded []document.FieldManager) []document.FieldManager {
	return slices.DeleteFunc(slices.Clone(recorded[:min(len(recorded), document.MaxClaims)]), func(m document.FieldManager) bool {
		return !m.IsValid() || m.Manager == fieldManager || nesting.Exceeds(m.Fields, maxManagerDepth)
	})
}

// allowsRecord reports whether a sweep of the target could have produced the record.
func allowsRecord(target *status.Target, record *status.UndoRecord) bool {
	ref := record.Object.Ref()
	namespaceMatches := target.Namespace == "" || ref.Namespace == target.Namespace
	nameMatches := len(target.Names) == 0 || slices.Contains(target.Names, ref.Name)
	if ref.Resource != target.Resource || !namespaceMatches || !nameMatches {
		return false
	}

	if target.Objects != nil {
		return len(record.Entries) == 0 && allowsManifest(target, record)
	}
	for _, entry := range record.Entries {
		path := findPath(target, entry.Path)
		wellFormed := (entry.Key == nil) != (entry.Index == nil) && document.Canonical(entry.Value) != ""
		if path == nil || !wellFormed || path.NodeName(entry.Key, entry.Value) != record.Node {
			return false
		}
	}
	return len(record.Entries) > 0
}

func findPath(target *status.Target, path string) *document.EntryPath {
	for i := range target.Paths {
		if target.Paths[i].Path.String() == path {
			return &target.Paths[i]
		}
	}
	return nil
}

func allowsManifest(target *status.Target, record *status.UndoRecord) bool {
	// Undo sends the manifest after decoding and re-encoding it, so check that form. The input may have duplicate keys,
	// and a map and a struct decode duplicate keys differently.
	obj, err := decodeObject(record.Manifest)
	if err != nil {
		return false
	}
	raw, err := json.Marshal(obj.Object)
	if err != nil {
		return false
	}
	manifest, err := kube.DecodeMetadata(raw)
	if err != nil {
		return false
	}

	selector, err := labels.Parse(target.LabelSelector)
	if err != nil || !selector.Matches(labels.Set(manifest.Labels)) || !target.Objects.Matches(manifest.Annotations) {
		return false
	}

	ref := record.Object
	sameVersion := manifest.APIVersion == target.Resource.GroupVersion().String()
	sameObject := manifest.Namespace == ref.Namespace && manifest.Name == ref.Name && manifest.UID == ref.UID
	sameNode := objects.NodeName(&target.Objects.NodeName, &manifest.ObjectMeta, raw) == record.Node
	return sameVersion && sameObject && sameNode
}

// decodeObject decodes a JSON object. Unlike Unstructured.UnmarshalJSON, it does not require a kind.
func decodeObject(raw []byte) (*unstructured.Unstructured, error) {
	obj := &unstructured.Unstructured{}
	err := utiljson.Unmarshal(raw, &obj.Object)
	return obj, err
}
