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
	// conclusiveNodes is the number of existing Nodes from which a location need not cover half of their pool.
	conclusiveNodes = 3
	// maxLocations limits the fields tracked per resource. Real CRDs have up to 300.
	maxLocations = 2000
	// maxTrackedNames limits the names without a Node that are tracked per resource, at about 100 bytes each.
	maxTrackedNames = 250000
	// dissimilarMargin is how far the names at a location that resemble no Node may outnumber the cluster's Nodes before
	// the location is abandoned. It allows for deleted node pools with another naming scheme.
	dissimilarMargin = 200
	// maxPathLength limits field paths, in bytes. Otherwise, deep nesting or a huge key would take quadratic time and
	// space. It leaves room for a key that is a node name.
	maxPathLength = 512
)

// scanner accumulates statistics for the objects of one resource.
type scanner struct {
	nodeNames
	evaluations evaluations
	stats       map[locationKey]*nameStats
	finalizers  map[string]*finalizerStats
	tracked     int  // number of finalizers, and of names without a Node in stats
	skippedDeep bool // some value is beyond maxPathLength
}

func newScanner(nodes Nodes) *scanner {
	return &scanner{nodeNames: newNodeNames(nodes), stats: map[locationKey]*nameStats{}, finalizers: map[string]*finalizerStats{}}
}

// locationKey holds the Path and NodeField of a Location.
type locationKey struct{ path, field string }

// occurrences counts entries, and tracks whether all of them are in one object.
type occurrences struct {
	count  int
	object types.NamespacedName // empty if there are several objects
}

func (o *occurrences) add(count int, objectName types.NamespacedName) {
	if o.count == 0 {
		o.object = objectName
	} else if o.object != objectName {
		o.object = types.NamespacedName{}
	}
	o.count += count
}

// nameStats summarizes the strings at one location.
type nameStats struct {
	occurrences
	entries    map[string]int // count by name
	evaluated  map[string]int // count by name of the entries that a target has evaluated
	unknown    int            // number of distinct names without a Node
	dissimilar int            // number of unknown names that do not resemble a Node's name
	spare      int            // number of the other unknown names whose entry has one of spareStates
	spareNodes bool           // the entry of an existing Node has one of spareStates
	repeated   bool           // a Node occurs twice in one map or list
	older      int            // number of objects that predate their Node
}

func (n *nameStats) existingNodes() int { return len(n.entries) - n.unknown }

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

func (s *scanner) addObject(obj *object) {
	objectName := types.NamespacedName{Namespace: obj.Metadata.Namespace, Name: obj.Metadata.Name}
	if obj.mayBePerNodeRecord() {
		s.recordObjectName(obj, objectName)
	}
	s.recordFinalizers(objectName, obj.Metadata.Finalizers)
	s.walk(obj.Status, statusPath{text: "status"}, objectName)
}

// recordObjectName records the name of an object as a possible node name. An object that is older than the Node of the
// same name is also counted in nameStats.older. Such an object probably represents the machine, not the state of the
// Node.
func (s *scanner) recordObjectName(obj *object, objectName types.NamespacedName) {
	key := locationKey{path: objectNamesPath}
	s.recordNames(key, objectName, []entry{{name: objectName.Name, value: obj.Status}})

	stats := s.stats[key] // nil if the scanner already tracks maxLocations
	nodeCreated, nodeExists := s.nodes[objectName.Name]
	if stats != nil && nodeExists && obj.Metadata.CreationTimestamp.Before(nodeCreated) {
		stats.older++
	}
}

// mayBePerNodeRecord reports whether the object could record the state of one node, and so become useless when that
// Node is deleted. An object does not qualify if it has finalizers, or an owner other than a Node, DaemonSet or
// Namespace. Such objects usually represent machines, and machines outlive their Nodes.
func (o *object) mayBePerNodeRecord() bool {
	for _, owner := range o.Metadata.OwnerReferences {
		if !slices.Contains([]string{"Node", "DaemonSet", "Namespace"}, owner.Kind) {
			return false
		}
	}
	return len(o.Metadata.Finalizers) == 0
}

// fieldName matches API field names. Other map keys are data, such as node, image or zone names. A key with a digit is a
// field name only if it is in camel case or snake case: ipv4Nodes and ipv4_nodes are fields, but node1 is data.
var fieldName = regexp.MustCompile(`^[a-z]([a-z]*|[a-z0-9]*[A-Z_]\w*)$`)

