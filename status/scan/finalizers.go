package scan

import (
	"path"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
)

// affixes holds the text before and after the node name in a finalizer.
type affixes struct{ prefix, suffix string }

// recordFinalizers counts the finalizers of an object. They are interpreted after all objects were read, because only the
// finalizers of existing Nodes reveal the affixes.
func (s *scanner) recordFinalizers(objectName types.NamespacedName, finalizers []string) {
	for _, finalizer := range finalizers {
		if s.finalizers[finalizer] == nil {
			s.finalizers[finalizer] = &occurrences{}
			s.tracked++
		}
		s.finalizers[finalizer].add(1, objectName)
	}
}

// finalizerLocations returns a location for each pair of affixes that surrounds the names of several existing Nodes.
func (s *scanner) finalizerLocations() []Location {
	live, nodeCounts := map[string]affixes{}, map[affixes]int{}
	for finalizer := range s.finalizers {
		if a, ok := s.cutNodeName(finalizer); ok {
			live[finalizer] = a
			nodeCounts[a]++
		}
	}
	var locations []Location
	for a, count := range nodeCounts {
		if count >= minExistingNodes && len(locations) < maxLocations {
			locations = append(locations, s.newFinalizerLocation(a, live))
		}
	}
	return locations
}

// cutNodeName returns the text around the longest name of an existing Node in a finalizer. ok is false if there is none.
func (s *scanner) cutNodeName(finalizer string) (a affixes, ok bool) {
	longest := 0
	for start := range len(finalizer) {
		if !startsWord(finalizer, start) {
			continue
		}
		for end := len(finalizer); end-start > longest; end-- {
			if endsWord(finalizer, end) && s.isNode(finalizer[start:end]) {
				a, longest = affixes{finalizer[:start], finalizer[end:]}, end-start
			}
		}
	}
	return a, longest > 0
}

// newFinalizerLocation summarizes the finalizers with the given affixes. live holds the affixes of all finalizers that
// contain the name of an existing Node.
func (s *scanner) newFinalizerLocation(a affixes, live map[string]affixes) Location {
	l := Location{Path: document.FinalizersPath, Prefix: a.prefix, Suffix: a.suffix, entries: map[string]int{}}
	var total occurrences
	for finalizer, o := range s.finalizers {
		rest, hasPrefix := strings.CutPrefix(finalizer, a.prefix)
		name, hasSuffix := strings.CutSuffix(rest, a.suffix)
		if !hasPrefix || !hasSuffix || !isValidNodeName(name) {
			continue
		}
		if _, exists := s.nodes[name]; !exists {
			if _, namesLiveNode := live[finalizer]; namesLiveNode || !s.hasRequiredDigit(name) {
				l.Unrelated = append(l.Unrelated, finalizer)
				continue
			}
			// Near the length limit, the name may be the hashed name of an existing Node.
			l.Uncertain = l.Uncertain || !s.resemblesNode(name) || len(path.Base(finalizer)) >= document.TruncatedLabelLength
		}
		l.entries[name] = o.count
		total.add(o.count, o.object)
	}
	l.countEntries(s.nodes)
	slices.Sort(l.Unrelated)
	l.Object = total.object
	l.Uncertain = l.Uncertain || len(l.Unrelated) > 0 || len(l.Stale) > l.Existing
	return l
}
