// Package undo puts back what was removed: the entries and objects of an undo file, or of an agent's log.
package undo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

// A Loss is what one node lost at one place: an object, or all its entries in one map or list of a resource.
type Loss struct {
	document.Removed // of the first entry
	Resource         schema.GroupVersionResource
	Values           []Value
}

// A Value is an entry with the key that it had in a map, or a whole object.
type Value struct {
	MapKey string
	Raw    json.RawMessage
}

// Read returns what each node lost at each place, by an undo file or an agent's log: each line is a document.Removed,
// or has one in its field undo. Other lines are skipped. Where a place was cleaned more than once the last time counts.
func Read(from io.Reader) ([]*Loss, error) {
	var losses []*Loss
	known := map[string]*Loss{}
	lines := bufio.NewReader(from)
	for {
		line, err := lines.ReadBytes('\n')
		if removed, resource := parseLine(line); removed != nil {
			key := strings.Join([]string{removed.Resource, removed.Namespace, removed.Name, removed.Path, removed.Node},
				" ")
			loss := known[key]
			if loss == nil {
				loss = &Loss{}
				known[key], losses = loss, append(losses, loss)
			}
			if !removed.Write.Equal(loss.Write) {
				*loss = Loss{Removed: *removed, Resource: *resource}
			}
			if removed.Value != nil {
				loss.Values = append(loss.Values, Value{removed.MapKey, removed.Value})
			}
		}
		if errors.Is(err, io.EOF) {
			return losses, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

func (v Value) equal(other Value) bool {
	return v.MapKey == other.MapKey && bytes.Equal(v.Raw, other.Raw)
}

// parseLine returns what a line says was removed, and from which resource; nil: it is about something else.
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

// Errors that say why something was left alone.
var (
	ErrThere   = errors.New("it is there again")
	ErrWritten = errors.New("somebody has written it again, and it is another one")
	ErrNoPlace = errors.New("the resource that it was in does not exist")
)

// maxTries is how often an entry is written while others write the same resource.
const maxTries = 5

// PutBack writes again what was lost. It changes nothing, and returns one of the errors above, where somebody has
// written it since or where there is no place for it.
func (l *Loss) PutBack(ctx context.Context, client *kubeapi.Client) error {
	if l.Path == "" {
		return l.create(ctx, client)
	}
	for try := 1; ; try++ {
		body, err := client.Do(ctx, l.request("get"))
		if kubeapi.NotFound(err) {
			return ErrNoPlace
		}
		if err != nil {
			return err
		}
		patch, err := l.patch(body)
		if err != nil {
			return err
		}
		request := l.request("patch")
		request.Subresource, request.ContentType, request.Body = l.Subresource, string(types.JSONPatchType), patch
		_, err = client.Do(ctx, request)
		var failure *kubeapi.Error
		if errors.As(err, &failure) && failure.Code == http.StatusUnprocessableEntity && try < maxTries {
			continue // it was written meanwhile
		}
		return err
	}
}

func (l *Loss) request(verb string) kubeapi.Request {
	return kubeapi.Request{Verb: verb, Resource: l.Resource, Namespace: l.Namespace, Name: l.Name}
}

// patch returns the JSON Patch that adds those of the entries that the resource lacks.
func (l *Loss) patch(resource []byte) ([]byte, error) {
	path, err := document.ParseFieldPath(l.Path)
	if err != nil {
		return nil, err
	}
	place := document.EntryPath{Path: path}
	if l.NodeField == "." {
		place.NodeField = document.FieldPath{}
	} else if l.NodeField != "" {
		if place.NodeField, err = document.ParseFieldPath(l.NodeField); err != nil {
			return nil, err
		}
	}
	if l.Pattern != "" {
		if place.Pattern, err = regexp.Compile(l.Pattern); err != nil {
			return nil, err
		}
	}
	now, err := document.ParseResource(resource, []document.EntryPath{place})
	if err != nil {
		return nil, err
	}
	missing := slices.Clone(l.Values)
	for _, e := range now.Entries {
		sameKey := func(v Value) bool { return v.MapKey != "" && v.MapKey == e.Key }
		if e.Node != l.Node && !slices.ContainsFunc(l.Values, sameKey) { // a key may be another node's by now
			continue
		}
		i := slices.IndexFunc(missing, Value{e.Key, e.Raw}.equal)
		if i < 0 {
			return nil, ErrWritten
		}
		missing = slices.Delete(missing, i, i+1)
	}
	if len(missing) == 0 {
		return nil, ErrThere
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
	for i := range path { // what was empty may have been left out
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

// create makes a deleted object again, with its status. The API server gives it another UID.
func (l *Loss) create(ctx context.Context, client *kubeapi.Client) error {
	if len(l.Values) == 0 {
		return errors.New("only its name was logged; an undo file of unstale sweep has whole objects")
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
	request := l.request("create")
	request.Name, request.ContentType = "", "application/json"
	if request.Body, err = json.Marshal(object); err != nil {
		return err
	}
	request.Attempts = 1 // a conflict says that there is one
	made, err := client.Do(ctx, request)
	var failure *kubeapi.Error
	there := errors.As(err, &failure) && failure.Code == http.StatusConflict
	if there {
		made, err = client.Do(ctx, l.request("get"))
	}
	var now map[string]json.RawMessage
	if err == nil {
		err = json.Unmarshal(made, &now)
	}
	if err != nil {
		return err
	}
	if object["status"] != nil && now["status"] == nil { // as a subresource it is written apart, perhaps only now
		status := l.request("patch")
		status.Subresource, status.ContentType = "status", string(types.JSONPatchType)
		status.Body = document.Encode([]document.Operation{document.Add("/status", object["status"])})
		_, err = client.Do(ctx, status)
		return err
	}
	if there {
		return ErrThere
	}
	return nil
}
