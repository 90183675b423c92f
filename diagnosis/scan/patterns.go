package scan

import (
	"regexp"
	"slices"
	"strings"
	"unicode"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/document"
)

// metadataPaths lists the paths at which a node's name is only a part of each entry: a finalizer, or the key of an annotation or label.
var metadataPaths = []string{document.FinalizersPath, document.AnnotationsPath, document.LabelsPath}

// conditionTypeField is the only field of a list's items that is searched for a part, as in Ready-On-worker-1.
const conditionTypeField = "type"

// conditionType matches the values of that field that are searched. The length is the limit of metav1.Condition.
var conditionType = regexp.MustCompile(`^[\w./: -]{1,316}$`)

// affixes holds the text before and after the node name in such an entry.
type affixes struct{ prefix, suffix string }

// addPatternEntries records the entries that one object has at one of metadataPaths, or the types of its conditions.
func (t *tally) addPatternEntries(obj *object, path string, entries []string, common reasons) {
	if t.patternEntries[path] == nil {
		if len(t.patternEntries) >= maxPlaces {
			t.incomplete = true
			return
		}
		t.patternEntries[path] = records{}
	}
	local := sets.New[affixes]() // those around an existing Node in this object
	for _, entry := range entries {
		if around, ok := t.nodes.cutNodeName(path, entry); ok && len(local) < maxPlaces {
			local.Insert(around)
		}
	}
	patterns := local.UnsortedList()
	for _, entry := range entries {
		r := record{name: entry, reasons: common}
		r.reasons |= foreignList.when(!slices.ContainsFunc(patterns, func(around affixes) bool { return around.cut(entry) != "" }))
		if path == document.FinalizersPath { // it blocks a deletion even if the object has finished, or the other nodes have removed theirs
			r.reasons &= kept
		}
		r.reasons |= evaluated.when(t.evaluations.hasPatternEntry(obj.key(), path, entry) || t.evaluations.hasCondition(obj.key(), path, entry))
		t.addRecord(t.patternEntries[path], r, obj)
	}
}

// hasCondition reports whether a target has reached a verdict for the node in a condition's type.
func (all evaluations) hasCondition(objectName types.NamespacedName, path, conditionType string) bool {
	return slices.ContainsFunc(all, func(e *evaluation) bool {
		return slices.ContainsFunc(e.target.Paths, func(p document.EntryPath) bool {
			id := entryID{object: objectName, path: path, name: document.FirstGroup(p.Pattern, conditionType)}
			return p.NodeField.String() == conditionTypeField && locationPathOf(p.Path) == path && e.entries.Has(id)
		})
	})
}

// patternLocations returns a location for each pattern of per-node entries at a path. A pattern is the prefix and suffix
// around the name of an existing Node. For example, a.io/f-node-1 and a.io/f-node-2 yield the prefix a.io/f-.
func (t *tally) patternLocations(path string, q query) (locations []Location) {
	entries := t.summarize(t.patternEntries[path], q.accepts)
	live, nodeCounts := sets.New[string](), map[affixes]int{}
	for entry := range entries {
		if around, ok := t.nodes.cutNodeName(path, entry); ok {
			live.Insert(entry)
			nodeCounts[around]++
		}
	}

	for around, count := range nodeCounts {
		location := Location{Path: path, Prefix: around.prefix, Suffix: around.suffix}
		isWholeType := !location.InMetadata() && around == affixes{} // that is a place, which has its own rules
		if count < q.minExisting || isWholeType || len(locations) == maxPlaces {
			continue
		}
		if !location.InMetadata() {
			location.NodeField = conditionTypeField
		}
		findings := map[string]*finding{}
		for entry, f := range entries {
			name := around.cut(entry)
			if name == "" {
				continue
			}
			hasOtherAffixes := live.Has(entry)
			// A product often keeps its settings under the same prefix.
			isSetting := path != document.FinalizersPath && name != q.node && !t.nodes.resemblesNode(name)
			if t.nodes.nodeOf(name) == "" && (hasOtherAffixes || isSetting) {
				location.Unrelated = append(location.Unrelated, name)
			} else {
				findings[name] = f
			}
		}
		t.classifyNames(&location, findings, q)
		locations = append(locations, location)
	}
	return locations
}

// cut returns the text between the affixes, or "" if the entry lacks one of them.
func (a affixes) cut(entry string) string {
	rest, hasPrefix := strings.CutPrefix(entry, a.prefix)
	if name, hasSuffix := strings.CutSuffix(rest, a.suffix); hasPrefix && hasSuffix {
		return name
	}
	return ""
}

// hasShortenedFinalizers reports whether a finalizer is at the length limit, and names no existing Node. It may hold a
// truncated or hashed node name, which discovery cannot attribute to a node.
func (t *tally) hasShortenedFinalizers() bool {
	for r := range t.patternEntries[document.FinalizersPath] {
		if r.reasons == 0 && document.IsNearQualifiedNameLimit(r.name) {
			if _, namesNode := t.nodes.cutNodeName(document.FinalizersPath, r.name); !namesNode {
				return true
			}
		}
	}
	return false
}

// cutNodeName finds the longest name of an existing Node that an entry at a path contains between separators, and returns the
// text around it. ok is false if there is no such name. The type of a condition needs no separators, as in Nodeworker-1Ready.
func (n *nodeNames) cutNodeName(path, entry string) (around affixes, ok bool) {
	isCondition := !slices.Contains(metadataPaths, path)
	longest := 0
	for start := range len(entry) {
		followsLetter := isCondition && start > 0 && unicode.IsLetter(rune(entry[start-1]))
		if !startsWord(entry, start) && !followsLetter {
			continue
		}
		// Try only the substrings that are longer than the best match so far.
		for end := len(entry); end-start > longest; end-- {
			name := entry[start:end]
			isEnd := endsWord(entry, end) || (isCondition && unicode.IsUpper(rune(entry[end])))
			if isEnd && n.isNode(name) && (!followsLetter || hasDigit(name)) { // a word can end with a name such as "red"
				around = affixes{prefix: entry[:start], suffix: entry[end:]}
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