// statusPath is the position of a value in the status of an object.
type statusPath struct {
	// text has the format of Location.Path.
	text string
	// belowData is true below a map key that is data, such as a node name, rather than the name of an API field.
	belowData bool
}

// walk records the map keys and list items in a value as possible node names. It descends into maps, but not into lists.
func (s *scanner) walk(value any, path statusPath, objectName types.NamespacedName) {
	if len(path.text) > maxPathLength {
		s.skippedDeep = true
		return
	}
	switch value := value.(type) {
	case map[string]any:
		s.walkMap(value, path, objectName)
	case []any:
		entriesByField := map[string][]entry{}
		for _, item := range value {
			s.collectStrings(item, item, "", entriesByField)
		}
		for field, entries := range entriesByField {
			s.recordNames(locationKey{path: path.text, field: field}, objectName, entries)
		}
	}
}

// walkMap records the keys of a map as possible node names, and walks its values. A key is either an API field name or
// data, such as the name of a node or an image. The values of all data keys share the path segment "*".
func (s *scanner) walkMap(values map[string]any, path statusPath, objectName types.NamespacedName) {
	// Below a key that is data, a map describes a single entry, so its keys are not entries themselves.
	if !path.belowData {
		entries := make([]entry, 0, len(values))
		for key, value := range values {
			entries = append(entries, entry{name: key, value: value})
		}
		s.recordNames(locationKey{path: path.text}, objectName, entries)
	}

	for key, value := range values {
		if fieldName.MatchString(key) && !s.isNode(key) {
			s.walk(value, statusPath{text: path.text + "." + key, belowData: path.belowData}, objectName)
		} else {
			s.walk(value, statusPath{text: path.text + ".*", belowData: true}, objectName)
		}
	}
}

// collectStrings adds each string in a list item to entriesByField. The map key is the string's dotted path within the
// item, such as nodeRef.name. Nested lists, and keys that are not API field names, are skipped.
//
// The value and field arguments track the recursion: they are the current part of the item and its path. To start, pass
// the item itself and "".
func (s *scanner) collectStrings(item, value any, field string, entriesByField map[string][]entry) {
	if len(field) > maxPathLength {
		s.skippedDeep = true
		return
	}
	switch value := value.(type) {
	case string:
		entriesByField[field] = append(entriesByField[field], entry{name: value, value: item})
	case map[string]any:
		for key, child := range value {
			if fieldName.MatchString(key) {
				childField := strings.TrimPrefix(field+"."+key, ".")
				s.collectStrings(item, child, childField, entriesByField)
			}
		}
	}
}

// spareStates holds the words that describe an unused machine in an inventory.
var spareStates = sets.New("available", "free", "idle", "spare", "standby", "unallocated", "unassigned", "unprovisioned", "unused")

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

// recordNames adds the entries of one map or list to the statistics of its location. To bound the memory usage, it
// ignores new locations beyond maxLocations, and further entries of a location that has too many unrelated names.
func (s *scanner) recordNames(key locationKey, objectName types.NamespacedName, entries []entry) {
	stats := s.stats[key]
	if stats == nil {
		if len(s.stats) == maxLocations {
			return
		}
		stats = &nameStats{entries: map[string]int{}, evaluated: map[string]int{}}
		s.stats[key] = stats
	}

	seen := sets.New[string]()
	for _, e := range entries {
		_, exists := s.nodes[e.name]
		isNode := s.isNode(e.name)
		// A Node name that is also a common word, such as "default", is no evidence either way.
		isAmbiguous := exists && !isNode
		if e.name == "" || isAmbiguous || s.isAbandoned(stats) {
			continue
		}

		stats.repeated = stats.repeated || (isNode && seen.Has(e.name))
		seen.Insert(e.name)

		if isNode {
			stats.spareNodes = stats.spareNodes || hasSpareState(e.value)
		} else if stats.entries[e.name] == 0 { // the first entry with this name
			s.countUnknownName(stats, e)
		}
		if s.evaluations.hasEntry(entryID{object: objectName, path: key.path, name: e.name}) {
			stats.evaluated[e.name]++
		}
		stats.entries[e.name]++
		stats.add(1, objectName)
	}
}

