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

// maxLocations limits the fields tracked per resource. Real CRDs have up to 300.
const maxLocations = 2000

// scanner accumulates statistics for the objects of one resource.
type scanner struct {
	nodes        Nodes
	requireDigit bool // ignore Node names without a digit; see Nodes.mostHaveDigits
	stats        map[locationKey]*nameStats
}

func newScanner(nodes Nodes) *scanner {
	return &scanner{nodes: nodes, requireDigit: nodes.mostHaveDigits(), stats: map[locationKey]*nameStats{}}
}

// isNode reports whether text unambiguously names an existing Node.
func (s *scanner) isNode(text string) bool {
	_, exists := s.nodes[text]
	return exists && (!s.requireDigit || hasDigit(text))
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
	if o.mayBePerNodeRecord() {
		s.recordNames(locationKey{}, name, []string{name.Name})
		if stats := s.stats[locationKey{}]; stats != nil && o.Metadata.CreationTimestamp.Before(s.nodes[name.Name]) {
			stats.older++
		}
	}
	s.walk(o.Status, "status", false, name)
}

// mayBePerNodeRecord reports whether the object could be a per-node record. Objects with finalizers, or with
// owners other than a Node, DaemonSet or Namespace, usually represent machines and outlive their Nodes.
func (o *object) mayBePerNodeRecord() bool {
	for _, owner := range o.Metadata.OwnerReferences {
		if !slices.Contains([]string{"Node", "DaemonSet", "Namespace"}, owner.Kind) {
			return false
		}
	}
	return len(o.Metadata.Finalizers) == 0
}

// fieldName matches API field names. Other map keys are data, such as node, image or zone names.
var fieldName = regexp.MustCompile(`^[a-z][A-Za-z]*$`)

// walk records the map keys and list items in a value, recursively. belowData is true below a key that is data, such as
// a node name. Map keys are ignored there, because such a map describes a single entry.
func (s *scanner) walk(value any, path string, belowData bool, objectName types.NamespacedName) {
	switch value := value.(type) {
	case map[string]any:
		if !belowData {
			s.recordNames(locationKey{path, ""}, objectName, slices.Collect(maps.Keys(value)))
		}
		for key, v := range value {
			if fieldName.MatchString(key) && !s.isNode(key) {
				s.walk(v, path+"."+key, belowData, objectName)
			} else {
				s.walk(v, path+".*", true, objectName)
			}
		}
	case []any:
		fields := map[string][]string{}
		for _, item := range value {
			collectStrings(item, "", fields)
		}
		for field, found := range fields {
			s.recordNames(locationKey{path, field}, objectName, found)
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

// recordNames adds the strings of one map or list to the statistics of its location.
func (s *scanner) recordNames(key locationKey, objectName types.NamespacedName, found []string) {
	stats := s.stats[key]
	if stats == nil {
		if len(s.stats) == maxLocations {
			return
		}
		stats = &nameStats{entries: map[string]int{}, object: objectName}
		s.stats[key] = stats
	}
	seen := map[string]bool{}
	for _, name := range found {
		_, exists := s.nodes[name]
		switch isNode := s.isNode(name); {
		case name == "" || exists && !isNode || stats.unknown > len(s.nodes):
			continue // the name is inconclusive, or the location can no longer qualify
		case isNode && seen[name]:
			stats.repeated = true
		case !isNode && stats.entries[name] == 0:
			stats.unknown++
		}
		seen[name] = true
		stats.entries[name]++
		stats.multipleObjects = stats.multipleObjects || stats.object != objectName
	}
}

// checkSiblingFields inspects the other fields of the same list. ambiguous is true if one of them also holds Node
// names. placement is true if such a field repeats a Node, which indicates that the items are workloads rather than
// nodes.
func (s *scanner) checkSiblingFields(key locationKey) (ambiguous, placement bool) {
	for other, stats := range s.stats {
		if other.path == key.path && other.field != key.field && len(stats.entries) > stats.unknown {
			ambiguous, placement = true, placement || stats.repeated
		}
	}
	return ambiguous, placement
}

// locations returns the locations that appear to hold per-node entries, sorted by path. A location qualifies if at
// least two, and at least half, of its distinct names are existing Nodes. It is excluded if a Node occurs twice in one
// list, as in workload placements, or if most objects are older than their Nodes, as in machine inventories.
func (s *scanner) locations() []Location {
	var locations []Location
	for key, stats := range s.stats {
		existing := len(stats.entries) - stats.unknown
		if existing < 2 || existing < stats.unknown || stats.repeated || 2*stats.older > existing {
			continue
		}
		ambiguous, placement := s.checkSiblingFields(key)
		if placement {
			continue
		}
		l := Location{Ambiguous: ambiguous, Path: key.path, NodeField: key.field, Existing: existing, entries: stats.entries}
		if !stats.multipleObjects {
			l.Object = stats.object
		}
		for name, entries := range stats.entries {
			l.Entries += entries
			if _, exists := s.nodes[name]; !exists {
				l.Stale, l.StaleEntries = append(l.Stale, name), l.StaleEntries+entries
			}
		}
		slices.Sort(l.Stale)
		locations = append(locations, l)
	}
	slices.SortFunc(locations, func(a, b Location) int {
		return strings.Compare(a.Path+" "+a.NodeField, b.Path+" "+b.NodeField)
	})
	return locations
}
