package scan

import (
	"strings"
	"time"
	"unicode"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"
)

// Nodes maps Node names to creation times.
type Nodes map[string]time.Time

// supportDiscovery reports whether there are enough Nodes for the heuristic search to recognize a location of node
// names.
func (n Nodes) supportDiscovery() bool { return len(n) >= minExistingNodes }

// nodeNames compares strings with the names of the existing Nodes.
type nodeNames struct {
	nodes Nodes
	// requireDigit is true if most Node names contain a digit. Names without one, such as "default", are then likely to
	// match by accident.
	requireDigit bool
	// shapes counts the Nodes by the result of shapeOf.
	shapes map[string]int
}

func newNodeNames(nodes Nodes) nodeNames {
	shapes := map[string]int{}
	withDigit := 0
	for name := range nodes {
		shapes[shapeOf(name)]++
		if hasDigit(name) {
			withDigit++
		}
	}
	mostHaveDigit := 2*withDigit > len(nodes)
	return nodeNames{nodes: nodes, requireDigit: mostHaveDigit, shapes: shapes}
}

// isNode reports whether text is the name of an existing Node, and is unlikely to match by accident. If most Node names
// have a digit, a name without one, such as "default", does not qualify.
func (n *nodeNames) isNode(text string) bool {
	_, exists := n.nodes[text]
	return exists && n.hasRequiredDigit(text)
}

// hasRequiredDigit reports whether text contains a digit, or needs none because most Node names have none either.
func (n *nodeNames) hasRequiredDigit(text string) bool { return !n.requireDigit || hasDigit(text) }

// resemblesNode reports whether text could be the name of a deleted node of this cluster: it is a valid Node name, has
// a digit if most Nodes do, and has the same sequence of separators as an existing Node.
func (n *nodeNames) resemblesNode(text string) bool {
	return n.hasRequiredDigit(text) && n.shapes[shapeOf(text)] > 0 && isValidNodeName(text)
}

// coversHalfOfSimilarNodes reports whether entriesByName has a key for at least half of the Nodes in the relevant node
// pools. A pool consists of the Nodes whose names have the same shape (see shapeOf). A pool is relevant if at least one
// of its Nodes is a key. Other pools are ignored, because a DaemonSet often runs in only some pools.
func (n *nodeNames) coversHalfOfSimilarNodes(entriesByName map[string]int) bool {
	includedNodes := 0
	shapes := sets.New[string]()
	for name := range entriesByName {
		if n.isNode(name) {
			includedNodes++
			shapes.Insert(shapeOf(name))
		}
	}

	similarNodes := 0
	for shape := range shapes {
		similarNodes += n.shapes[shape]
	}
	return 2*includedNodes >= similarNodes
}

// shapeOf returns the separators in a name, for example "--." for "gpu-a-7.example". The generated names of a node pool
// share them, while the parts in between are often random.
func shapeOf(name string) string {
	return strings.Map(func(r rune) rune {
		if isSeparator(r) {
			return r
		}
		return -1 // drop the character
	}, name)
}

func isSeparator(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// startsWord reports whether text[i:] starts the text or follows a separator.
func startsWord(text string, i int) bool { return i == 0 || isSeparator(rune(text[i-1])) }

// endsWord reports whether text[:i] ends the text or precedes a separator.
func endsWord(text string, i int) bool { return i == len(text) || isSeparator(rune(text[i])) }

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }

func isValidNodeName(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 }
