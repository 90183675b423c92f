package printer

import (
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

// Sweep is the result of the sweep command.
type Sweep struct {
	Header
	// Approved and Removed count entries and objects.
	Approved int                   `json:"approved"`
	Removed  int                   `json:"removed"`
	Targets  []status.TargetReport `json:"targets"`
	// UndoFile is empty if nothing was saved, and "-" for standard output.
	UndoFile string `json:"undoFile,omitempty"`
	// Planned holds the reports of the approved plan, in the order of Targets.
	Planned []status.TargetReport `json:"-"`
	Hints   []Hint                `json:"-"`
}

// WriteText lists only the deviations from the plan, which the user has already seen. It then summarizes the targets
// that had planned removals, deviations or errors, and writes the totals.
func (s *Sweep) WriteText(out *Buffer) {
	if s.Approved == 0 {
		out.Printf("Nothing to remove.\n")
		return
	}

	out.Printf("\n")
	var summarized []status.TargetReport
	for i, target := range s.Targets {
		if target.Mode != status.Enforce {
			continue
		}
		planned := plannedRemovals(&s.Planned[i])
		hasDeviations := writeDeviations(out, &target, planned)
		if len(planned) > 0 || hasDeviations || target.State.Failed() {
			summarized = append(summarized, target)
		}
	}

	writeSummaries(out, summarized)
	out.Printf("Removed %d of %s in context %s.\n", s.Removed, Count(s.Approved, "approved item"), document.Printable(s.Context))
	writeHints(out, s.Hints)
}

// findingID identifies a finding within a target, so that the plan and the result can be compared.
type findingID struct{ namespace, name, path, key string }

func newFindingID(resource *status.ResourceReport, f *verdict.Finding) findingID {
	return findingID{namespace: resource.Namespace, name: resource.Name, path: f.Path, key: f.Key}
}

// plannedRemovals returns the findings that have a Remove verdict in the plan for a target.
func plannedRemovals(plan *status.TargetReport) sets.Set[findingID] {
	removals := sets.New[findingID]()
	for _, resource := range plan.Resources {
		for _, f := range resource.Findings {
			if f.Verdict == verdict.Remove {
				removals.Insert(newFindingID(&resource, &f))
			}
		}
	}
	return removals
}

// writeDeviations lists the findings in which a sweep deviated from its plan, and reports whether it listed any. A
// deviation is a stale item that the user did not approve, or a planned removal whose verdict has changed.
func writeDeviations(out *Buffer, result *status.TargetReport, planned sets.Set[findingID]) bool {
	lengthBefore := out.Len()
	writeFindings(out, result, func(resource *status.ResourceReport, f *verdict.Finding) bool {
		// A verdict of Remove is no deviation, even if the sweep ended before it reached the item. The totals show that.
		verdictChanged := planned.Has(newFindingID(resource, f)) && f.Verdict != verdict.Remove
		return f.Reason == verdict.NotApproved || verdictChanged
	})
	return out.Len() > lengthBefore
}
