package scan

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/objects"
)

// maxSelectorValues limits the values that a generated selector lists for one label.
const maxSelectorValues = 10

// Holds says what makes a target keep the objects of a location, even after their Nodes are gone.
type Holds struct {
	// Parents lists the kinds of owners that have one object on each of several nodes, and so outlive a node. It is empty
	// unless there is a Selector, without which a target may not ignore them.
	Parents []metav1.GroupKind
	// Selector is a label selector that matches all objects of the location.
	Selector string
	// SelectsInstances is true if Selector lists values that the objects of a new owner would probably not have.
	SelectsInstances bool
	// OtherOwners lists the remaining kinds of owners that keep an object.
	OtherOwners []metav1.GroupKind
	// Reasons lists the reasons besides owners, such as finalizers.
	Reasons []verdict.Reason
}

// ownership accumulates the owners and labels of the objects at one place.
type ownership struct {
	owners map[ownerID]*dependents
	// labels has the values of each label that all objects have, and that could be part of a selector.
	labels  map[string]sets.Set[string]
	reasons sets.Set[verdict.Reason]
	// hasRecords is true if an object is the record of a finished task, such as a backup, which its owner keeps on purpose.
	hasRecords bool
}

type ownerID struct {
	kind metav1.GroupKind
	name string
	uid  types.UID
}

// dependents describes the objects of one owner.
type dependents struct {
	nodes sets.Set[string]
	count int
}

// changingLabel matches the keys whose values change with an upgrade, after which a selector would match nothing.
var changingLabel = regexp.MustCompile(`(?i)version|revision|generation|hash|checksum|chart|state$|status$|phase$`)

func newOwnership(first *object) *ownership {
	o := &ownership{owners: map[ownerID]*dependents{}, labels: map[string]sets.Set[string]{}, reasons: sets.New[verdict.Reason]()}
	for key := range first.Metadata.Labels {
		if !changingLabel.MatchString(key) && len(content.IsLabelKey(key)) == 0 {
			o.labels[key] = sets.New[string]()
		}
	}
	return o
}

func (o *ownership) add(obj *object, node string) {
	o.hasRecords = o.hasRecords || obj.isFinished()
	for key, values := range o.labels {
		value := obj.Metadata.Labels[key]
		isUsable := value != "" && indexWord(value, node) < 0 && len(content.IsLabelValue(value)) == 0
		if values.Insert(value); !isUsable || len(values) > maxSelectorValues {
			delete(o.labels, key)
		}
	}
	for _, ref := range obj.Metadata.OwnerReferences {
		if !objects.IsOtherOwner(ref) {
			continue
		}
		id := ownerID{metav1.GroupKind(schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind).GroupKind()), ref.Name, ref.UID}
		if o.owners[id] == nil {
			o.owners[id] = &dependents{nodes: sets.New[string]()}
		}
		o.owners[id].nodes.Insert(node)
		o.owners[id].count++
	}
	if reason := objects.CheckHolds(&obj.Metadata, node).Reason; reason == verdict.HasFinalizers || reason == verdict.ExternallyManaged {
		o.reasons.Insert(reason)
	}
}

// ownerKind matches the kinds that a target can list. An owner reference can hold any text.
var ownerKind = regexp.MustCompile(`^[A-Z][A-Za-z0-9-]*$`)

// dataKind matches the kinds that probably stand for data. Anti-affinity also gives their owner one object on each node.
var dataKind = regexp.MustCompile(`Backup|Snapshot|Restore|Replica|Volume|Disk|Drive|Stor`)

// holds picks the owners that a target can ignore. One that has objects on a single node may stand for that node, as a pod or
// a machine does, and takes them along. One with several objects on a node places workloads. So may one whose objects learn their
// node only later, in the status. Built-in kinds run workloads. path is that of the location in the resource.
func (o *ownership) holds(resource kube.APIResource, path string) Holds {
	runsWorkloads := !resource.IsCustom() && resource.Group != ""
	needsReview := o.hasRecords || runsWorkloads || dataKind.MatchString(resource.Kind) || IsRegisteredNodeField(path)
	all, spansNodes, excluded := sets.New[metav1.GroupKind](), sets.New[metav1.GroupKind](), sets.New[metav1.GroupKind]()
	ownerNames := sets.New[string]()
	for id, d := range o.owners {
		all.Insert(id.kind)
		ownerNames.Insert(id.name, string(id.uid))
		if len(d.nodes) > 1 {
			spansNodes.Insert(id.kind)
		}
		isValid := ownerKind.MatchString(id.kind.Kind) && (id.kind.Group == "" || len(validation.IsDNS1123Subdomain(id.kind.Group)) == 0)
		isNodeOrPod := id.kind.Group == "" && (id.kind.Kind == "Node" || id.kind.Kind == "Pod")
		if d.count > len(d.nodes) || !isValid || isNodeOrPod || needsReview {
			excluded.Insert(id.kind)
		}
	}

	h := Holds{Reasons: sets.List(o.reasons)}
	h.Selector, h.SelectsInstances = o.selector(ownerNames)
	byName := func(a, b metav1.GroupKind) int { return cmp.Compare(a.String(), b.String()) }
	for _, kind := range slices.SortedFunc(maps.Keys(all), byName) {
		if spansNodes.Has(kind) && !excluded.Has(kind) && h.Selector != "" {
			h.Parents = append(h.Parents, kind)
		} else {
			h.OtherOwners = append(h.OtherOwners, kind)
		}
	}
	return h
}

// selector prefers the labels that say what the objects are to those that say whose they are, so that it also matches the
// objects of later owners.
func (o *ownership) selector(ownerNames sets.Set[string]) (selector string, selectsInstances bool) {
	var constant, byInstance []string
	for _, key := range slices.Sorted(maps.Keys(o.labels)) {
		values := sets.List(o.labels[key])
		switch {
		case len(values) == 1 && !ownerNames.Has(values[0]) && key != "app.kubernetes.io/instance":
			constant = append(constant, key+"="+values[0])
		case len(values) <= len(o.owners): // more values would tell the nodes apart
			byInstance = append(byInstance, key+" in ("+strings.Join(values, ",")+")")
		}
	}
	if len(constant) == 0 && len(byInstance) > 0 {
		return byInstance[0], true
	}
	return strings.Join(constant, ","), false
}
