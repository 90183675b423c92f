package scan

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/document"
)

// affixes holds the text before and after the node name in a finalizer.
type affixes struct{ prefix, suffix string }

// recordFinalizers counts the finalizers of an object. finalizerLocations interprets them after all objects were read,
// because only the finalizers of existing Nodes reveal which text surrounds a node name.
func (s *scanner) recordFinalizers(obj *object) {
	ownNames := obj.ownNames()
	for _, finalizer := range obj.Metadata.Finalizers {
		if slices.ContainsFunc(ownNames[:], func(name string) bool { return name != "" && indexWord(finalizer, name) >= 0 }) {
			continue // the object itself is the finding
		}
		if s.finalizers[finalizer] == nil {
			s.finalizers[finalizer] = &occurrences{}
			s.tracked++
		}
		silenced := obj.isKept() || s.evaluations.hasFinalizer(obj.key(), finalizer)
		s.finalizers[finalizer].add(obj.key(), silenced)
		if s.wanted != "" && strings.Contains(finalizer, s.wanted) {
			s.finalizers[finalizer].addWanted(obj, silenced)
		}
	}
}

// finalizerLocations returns a location for each pattern of per-node finalizers. A pattern is the prefix and suffix
// around a Node name. For example, a.io/f-node-1 and a.io/f-node-2 yield the prefix a.io/f-.
func (s *scanner) finalizerLocations() []Location {
	liveFinalizers := sets.New[string]()
	nodeCounts := map[affixes]int{}
	for finalizer := range s.finalizers {
		if around, ok := s.cutNodeName(finalizer); ok {
			liveFinalizers.Insert(finalizer)
			nodeCounts[around]++
		}
	}

	var locations []Location
	for around, count := range nodeCounts {
		if count < s.minExisting || len(locations) == maxLocations {
			continue
		}
		location := Location{Path: document.FinalizersPath, Prefix: around.prefix, Suffix: around.suffix}
		names := map[string]*occurrences{}
		for finalizer, found := range s.finalizers {
			rest, hasPrefix := strings.CutPrefix(finalizer, around.prefix)
			name, hasSuffix := strings.CutSuffix(rest, around.suffix)
			switch {
			case !hasPrefix || !hasSuffix || name == "":
			case liveFinalizers.Has(finalizer) && s.nodeOf(name) == "": // it has other text around the name of a Node
				location.Unrelated = append(location.Unrelated, name)
			default:
				names[name] = found
			}
		}
		s.classifyNames(&location, names)
		locations = append(locations, location)
	}
	return locations
}

// hasShortenedFinalizers reports whether any finalizer is at the length limit, and contains no name of an existing Node.
func (s *scanner) hasShortenedFinalizers() bool {
	for finalizer, found := range s.finalizers {
		if !document.IsNearQualifiedNameLimit(finalizer) || found.silenced == found.count {
			continue
		}
		if _, namesNode := s.cutNodeName(finalizer); !namesNode {
			return true
		}
	}
	return false
}

// cutNodeName finds the longest name of an existing Node that a finalizer contains between separators, and returns the
// text around it. ok is false if there is no such name.
func (s *scanner) cutNodeName(finalizer string) (around affixes, ok bool) {
	longest := 0
	for start := range len(finalizer) {
		if !startsWord(finalizer, start) {
			continue
		}
		// Try only the substrings that are longer than the best match so far.
		for end := len(finalizer); end-start > longest; end-- {
			if endsWord(finalizer, end) && s.isNode(finalizer[start:end]) {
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
