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

// supportDiscovery reports whether there are enough Nodes for any location to qualify.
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
	shapes, withDigit := map[string]int{}, 0
	for name := range nodes {
		shapes[shapeOf(name)]++
		if hasDigit(name) {
			withDigit++
		}
	}
	return nodeNames{nodes: nodes, requireDigit: 2*withDigit > len(nodes), shapes: shapes}
}

// isNode reports whether text unambiguously names an existing Node.
func (n *nodeNames) isNode(text string) bool {
	_, exists := n.nodes[text]
	return exists && n.hasRequiredDigit(text)
}

func (n *nodeNames) hasRequiredDigit(text string) bool { return !n.requireDigit || hasDigit(text) }

// resemblesNode reports whether text is a valid Node name with the same shape as an existing one.
func (n *nodeNames) resemblesNode(text string) bool {
	return n.hasRequiredDigit(text) && n.shapes[shapeOf(text)] > 0 && isValidNodeName(text)
}

// coversHalfOfSimilarNodes reports whether the existing Nodes among the keys of names are at least half of all Nodes with
// the same shapes. Other Nodes are ignored, because a DaemonSet often runs in only some node pools.
func (n *nodeNames) coversHalfOfSimilarNodes(names map[string]int) bool {
	existing, similar, seen := 0, 0, sets.New[string]()
	for name := range names {
		if !n.isNode(name) {
			continue
		}
		existing++
		if shape := shapeOf(name); !seen.Has(shape) {
			seen.Insert(shape)
			similar += n.shapes[shape]
		}
	}
	return 2*existing >= similar
}

// shapeOf returns the separators in a name, for example "--." for "gpu-a-7.example". The generated names of a node pool
// share them, while the parts in between are often random.
func shapeOf(name string) string {
	return strings.Map(func(r rune) rune {
		if isSeparator(r) {
			return r
		}
		return -1
	}, name)
}

func isSeparator(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// startsWord reports whether text[i:] starts the text or follows a separator.
func startsWord(text string, i int) bool { return i == 0 || isSeparator(rune(text[i-1])) }

// endsWord reports whether text[:i] ends the text or precedes a separator.
func endsWord(text string, i int) bool { return i == len(text) || isSeparator(rune(text[i])) }

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }

func isValidNodeName(name string) bool { return len(validation.IsDNS1123Subdomain(name)) == 0 }
