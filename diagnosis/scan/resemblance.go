package scan

import (
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/liveness"
)

// Nodes maps Node names to creation times.
type Nodes map[string]time.Time

// nodeNames compares strings with the names of the existing Nodes. It is safe for concurrent use.
type nodeNames struct {
	nodes   Nodes
	tracker *liveness.Tracker
	// requireDigit is true if most Node names contain a digit. Names without one, such as "default", are then likely to
	// be ordinary words.
	requireDigit bool
	shapes       sets.Set[string]
}

func newNodeNames(nodes Nodes, tracker *liveness.Tracker) *nodeNames {
	shapes := sets.New[string]()
	withDigit := 0
	for name := range nodes {
		host, _, _ := strings.Cut(name, ".")
		shapes.Insert(shapeOf(name))
		if strings.ContainsFunc(host, unicode.IsLetter) { // not an IP address
			shapes.Insert(shapeOf(host))
		}
		if hasDigit(name) {
			withDigit++
		}
	}
	return &nodeNames{nodes: nodes, tracker: tracker, requireDigit: 2*withDigit > len(nodes), shapes: shapes}
}

// isNode reports whether text is exactly the name of an existing Node, and is unlikely to match by accident.
func (n *nodeNames) isNode(text string) bool {
	_, exists := n.nodes[text]
	return exists && !n.isWord(text)
}

// nodeOf is like isNode, but also accepts aliases. It returns the name of the Node, or "".
func (n *nodeNames) nodeOf(text string) string {
	switch {
	case n.isNode(text):
		return text
	case n.isWord(text):
		return ""
	}
	return n.tracker.Lookup(text).Node
}

// ownerAmong returns the first existing Node that one of an object's own names stands for, or "".
func (n *nodeNames) ownerAmong(names []ownName) string {
	for _, own := range names {
		if node := n.tracker.Lookup(own.name).Node; node != "" {
			return node
		}
	}
	return ""
}

// creationTime returns that of the Node with a name or alias.
func (n *nodeNames) creationTime(name string) time.Time { return n.nodes[n.nodeOf(name)] }

// hasNode reports whether any of the texts is the name or alias of an existing Node, even if it may match by accident.
func (n *nodeNames) hasNode(texts ...string) bool {
	return slices.ContainsFunc(texts, func(text string) bool {
		_, exists := n.nodes[text]
		return exists || n.nodeOf(text) != ""
	})
}

func (n *nodeNames) isWord(text string) bool { return n.requireDigit && !hasDigit(text) }

// resemblesNode reports whether text could be the name of a deleted node of this cluster.
func (n *nodeNames) resemblesNode(text string) bool {
	return !n.isWord(text) && !strings.ContainsFunc(text, unicode.IsUpper) && n.shapes.Has(shapeOf(text))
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

var (
	nodeWord      = regexp.MustCompile(`(?i)(node|hostname)[^.]*(\.name)?\.?$`)
	nodeGroupWord = regexp.MustCompile(`(?i)node_?(pool|group|class|type|role)(e?s)?_?(names?)?(\.name)?\.?$`)
)

// saysNode reports whether a kind or the end of a path says that it holds node names, as status.nodes and
// status.nodeRefs.name do, and status.nodePools does not.
func saysNode(name string) bool {
	return nodeWord.MatchString(name) && !nodeGroupWord.MatchString(name)
}

// isFieldName reports whether a map key is the name of an API field. Other keys are data, such as node, image or zone
// names. A key with a digit must be in camel case or snake case: ipv4Nodes and ipv4_nodes are fields, but node1 is data.
func isFieldName(key string) bool {
	digit, compound := false, false
	for i, c := range []byte(key) {
		joinsWords := c == '_' || ('A' <= c && c <= 'Z')
		switch {
		case 'a' <= c && c <= 'z':
		case i > 0 && '0' <= c && c <= '9':
			digit = true
		case i > 0 && joinsWords:
			compound = true
		default:
			return false
		}
	}
	return key != "" && (compound || !digit)
}

func isSeparator(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }

// startsWord reports whether text[i:] starts the text or follows a separator.
func startsWord(text string, i int) bool { return i == 0 || isSeparator(rune(text[i-1])) }

// endsWord reports whether text[:i] ends the text or precedes a separator.
func endsWord(text string, i int) bool { return i == len(text) || isSeparator(rune(text[i])) }

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }
