// Package undo restores removed entries and objects from an undo file or an agent's log.
package undo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// Record holds a deleted object, or the entries of one node that were removed from one map or list.
type Record struct {
	document.Removed // of the first entry
	Resource         schema.GroupVersionResource
	Values           []Value
}

// Value is a removed entry or object. MapKey is empty unless the entry was in a map.
type Value struct {
	MapKey string
	Raw    json.RawMessage
}

// Read parses an undo file or an agent's log. It skips lines that neither are a document.Removed nor have one in their
// undo field. If a node was removed from a path more than once, the last removal wins.
func Read(from io.Reader) ([]*Record, error) {
	var records []*Record
	known := map[string]*Record{}
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadBytes('\n')
		if removed, resource := parseLine(line); removed != nil {
			key := strings.Join([]string{removed.Resource, removed.Namespace, removed.Name, removed.Path, removed.Node},
				" ")
			record := known[key]
			if record == nil {
				record = &Record{}
				known[key], records = record, append(records, record)
			}
			if !removed.Write.Equal(record.Write) {
				*record = Record{Removed: *removed, Resource: *resource}
			}
			if removed.Value != nil {
				record.Values = append(record.Values, Value{removed.MapKey, removed.Value})
			}
		}
		if errors.Is(err, io.EOF) {
			return records, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

func (v Value) equal(other Value) bool {
	return v.MapKey == other.MapKey && bytes.Equal(v.Raw, other.Raw)
}

// parseLine returns the undo record in a line and its resource, or nil if there is none.
func parseLine(line []byte) (*document.Removed, *schema.GroupVersionResource) {
	var logged struct {
		document.Removed
		Entry string            `json:"entry"`
		Undo  *document.Removed `json:"undo"`
	}
	if json.Unmarshal(line, &logged) != nil {
		return nil, nil
	}
	removed := &logged.Removed
	if logged.Undo != nil {
		removed = logged.Undo
		removed.Value = json.RawMessage(logged.Entry)
	}
	resource, _ := schema.ParseResourceArg(removed.Resource)
	if resource == nil || removed.Name == "" || removed.Value == nil {
		return nil, nil
	}
	return removed, resource
}

// Errors that Restore returns without making a change.
var (
	ErrAlreadyExists    = errors.New("already exists")
	ErrModified         = errors.New("exists with a different value")
	ErrResourceNotFound = errors.New("the containing resource does not exist")
)

// Restore restores the entries or the object, retrying on conflict. It never overwrites existing data, and returns
// ErrAlreadyExists, ErrModified or ErrResourceNotFound if it cannot restore anything.
func (l *Record) Restore(ctx context.Context, client *kube.Client) error {
	if l.Path == "" {
		return l.restoreObject(ctx, client)
	}
	// The API server reports a failed resourceVersion test as Invalid.
	isConflict := func(err error) bool { return apierrors.IsInvalid(err) || apierrors.IsConflict(err) }
	return retry.OnError(retry.DefaultRetry, isConflict, func() error { return l.restoreEntries(ctx, client) })
}

// restoreEntries reads the resource and makes one attempt to add the missing entries.
func (l *Record) restoreEntries(ctx context.Context, client *kube.Client) error {
	body, err := client.GetRaw(ctx, l.ref())
	if kube.IsNotFound(err) {
		return ErrResourceNotFound
	}
	if err != nil {
		return err
	}
	patch, err := l.buildPatch(body)
	if err != nil {
		return err
	}
	return client.Patch(ctx, l.ref(), l.Subresource, types.JSONPatchType, patch)
}

func (l *Record) ref() kube.Ref {
	return kube.Ref{Resource: l.Resource, Namespace: l.Namespace, Name: l.Name}
}

// buildPatch returns a JSON Patch that adds the missing entries, with a resourceVersion precondition.
func (l *Record) buildPatch(resource []byte) ([]byte, error) {
	path, err := document.ParseFieldPath(l.Path)
	if err != nil {
		return nil, err
	}
	entryPath := document.EntryPath{Path: path}
	if l.NodeField == "." {
		entryPath.NodeField = document.FieldPath{}
	} else if l.NodeField != "" {
		if entryPath.NodeField, err = document.ParseFieldPath(l.NodeField); err != nil {
			return nil, err
		}
	}
	if l.Pattern != "" {
		if entryPath.Pattern, err = regexp.Compile(l.Pattern); err != nil {
			return nil, err
		}
	}
	current, err := document.ParseResource(resource, []document.EntryPath{entryPath})
	if err != nil {
		return nil, err
	}
	missing := slices.Clone(l.Values)
	for _, e := range current.Entries {
		sameKey := func(v Value) bool { return v.MapKey != "" && v.MapKey == e.Key }
		if e.Node != l.Node && !slices.ContainsFunc(l.Values, sameKey) { // another node may have reused the key
			continue
		}
		i := slices.IndexFunc(missing, Value{e.Key, e.Raw}.equal)
		if i < 0 {
			return nil, ErrModified
		}
		missing = slices.Delete(missing, i, i+1)
	}
	if len(missing) == 0 {
		return nil, ErrAlreadyExists
	}
	var head struct {
		Metadata struct {
			ResourceVersion string `json:"resourceVersion"`
		} `json:"metadata"`
	}
	if err := json.Unmarshal(resource, &head); err != nil {
		return nil, err
	}
	ops := []document.Operation{document.Test("/metadata/resourceVersion",
		document.Quote(head.Metadata.ResourceVersion))}
	for i := range path { // empty parents may have been omitted
		if value, err := document.Lookup(resource, path[:i+1]); err == nil &&
			(value == nil || string(value) == "null") {
			empty := "{}"
			if i == len(path)-1 && missing[0].MapKey == "" {
				empty = "[]"
			}
			ops = append(ops, document.Add(document.Pointer(path[:i+1]), json.RawMessage(empty)))
		}
	}
	for _, v := range missing {
		last := v.MapKey
		if last == "" {
			last = "-"
		}
		ops = append(ops, document.Add(document.Pointer(append(slices.Clone(path), last)), v.Raw))
	}
	return document.Encode(ops), nil
}

// restoreObject recreates a deleted object with its status. The object gets a new UID.
func (l *Record) restoreObject(ctx context.Context, client *kube.Client) error {
	if len(l.Values) == 0 {
		return errors.New("only its name was logged; restoring an object requires an undo file from unstale sweep")
	}
	var object map[string]json.RawMessage
	var metadata map[string]json.RawMessage
	if err := json.Unmarshal(l.Values[0].Raw, &object); err != nil {
		return err
	}
	if err := json.Unmarshal(object["metadata"], &metadata); err != nil {
		return err
	}
	for _, field := range []string{"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields",
		"selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"} {
		delete(metadata, field)
	}
	var err error
	if object["metadata"], err = json.Marshal(metadata); err != nil {
		return err
	}
	body, err := json.Marshal(object)
	if err != nil {
		return err
	}
	response, err := client.CreateRaw(ctx, kube.Ref{Resource: l.Resource, Namespace: l.Namespace}, body)
	exists := apierrors.IsAlreadyExists(err)
	if exists {
		response, err = client.GetRaw(ctx, l.ref())
	}
	var current map[string]json.RawMessage
	if err == nil {
		err = json.Unmarshal(response, &current)
	}
	if err != nil {
		return err
	}
	if object["status"] != nil && current["status"] == nil { // create ignores a status subresource
		patch := document.Encode([]document.Operation{document.Add("/status", object["status"])})
		return client.Patch(ctx, l.ref(), "status", types.JSONPatchType, patch)
	}
	if exists {
		return ErrAlreadyExists
	}
	return nil
}
