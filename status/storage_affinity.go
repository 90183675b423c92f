package status

import (
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
)

// knownNodeKeys holds label keys that identify a node, even if no existing Node has the label.
var knownNodeKeys = sets.New(
	corev1.LabelHostname,
	"local.csi.scylladb.com/node",
	"openebs.io/nodename",
	"topology.hostpath.csi/node",
	"topology.topolvm.io/node",
)

// nameKey is the key under which the name of a Node is indexed, as if it were a label. No real label has an empty key.
const nameKey = ""

type label struct{ key, value string }

// IndexedNode holds a Node's name, and the labels that some volume's affinity refers to.
type IndexedNode struct {
	Name   string
	Labels map[string]string
}

// NodeIndex finds Nodes by name or label, so that a volume is matched against only the Nodes that it names. It is not
// safe for concurrent use.
type NodeIndex struct {
	keys    sets.Set[string] // label keys to index
	all     []*IndexedNode
	byLabel map[label][]*IndexedNode
	// holdsName is true for a key whose value is the Node's name on every Node that has the label.
	holdsName map[string]bool
}

// NewNodeIndex returns an empty index.
func NewNodeIndex() *NodeIndex {
	return &NodeIndex{keys: sets.New(corev1.LabelHostname), byLabel: map[label][]*IndexedNode{}, holdsName: map[string]bool{}}
}

// TrackKeys indexes the labels that the node affinity of a volume refers to. Call it for every volume before the first Add.
func (x *NodeIndex) TrackKeys(selector *corev1.NodeSelector) {
	for _, term := range selector.NodeSelectorTerms {
		for _, requirement := range term.MatchExpressions {
			x.keys.Insert(requirement.Key)
		}
	}
}

// Add records an existing Node.
func (x *NodeIndex) Add(name string, labels map[string]string) {
	n := &IndexedNode{Name: name, Labels: map[string]string{}}
	x.all = append(x.all, n)
	x.byLabel[label{key: nameKey, value: name}] = []*IndexedNode{n}

	for key, value := range labels {
		if !x.keys.Has(key) {
			continue
		}
		n.Labels[key] = value
		nodeLabel := label{key: key, value: value}
		x.byLabel[nodeLabel] = append(x.byLabel[nodeLabel], n)

		if value != name {
			x.holdsName[key] = false
		} else if _, seen := x.holdsName[key]; !seen {
			x.holdsName[key] = true
		}
	}
}

// All returns the Nodes. The caller must not modify them.
func (x *NodeIndex) All() []*IndexedNode { return x.all }

// Exists reports whether a Node has exactly this name.
func (x *NodeIndex) Exists(name string) bool {
	return len(x.byLabel[label{key: nameKey, value: name}]) > 0
}

// identifiesNode reports whether each value of a label key stands for one node. A key qualifies if it is in
// knownNodeKeys, or if the label's value is always the name of the labeled Node. A zone or region never qualifies, even
// if it is named after its only node.
func (x *NodeIndex) identifiesNode(key string) bool {
	return knownNodeKeys.Has(key) || (x.holdsName[key] && !isZoneOrRegion(key))
}

func isZoneOrRegion(key string) bool {
	return strings.HasSuffix(key, "zone") || strings.HasSuffix(key, "region")
}

// nodeIDKey matches the keys under which storage drivers publish their own ID of a node, such as openebs.io/nodeid.
var nodeIDKey = regexp.MustCompile(`(?i)node[-_]?(id|name)?$`)

// namesOneNode reports whether a requirement names one existing Node, whatever its key holds on the others. Matching only one
// Node is not enough, because a node pool can have a single Node too.
func (x *NodeIndex) namesOneNode(r corev1.NodeSelectorRequirement) bool {
	if r.Operator != corev1.NodeSelectorOpIn || len(r.Values) != 1 || isZoneOrRegion(r.Key) {
		return false
	}
	value := r.Values[0]
	nodes := x.byLabel[label{key: r.Key, value: value}]
	if len(nodes) != 1 {
		return false
	}
	return value == nodes[0].Name || value == nodes[0].Labels[corev1.LabelHostname] || nodeIDKey.MatchString(r.Key)
}

// Lookup returns the Nodes that have a label. A Node that merely lacks the label must not appear deleted, so Lookup
// falls back to the value as a Node name, and then as a hostname.
func (x *NodeIndex) Lookup(labelKey, value string) []*IndexedNode {
	for _, key := range []string{labelKey, nameKey, corev1.LabelHostname} {
		if nodes := x.byLabel[label{key: key, value: value}]; len(nodes) > 0 {
			return nodes
		}
	}
	return nil
}

// PinnedNodes returns the key and the values with which a term is limited to individual nodes, as Lookup takes them. There
// are no values if the term has no such limit.
func (x *NodeIndex) PinnedNodes(term *corev1.NodeSelectorTerm) (key string, values []string) {
	for _, requirement := range term.MatchExpressions {
		if requirement.Operator == corev1.NodeSelectorOpIn && x.identifiesNode(requirement.Key) {
			return requirement.Key, requirement.Values
		}
	}
	for _, requirement := range term.MatchFields {
		if requirement.Operator == corev1.NodeSelectorOpIn && requirement.Key == metav1.ObjectNameField {
			return nameKey, requirement.Values
		}
	}
	return "", nil
}

// NodesOf returns the existing Nodes that a volume is limited to, or nil if its affinity does not name individual nodes.
func (x *NodeIndex) NodesOf(affinity *corev1.NodeSelector) sets.Set[string] {
	if affinity == nil {
		return nil
	}
	names := sets.New[string]()
	for _, term := range affinity.NodeSelectorTerms {
		key, values := x.PinnedNodes(&term)
		if len(values) == 0 {
			i := slices.IndexFunc(term.MatchExpressions, x.namesOneNode)
			if i < 0 {
				return nil
			}
			key, values = term.MatchExpressions[i].Key, term.MatchExpressions[i].Values
		}
		for _, value := range values {
			for _, n := range x.Lookup(key, value) {
				names.Insert(n.Name)
			}
		}
	}
	return names
}
