package scan

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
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
	// Prefix and Suffix surround the node name in each entry. They are set only if Path is document.FinalizersPath.
	Prefix, Suffix string
	// Unrelated lists the finalizers that have Prefix and Suffix but do not appear to belong to a deleted node, sorted.
	Unrelated []string
	// Uncertain is true if the evidence that all names are node names is weak. Such a location must not be trusted.
	Uncertain bool
	// Object is set if all entries are in a single object.
	Object types.NamespacedName
	// Entries is the total number of entries. Existing is the number of distinct existing Nodes among them.
	Entries, Existing int
	// Stale lists the names without a Node, sorted. StaleEntries is the number of entries with such a name.
	Stale        []string
	StaleEntries int

	entries map[string]int // number of entries by name
}

// countEntries derives the counts and the stale names from l.entries.
func (l *Location) countEntries(nodes Nodes) {
	for name, count := range l.entries {
		l.Entries += count
		if _, exists := nodes[name]; exists {
			l.Existing++
		} else {
			l.Stale, l.StaleEntries = append(l.Stale, name), l.StaleEntries+count
		}
	}
	slices.Sort(l.Stale)
}

// Pattern returns an anchored regular expression that extracts the node name from a finalizer, or "" if the location
// has no prefix or suffix.
func (l *Location) Pattern() string {
	if l.Prefix+l.Suffix == "" {
		return ""
	}
	return "^" + regexp.QuoteMeta(l.Prefix) + "(.+)" + regexp.QuoteMeta(l.Suffix) + "$"
}

// HasValidPattern reports whether Pattern is specific enough for a target of finalizers.
func (l *Location) HasValidPattern() bool {
	pattern, err := regexp.Compile(l.Pattern())
	path := document.EntryPath{Path: strings.Split(document.FinalizersPath, "."), Pattern: pattern}
	return err == nil && len(path.Validate(nil)) == 0
}

// isSelectedBy reports whether a target's path selects all stale entries of the location. A target does not report the
// entries that its pattern skips.
func (l *Location) isSelectedBy(p document.EntryPath) bool {
	isSkipped := func(name string) bool { return document.FirstGroup(p.Pattern, l.Prefix+name+l.Suffix) == "" }
	return p.Path.String() == l.Path && !slices.ContainsFunc(l.Stale, isSkipped)
}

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
