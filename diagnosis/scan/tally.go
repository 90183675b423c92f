package scan

import (
	"encoding/json"
	"regexp"
	"slices"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/objects"
)

// The limits of the tally of one resource.
const (
	// maxBytes limits how much is read. The reports of security scanners can add up to gigabytes.
	maxBytes = 64 << 20
	// maxPlaces is far above the 300 of the largest real CRDs.
	maxPlaces = 2000
	// maxRecords limits the records and deletions, which take about 150 bytes each.
	maxRecords = 250000
	// dissimilarMargin is how far the names at a place that resemble no Node may outnumber the cluster's Nodes before
	// the place is abandoned. It allows for deleted node pools with another naming scheme.
	dissimilarMargin = 200
	// maxObjects is the number of objects that a record names, and so a manual step.
	maxObjects = 5
)

// reasons is a set of reasons why a name without a Node may be correct.
type reasons uint8

const (
	kept         reasons = 1 << iota // the object has the keep annotation
	evaluated                        // a target has reached a verdict
	finished                         // the object is the record of a task that has ended
	terminating                      // the object belongs to the node, and waits for its finalizers
	otherNode                        // the object also belongs to an existing Node, according to another source
	foreignList                      // the list, the map or the keys of the same pattern name no existing Node
	otherCluster                     // no record of the same cluster's nodes names an existing Node
)

func (r reasons) when(applies bool) reasons {
	if applies {
		return r
	}
	return 0
}

// record is an occurrence of a name without a Node, or of an entry of which a name may be a part.
type record struct {
	name    string
	reasons reasons
	heldBy  verdict.Reason // why a target would not delete the object, if it would not
	cluster string         // decides otherCluster, once all objects are known
}

// occurrences counts equal records, and names their first objects.
type occurrences struct {
	count   int
	objects []types.NamespacedName
}

type records map[record]*occurrences

// placeTally summarizes the strings at one place.
type placeTally struct {
	place
	records    records
	isNode     map[string]bool // has each distinct name
	existing   int             // number of names of existing Nodes
	dissimilar int             // number of other names that do not resemble a Node's name
	repeated   bool            // a Node occurs twice in one list; see nameList.describesNodes
	vouched    bool            // see nameList.isVouched
	older      int             // number of objects that predate their Node, less the number of those that do not
}

// tally is the second stage of discovery. It accumulates the objects of one resource in bounded memory, and is the same for
// all commands.
type tally struct {
	traits
	nodes       *nodeNames
	resource    kube.APIResource
	evaluations evaluations
	reportOnly  []ReportOnly // those of the resource

	places         map[place]*placeTally
	patternEntries map[string]records // by path
	localClusters  sets.Set[string]   // those in which a registered Node exists
	machines       bool               // an object has a providerID
	namesVolumes   bool               // an object contains a volumeName
	deletions      []HungDeletion     // of any age
	bytes, size    int                // for maxBytes and maxRecords
	incomplete     bool               // an object or a value was beyond a limit
}

func newTally(nodes *nodeNames, resource kube.APIResource, evaluations evaluations) *tally {
	return &tally{
		traits: traitsOf(resource), nodes: nodes, resource: resource, evaluations: evaluations,
		places: map[place]*placeTally{}, patternEntries: map[string]records{}, localClusters: sets.New[string](),
	}
}

