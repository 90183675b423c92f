package scan

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
)

const (
	// minExistingNodes is the number of existing Nodes that a location must name. One match could be a coincidence.
	minExistingNodes = 2
	// maxLocations limits the fields tracked per resource. Real CRDs have up to 300.
	maxLocations = 2000
	// maxTrackedNames limits the names without a Node that are tracked per resource, at about 100 bytes each.
	maxTrackedNames = 250000
	// dissimilarMargin is how far the names at a location that resemble no Node may outnumber the cluster's Nodes before
	// the location is abandoned. It allows for deleted node pools with another naming scheme.
	dissimilarMargin = 200
)

// scanner accumulates statistics for the objects of one resource.
type scanner struct {
	nodeNames
	stats      map[locationKey]*nameStats
	finalizers map[string]*occurrences
	tracked    int // number of finalizers, and of names without a Node in stats
}

func newScanner(nodes Nodes) *scanner {
	return &scanner{nodeNames: newNodeNames(nodes), stats: map[locationKey]*nameStats{}, finalizers: map[string]*occurrences{}}
}

// locationKey holds the Path and NodeField of a Location.
type locationKey struct{ path, field string }

// occurrences counts entries, and tracks whether all of them are in one object.
type occurrences struct {
	count  int
	object types.NamespacedName // empty if there are several objects
}

func (o *occurrences) add(count int, object types.NamespacedName) {
	if o.count > 0 && o.object != object {
		object = types.NamespacedName{}
	}
	o.count, o.object = o.count+count, object
}

// nameStats summarizes the strings at one location.
type nameStats struct {
	occurrences
	entries    map[string]int // count by name
	unknown    int            // number of distinct names without a Node
	dissimilar int            // number of unknown names that do not resemble a Node's name
	spare      int            // number of unknown names whose entry has a spare state
	spareNodes bool           // the entry of an existing Node has a spare state
	repeated   bool           // a Node occurs twice in one map or list
	older      int            // number of objects that predate their Node
}

// entry is a possible node name, and the map value, list item or object status that it identifies.
type entry struct {
	name  string
	value any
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

// addObject scans the name, finalizers and status of an object.
func (s *scanner) addObject(o *object) {
	name := types.NamespacedName{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
	if o.mayBePerNodeRecord() {
		s.recordNames(locationKey{}, name, []entry{{name.Name, o.Status}})
		if stats := s.stats[locationKey{}]; stats != nil && o.Metadata.CreationTimestamp.Before(s.nodes[name.Name]) {
			stats.older++
		}
	}
	s.recordFinalizers(name, o.Metadata.Finalizers)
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
			entries := make([]entry, 0, len(value))
			for key, v := range value {
				entries = append(entries, entry{key, v})
			}
			s.recordNames(locationKey{path, ""}, objectName, entries)
		}
		for key, v := range value {
			if fieldName.MatchString(key) && !s.isNode(key) {
				s.walk(v, path+"."+key, belowData, objectName)
			} else {
				s.walk(v, path+".*", true, objectName)
			}
		}
	case []any:
		fields := map[string][]entry{}
		for _, item := range value {
			collectStrings(item, item, "", fields)
		}
		for field, found := range fields {
			s.recordNames(locationKey{path, field}, objectName, found)
		}
	}
}

// collectStrings groups the strings in value, which is part of a list item, by field. The field "" is the item itself.
func collectStrings(item, value any, field string, into map[string][]entry) {
	switch value := value.(type) {
	case string:
		into[field] = append(into[field], entry{value, item})
	case map[string]any:
		for key, v := range value {
			if fieldName.MatchString(key) {
				collectStrings(item, v, strings.TrimPrefix(field+"."+key, "."), into)
			}
		}
	}
}

// spareStates holds the words that describe an unused machine in an inventory.
var spareStates = sets.New("available", "free", "idle", "spare", "standby", "unallocated", "unassigned", "unprovisioned", "unused")

// hasSpareState reports whether a value, or one of its nested fields, is one of spareStates.
func hasSpareState(value any) bool {
	switch value := value.(type) {
	case string:
		return spareStates.Has(strings.ToLower(value))
	case map[string]any:
		for _, v := range value {
			if hasSpareState(v) {
				return true
			}
		}
	}
	return false
}

// recordNames adds the entries of one map or list to the statistics of its location.
func (s *scanner) recordNames(key locationKey, objectName types.NamespacedName, found []entry) {
	stats := s.stats[key]
	if stats == nil {
		if len(s.stats) == maxLocations {
			return
		}
		stats = &nameStats{entries: map[string]int{}}
		s.stats[key] = stats
	}
	seen := sets.New[string]()
	for _, e := range found {
		_, exists := s.nodes[e.name]
		switch isNode := s.isNode(e.name); {
		case e.name == "" || exists && !isNode || s.isAbandoned(stats):
			continue
		case isNode:
			stats.repeated = stats.repeated || seen.Has(e.name)
			stats.spareNodes = stats.spareNodes || hasSpareState(e.value)
			seen.Insert(e.name)
		case stats.entries[e.name] == 0:
			s.tracked++
			stats.unknown++
			if !s.resemblesNode(e.name) {
				stats.dissimilar++
			} else if hasSpareState(e.value) {
				stats.spare++
			}
		}
		stats.entries[e.name]++
		stats.add(1, objectName)
	}
}

// isAbandoned reports whether a location has too many unrelated names to be worth tracking.
func (s *scanner) isAbandoned(stats *nameStats) bool {
	return stats.dissimilar > len(s.nodes)+dissimilarMargin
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

// classify reports whether a location appears to hold per-node entries, and whether that is uncertain.
func (s *scanner) classify(stats *nameStats) (perNode, uncertain bool) {
	existing := len(stats.entries) - stats.unknown
	switch {
	case existing < minExistingNodes || s.isAbandoned(stats):
		return false, false
	case stats.repeated: // a list of workload placements
		return false, false
	case 2*stats.older > existing: // an inventory of machines that existed before their Nodes
		return false, false
	case existing >= stats.unknown:
		return true, false
	case 2*stats.spare > stats.unknown && !stats.spareNodes: // an inventory of mostly unused machines
		return false, false
	}
	// In a large leak, deleted nodes outnumber existing ones, so weaker evidence must do.
	return 2*stats.dissimilar < stats.unknown && s.coversHalfOfSimilarNodes(stats.entries), true
}

// locations returns the locations that appear to hold per-node entries, sorted by path.
func (s *scanner) locations() []Location {
	locations := s.finalizerLocations()
	for key, stats := range s.stats {
		perNode, uncertain := s.classify(stats)
		if !perNode {
			continue
		}
		if ambiguous, placement := s.checkSiblingFields(key); !placement {
			l := Location{Path: key.path, NodeField: key.field, Ambiguous: ambiguous, Uncertain: uncertain, Object: stats.object, entries: stats.entries}
			l.countEntries(s.nodes)
			locations = append(locations, l)
		}
	}
	slices.SortFunc(locations, func(a, b Location) int {
		return cmp.Or(cmp.Compare(a.Path, b.Path), cmp.Compare(a.NodeField, b.NodeField), cmp.Compare(a.Prefix, b.Prefix), cmp.Compare(a.Suffix, b.Suffix))
	})
	return locations
}
