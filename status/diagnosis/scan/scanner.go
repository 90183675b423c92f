package scan

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
)

const (
	// minExistingNodes is the number of existing Nodes that a location must name in a scan. One could be a coincidence.
	minExistingNodes = 2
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

// scanner accumulates statistics for the objects of one resource. Scanners can run concurrently.
type scanner struct {
	*nodeNames
	kind        string // of the resource
	evaluations evaluations
	minExisting int
	// includeFinished and includeForeign also report the names in finished objects, and in the lists, maps and clusters
	// without an existing Node. Most of those are correct: history, and the nodes of other clusters.
	includeFinished, includeForeign bool
	// wanted is the name whose objects are recorded, if any.
	wanted string
	// hungBefore is the latest deletionTimestamp of a deletion that hangs. If it is zero, none does.
	hungBefore time.Time

	deletions  []HungDeletion
	stats      map[locationKey]*nameStats
	finalizers map[string]*occurrences
	bytesRead  int
	lists      int  // number of calls to recordNames
	tracked    int  // number of finalizers, of deletions, and of names without a Node in stats
	incomplete bool // an object or a value was beyond a limit
	machines   bool // an object has a providerID
	// clusters holds the objects with a status.nodeName by object.cluster.
	clusters map[string]*cluster
}

// cluster holds the objects that appear to describe the nodes of one cluster.
type cluster struct {
	isLocal bool // the status.nodeName of an object is an existing Node
	members []member
}

// member is an object that is not silenced for another reason.
type member struct {
	object types.NamespacedName
	names  [len(objectPaths)]string
}

func newScanner(names *nodeNames, kind string) *scanner {
	return &scanner{
		nodeNames:   names,
		kind:        kind,
		minExisting: minExistingNodes,
		stats:       map[locationKey]*nameStats{},
		finalizers:  map[string]*occurrences{},
		clusters:    map[string]*cluster{},
	}
}

// locationKey holds the Path, NodeField and IsObject of a Location. The path alone does not decide the last, because
// status.nodeName can also be a list or a map.
type locationKey struct {
	path, field string
	isObject    bool
}

// occurrences counts the entries of one name at one location.
type occurrences struct {
	count    int
	silenced int                  // entries that a target has evaluated, that are kept, or that appear to be correct
	object   types.NamespacedName // empty if there are several objects
	isNode   bool
	lastList int // value of scanner.lists

	// Only for scanner.wanted:
	objects []types.NamespacedName // those that are not silenced
	held    bool                   // one of those has finalizers or an owner, so that a target would not delete it
	spared  bool                   // an entry is silenced, but has no keep annotation that would protect it from a new target
}

func (o *occurrences) addWanted(obj *object, silenced bool) {
	if silenced {
		o.spared = o.spared || !obj.isKept()
		return
	}
	o.held = o.held || obj.isHeld()
	if len(o.objects) == 0 || o.objects[len(o.objects)-1] != obj.key() {
		o.objects = append(o.objects, obj.key())
	}
}

func (o *occurrences) add(objectName types.NamespacedName, silenced bool) {
	if o.count == 0 {
		o.object = objectName
	} else if o.object != objectName {
		o.object = types.NamespacedName{}
	}
	o.count++
	if silenced {
		o.silenced++
	}
}

// nameStats summarizes the strings at one location.
type nameStats struct {
	names      map[string]*occurrences
	existing   int  // number of names of existing Nodes
	dissimilar int  // number of other names that do not resemble a Node's name
	repeated   bool // a Node occurs twice in one list
	vouched    bool // its name says "node", and another list in the same status names an existing Node
	older      int  // number of objects that predate their Node, less the number of those that do not
}

// object holds the scanned fields of a custom resource.
type object struct {
	Metadata struct {
		Namespace         string            `json:"namespace"`
		Name              string            `json:"name"`
		CreationTimestamp time.Time         `json:"creationTimestamp"`
		DeletionTimestamp string            `json:"deletionTimestamp"`
		Finalizers        []string          `json:"finalizers"`
		Labels            map[string]string `json:"labels"`
		Annotations       struct {
			Keep string `json:"unstale.dev/keep"`
		} `json:"annotations"`
		OwnerReferences []struct {
			Kind string `json:"kind"`
		} `json:"ownerReferences"`
	} `json:"metadata"`
	Spec struct {
		NodeName    string `json:"nodeName"`
		ProviderID  string `json:"providerID"`
		ClusterName string `json:"clusterName"`
	} `json:"spec"`
	Status map[string]any `json:"status"`

	finished bool // caches isFinished
}

func (o *object) key() types.NamespacedName {
	return types.NamespacedName{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
}

func (o *object) isKept() bool { return o.Metadata.Annotations.Keep == "true" }

func (o *object) isTerminating() bool {
	return o.Metadata.DeletionTimestamp != "" && len(o.Metadata.Finalizers) > 0
}

func (o *object) isMachine() bool { return o.Spec.ProviderID != "" || o.Status["providerID"] != nil }

// cluster returns a text that differs between the machines of different clusters.
func (o *object) cluster() string {
	parts := []string{o.Metadata.Namespace, o.Spec.ClusterName}
	for key, value := range o.Metadata.Labels {
		if strings.Contains(key[strings.LastIndex(key, "/")+1:], "cluster") { // such as cluster.x-k8s.io/cluster-name
			parts = append(parts, key+"="+value)
		}
	}
	slices.Sort(parts[2:])
	return strings.Join(parts, " ")
}

// isFinished reports whether the object is the record of a task that has ended, by the conventions of Jobs and pods.
// One that waits for its deletion, or a failed machine, may be stuck instead.
func (o *object) isFinished() bool {
	if o.Metadata.DeletionTimestamp != "" || o.isMachine() {
		return false
	}
	hasEnded := func(value any) bool {
		text, _ := value.(string)
		return slices.Contains([]string{"succeeded", "complete", "completed", "finished", "done", "failed"}, strings.ToLower(text))
	}
	for _, field := range []string{"completionTime", "completionTimestamp", "finishedAt"} {
		if text, _ := o.Status[field].(string); text != "" {
			return true
		}
	}
	conditions, _ := o.Status["conditions"].([]any)
	return hasEnded(o.Status["phase"]) || hasEnded(o.Status["state"]) || slices.ContainsFunc(conditions, func(item any) bool {
		// A long-lived resource can have the condition Failed because of a deleted node.
		condition, _ := item.(map[string]any)
		return condition["status"] == "True" && condition["type"] != "Failed" && hasEnded(condition["type"])
	})
}

// isHeld reports whether the object has finalizers, or an owner other than a Node, DaemonSet or Namespace.
func (o *object) isHeld() bool {
	held := len(o.Metadata.Finalizers) > 0
	for _, owner := range o.Metadata.OwnerReferences {
		held = held || (owner.Kind != "Node" && owner.Kind != "DaemonSet" && owner.Kind != "Namespace")
	}
	return held
}

// ownNames returns the values at objectPaths. It omits the name of an object that is held, because that usually represents
// a machine, after which the Node was named.
func (o *object) ownNames() [len(objectPaths)]string {
	name := o.Metadata.Name
	if o.isHeld() {
		name = ""
	}
	inStatus, _ := o.Status["nodeName"].(string)
	return [...]string{o.Spec.NodeName, o.Metadata.Labels[corev1.LabelHostname], inStatus, name}
}

func (s *scanner) addObject(obj *object) {
	s.machines = s.machines || obj.isMachine()
	obj.finished = obj.isFinished()
	s.recordDeletion(obj)

	for i, name := range obj.ownNames() {
		if name == "" {
			continue
		}
		if objectPaths[i] == StatusNodeNamePath {
			s.addToCluster(obj, name)
		}
		stats := s.recordNames(locationKey{path: objectPaths[i], isObject: true}, obj, []string{name}, true)
		if stats == nil || stats.names[name] == nil || !stats.names[name].isNode {
			continue
		}
		if obj.Metadata.CreationTimestamp.Before(s.nodes[s.nodeOf(name)]) {
			stats.older++
		} else {
			stats.older--
		}
	}
	s.recordFinalizers(obj)
	s.recordLists(obj, s.walk(obj, obj.Status, "status", false, nil))
}

// isSilenced reports whether the entries of an object, or the whole object, are left out. The step for a whole object that is
// terminating is about its finalizers, so a search for one name must not suggest deleting it.
func (s *scanner) isSilenced(obj *object, whole bool) bool {
	return obj.isKept() || (obj.finished && !s.includeFinished) || (whole && obj.isTerminating() && s.wanted != "")
}

func (s *scanner) addToCluster(obj *object, node string) {
	id := obj.cluster()
	c := cmp.Or(s.clusters[id], &cluster{})
	s.clusters[id] = c
	c.isLocal = c.isLocal || s.hasNode(node)
	if c.isLocal {
		c.members = nil
	} else if !s.isSilenced(obj, true) && !s.evaluations.hasEntry(entryID{object: obj.key()}) {
		c.members = append(c.members, member{obj.key(), obj.ownNames()})
	}
}

// nameList holds the strings of one list, or of one field of its items.
type nameList struct {
	key     locationKey
	names   []string
	hasNode bool
}

// recordLists records the lists of one status. A list of failures, for example, can name only deleted nodes. It still
// counts as this cluster's if its name says "node", and another list names an existing Node.
func (s *scanner) recordLists(obj *object, lists []nameList) {
	withNode := sets.New[string]()
	for _, list := range lists {
		if list.hasNode {
			withNode.Insert(list.key.path)
		}
	}
	for _, list := range lists {
		vouched := len(withNode) > 0 && !withNode.Has(list.key.path) && saysNode(list.key.path+"."+list.key.field)
		if stats := s.recordNames(list.key, obj, list.names, list.hasNode || vouched); stats != nil && vouched {
			stats.vouched = true
		}
	}
}

// walk records the map keys in a value as possible node names, and appends its lists to lists. It descends into maps, but
// not into lists.
//
// The values of all keys that are data share the path segment "*". Below such a key, a map describes a single entry, so
// its keys are not entries themselves.
func (s *scanner) walk(obj *object, value any, path string, belowData bool, lists []nameList) []nameList {
	if len(path) > maxPathLength {
		s.incomplete = true
		return lists
	}
	switch value := value.(type) {
	case map[string]any:
		keys := make([]string, 0, len(value))
		for key, child := range value {
			keys = append(keys, key)
			switch child.(type) {
			case map[string]any, []any:
				if isFieldName(key) && !s.isNode(key) {
					lists = s.walk(obj, child, path+"."+key, belowData, lists)
				} else {
					lists = s.walk(obj, child, path+".*", true, lists)
				}
			}
		}
		if !belowData {
			s.recordNames(locationKey{path: path}, obj, keys, s.hasNode(keys...))
		}
	case []any:
		namesByField := map[string][]string{}
		for _, item := range value {
			s.collectStrings(item, "", namesByField)
		}
		for field, names := range namesByField {
			lists = append(lists, nameList{locationKey{path: path, field: field}, names, s.hasNode(names...)})
		}
	}
	return lists
}

// collectStrings adds each string in a list item to namesByField, under its dotted path within the item, such as
// nodeRef.name. It skips nested lists, and keys that are data.
func (s *scanner) collectStrings(value any, field string, namesByField map[string][]string) {
	if len(field) > maxPathLength {
		s.incomplete = true
		return
	}
	switch value := value.(type) {
	case string:
		namesByField[field] = append(namesByField[field], value)
	case map[string]any:
		if field != "" {
			field += "."
		}
		for key, child := range value {
			if isFieldName(key) {
				s.collectStrings(child, field+key, namesByField)
			}
		}
	}
}

// recordNames adds the names in one map, list or field to the statistics of its location. To bound the memory usage, it
// returns nil for a location beyond maxLocations, and ignores the rest of a location that has too many unrelated names.
// isLocal is false if nothing shows that the names are this cluster's.
func (s *scanner) recordNames(key locationKey, obj *object, names []string, isLocal bool) *nameStats {
	stats := s.stats[key]
	if stats == nil {
		if len(s.stats) == maxLocations {
			return nil
		}
		stats = &nameStats{names: map[string]*occurrences{}}
		s.stats[key] = stats
	}

	s.lists++
	ownNames := obj.ownNames()
	isForeign, silenced := !isLocal && !s.includeForeign, s.isSilenced(obj, key.isObject)
	for _, name := range names {
		// An object that repeats its own node in its status is one finding.
		if name == "" || s.isAbandoned(stats) || (!key.isObject && slices.Contains(ownNames[:], name)) {
			continue
		}
		found := stats.names[name]
		if found == nil {
			if _, exists := s.nodes[name]; exists && s.isWord(name) {
				continue // no evidence either way
			}
			found = &occurrences{isNode: s.nodeOf(name) != ""}
			stats.names[name] = found
			if found.isNode {
				stats.existing++
			} else {
				s.tracked++
				if (!key.isObject || key.path == ObjectNamePath) && !s.resemblesNode(name) {
					stats.dissimilar++
				}
			}
		}
		stats.repeated = stats.repeated || (found.isNode && found.lastList == s.lists)
		found.lastList = s.lists

		id := entryID{object: obj.key()}
		if !key.isObject {
			id.path, id.name = key.path, name
		}
		silenced := silenced || s.evaluations.hasEntry(id)
		found.add(id.object, silenced || isForeign)
		if name == s.wanted {
			found.addWanted(obj, silenced || isForeign)
		}
	}
	return stats
}

func (s *scanner) isAbandoned(stats *nameStats) bool {
	return stats.dissimilar > len(s.nodes)+dissimilarMargin
}

// holdsNodeNames is the rule that decides whether a location is reported.
func (s *scanner) holdsNodeNames(key locationKey, stats *nameStats) bool {
	if len(stats.names) == 0 || 2*stats.dissimilar > len(stats.names) || s.isAbandoned(stats) {
		return false
	}
	name := key.path + "." + key.field
	if key.isObject && key.path == ObjectNamePath {
		name = s.kind
	}
	return stats.existing >= s.minExisting || stats.vouched || (stats.existing == s.minExisting-1 && saysNode(name))
}

// locations returns the locations that appear to hold per-node entries in the objects added so far, sorted by path.
func (s *scanner) locations() []Location {
	locations := s.finalizerLocations()

	// Of the ways in which the objects name their node, the one that names the most Nodes is reported.
	var objectPath string
	// A machine exists before its Node, so a missing Node means nothing, unless the status shows that it had registered.
	areMachines := func(stats *nameStats) bool { return s.machines || stats.older > 0 }
	isReported := func(key locationKey, stats *nameStats) bool {
		return (key == locationKey{path: StatusNodeNamePath, isObject: true} || !areMachines(stats)) && s.holdsNodeNames(key, stats)
	}
	mostNodes := -1
	for _, path := range objectPaths {
		key := locationKey{path: path, isObject: true}
		if stats := s.stats[key]; stats != nil && stats.existing > mostNodes && isReported(key, stats) {
			objectPath, mostNodes = path, stats.existing
		}
	}

	for key, stats := range s.stats {
		if (key.isObject && key.path != objectPath) || !isReported(key, stats) {
			continue
		}
		ambiguous, otherHasNode, isPlacement := s.compareFields(key)
		if isPlacement || (otherHasNode && stats.existing == 0) {
			continue
		}
		location := Location{Path: key.path, NodeField: key.field, IsObject: key.isObject, Ambiguous: ambiguous, Machines: areMachines(stats)}
		if key.isObject {
			// Machines get no target, so there is none that would cover the names of other clusters.
			if !s.includeForeign || location.Machines {
				s.silenceOtherClusters(key.path, stats)
			}
		}
		s.classifyNames(&location, stats.names)
		locations = append(locations, location)
	}

	slices.SortFunc(locations, func(a, b Location) int {
		return cmp.Or(
			strings.Compare(a.Path, b.Path),
			strings.Compare(a.NodeField, b.NodeField),
			strings.Compare(strconv.FormatBool(a.IsObject), strconv.FormatBool(b.IsObject)),
			strings.Compare(a.Prefix, b.Prefix),
			strings.Compare(a.Suffix, b.Suffix),
		)
	})
	return locations
}

// compareFields returns what the other fields of the same list items say about a location.
func (s *scanner) compareFields(key locationKey) (ambiguous, otherHasNode, isPlacement bool) {
	for other, otherStats := range s.stats {
		if other.path == key.path && other.isObject == key.isObject {
			otherHasNode = otherHasNode || (other != key && otherStats.existing > 0)
			ambiguous = ambiguous || otherHasNode || (other != key && otherStats.vouched && s.holdsNodeNames(other, otherStats))
			isPlacement = isPlacement || otherStats.repeated // the items are workloads, not one entry per node
		}
	}
	return ambiguous, otherHasNode, isPlacement
}

// silenceOtherClusters leaves out the objects of each cluster in which no status.nodeName is an existing Node. path is one
// of objectPaths.
func (s *scanner) silenceOtherClusters(path string, stats *nameStats) {
	index := slices.Index(objectPaths[:], path)
	foreign := sets.New[types.NamespacedName]() // with the wanted name
	for _, c := range s.clusters {
		for _, m := range c.members {
			if found := stats.names[m.names[index]]; found != nil { // otherwise, the name is beyond a limit, or a word
				found.silenced = min(found.silenced+1, found.count)
			}
			if m.names[index] == s.wanted {
				foreign.Insert(m.object)
			}
		}
	}
	if found := stats.names[s.wanted]; found != nil && len(foreign) > 0 {
		found.objects, found.spared = slices.DeleteFunc(found.objects, foreign.Has), true
	}
}
