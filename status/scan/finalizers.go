package scan

import (
	"path"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/document"
)

// affixes holds the text before and after the node name in a finalizer.
type affixes struct{ prefix, suffix string }

// finalizerStats counts the objects that have one finalizer.
type finalizerStats struct {
	occurrences
	evaluated int // number of objects in which a target has evaluated the finalizer
}

// recordFinalizers counts the finalizers of an object. finalizerLocations interprets them after all objects were read,
// because only the finalizers of existing Nodes reveal which text surrounds a node name.
func (s *scanner) recordFinalizers(objectName types.NamespacedName, finalizers []string) {
	for _, finalizer := range finalizers {
		if s.finalizers[finalizer] == nil {
			s.finalizers[finalizer] = &finalizerStats{}
			s.tracked++
		}
		s.finalizers[finalizer].add(1, objectName)
		if s.evaluations.hasFinalizer(objectName, finalizer) {
			s.finalizers[finalizer].evaluated++
		}
	}
}

// finalizerLocations returns a location for each pattern of per-node finalizers. A pattern is the prefix and suffix
// around a Node name. For example, a.io/f-node-1 and a.io/f-node-2 yield the prefix a.io/f-. A pattern counts only if
// it occurs with at least minExistingNodes existing Nodes.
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
		if count >= minExistingNodes && len(locations) < maxLocations {
			locations = append(locations, s.newFinalizerLocation(around, liveFinalizers))
		}
	}
	return locations
}

// hasShortenedFinalizers reports whether any finalizer is at the length limit, and contains no name of an existing Node.
func (s *scanner) hasShortenedFinalizers() bool {
	for finalizer := range s.finalizers {
		if !document.IsNearQualifiedNameLimit(finalizer) {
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

// extractName returns the text between the prefix and the suffix of a finalizer. ok is false if the finalizer lacks
// either of them, or if that text is not a valid Node name.
func (a affixes) extractName(finalizer string) (name string, ok bool) {
	rest, hasPrefix := strings.CutPrefix(finalizer, a.prefix)
	name, hasSuffix := strings.CutSuffix(rest, a.suffix)
	return name, hasPrefix && hasSuffix && isValidNodeName(name)
}

// newFinalizerLocation returns the location of the finalizers that have the given prefix and suffix around a name.
// liveFinalizers holds all finalizers that contain the name of an existing Node. A live finalizer never counts as
// stale.
//
// The location is uncertain if:
//   - a stale name may not belong to a deleted node;
//   - the prefix and suffix also surround words that are not node names; or
//   - most names are stale.
func (s *scanner) newFinalizerLocation(around affixes, liveFinalizers sets.Set[string]) Location {
	location := Location{
		Path:      document.FinalizersPath,
		Prefix:    around.prefix,
		Suffix:    around.suffix,
		entries:   map[string]int{},
		evaluated: map[string]int{},
	}
	var total occurrences
	for finalizer, found := range s.finalizers {
		name, ok := around.extractName(finalizer)
		if !ok {
			continue
		}
		if _, exists := s.nodes[name]; !exists {
			belongsToExistingNode := liveFinalizers.Has(finalizer) // but with other text around the Node's name
			isOrdinaryWord := !s.hasRequiredDigit(name)
			if belongsToExistingNode || isOrdinaryWord {
				location.Unrelated = append(location.Unrelated, finalizer)
				continue
			}
			// Near the length limit, the name may be the hashed name of an existing Node.
			mayBeHashed := len(path.Base(finalizer)) >= document.TruncatedLabelLength
			if mayBeHashed || !s.resemblesNode(name) {
				location.Uncertain = true
			}
		}
		location.entries[name] = found.count
		location.evaluated[name] = found.evaluated
		total.add(found.count, found.object)
	}

	location.countEntries(s.nodes)
	location.Object = total.object
	slices.Sort(location.Unrelated)
	if len(location.Unrelated) > 0 || len(location.Stale) > location.Existing {
		location.Uncertain = true
	}
	return location
}
