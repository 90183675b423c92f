package scan

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
)

// Nodes maps Node names to creation times.
type Nodes map[string]time.Time

// mostHaveDigits reports whether most Node names contain a digit. If so, names without one, such as "default", are
// likely to match by accident.
func (n Nodes) mostHaveDigits() bool {
	count := 0
	for name := range n {
		if hasDigit(name) {
			count++
		}
	}
	return 2*count > len(n)
}

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }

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

	entries map[string]int
}

// Contains reports whether there is an entry for the node.
func (p *Location) Contains(node string) bool { return p.entries[node] > 0 }

// maxLocations limits the fields tracked per resource. Real CRDs have up to 300.
const maxLocations = 2000

// scanner accumulates statistics for the objects of one resource.
type scanner struct {
	nodes    Nodes
	numbered bool
	stats    map[locationKey]*nameStats
}

func newScanner(nodes Nodes) *scanner {
	return &scanner{nodes: nodes, numbered: nodes.mostHaveDigits(), stats: map[locationKey]*nameStats{}}
}

// isNode reports whether text unambiguously names an existing Node.
func (s *scanner) isNode(text string) bool {
	_, exists := s.nodes[text]
	return exists && (!s.numbered || hasDigit(text))
}

// locationKey holds the Path and NodeField of a Location.
type locationKey struct{ path, field string }

// nameStats summarizes the strings at one location.
type nameStats struct {
	entries         map[string]int // count by name
	unknown         int            // number of distinct names without a Node
	repeated        bool           // a Node occurs twice in one map or list
	older           int            // number of objects that predate their Node
	object          types.NamespacedName
	multipleObjects bool // more than one object has entries here
}

// object holds the scanned fields of a custom resource.
type object struct {
	Metadata struct {
		Namespace         string    `json:"namespace"`
		Name              string    `json:"name"`
		CreationTimestamp time.Time `json:"creationTimestamp"`
		Finalizers        []string  `json:"finalizers"`
		OwnerReferences   []struct {
			Kind string `json:"kind"`
		} `json:"ownerReferences"`
	} `json:"metadata"`
	Status any `json:"status"`
}

// addObject scans the name and status of an object.
func (s *scanner) addObject(o *object) {
	name := types.NamespacedName{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
	if o.mayEndWithNode() {
		s.observeNames(locationKey{}, name, []string{name.Name})
		if n := s.stats[locationKey{}]; n != nil && o.Metadata.CreationTimestamp.Before(s.nodes[name.Name]) {
			n.older++
		}
	}
	s.walk(o.Status, "status", false, name)
}

// mayEndWithNode reports whether the object could be a per-node record. Machine inventories have finalizers or other
// owners.
func (o *object) mayEndWithNode() bool {
	for _, owner := range o.Metadata.OwnerReferences {
		if !slices.Contains([]string{"Node", "DaemonSet", "Namespace"}, owner.Kind) {
			return false
		}
	}
	return len(o.Metadata.Finalizers) == 0
}

// fieldName matches API field names. Other map keys are data, such as node, image or zone names.
var fieldName = regexp.MustCompile(`^[a-z][A-Za-z]*$`)

// walk scans a value recursively. Below a data key it considers only lists, because maps there describe a single entry.
func (s *scanner) walk(value any, path string, belowData bool, owner types.NamespacedName) {
	switch value := value.(type) {
	case map[string]any:
		if !belowData {
			s.observeNames(locationKey{path, ""}, owner, slices.Collect(maps.Keys(value)))
		}
		for key, v := range value {
			if fieldName.MatchString(key) && !s.isNode(key) {
				s.walk(v, path+"."+key, belowData, owner)
			} else {
				s.walk(v, path+".*", true, owner)
			}
		}
	case []any:
		fields := map[string][]string{}
		for _, item := range value {
			collectStrings(item, "", fields)
		}
		for field, found := range fields {
			s.observeNames(locationKey{path, field}, owner, found)
		}
	}
}

// collectStrings groups the strings of a list item by field. The field "" is the item itself.
func collectStrings(value any, field string, into map[string][]string) {
	switch value := value.(type) {
	case string:
		into[field] = append(into[field], value)
	case map[string]any:
		for key, v := range value {
			if fieldName.MatchString(key) {
				collectStrings(v, strings.TrimPrefix(field+"."+key, "."), into)
			}
		}
	}
}

// observeNames records the strings of one map or list.
func (s *scanner) observeNames(key locationKey, owner types.NamespacedName, found []string) {
	n := s.stats[key]
	if n == nil {
		if len(s.stats) == maxLocations {
			return
		}
		n = &nameStats{entries: map[string]int{}, object: owner}
		s.stats[key] = n
	}
	seen := map[string]bool{}
	for _, name := range found {
		_, exists := s.nodes[name]
		switch isNode := s.isNode(name); {
		case name == "" || exists && !isNode || n.unknown > len(s.nodes):
			continue // the name is inconclusive, or the location can no longer qualify
		case isNode && seen[name]:
			n.repeated = true
		case !isNode && n.entries[name] == 0:
			n.unknown++
		}
		seen[name] = true
		n.entries[name]++
		n.multipleObjects = n.multipleObjects || n.object != owner
	}
}

// checkSiblingFields reports whether another field of the same list holds Node names, and whether that field repeats a
// Node, which indicates workload placement.
func (s *scanner) checkSiblingFields(key locationKey) (ambiguous, placement bool) {
	for other, n := range s.stats {
		if other.path == key.path && other.field != key.field && len(n.entries) > n.unknown {
			ambiguous, placement = true, placement || n.repeated
		}
	}
	return ambiguous, placement
}

// locations returns the locations with at least two existing Nodes that make up at least half of the distinct names,
// sorted by path. It excludes workload placements, which repeat a Node, and machine inventories, which predate their
// Nodes.
func (s *scanner) locations() []Location {
	var locations []Location
	for key, n := range s.stats {
		existing := len(n.entries) - n.unknown
		if existing < 2 || existing < n.unknown || n.repeated || 2*n.older > existing {
			continue
		}
		ambiguous, placement := s.checkSiblingFields(key)
		if placement {
			continue
		}
		p := Location{Ambiguous: ambiguous, Path: key.path, NodeField: key.field, Existing: existing, entries: n.entries}
		if !n.multipleObjects {
			p.Object = n.object
		}
		for name, entries := range n.entries {
			p.Entries += entries
			if _, exists := s.nodes[name]; !exists {
				p.Stale, p.StaleEntries = append(p.Stale, name), p.StaleEntries+entries
			}
		}
		slices.Sort(p.Stale)
		locations = append(locations, p)
	}
	slices.SortFunc(locations, func(a, b Location) int {
		return strings.Compare(a.Path+" "+a.NodeField, b.Path+" "+b.NodeField)
	})
	return locations
}