// volumeName matches the default name of a dynamically provisioned volume, which ends with the UID of its claim. Unlike a list of
// PersistentVolumes, it needs no permission, and also finds retained data whose volume is gone.
var volumeName = regexp.MustCompile(`pvc-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// add records one object. It returns kube.ErrStop once a limit is reached.
func (t *tally) add(raw *json.RawMessage) error {
	obj, err := t.decode(raw)
	if err == nil {
		t.addObject(obj)
	}
	return err
}

func (t *tally) decode(raw *json.RawMessage) (*object, error) {
	if t.resource.IsCustom() && !t.namesVolumes { // this precedes the limits, because the why command reads beyond them
		t.namesVolumes = volumeName.Match(*raw)
	}
	if !t.onlyLabels {
		t.bytes += len(*raw)
	}
	if t.bytes > maxBytes || t.size > maxRecords {
		t.incomplete = true
		return nil, kube.ErrStop
	}
	// A spec or status of another shape is an error, but the other fields are still decoded.
	var obj object
	if err := kube.Unmarshal(*raw, &obj); err != nil && obj.Metadata.Name == "" {
		return nil, err
	}
	return &obj, nil
}

func (t *tally) addObject(obj *object) {
	if t.onlyLabels {
		t.addOwnNames(obj, extractLabels(obj), kept.when(obj.isKept()))
		return
	}
	e := extract(obj, t.nodes)
	t.incomplete = t.incomplete || e.incomplete
	t.machines = t.machines || obj.isMachine()
	t.addDeletion(obj, e.own)

	common := kept.when(obj.isKept()) | finished.when(obj.isFinished())
	t.addOwnNames(obj, e.own, common)
	for _, list := range e.entries {
		t.addEntries(obj, list, common)
	}
	for path, entries := range e.patternEntries {
		t.addPatternEntries(obj, path, entries, common)
	}
}

func (t *tally) addOwnNames(obj *object, names []ownName, common reasons) {
	r := record{reasons: common, cluster: obj.cluster()}
	r.reasons |= terminating.when(obj.isTerminating()) | evaluated.when(t.evaluations.hasEntry(entryID{object: obj.key()}))
	r.reasons |= otherNode.when(t.nodes.ownerAmong(names) != "")
	if r.cluster != "" && t.nodes.hasNode(obj.registeredNode()) {
		t.localClusters.Insert(r.cluster)
	}
	for _, own := range names {
		p := t.at(own.place)
		switch {
		case p == nil || !t.addName(p, own.name):
		case !p.isNode[own.name]:
			r.name, r.heldBy = own.name, objects.CheckHolds(&obj.Metadata, own.name).Reason
			t.addRecord(p.records, r, obj)
		case obj.Metadata.CreationTimestamp.Time.Before(t.nodes.creationTime(own.name)):
			p.older++
		default:
			p.older--
		}
	}
}

func (t *tally) addEntries(obj *object, list nameList, common reasons) {
	p := t.at(list.place)
	if p == nil {
		return
	}
	p.vouched = p.vouched || list.isVouched
	common |= foreignList.when(!list.hasNode && !list.isVouched)
	seen := map[string]bool{}
	for _, name := range list.names {
		switch {
		case !t.addName(p, name):
		case p.isNode[name]:
			p.repeated = p.repeated || (seen[name] && !list.describesNodes)
			seen[name] = true
		default:
			isEvaluated := t.evaluations.hasEntry(entryID{object: obj.key(), path: p.path, name: name})
			t.addRecord(p.records, record{name: name, reasons: common | evaluated.when(isEvaluated)}, obj)
		}
	}
}

// at returns nil for a new place beyond maxPlaces.
func (t *tally) at(where place) *placeTally {
	if t.places[where] == nil && len(t.places) < maxPlaces {
		t.places[where] = &placeTally{place: where, records: records{}, isNode: map[string]bool{}}
	}
	t.incomplete = t.incomplete || t.places[where] == nil
	return t.places[where]
}

// addName counts a name as evidence for or against a place. It returns false if the name is ignored.
func (t *tally) addName(p *placeTally, name string) bool {
	// A Node whose name is a word, such as "master", is no evidence either way.
	if _, exists := t.nodes.nodes[name]; (exists && t.nodes.isWord(name)) || t.isAbandoned(p) {
		return false
	}
	if _, isKnown := p.isNode[name]; isKnown {
		return true
	}
	p.isNode[name] = t.nodes.nodeOf(name) != ""
	acceptsAnyShape := p.source != nil && p.source.anyShape
	if p.isNode[name] {
		p.existing++
	} else if !acceptsAnyShape && !t.nodes.resemblesNode(name) {
		p.dissimilar++
	}
	return true
}

func (t *tally) isAbandoned(p *placeTally) bool {
	return p.dissimilar > len(t.nodes.nodes)+dissimilarMargin
}

func (t *tally) addRecord(all records, r record, obj *object) {
	found := all[r]
	if found == nil {
		found = &occurrences{}
		all[r] = found
		t.size++
	}
	found.count++
	if len(found.objects) < maxObjects && !slices.Contains(found.objects, obj.key()) {
		found.objects = append(found.objects, obj.key())
	}
}
