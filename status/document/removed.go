package document

import (
	"encoding/json"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// A Removed is an entry or an object that was removed, with all that it takes to put it back. Its JSON is a line of an
// undo file, and the field undo of an agent's log.
type Removed struct {
	// Resource is plural.version.group, as kubectl takes it, and Subresource what it was written through.
	Resource    string `json:"resource"`
	Subresource string `json:"subresource,omitempty"`
	Namespace   string `json:"namespace,omitempty"`
	Name        string `json:"name"`
	Node        string `json:"node"` // whose it was
	// Path of the map or list that the entry was in, with nodeField and pattern as the configuration has them. Empty:
	// the object itself was deleted.
	Path      string `json:"path,omitempty"`
	NodeField string `json:"nodeField,omitempty"` // "." is the entry itself
	Pattern   string `json:"pattern,omitempty"`
	MapKey    string `json:"mapKey,omitempty"` // empty: it was in a list
	// Write is when the write began that removed it, and tells writes apart: each takes all that a node has at a place.
	Write time.Time `json:"write"`
	// Value is the entry, byte for byte as the API server sent it, or the whole object. Logs have it in a field of its
	// own, and not that of objects.
	Value json.RawMessage `json:"value,omitempty"`
}

// resourceArgument is what schema.ParseResourceArg reads, and kubectl takes.
func resourceArgument(r schema.GroupVersionResource) string {
	return r.Resource + "." + r.Version + "." + r.Group
}

// RemovedObject describes an object that is deleted. whole is all of it.
func RemovedObject(resource schema.GroupVersionResource, namespace, name, node string, whole []byte) Removed {
	return Removed{Resource: resourceArgument(resource), Namespace: namespace, Name: name, Node: node,
		Write: time.Now(), Value: whole}
}

// RemovedFrom describes an entry that is removed from a resource, without its value.
func RemovedFrom(resource schema.GroupVersionResource, subresource string, paths []EntryPath, r *Resource,
	e Entry) Removed {
	place := paths[e.PathIndex]
	removed := Removed{
		Resource: resourceArgument(resource), Subresource: subresource,
		Namespace: r.Namespace, Name: r.Name, Node: e.Node, Path: place.Path.String(), MapKey: e.Key,
	}
	if place.NodeField != nil {
		removed.NodeField = place.NodeField.String()
		if len(place.NodeField) == 0 {
			removed.NodeField = "."
		}
	}
	if place.Pattern != nil {
		removed.Pattern = place.Pattern.String()
	}
	return removed
}
