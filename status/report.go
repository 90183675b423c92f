package status

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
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

// maxMessages limits the messages joined in a report. When many resources fail, they usually share a cause.
const maxMessages = 3

// TargetReport is the result of sweeping some or all resources of a target. Its JSON format is stable.
type TargetReport struct {
	Target    string           `json:"target"`
	Kind      string           `json:"kind"`           // entries, objects, kernel or nodeRecovery
	Mode      Mode             `json:"mode,omitempty"` // empty for kernel tables
	State     State            `json:"state"`
	Message   string           `json:"message"`
	Resources []ResourceReport `json:"resources"`

	// Resource is the target's resource, for display. It is empty for kernel tables and node recovery.
	Resource schema.GroupResource `json:"-"`
	// Omitted counts, by verdict and reason, the findings that were left out of Resources to save memory.
	Omitted map[verdict.Decision]int `json:"-"`

	messages []string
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

// DeletionMessage returns the message of the Event for a deleted object.
func DeletionMessage(target, node string) string {
	return fmt.Sprintf("deleted the stale object of node %s (target %s)", node, target)
}

// NewReport returns an empty report for the target.
func (t *Target) NewReport() TargetReport {
	return TargetReport{
		Target:    t.Name,
		Kind:      t.Kind(),
		Resource:  t.Resource.GroupResource(),
		Mode:      t.Mode,
		State:     OK,
		Resources: []ResourceReport{}, // encoded as [] instead of null
	}
}

// AddMessage adds a message to the report, unless the message is empty or a duplicate. It also raises t.State if the
// given state is worse. t.Message shows the first maxMessages messages and counts the rest.
func (t *TargetReport) AddMessage(state State, message string) {
	position := len(t.messages)
	if state.WorseThan(t.State) {
		t.State = state
		position = 0 // the message that explains the state comes first, so that it is never elided
	}
	if message == "" || slices.Contains(t.messages, message) {
		return
	}
	t.messages = slices.Insert(t.messages, position, message)

	shown := t.messages[:min(len(t.messages), maxMessages)]
	t.Message = strings.Join(shown, "; ")
	if more := len(t.messages) - len(shown); more > 0 {
		t.Message += fmt.Sprintf("; and %d more", more)
	}
}

// Omit adds n findings with the given verdict and reason to the report's counts, without listing them in Resources.
func (t *TargetReport) Omit(v verdict.Verdict, reason verdict.Reason, n int) {
	if t.Omitted == nil {
		t.Omitted = map[verdict.Decision]int{}
	}
	t.Omitted[v.Because(reason, "")] += n
}

// Merge adds the results for other resources of the same target.
func (t *TargetReport) Merge(other *TargetReport) {
	t.Resources = append(t.Resources, other.Resources...)
	for _, message := range other.messages {
		t.AddMessage(other.State, message)
	}
	for d, n := range other.Omitted {
		t.Omit(d.Verdict, d.Reason, n)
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

// Count returns the number of findings with the given verdict, including omitted ones.
func (t *TargetReport) Count(v verdict.Verdict) int {
	count := 0
	for f := range t.Findings() {
		if f.Verdict == v {
			count++
		}
	}
	for d, n := range t.Omitted {
		if d.Verdict == v {
			count += n
		}
	}
	return count
}

// Remaining counts the findings that were not removed, including omitted findings. It returns their total number, and
// the number that are stale. A finding is stale unless its verdict is Keep.
func (t *TargetReport) Remaining() (total, stale int) {
	for f := range t.Findings() {
		if !f.Removed {
			total++
		}
	}
	for _, n := range t.Omitted {
		total += n
	}
	// A finding with the verdict Keep is never removed, so all of them are part of total.
	return total, total - t.Count(verdict.Keep)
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
// the findings of removed entries, and subtracts the removed entries from the counts.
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
