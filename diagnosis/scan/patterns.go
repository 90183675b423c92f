package scan

import (
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/document"
)

// affixes holds the text before and after the node name in a finalizer.
type affixes struct{ prefix, suffix string }

// finalizerLocations returns a location for each pattern of per-node finalizers. A pattern is the prefix and suffix
// around the name of an existing Node. For example, a.io/f-node-1 and a.io/f-node-2 yield the prefix a.io/f-.
func (t *tally) finalizerLocations(q query) (locations []Location) {
	finalizers := t.summarize(t.finalizers, q.accepts)
	live, nodeCounts := sets.New[string](), map[affixes]int{}
	for finalizer := range finalizers {
		if around, ok := t.nodes.cutNodeName(finalizer); ok {
			live.Insert(finalizer)
			nodeCounts[around]++
		}
	}

	for around, count := range nodeCounts {
		if count < q.minExisting || len(locations) == maxPlaces {
			continue
		}
		location := Location{Path: document.FinalizersPath, Prefix: around.prefix, Suffix: around.suffix}
		findings := map[string]*finding{}
		for finalizer, f := range finalizers {
			switch name := around.cut(finalizer); {
			case name == "":
			case live.Has(finalizer) && t.nodes.nodeOf(name) == "": // it has other text around the name of a Node
				location.Unrelated = append(location.Unrelated, name)
			default:
				findings[name] = f
			}
		}
		t.classifyNames(&location, findings, q)
		locations = append(locations, location)
	}
	return locations
}

// cut returns the text between the affixes, or "" if the finalizer lacks one of them.
func (a affixes) cut(finalizer string) string {
	rest, hasPrefix := strings.CutPrefix(finalizer, a.prefix)
	if name, hasSuffix := strings.CutSuffix(rest, a.suffix); hasPrefix && hasSuffix {
		return name
	}
	return ""
}

// hasShortenedFinalizers reports whether a finalizer is at the length limit, and names no existing Node. It may hold a
// truncated or hashed node name, which discovery cannot attribute to a node.
func (t *tally) hasShortenedFinalizers() bool {
	for r := range t.finalizers {
		if r.reasons == 0 && document.IsNearQualifiedNameLimit(r.name) {
			if _, namesNode := t.nodes.cutNodeName(r.name); !namesNode {
				return true
			}
		}
	}
	return false
}

// cutNodeName finds the longest name of an existing Node that a finalizer contains between separators, and returns the
// text around it. ok is false if there is no such name.
func (n *nodeNames) cutNodeName(finalizer string) (around affixes, ok bool) {
	longest := 0
	for start := range len(finalizer) {
		if !startsWord(finalizer, start) {
			continue
		}
		// Try only the substrings that are longer than the best match so far.
		for end := len(finalizer); end-start > longest; end-- {
			if endsWord(finalizer, end) && n.isNode(finalizer[start:end]) {
				around = affixes{prefix: finalizer[:start], suffix: finalizer[end:]}
				longest = end - start
			}
		}
	}
	return around, longest > 0
}

// indexWord returns the index of the first occurrence of word in text that is delimited by separators, or -1.
func indexWord(text, word string) int {
	for start := 0; start < len(text); start++ {
		offset := strings.Index(text[start:], word)
		if offset < 0 {
			break
		}
		start += offset
		if startsWord(text, start) && endsWord(text, start+len(word)) {
			return start
		}
	}
	return -1
}