// countUnknownName counts a name that no Node has. e is the name's first entry at a location. Two signs suggest that
// the name does not belong to a deleted node, and the first sign that applies is counted too:
//   - stats.dissimilar: the name does not resemble the names of the Nodes.
//   - stats.spare: the entry describes a spare machine (see spareStates).
func (s *scanner) countUnknownName(stats *nameStats, e entry) {
	s.tracked++
	stats.unknown++
	if !s.resemblesNode(e.name) {
		stats.dissimilar++
	} else if hasSpareState(e.value) {
		stats.spare++
	}
}

// isAbandoned reports whether a location has so many names that resemble no Node that it is no longer worth tracking.
func (s *scanner) isAbandoned(stats *nameStats) bool {
	return stats.dissimilar > len(s.nodes)+dissimilarMargin
}

// checkSiblingFields inspects the other fields of the same list items. The key identifies the list and the field to
// leave out. The results are:
//   - ambiguous: another field also holds Node names.
//   - isPlacement: another field names the same Node twice in one list. The items are then workloads that were placed
//     on nodes, not one entry per node.
func (s *scanner) checkSiblingFields(key locationKey) (ambiguous, isPlacement bool) {
	for other, stats := range s.stats {
		isSibling := other.path == key.path && other.field != key.field
		if !isSibling || stats.existingNodes() == 0 {
			continue
		}
		ambiguous = true
		if stats.repeated {
			isPlacement = true
		}
	}
	return ambiguous, isPlacement
}

// confidence is how likely a location is to hold one entry per node.
type confidence int

const (
	notPerNode confidence = iota
	possiblyPerNode
	likelyPerNode
)

// classify judges from a location's statistics whether the location holds one entry per node:
//   - likelyPerNode: at least half of the names are existing Nodes.
//   - possiblyPerNode: fewer names are existing Nodes, but most of the other names look like deleted nodes.
//   - notPerNode: anything else, including lists of workloads and inventories of machines.
func (s *scanner) classify(stats *nameStats) confidence {
	existing := stats.existingNodes()
	mostPredateTheirNodes := 2*stats.older > existing
	mostUnknownAreSpare := 2*stats.spare > stats.unknown
	switch {
	case existing < minExistingNodes || s.isAbandoned(stats):
		return notPerNode
	case stats.repeated: // a list that names a Node twice describes workloads
		return notPerNode
	case mostPredateTheirNodes: // an inventory of machines
		return notPerNode
	case existing >= stats.unknown:
		return likelyPerNode
	case mostUnknownAreSpare && !stats.spareNodes: // an inventory in which only the machines without a Node are unused
		return notPerNode
	}

	// In a large leak, deleted nodes outnumber existing ones, so weaker evidence is accepted.
	mostUnknownResembleNodes := 2*stats.dissimilar < stats.unknown
	namesEnoughNodes := existing >= conclusiveNodes || s.coversHalfOfSimilarNodes(stats.entries)
	if mostUnknownResembleNodes && namesEnoughNodes {
		return possiblyPerNode
	}
	return notPerNode
}

// locations returns the locations that appear to hold per-node entries in the objects added so far, sorted by path.
func (s *scanner) locations() []Location {
	locations := s.finalizerLocations()
	for key, stats := range s.stats {
		likelihood := s.classify(stats)
		if likelihood == notPerNode {
			continue
		}
		ambiguous, isPlacement := s.checkSiblingFields(key)
		if isPlacement { // the list holds workloads, not one entry per node
			continue
		}

		location := Location{
			Path:      key.path,
			NodeField: key.field,
			Ambiguous: ambiguous,
			Object:    stats.object,
			entries:   stats.entries,
			evaluated: stats.evaluated,
		}
		location.countEntries(s.nodes)
		// A word such as "default" or "total" is probably in use, so a target must not assume that it names a node.
		isOrdinaryWord := func(name string) bool { return !s.hasRequiredDigit(name) }
		location.Uncertain = likelihood == possiblyPerNode || slices.ContainsFunc(location.Stale, isOrdinaryWord)
		locations = append(locations, location)
	}

	slices.SortFunc(locations, func(a, b Location) int {
		return cmp.Or(
			cmp.Compare(a.Path, b.Path),
			cmp.Compare(a.NodeField, b.NodeField),
			cmp.Compare(a.Prefix, b.Prefix),
			cmp.Compare(a.Suffix, b.Suffix),
		)
	})
	return locations
}
