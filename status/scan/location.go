package scan

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// objectNamesPath is the Location.Path of objects that are named after nodes.
const objectNamesPath = ""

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
	// Existing is the number of distinct existing Nodes that the entries name.
	Existing int
	// Stale lists the names without a Node, sorted.
	Stale []string
	// Unverified lists the names that ExcludeAliases could not attribute to a Node or rule out, sorted.
	Unverified []string

	entries   map[string]int // number of entries by name
	evaluated map[string]int // number of those entries that a target has evaluated
}

// countEntries sets Existing and Stale.
func (l *Location) countEntries(nodes Nodes) {
	for name := range l.entries {
		if _, exists := nodes[name]; exists {
			l.Existing++
		} else {
			l.Stale = append(l.Stale, name)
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
	if err != nil {
		return false
	}
	path := document.EntryPath{Path: strings.Split(document.FinalizersPath, "."), Pattern: pattern}
	return len(path.Validate(nil)) == 0
}

// countUnevaluated counts the entries at the location. It leaves out the stale and unverified ones that targets have
// evaluated, so that a scan reports each of them once.
func (l *Location) countUnevaluated() v1alpha1.Counts {
	var counts v1alpha1.Counts
	for name, n := range l.entries {
		if _, stale := slices.BinarySearch(l.Stale, name); stale {
			counts.Add(v1alpha1.Stale, n-l.evaluated[name])
		} else if _, unverified := slices.BinarySearch(l.Unverified, name); unverified {
			counts.Add(v1alpha1.Unverified, n-l.evaluated[name])
		} else {
			counts.Add(v1alpha1.Live, n)
		}
	}
	return counts
}

// ExcludeAliases removes the names that may identify an existing Node from l.Stale. An alias, such as the Node's hostname
// label, counts as existing. An IP address, or what may be a truncated name, is unverified.
func (l *Location) ExcludeAliases(nodes *liveness.Tracker) {
	stale := l.Stale[:0]
	for _, name := range l.Stale {
		switch o := nodes.Lookup(name); {
		case o.Exists():
			l.Existing++
		case o.AmbiguousIP || (o.PrefixOf != "" && o.DeletionTime.IsZero()):
			l.Unverified = append(l.Unverified, name)
		default:
			stale = append(stale, name)
		}
	}
	l.Stale = stale
}

// Describe returns the objects and the path of a location in the resource, for display.
func (l *Location) Describe(resource kube.APIResource) string {
	path := l.Path
	if l.Ambiguous { // another location has the same path
		path += "[]." + l.NodeField
	}
	switch {
	case l.Path == objectNamesPath:
		return resource.Kind + " objects"
	case l.Object.Name != "":
		return fmt.Sprintf("%s %s, %s", resource.Kind, qualifiedName(l.Object.Namespace, l.Object.Name), path)
	}
	return resource.Resource + ", " + path
}
