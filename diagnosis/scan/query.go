package scan

import (
	"cmp"
	"slices"
	"strconv"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/sweep"
)

// query is what a command asks of a tally, in the third stage of discovery.
type query struct {
	// minExisting is the number of existing Nodes that a location must name. One fewer suffices if its name says "node".
	minExisting int
	// accepts holds the reasons for which a name is left out.
	accepts reasons
	// node, if set, is the name whose objects are needed.
	node string
}

// scanQuery needs two Nodes, because one could be a coincidence.
var scanQuery = query{minExisting: 2, accepts: kept | evaluated | finished | otherNode | foreignList | otherCluster}

// initQuery needs less evidence, because the user has chosen the resource. It includes the names that appear to be correct,
// because a target would cover them.
var initQuery = query{minExisting: 1, accepts: kept}

// whyQuery needs less evidence, because the user has chosen the name. It must not lead to deleting an object that is already
// terminating, whose step is about its finalizers.
func whyQuery(node string) query {
	return query{minExisting: 1, accepts: scanQuery.accepts | terminating, node: node}
}

// rejections holds the rules that each show that a place is no location of per-node state.
var rejections = []func(*tally, *placeTally, query) bool{
	hasTooFewNodes,
	hasOtherNames,
	mayBeUnregisteredMachines,
	listsWorkloads,
	isSecondaryField,
}

func hasTooFewNodes(t *tally, p *placeTally, q query) bool {
	title := cmp.Or(p.label, p.path+"."+p.field)
	if p.path == objectNamePath {
		title = t.resource.Kind
	}
	needed := q.minExisting
	if saysNode(title) {
		needed--
	}
	if t.isShared { // choosing that resource, or a name, does not choose a product
		needed = max(needed, 1)
	}
	return p.existing < needed && !p.vouched
}

// hasOtherNames rejects a place that is empty, or where most names resemble no Node.
func hasOtherNames(t *tally, p *placeTally, _ query) bool {
	return len(p.isNode) == 0 || 2*p.dissimilar > len(p.isNode) || t.isAbandoned(p)
}

// A machine exists before its Node, so a missing Node means nothing, unless the status shows that it had registered.
func mayBeUnregisteredMachines(t *tally, p *placeTally, _ query) bool {
	hasRegistered := p.source != nil && IsRegisteredNodeField(p.path)
	return t.areMachines(p) && !hasRegistered
}

// A list that names a Node twice, in any field, records where workloads run, unless its items are aspects of each node.
func listsWorkloads(t *tally, p *placeTally, _ query) bool {
	return p.repeated || t.hasSibling(p, func(other *placeTally) bool { return other.repeated })
}

// isSecondaryField rejects a field without an existing Node if the same items name one in another field.
func isSecondaryField(t *tally, p *placeTally, _ query) bool {
	return p.existing == 0 && t.hasSibling(p, func(other *placeTally) bool { return other.existing > 0 })
}

func (t *tally) areMachines(p *placeTally) bool { return t.machines || p.older > 0 }

// hasSibling reports whether another field of the same list's items matches.
func (t *tally) hasSibling(p *placeTally, matches func(*placeTally) bool) bool {
	for _, other := range t.places {
		isSibling := other != p && other.source == nil && other.path == p.path
		if p.source == nil && isSibling && matches(other) {
			return true
		}
	}
	return false
}

// locations returns the locations that appear to hold per-node state in the objects added so far, sorted by path.
func (t *tally) locations(q query) []Location {
	var passed []*placeTally
	for _, p := range t.places {
		if !slices.ContainsFunc(rejections, func(rejects func(*tally, *placeTally, query) bool) bool { return rejects(t, p, q) }) {
			passed = append(passed, p)
		}
	}
	var locations []Location
	for path := range t.patternEntries {
		// If a field of the same items holds the whole name, a pattern would find them a second time.
		if !slices.ContainsFunc(passed, func(p *placeTally) bool { return p.source == nil && p.path == path && p.existing > 0 }) {
			locations = append(locations, t.patternLocations(path, q)...)
		}
	}
	for _, p := range passed {
		if t.isShared || !slices.ContainsFunc(passed, p.yieldsTo) {
			locations = append(locations, t.newLocation(p, q))
		}
	}
	for i := range locations {
		l := &locations[i]
		if j := slices.IndexFunc(t.reportOnly, func(r ReportOnly) bool { return r.covers(l) }); j >= 0 {
			l.ReportOnly = &t.reportOnly[j]
		}
	}
	slices.SortFunc(locations, compareLocations)
	return locations
}

