package scan

import (
	"slices"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// evaluation records the entries for which a target has reached a verdict. Discovery leaves out only those entries. The
// target's configuration alone would be no evidence: a wrong path, nodeField or pattern would hide stale entries.
type evaluation struct {
	target status.Target
	// complete is true if the target was read without errors, and it found a node name in every entry or object.
	complete bool
	// objects lists the qualified names of the objects that hold each entry. It omits the entries of existing Nodes.
	objects map[entryKey][]string
}

// entryKey identifies the entries of one name at one Location.Path.
type entryKey struct{ path, name string }

// newEvaluation records the findings in a target's report, which must include all findings.
func newEvaluation(target status.Target, report *status.TargetReport, nodes Nodes) *evaluation {
	e := &evaluation{target: target, complete: report.State == status.OK, objects: map[entryKey][]string{}}
	for _, object := range report.Resources {
		for _, finding := range object.Findings {
			if finding.Key == "" { // the target found no node name
				e.complete = false
				continue
			}
			key := entryKey{path: finding.Path, name: finding.Key}
			if target.Objects != nil {
				// Discovery knows an object only by its own name, even if the target reads the node name from a label.
				key = entryKey{path: objectNamesPath, name: object.Name}
			}
			if _, exists := nodes[key.name]; !exists {
				e.objects[key] = append(e.objects[key], qualifiedName(object.Namespace, object.Name))
			}
		}
	}
	return e
}

// coversAllObjects reports whether the target has attributed every object within scope to a node.
func (e *evaluation) coversAllObjects(scope Scope) bool {
	return e.target.Objects != nil && scope.isSelectedBy(&e.target) && e.complete
}

// objectsWithEntry returns the qualified names of the objects in which the target has evaluated the entry of the given
// name at a location.
func (e *evaluation) objectsWithEntry(location *Location, name string) []string {
	// An object can have several finalizers for one node, and a finding does not say which of them it is about.
	if location.Path == document.FinalizersPath && !e.selectsFinalizer(location.Prefix+name+location.Suffix) {
		return nil
	}
	return e.objects[entryKey{path: location.Path, name: name}]
}

// selectsFinalizer reports whether one of the target's patterns matches the finalizer.
func (e *evaluation) selectsFinalizer(finalizer string) bool {
	return slices.ContainsFunc(e.target.Paths, func(path document.EntryPath) bool {
		return path.IsFinalizers() && path.Pattern.MatchString(finalizer)
	})
}
