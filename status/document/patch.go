package document

import (
	"cmp"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"maps"
	"slices"
	"strconv"

	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/util/sets"
)

// Operation is a JSON Patch operation (RFC 6902).
type Operation struct {
	Op    string          `json:"op"`
	Path  string          `json:"path"`
	Value json.RawMessage `json:"value,omitempty"`
}

// Test returns an operation that fails the patch unless path has the given value.
func Test(path string, value json.RawMessage) Operation {
	return Operation{Op: "test", Path: path, Value: value}
}

// TestResourceVersion returns an operation that fails the patch if the object has changed in any way.
func TestResourceVersion(resourceVersion string) Operation {
	return Test("/metadata/resourceVersion", Quote(resourceVersion))
}

// Add returns an operation that adds value at path.
func Add(path string, value json.RawMessage) Operation {
	return Operation{Op: "add", Path: path, Value: value}
}

// Remove returns an operation that removes the value at path.
func Remove(path string) Operation { return Operation{Op: "remove", Path: path} }

// RemovalPatch returns a JSON Patch that removes the given entries from r. The patch includes test operations, so the
// API server rejects the patch with 422 if:
//   - the UID, the keep annotation or one of the entries has changed since r was read;
//   - one of the entries has a null inside a list, and anything in r has changed; or
//   - removing finalizers could now delete the resource unexpectedly.
func RemovalPatch(r *Resource, paths []EntryPath, entries []Entry) []Operation {
	ops := make([]Operation, 0, 2+2*len(entries))
	ops = append(ops, Test("/metadata/uid", Quote(r.UID)), testKeepAnnotation(r))
	ops = append(ops, testFinalizers(r, finalizerIndexes(paths, entries))...)

	// Remove the items of each list from last to first, so that a removal does not shift the indexes of later operations.
	ordered := slices.Clone(entries)
	slices.SortStableFunc(ordered, func(a, b Entry) int { return cmp.Or(a.PathIndex-b.PathIndex, b.Index-a.Index) })
	for _, e := range ordered {
		keyOrIndex := e.Key
		if !e.InMap() {
			keyOrIndex = strconv.Itoa(e.Index)
		}
		pointer := Pointer(paths[e.PathIndex].Path, keyOrIndex)
		unchanged := Test(pointer, e.Raw)
		var value any
		if json.Unmarshal(e.Raw, &value) == nil && hasNullInList(value) {
			unchanged = TestResourceVersion(r.resourceVersion) // the API server's JSON Patch library panics when it compares such a value
		}
		ops = append(ops, unchanged, Remove(pointer))
	}
	return ops
}

// hasNullInList reports whether null is an element of any list in a decoded JSON value, at any depth.
func hasNullInList(value any) bool {
	switch value := value.(type) {
	case []any:
		return slices.Contains(value, nil) || slices.ContainsFunc(value, hasNullInList)
	case map[string]any:
		return slices.ContainsFunc(slices.Collect(maps.Values(value)), hasNullInList)
	}
	return false
}

// testKeepAnnotation returns an operation that fails if the keep annotation has changed. A test for null matches a
// missing field only if the field's parent exists. If the resource has no annotations, the operation therefore tests
// metadata.annotations itself.
func testKeepAnnotation(r *Resource) Operation {
	annotations := FieldPath{"metadata", "annotations"}
	switch {
	case !r.annotated:
		return Test(Pointer(annotations), json.RawMessage("null"))
	case r.keep == nil:
		return Test(Pointer(annotations, KeepAnnotation), json.RawMessage("null"))
	}
	return Test(Pointer(annotations, KeepAnnotation), Quote(*r.keep))
}

// testFinalizers returns the test operations that keep a patch from deleting r by accident. The API server deletes a
// terminating resource when its last finalizer is removed, and r may have changed since it was read. removed holds the
// indexes of the finalizers that the patch removes.
//
// A test of the resourceVersion would also be safe, but would fail whenever another node appends its finalizer.
func testFinalizers(r *Resource, removed sets.Set[int]) []Operation {
	if len(removed) == 0 {
		return nil
	}
	if !r.Terminating() {
		// The removal is safe as long as the resource is still not terminating.
		return []Operation{Test("/metadata/deletionTimestamp", json.RawMessage("null"))}
	}
	// The resource is terminating, so require that the first finalizer that the patch keeps is still there.
	for i, finalizer := range r.finalizers {
		if !removed.Has(i) {
			return []Operation{Test("/metadata/finalizers/"+strconv.Itoa(i), Quote(finalizer))}
		}
	}
	// The patch removes every finalizer. That deletion is no accident: IsDeletedBy reports it to the caller.
	return nil
}

// Canonical returns a form of a JSON value that is equal for equivalent values, or "" if the value is invalid.
func Canonical(raw json.RawMessage) string {
	var value any
	if utiljson.Unmarshal(raw, &value) != nil { // unlike encoding/json, it preserves 64-bit integers
		return ""
	}
	return string(marshal(value))
}

// Pointer returns the path, followed by any further segments, as a JSON Pointer (RFC 6901).
func Pointer(path FieldPath, further ...string) string {
	var pointer jsontext.Pointer
	for _, segment := range slices.Concat(path, further) {
		pointer = pointer.AppendToken(segment)
	}
	return string(pointer)
}

// Quote returns s as a JSON string.
func Quote(s string) json.RawMessage {
	text, _ := json.Marshal(s) // cannot fail for a string
	return text
}

// Encode marshals a patch without optional escapes, to preserve the entries' bytes. It panics if a value is invalid JSON.
func Encode(ops []Operation) []byte { return marshal(ops) }

func marshal(value any) []byte {
	text, err := jsonv2.Marshal(value, json.DefaultOptionsV1(), jsontext.EscapeForHTML(false), jsontext.EscapeForJS(false))
	if err != nil {
		panic("marshal JSON: " + err.Error())
	}
	return text
}
