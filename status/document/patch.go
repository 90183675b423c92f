package document

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// An Operation is one operation of a JSON Patch (RFC 6902).
type Operation struct {
	Op    string          `json:"op"`
	Path  string          `json:"path"`
	Value json.RawMessage `json:"value,omitempty"`
}

// Test returns the operation that fails the whole patch unless the path has that value.
func Test(path string, value json.RawMessage) Operation { return Operation{"test", path, value} }

// Add returns the operation that adds a value at a path.
func Add(path string, value json.RawMessage) Operation { return Operation{"add", path, value} }

// Remove returns the operation that removes what the path leads to.
func Remove(path string) Operation { return Operation{"remove", path, nil} }

// Removal returns the guarded JSON Patch that takes entries out of r. The server refuses it as a whole (422) when the
// resource is another one of the same name, when the keep annotation changed, or when any of the entries is not what
// was seen. In a list an entry is addressed by its position, so the highest goes first.
func RemovalPatch(r *Resource, paths []EntryPath, entries []Entry) []Operation {
	ops := append(make([]Operation, 0, 2+2*len(entries)),
		Test("/metadata/uid", Quote(r.UID)), keepGuard(r))
	ordered := slices.Clone(entries)
	slices.SortStableFunc(ordered, func(a, b Entry) int {
		if a.PathIndex != b.PathIndex {
			return a.PathIndex - b.PathIndex
		}
		return b.Index - a.Index
	})
	for _, e := range ordered {
		pointer := e.pointer(paths)
		ops = append(ops, Test(pointer, e.Raw), Remove(pointer))
	}
	return ops
}

// keepGuard tests that the keep annotation is as it was seen. A test for null passes where the field is absent, but
// only if what should hold the field is there, so without annotations it is they that must be absent still.
func keepGuard(r *Resource) Operation {
	switch {
	case !r.annotated:
		return Test("/metadata/annotations", json.RawMessage("null"))
	case r.keep == nil:
		return Test("/metadata/annotations/"+escapePointer(KeepAnnotation), json.RawMessage("null"))
	}
	return Test("/metadata/annotations/"+escapePointer(KeepAnnotation), Quote(*r.keep))
}

// pointer is where the entry is, as a JSON Pointer.
func (e Entry) pointer(paths []EntryPath) string {
	last := e.Key
	if e.Index >= 0 {
		last = strconv.Itoa(e.Index)
	}
	return Pointer(append(slices.Clone(paths[e.PathIndex].Path), last))
}

// Pointer returns the path as a JSON Pointer (RFC 6901).
func Pointer(path FieldPath) string {
	var b strings.Builder
	for _, step := range path {
		b.WriteString("/" + escapePointer(step))
	}
	return b.String()
}

func escapePointer(step string) string {
	return strings.NewReplacer("~", "~0", "/", "~1").Replace(step)
}

func Quote(s string) json.RawMessage {
	text, err := json.Marshal(s)
	if err != nil {
		panic("a string cannot be written as JSON: " + err.Error()) // json.Marshal has no error for strings
	}
	return text
}

// maxArgument is how long a patch may be to be an argument of a command; Linux takes 128 KiB.
const maxArgument = 100_000

// PutBack is the command that writes a removed entry again. It fails, and changes nothing, where the key has an entry
// again.
func PutBack(resource schema.GroupVersionResource, subresource string, paths []EntryPath, r *Resource, e Entry) string {
	var ops []Operation
	at := paths[e.PathIndex].Path
	if e.Index < 0 {
		path := Pointer(append(slices.Clone(at), e.Key))
		ops = []Operation{{"test", path, json.RawMessage("null")}, {"add", path, e.Raw}}
	} else {
		ops = []Operation{{"add", Pointer(append(slices.Clone(at), "-")), e.Raw}}
	}
	patch := Printable(strings.TrimSpace(string(Encode(ops))))
	var namespace string
	if r.Namespace != "" {
		namespace = " --namespace " + r.Namespace
	}
	if subresource != "" {
		subresource = " --subresource " + subresource
	}
	command := fmt.Sprintf("kubectl patch %s %s%s%s --type json", kubectlResource(resource), r.Name, namespace,
		subresource)
	if len(patch) > maxArgument { // printf is the shell's own, and takes any length
		return fmt.Sprintf("printf %%s %s | %s --patch-file /dev/stdin", shellQuote(patch), command)
	}
	return command + " --patch " + shellQuote(patch)
}

// kubectlResource names the resource so that kubectl takes this version of it and no other.
func kubectlResource(r schema.GroupVersionResource) string {
	if r.Group == "" {
		return r.Resource
	}
	return r.Resource + "." + r.Version + "." + r.Group
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// Encode writes a patch without escaping anything in it: the entries must reach the server as they came from it.
func Encode(ops []Operation) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(ops); err != nil {
		panic("a patch cannot be written as JSON: " + err.Error()) // its values are JSON that was parsed before
	}
	return b.Bytes()
}
