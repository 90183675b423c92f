package scan

import (
	"cmp"
	"maps"
	"regexp"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"
)

// maxItemFields bounds the time for comparing the fields of a list's items with each other.
const maxItemFields = 32

// workloadWord matches a path or a field that is about workloads or past events, such as status.replicas and podName.
var workloadWord = regexp.MustCompile(`(^|[._])(pod|replica|instance|member|shard|role|history|event|backup|snapshot|upgrade)|` +
	`Pod|Replica|Instance|Member|Shard|Role|History|Event|Backup|Snapshot|Upgrade`)

// historyField matches a field whose values tell apart what has happened on a node, and not its aspects.
var historyField = regexp.MustCompile(`^(phase|state|status|result)$|(^|\.)(date|time|version|revision)|Date|Time|Version|Revision|At$`)

// listItem holds the strings of one item of a list, by their dotted paths within it.
type listItem map[string]string

// describesNodes reports whether a list that names Nodes several times in nodeField is still per-node state. Its items are then
// aspects of each node, such as conditions or network interfaces. Other such lists say where workloads run, or what has happened.
func (n *nodeNames) describesNodes(path string, items []listItem, fields []string, nodeField string) bool {
	if len(fields) > maxItemFields || workloadWord.MatchString(path) || slices.ContainsFunc(fields, workloadWord.MatchString) {
		return false
	}
	items = slices.DeleteFunc(slices.Clone(items), func(item listItem) bool { return n.nodeOf(item[nodeField]) == "" })

	isNoCondition := func(item listItem) bool {
		return !slices.Contains([]string{"True", "False", "Unknown"}, item["status"])
	}
	if valuesByNode(items, nodeField, conditionTypeField) != nil && !slices.ContainsFunc(items, isNoCondition) {
		return true // a node can lack some of the conditions
	}

	// An item with a name or an ID of its own is a thing that has been placed on the node.
	names := sets.New[string]()
	for _, item := range items {
		names.Insert(cmp.Or(item["name"], item["id"]))
	}
	if len(names) == len(items) {
		return false
	}
	return slices.ContainsFunc(fields, func(field string) bool {
		values := valuesByNode(items, nodeField, field)
		differsFromFirst := func(v sets.Set[string]) bool { return !v.Equal(values[0]) }
		return !historyField.MatchString(field) && len(values) > 1 && !slices.ContainsFunc(values, differsFromFirst)
	})
}

// valuesByNode returns the values that each node has in a field, or nil unless that field tells all items of a node apart.
func valuesByNode(items []listItem, nodeField, field string) []sets.Set[string] {
	values := map[string]sets.Set[string]{}
	for _, item := range items {
		node, value := item[nodeField], item[field]
		if value == "" || values[node].Has(value) {
			return nil
		}
		if values[node] == nil {
			values[node] = sets.New[string]()
		}
		values[node].Insert(value)
	}
	return slices.Collect(maps.Values(values))
}
