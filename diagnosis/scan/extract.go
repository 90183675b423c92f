package scan

import (
	"maps"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/document"
)

// maxPathLength limits field paths, in bytes. Otherwise, deep nesting or a huge key would take quadratic time and space. It
// leaves room for a key that is a node name.
const maxPathLength = 512

// place is where the objects of a resource may have node names. A place that passes a query becomes a Location.
type place struct {
	path  string // as in Location.Path
	field string // as in Location.NodeField
	// source is nil for a map or list of entries. The path alone does not decide that, because status.nodeName can be one too.
	source    *source
	label     string // the key, if the source is a label
	namespace string // only for ConfigMaps
}

// nameList holds the strings that one object has at a place: its own name, the keys of a map, or the items of a list.
type nameList struct {
	place
	names []string
	// hasNode is true if one of the strings was an existing Node, even if extract has since left that one out.
	hasNode bool
	// isVouched is true for a list without an existing Node that still counts as this cluster's, such as a list of failures.
	// Its name says "node", and another list of the same status names an existing Node.
	isVouched bool
	// describesNodes is true for a list that is per-node state even if it names a Node twice.
	describesNodes bool
}

type extraction struct {
	own            []ownName
	entries        []nameList          // the maps and lists of the status
	patternEntries map[string][]string // by path; in the status, they are the types of conditions
	incomplete     bool                // a value was nested too deeply
}

// extract is the first stage of discovery. An object that repeats its own node in its status or its metadata is one
// finding, so those repetitions are left out.
func extract(obj *object, nodes *nodeNames) extraction {
	w := statusWalker{nodes: nodes}
	w.walk(obj.Status, "status", false)
	vouch(w.lists)
	e := extraction{own: obj.ownNames(), entries: append(w.maps, w.lists...), incomplete: w.incomplete}

	omitted := sets.New("")
	for _, own := range e.own {
		omitted.Insert(own.name)
	}
	for i, list := range e.entries {
		e.entries[i].names = slices.DeleteFunc(list.names, omitted.Has)
	}
	e.patternEntries = map[string][]string{
		document.FinalizersPath:  slices.Clone(obj.Metadata.Finalizers),
		document.AnnotationsPath: slices.Sorted(maps.Keys(obj.Metadata.Annotations)),
		document.LabelsPath:      slices.Sorted(maps.Keys(obj.Metadata.Labels)),
	}
	for _, list := range e.entries {
		if list.field == conditionTypeField {
			types := slices.DeleteFunc(slices.Clone(list.names), func(name string) bool { return !conditionType.MatchString(name) })
			e.patternEntries[list.path] = append(e.patternEntries[list.path], types...)
		}
	}
	for path, entries := range e.patternEntries {
		e.patternEntries[path] = slices.DeleteFunc(entries, func(entry string) bool {
			// A label can hold a role, such as "worker", that is also a part of each Node's name.
			return slices.ContainsFunc(e.own, func(own ownName) bool { return !nodes.isWord(own.name) && indexWord(entry, own.name) >= 0 })
		})
	}
	return e
}

// extractLabels replaces extract for a ConfigMap. All products share that resource, so each label in each namespace is a place
// of its own, and the names of the objects say nothing. Of the labels that have the same value, only the first counts.
func extractLabels(obj *object) (names []ownName) {
	seen := sets.New[string]()
	for _, own := range obj.ownNames() {
		if own.label != "" && !seen.Has(own.name) {
			seen.Insert(own.name)
			own.namespace = obj.Metadata.Namespace
			names = append(names, own)
		}
	}
	return names
}

func vouch(lists []nameList) {
	withNode := sets.New[string]()
	for _, list := range lists {
		if list.hasNode {
			withNode.Insert(list.path)
		}
	}
	for i, list := range lists {
		lists[i].isVouched = len(withNode) > 0 && !withNode.Has(list.path) && saysNode(list.path+"."+list.field)
	}
}

type statusWalker struct {
	nodes       *nodeNames
	maps, lists []nameList
	incomplete  bool
}

// walk descends into maps, but not into lists.
//
// The values of all keys that are data share the path segment "*". Below such a key, a map describes a single entry, so
// its keys are not entries themselves.
func (w *statusWalker) walk(value any, path string, belowData bool) {
	if len(path) > maxPathLength {
		w.incomplete = true
		return
	}
	switch value := value.(type) {
	case map[string]any:
		keys := make([]string, 0, len(value))
		for key, child := range value {
			keys = append(keys, key)
			switch child.(type) {
			case map[string]any, []any:
				if isFieldName(key) && !w.nodes.isNode(key) {
					w.walk(child, path+"."+key, belowData)
				} else {
					w.walk(child, path+".*", true)
				}
			}
		}
		if !belowData {
			w.maps = append(w.maps, nameList{place: place{path: path}, names: keys, hasNode: w.nodes.hasNode(keys...)})
		}
	case []any:
		items, namesByField := make([]listItem, len(value)), map[string][]string{}
		for i := range value {
			items[i] = listItem{}
			w.collectStrings(value[i], "", items[i])
			for field, name := range items[i] {
				namesByField[field] = append(namesByField[field], name)
			}
		}
		fields := slices.Collect(maps.Keys(namesByField))
		for field, names := range namesByField {
			list := nameList{place: place{path: path, field: field}, names: names, hasNode: w.nodes.hasNode(names...)}
			list.describesNodes = list.hasNode && w.nodes.describesNodes(path, items, fields, field)
			w.lists = append(w.lists, list)
		}
	}
}

// collectStrings adds each string in a list item to item, under its dotted path within the item, such as
// nodeRef.name. It skips nested lists, and keys that are data.
func (w *statusWalker) collectStrings(value any, field string, item listItem) {
	if len(field) > maxPathLength {
		w.incomplete = true
		return
	}
	switch value := value.(type) {
	case string:
		item[field] = value
	case map[string]any:
		if field != "" {
			field += "."
		}
		for key, child := range value {
			if isFieldName(key) {
				w.collectStrings(child, field+key, item)
			}
		}
	}
}
