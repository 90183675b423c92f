package storage

import (
	"strings"

	corev1 "k8s.io/api/core/v1"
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

// node holds a Node's name, and the labels that some volume's affinity refers to.
type node struct {
	name   string
	labels map[string]string
}

// nodeIndex finds Nodes by name or label, so that a volume is matched against only the Nodes that it names.
type nodeIndex struct {
	keys    sets.Set[string] // label keys to index; must be complete before the first call to add
	byLabel map[label][]*node
	// holdsName is true for a key whose value is the Node's name on every Node that has the label.
	holdsName map[string]bool
}

func newNodeIndex() *nodeIndex {
	return &nodeIndex{keys: sets.New(corev1.LabelHostname), byLabel: map[label][]*node{}, holdsName: map[string]bool{}}
}

func (x *nodeIndex) trackKeys(selector *corev1.NodeSelector) {
	for _, term := range selector.NodeSelectorTerms {
		for _, requirement := range term.MatchExpressions {
			x.keys.Insert(requirement.Key)
		}
	}
}

func (x *nodeIndex) add(name string, labels map[string]string) {
	n := &node{name: name, labels: map[string]string{}}
	x.byLabel[label{key: nameKey, value: name}] = []*node{n}

	for key, value := range labels {
		if !x.keys.Has(key) {
			continue
		}
		n.labels[key] = value
		nodeLabel := label{key: key, value: value}
		x.byLabel[nodeLabel] = append(x.byLabel[nodeLabel], n)

		if value != name {
			x.holdsName[key] = false
		} else if _, seen := x.holdsName[key]; !seen {
			x.holdsName[key] = true
		}
	}
}

func (x *nodeIndex) exists(name string) bool {
	return len(x.byLabel[label{key: nameKey, value: name}]) > 0
}

// identifiesNode reports whether each value of a label key stands for one node. A key qualifies if it is in
// knownNodeKeys, or if the label's value is always the name of the labeled Node. A zone or region never qualifies, even
// if it is named after its only node.
func (x *nodeIndex) identifiesNode(key string) bool {
	isZoneOrRegion := strings.HasSuffix(key, "zone") || strings.HasSuffix(key, "region")
	return knownNodeKeys.Has(key) || (x.holdsName[key] && !isZoneOrRegion)
}

// lookup returns the Nodes that have a label. A Node that merely lacks the label must not appear deleted, so lookup
// falls back to the value as a Node name, and then as a hostname.
func (x *nodeIndex) lookup(labelKey, value string) []*node {
	for _, key := range []string{labelKey, nameKey, corev1.LabelHostname} {
		if nodes := x.byLabel[label{key: key, value: value}]; len(nodes) > 0 {
			return nodes
		}
	}
	return nil
}
