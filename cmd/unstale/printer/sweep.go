package printer

import (
	"slices"

	"github.com/unstale/unstale/status"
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
		if slices.ContainsFunc(s.Targets, func(t status.TargetReport) bool { return t.Stale > 0 }) {
			out.Printf("Nothing was removed.\n")
		} else {
			out.Printf("Nothing to remove.\n")
		}
		return
	}

	out.Printf("\n")
	var summarized []status.TargetReport
	for i, target := range s.Targets {
		if target.Mode != status.Enforce {
			continue
		}
		hasDeviations := writeDeviations(out, &s.Planned[i], &target)
		if s.Planned[i].Stale > 0 || hasDeviations || target.State.Failed() {
			summarized = append(summarized, target)
		}
	}

	writeSummaries(out, summarized)
	out.Printf("Removed %d of %s in context %s.\n", s.Removed, Count(s.Approved, "approved item"), s.Context)
	writeHints(out, s.Hints)
}

// writeDeviations lists the findings in which a sweep deviated from its plan, and reports whether it listed any. A
// deviation is a stale item that the plan did not show as skipped, or a planned removal whose verdict has changed.
func writeDeviations(out *Buffer, plan, result *status.TargetReport) bool {
	type findingID struct{ namespace, name, path, key string }
	planned := map[findingID]verdict.Finding{}
	for _, resource := range plan.Resources {
		for _, f := range resource.Findings {
			planned[findingID{resource.Namespace, resource.Name, f.Path, f.Key}] = f
		}
	}

	lengthBefore := out.Len()
	writeFindings(out, result, func(resource *status.ResourceReport, f *verdict.Finding) bool {
		before := planned[findingID{resource.Namespace, resource.Name, f.Path, f.Key}]
		if f.Reason == verdict.NotApproved {
			return before.Reason != verdict.NotApproved
		}
		// A verdict of Remove is no deviation, even if the sweep ended before it reached the item. The totals show that.
		return before.Verdict == verdict.Remove && f.Verdict != verdict.Remove
	})
	return out.Len() > lengthBefore
}
