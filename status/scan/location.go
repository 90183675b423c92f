package scan

import (
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// Location describes a field of a resource that holds per-node entries.
type Location struct {
	// Path locates the map or list, for example status.nodes. Variable segments are "*". It is empty if the objects
	// themselves are named after nodes.
	Path string
	// NodeField is the field of a list item that holds the node name. It is empty for map keys and lists of strings.
	NodeField string
	// Ambiguous is true if another field of the items also holds node names.
	Ambiguous bool
	// Object is set if all entries are in a single object.
	Object types.NamespacedName
	// Entries is the total number of entries. Existing is the number of distinct existing Nodes among them.
	Entries, Existing int
	// Stale lists the names without a Node, sorted. StaleEntries is the number of entries with such a name.
	Stale        []string
	StaleEntries int

	entries map[string]int // number of entries by name
}

// Contains reports whether there is an entry for the node.
func (l *Location) Contains(node string) bool { return l.entries[node] > 0 }

// ExcludeAliases counts a stale name as existing if it may identify an existing Node. Such aliases include the Node's
// hostname label, its truncated name and IP addresses.
func (l *Location) ExcludeAliases(nodes *liveness.Source) {
	l.Stale = slices.DeleteFunc(l.Stale, func(name string) bool {
		if o := nodes.Lookup(name); !o.Exists() && !o.AmbiguousIP {
			return false
		}
		l.Existing++
		l.StaleEntries -= l.entries[name]
		return true
	})
}

// Describe returns the objects and the path of a location in the resource, for display.
func (l *Location) Describe(resource kube.APIResource) string {
	switch {
	case l.Path == "":
		return resource.Kind + " objects"
	case l.Object.Name != "":
		return fmt.Sprintf("%s %s, %s", resource.Kind, strings.TrimPrefix(l.Object.String(), "/"), l.Path)
	}
	return resource.Resource + ", " + l.Path
}
