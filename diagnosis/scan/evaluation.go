package scan

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// evaluation records the entries for which a target has reached a verdict. Discovery leaves out only those entries. The
// target's configuration alone would be no evidence: a wrong path, nodeField or pattern would hide stale entries.
type evaluation struct {
	target status.Target
	// complete is true if the target was read without errors, and has reached a verdict for every entry or object.
	complete bool
	// entries omits the entries of existing Nodes, which discovery never reports.
	entries sets.Set[entryID]
}

// entryID identifies the entry of one name in one object. path has the format of Location.Path. For the whole object,
// path and name are empty.
type entryID struct {
	object     types.NamespacedName
	path, name string
}

// newEvaluation records the findings in a target's report, which may omit only the entries of existing Nodes.
func newEvaluation(target status.Target, report *status.TargetReport, nodes Nodes) *evaluation {
	e := &evaluation{target: target, complete: report.State == status.OK, entries: sets.New[entryID]()}
	locationPaths := map[string]string{} // by Finding.Path
	for _, path := range target.Paths {
		locationPaths[path.Path.String()] = locationPathOf(path.Path)
	}

	for _, resource := range report.Resources {
		objectName := types.NamespacedName{Namespace: resource.Namespace, Name: resource.Name}
		for _, finding := range resource.Findings {
			if finding.Reason == verdict.NoNodeName || finding.Reason == verdict.Unconfirmed {
				e.complete = false
				continue
			}
			id := entryID{object: objectName, path: locationPaths[finding.Path], name: finding.Key}
			if target.Objects != nil {
				id = entryID{object: objectName}
			}
			if _, exists := nodes[id.name]; !exists {
				e.entries.Insert(id)
			}
		}
	}
	return e
}

// locationPathOf returns the Location.Path under which discovery records the entries at a target's path.
func locationPathOf(path document.FieldPath) string {
	var segments []string
	for _, segment := range path {
		if !isFieldName(segment) {
			segment = "*"
		}
		segments = append(segments, segment)
	}
	return strings.Join(segments, ".")
}

// coversAllObjects reports whether the target has attributed every object within scope to a node.
func (e *evaluation) coversAllObjects(scope Scope) bool {
	// A preset's annotations leave out only objects that belong to no node.
	selectsAll := e.target.Objects != nil && (len(e.target.MatchAnnotations) == 0 || e.target.FromPreset)
	return selectsAll && scope.isSelectedBy(&e.target) && e.complete
}

type evaluations []*evaluation

func (all evaluations) hasEntry(id entryID) bool {
	return slices.ContainsFunc(all, func(e *evaluation) bool { return e.entries.Has(id) })
}

func (all evaluations) hasPatternEntry(objectName types.NamespacedName, path, entry string) bool {
	return slices.ContainsFunc(all, func(e *evaluation) bool {
		return e.entries.Has(entryID{object: objectName, path: path, name: nodeOfPatternEntry(&e.target, path, entry)})
	})
}

// nodeOfPatternEntry returns the node name that a target extracts from a finalizer or a key, or "" if the target does not select it.
func nodeOfPatternEntry(target *status.Target, path, entry string) string {
	for _, p := range target.Paths {
		if p.NodeField == nil && p.Path.String() == path {
			return document.FirstGroup(p.Pattern, entry)
		}
	}
	return ""
}
