package scan

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/objects"
)

// object holds the fields of an object that discovery reads.
type object struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	NodeName string            `json:"nodeName"`
	Spec     struct {
		Node        string `json:"node"`
		NodeName    string `json:"nodeName"`
		ProviderID  string `json:"providerID"`
		ClusterName string `json:"clusterName"`
	} `json:"spec"`
	Status map[string]any `json:"status"`
}

const (
	objectNamePath     = "metadata.name"
	statusNodeNamePath = "status.nodeName"
	statusNodeRefPath  = "status.nodeRef.name"
)

// IsRegisteredNodeField reports whether a path is one at which the record of a machine names the Node that has registered.
func IsRegisteredNodeField(path string) bool {
	return path == statusNodeNamePath || path == statusNodeRefPath
}

// source is a way in which an object names the one node that it belongs to. It is either a field or a kind of label.
type source struct {
	field   string
	read    func(*object) string
	isLabel func(key string) bool
	// anyShape is true if the source is meant for Nodes by convention. A name that resemblesNode rejects is then likely to be
	// that of a deleted pool, and not of some other host.
	anyShape bool
}

// nodeLabel matches the keys whose last part is node or nodeName, in any spelling.
var nodeLabel = regexp.MustCompile(`(?i)(^|/)node([-_.]?name)?$`)

// sources is in order of preference.
var sources = []*source{
	{field: "spec.nodeName", read: func(o *object) string { return o.Spec.NodeName }, anyShape: true},
	{isLabel: func(key string) bool { return key == corev1.LabelHostname }, anyShape: true},
	{field: statusNodeNamePath, read: (*object).statusNodeName, anyShape: true},
	{field: statusNodeRefPath, read: (*object).statusNodeRef, anyShape: true},
	{field: "spec.node", read: func(o *object) string { return o.Spec.Node }},
	{field: "nodeName", read: func(o *object) string { return o.NodeName }},
	{isLabel: nodeLabel.MatchString},
	{field: objectNamePath, read: (*object).nameUnlessHeld},
}

// ownName is the name that an object has in one source.
type ownName struct {
	place
	name string
}

// ownNames returns the names that may be that of the object's node, in the order of sources.
func (o *object) ownNames() (names []ownName) {
	for _, s := range sources {
		if s.isLabel == nil {
			names = append(names, ownName{place{source: s, path: s.field}, s.read(o)})
			continue
		}
		for key, value := range o.Metadata.Labels {
			if s.isLabel(key) {
				names = append(names, ownName{place{source: s, path: "metadata.labels[" + key + "]", label: key}, value})
			}
		}
	}
	names = slices.DeleteFunc(names, func(own ownName) bool { return own.name == "" })
	slices.SortFunc(names, func(a, b ownName) int { return compareSources(a.place, b.place) })
	return names
}

// compareSources puts the preferred source first.
func compareSources(a, b place) int {
	return cmp.Or(slices.Index(sources, a.source)-slices.Index(sources, b.source), strings.Compare(a.label, b.label))
}

// nodeNameSource returns the nodeName of a target for the objects at the place, or nil if the place has entries.
func (p place) nodeNameSource() *status.NodeNameSource {
	switch {
	case p.source == nil:
		return nil
	case p.label != "":
		return &status.NodeNameSource{Label: p.label}
	case p.path == objectNamePath:
		return &status.NodeNameSource{Name: true}
	}
	return &status.NodeNameSource{Field: document.FieldPath(strings.Split(p.path, "."))}
}

func (o *object) statusNodeName() string {
	name, _ := o.Status["nodeName"].(string)
	return name
}

func (o *object) statusNodeRef() string {
	ref, _ := o.Status["nodeRef"].(map[string]any)
	name, _ := ref["name"].(string)
	return name
}

func (o *object) registeredNode() string { return cmp.Or(o.statusNodeName(), o.statusNodeRef()) }

// nameUnlessHeld omits the name of an object with finalizers or an unusual owner, because that usually represents a machine,
// after which the Node was named.
func (o *object) nameUnlessHeld() string {
	if len(o.Metadata.Finalizers) > 0 || slices.ContainsFunc(o.Metadata.OwnerReferences, objects.IsOtherOwner) {
		return ""
	}
	return o.Metadata.Name
}

func (o *object) key() types.NamespacedName {
	return types.NamespacedName{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
}

func (o *object) isKept() bool { return document.IsKept(o.Metadata.Annotations) }

func (o *object) isTerminating() bool {
	return o.Metadata.DeletionTimestamp != nil && len(o.Metadata.Finalizers) > 0
}

func (o *object) isMachine() bool { return o.Spec.ProviderID != "" || o.Status["providerID"] != nil }

// clusterLabel matches the keys that name a cluster, such as cluster.x-k8s.io/cluster-name. It does not match
// machine.openshift.io/cluster-api-machineset.
var clusterLabel = regexp.MustCompile(`(?i)cluster([-_.]?(name|u?u?id))?$`)

// cluster returns a text that differs between the records of different clusters' nodes. It returns "" for an object without
// a registered Node, which is no such record.
func (o *object) cluster() string {
	if o.registeredNode() == "" {
		return ""
	}
	parts := []string{o.Metadata.Namespace, o.Spec.ClusterName}
	for key, value := range o.Metadata.Labels {
		if clusterLabel.MatchString(key) {
			parts = append(parts, key+"="+value)
		}
	}
	slices.Sort(parts[2:])
	return strings.Join(parts, " ")
}

// isFinished reports whether the object is the record of a task that has ended, by the conventions of Jobs and pods.
// One that waits for its deletion, or a failed machine, may be stuck instead.
func (o *object) isFinished() bool {
	if o.Metadata.DeletionTimestamp != nil || o.isMachine() {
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