// yieldsTo picks one of the sources in which the objects name their node: the one that names the most Nodes, and among equals
// the preferred one.
func (p *placeTally) yieldsTo(other *placeTally) bool {
	if p.source == nil || other.source == nil {
		return false
	}
	return cmp.Or(other.existing-p.existing, compareSources(p.place, other.place)) > 0
}

func (t *tally) newLocation(p *placeTally, q query) Location {
	l := Location{Namespace: p.namespace, Path: p.path, NodeField: p.field, NodeName: p.nodeNameSource(), Machines: t.areMachines(p), place: p.place}
	l.NamesVolumes = t.namesVolumes && l.isObject() && !l.Machines
	l.Ambiguous = t.hasSibling(p, func(other *placeTally) bool {
		return other.existing > 0 || (other.vouched && !hasOtherNames(t, other, q))
	})
	// Machines get no target, so there is none that would cover the names of other clusters.
	findings := t.summarize(p.records, q.accepts|otherCluster.when(l.Machines))
	l.Existing = p.existing
	t.classifyNames(&l, findings, q)
	return l
}

// finding is what a query makes of the records of one name.
type finding struct {
	entries int                    // those without an accepted reason
	objects []types.NamespacedName // the first ones with such entries
	heldBy  verdict.Reason         // why a target would not delete one of those objects, if it would not
	// spared is true if another entry must stay, but has no keep annotation that would protect it from a new target.
	spared bool
	// allObjects also has the first objects of the other entries.
	allObjects []types.NamespacedName
}

// summarize returns the findings by name.
func (t *tally) summarize(all records, accepts reasons) map[string]*finding {
	findings := map[string]*finding{}
	for r, found := range all {
		f := cmp.Or(findings[r.name], &finding{})
		findings[r.name] = f
		f.allObjects = append(f.allObjects, found.objects...)
		isForeign := r.cluster != "" && !t.localClusters.Has(r.cluster)
		if (r.reasons|otherCluster.when(isForeign))&accepts != 0 {
			f.spared = f.spared || r.reasons&kept == 0
			continue
		}
		f.entries += found.count
		f.objects, f.heldBy = append(f.objects, found.objects...), max(f.heldBy, r.heldBy)
	}
	return findings
}

// classifyNames sorts names into the lists of a location, by what a target would do with them.
func (t *tally) classifyNames(l *Location, findings map[string]*finding, q query) {
	l.Entries, l.wanted = map[string]int{}, findings[q.node]
	var objects []types.NamespacedName
	for name, f := range findings {
		class := sweep.ClassifyName(name, t.nodes.tracker.Lookup(name))
		isUnrelated := t.nodes.isWord(name) || len(validation.IsDNS1123Subdomain(name)) > 0
		switch {
		case class == v1alpha1.Live:
			l.Existing++
		case f.entries == 0:
		case class == v1alpha1.Unverified && isUnrelated:
			l.Unrelated = append(l.Unrelated, name)
		default:
			l.PossiblyStale, l.Entries[name] = append(l.PossiblyStale, name), f.entries
			objects = append(objects, f.allObjects...)
		}
	}
	l.Object = onlyObject(objects)
	slices.Sort(l.PossiblyStale)
	slices.Sort(l.Unrelated)
}

// onlyObject returns the zero value unless all items are the same object.
func onlyObject(objects []types.NamespacedName) types.NamespacedName {
	if len(sets.New(objects...)) != 1 {
		return types.NamespacedName{}
	}
	return objects[0]
}

func compareLocations(a, b Location) int {
	key := func(l *Location) []string {
		return []string{l.Namespace, l.Path, l.NodeField, strconv.FormatBool(l.isObject()), l.Prefix, l.Suffix}
	}
	return slices.Compare(key(&a), key(&b))
}
