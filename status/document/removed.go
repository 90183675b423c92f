package document

import (
	"encoding/json"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Removed is the undo record of an entry or object. It is serialized as a line of an undo file, and as the undo field
// of a log entry.
type Removed struct {
	// Resource has the form plural.version.group. Subresource is the subresource that was patched, if any.
	Resource    string `json:"resource"`
	Subresource string `json:"subresource,omitempty"`
	Namespace   string `json:"namespace,omitempty"`
	Name        string `json:"name"`
	Node        string `json:"node"`
	// Path, NodeField and Pattern are the text form of the EntryPath. Path is empty for a deleted object.
	Path      string `json:"path,omitempty"`
	NodeField string `json:"nodeField,omitempty"` // "." is the entry itself
	Pattern   string `json:"pattern,omitempty"`
	MapKey    string `json:"mapKey,omitempty"` // empty for a list item
	// Write is the start time of the request. It groups the entries that were removed together.
	Write time.Time `json:"write"`
	// Value is the raw JSON of the entry or object. Logs hold entries in a separate field and omit objects.
	Value json.RawMessage `json:"value,omitempty"`
}

// resourceArgument is the inverse of schema.ParseResourceArg.
func resourceArgument(r schema.GroupVersionResource) string {
	return r.Resource + "." + r.Version + "." + r.Group
}

// RemovedObject returns the undo record of an object with the given JSON.
func RemovedObject(resource schema.GroupVersionResource, namespace, name, node string, raw []byte) Removed {
	return Removed{Resource: resourceArgument(resource), Namespace: namespace, Name: name, Node: node,
		Write: time.Now(), Value: raw}
}

// RemovedFrom returns the undo record of an entry, without Write and Value.
func RemovedFrom(resource schema.GroupVersionResource, subresource string, paths []EntryPath, r *Resource,
	e Entry) Removed {
	entryPath := paths[e.PathIndex]
	removed := Removed{
		Resource: resourceArgument(resource), Subresource: subresource,
		Namespace: r.Namespace, Name: r.Name, Node: e.Node, Path: entryPath.Path.String(), MapKey: e.Key,
	}
	if entryPath.NodeField != nil {
		removed.NodeField = entryPath.NodeField.String()
		if len(entryPath.NodeField) == 0 {
			removed.NodeField = "."
		}
	}
	if entryPath.Pattern != nil {
		removed.Pattern = entryPath.Pattern.String()
	}
	return removed
}
