package status

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
)

// State is the outcome of a sweep.
type State = v1alpha1.State

// States that a sweep can end in.
const (
	OK           = v1alpha1.OK
	NotInstalled = v1alpha1.NotInstalled
	TooManyStale = v1alpha1.TooManyStale
	Invalid      = v1alpha1.Invalid
	Unavailable  = v1alpha1.Unavailable
	Forbidden    = v1alpha1.Forbidden
)

// TargetReport is the result of sweeping some or all resources of a target, together with its findings. Its JSON format
// is stable.
type TargetReport struct {
	Target string `json:"target"` // name of the target
	Kind   string `json:"kind"`   // `entries`, `objects`, `kernel` or `nodeRecovery`
	v1alpha1.Result
	// Resources may list only some of the findings that the result counts.
	Resources []ResourceReport `json:"resources"`

	// Resource is the target's resource, for display. It is empty for kernel tables and node recovery.
	Resource schema.GroupResource `json:"-"`
	// PathUsage is the highest usage of each path in any resource. See ReadInfo.
	PathUsage []PathUsage `json:"-"`
	// SchemaMismatch is the result of FindSchemaMismatch.
	SchemaMismatch string `json:"-"`
	// UnplannedActions is the number of upcoming actions on Nodes that are not cordoned. Unlike Upcoming, it has no limit.
	UnplannedActions int `json:"-"`
}

// ResourceReport holds the findings for one object or kernel table.
type ResourceReport struct {
	Namespace string            `json:"namespace"`         // empty if cluster-scoped
	Name      string            `json:"name"`              // name of the object or table
	Entries   int               `json:"entries"`           // number of entries before the sweep
	Removed   int               `json:"removed,omitempty"` // number of entries that this sweep removed
	Findings  []verdict.Finding `json:"findings"`          // one for each node and path

	// Type and UID identify the object in Events.
	Type metav1.TypeMeta `json:"-"`
	UID  string          `json:"-"`
	// Terminating is true for a shared resource that has entries and waits for its finalizers.
	Terminating bool `json:"-"`
	// Kept is true if an annotation protects the items. The finding of an existing Node does not show that.
	Kept bool `json:"-"`
}

// ObjectReference returns the object for Events. Its Kind is empty if it is unknown.
func (r *ResourceReport) ObjectReference() corev1.ObjectReference {
	return corev1.ObjectReference{
		APIVersion: r.Type.APIVersion,
		Kind:       r.Type.Kind,
		Namespace:  r.Namespace,
		Name:       r.Name,
		UID:        types.UID(r.UID),
	}
}

// NewReport returns an empty report for the target.
func (t *Target) NewReport() TargetReport {
	return TargetReport{
		Target:    t.Name,
		Kind:      t.Kind(),
		Resource:  t.Resource.GroupResource(),
		Result:    v1alpha1.Result{Mode: t.Mode, State: OK},
		Resources: []ResourceReport{}, // encoded as [] instead of null
	}
}

// Append merges the result for other resources of the same target, and appends their findings.
func (t *TargetReport) Append(other *TargetReport) {
	t.Merge(&other.Result)
	t.Resources = append(t.Resources, other.Resources...)
	t.SchemaMismatch = cmp.Or(t.SchemaMismatch, other.SchemaMismatch)
	if t.PathUsage == nil {
		t.PathUsage = slices.Clone(other.PathUsage)
	}
	for i, usage := range other.PathUsage {
		t.PathUsage[i] = max(t.PathUsage[i], usage)
	}
}

// CheckPaths makes the report Invalid if the schema rules out all paths, unless one has named a node anyway, as in a CRD that is too
// old to prune. Otherwise, it only adds a message for each path that matches nothing, if the report covers all resources. A lock gets
// no such message, because it names no node while it is free.
func (t *TargetReport) CheckPaths(target *Target, isComplete bool) {
	if t.SchemaMismatch != "" && !slices.Contains(t.PathUsage, PathWithNodeNames) {
		t.AddMessage(Invalid, t.SchemaMismatch)
		return
	}
	if target.FromPreset || target.Lock || !isComplete {
		return
	}
	for i, usage := range t.PathUsage {
		switch {
		case usage == PathMissing:
			t.AddMessage(OK, fmt.Sprintf("no resource has %s; is the path right?", target.Paths[i].Path))
		case usage != PathWithoutNodeNames:
		case target.Objects == nil:
			t.AddMessage(OK, fmt.Sprintf("no entry of %s names a node; are nodeField and pattern right?", target.Paths[i].Path))
		case target.Objects.NodeName.Pattern == nil: // a pattern is expected to exclude objects
			t.AddMessage(OK, "no object names a node; is nodeName right?")
		}
	}
}

// CountFindings adds the findings that were not removed to the counts and the stale names.
func (t *TargetReport) CountFindings() {
	for f := range t.Findings() {
		if f.Removed {
			continue
		}
		t.Add(f.Class, f.Entries)
		if f.Class == v1alpha1.Stale {
			t.AddStaleName(f.Key)
		}
	}
}

// Findings iterates over the listed findings of all resources.
func (t *TargetReport) Findings() iter.Seq[verdict.Finding] {
	return func(yield func(verdict.Finding) bool) {
		for _, r := range t.Resources {
			for _, f := range r.Findings {
				if !yield(f) {
					return
				}
			}
		}
	}
}

// NeedsAttention reports whether an entry or object is neither live nor kept by an annotation. The report must list all findings.
func (t *TargetReport) NeedsAttention() bool {
	quiet := t.Live
	for f := range t.Findings() {
		if f.Reason == verdict.KeptByAnnotation && f.Class != v1alpha1.Live {
			quiet += int64(f.Entries)
		}
	}
	return t.Total() > quiet
}

// Count returns the number of listed findings with the given verdict.
func (t *TargetReport) Count(v verdict.Verdict) int {
	count := 0
	for f := range t.Findings() {
		if f.Verdict == v {
			count++
		}
	}
	return count
}

// Removed returns the number of entries that the sweep removed.
func (t *TargetReport) Removed() int {
	n := 0
	for _, r := range t.Resources {
		n += r.Removed
	}
	return n
}

// WithoutRemoved returns a copy of the report that describes the state after the sweep. It drops deleted objects and
// the findings of removed entries.
func (t *TargetReport) WithoutRemoved() TargetReport {
	report := *t
	report.Resources = []ResourceReport{}
	for _, r := range t.Resources {
		if r.Removed > 0 && t.Kind == KindObjects {
			continue // the object itself was deleted
		}
		findings := []verdict.Finding{}
		for _, f := range r.Findings {
			if !f.Removed {
				findings = append(findings, f)
			}
		}
		r.Entries -= r.Removed
		r.Removed = 0
		r.Findings = findings
		report.Resources = append(report.Resources, r)
	}
	return report
}

// Tally counts entries and objects, the two kinds of things that unstale removes. A finalizer or a lock is an entry.
type Tally struct{ Entries, Objects int }

// Add counts n objects if areObjects is true, and otherwise n entries.
func (t *Tally) Add(n int, areObjects bool) {
	if areObjects {
		t.Objects += n
	} else {
		t.Entries += n
	}
}

// Total returns the sum of both counts.
func (t Tally) Total() int { return t.Entries + t.Objects }
