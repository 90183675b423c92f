package printer

import (
	"fmt"
	"slices"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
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
	// ApprovedKinds divides Approved into entries and objects.
	ApprovedKinds status.Tally `json:"-"`
	// Unrestorable is the part of Removed that undo cannot put back.
	Unrestorable int `json:"-"`
	// Wide lists every deviation in a row of its own.
	Wide  bool   `json:"-"`
	Hints []Hint `json:"-"`
}

// WriteText lists only the deviations from the plan, which the user has already seen, and then the errors and the totals.
// A deviation is a stale item that the plan did not show as skipped, or a planned removal whose verdict has changed.
func (s *Sweep) WriteText(out *Buffer) {
	if s.Approved == 0 {
		if slices.ContainsFunc(s.Targets, func(t status.TargetReport) bool { return t.Stale > 0 }) {
			out.Printf("Nothing was removed.\n")
		}
		return
	}

	var deviations []item
	var withNews []status.TargetReport
	for i, target := range s.Targets {
		if target.Mode != status.Enforce {
			continue
		}
		idOf := func(it item) [4]string { return [4]string{it.resource.Namespace, it.resource.Name, it.Path, it.Key} }
		planned := map[[4]string]verdict.Finding{}
		for _, it := range itemsOf(&s.Planned[i]) {
			planned[idOf(it)] = it.Finding
		}
		for _, it := range itemsOf(&target) {
			before := planned[idOf(it)]
			// A verdict of Remove is no deviation, even if the sweep ended before it reached the item. The totals show that.
			if (it.Reason == verdict.NotApproved && before.Reason != verdict.NotApproved) ||
				(before.Verdict == verdict.Remove && it.Verdict != verdict.Remove) {
				deviations = append(deviations, it)
			}
		}
		if target.State.Failed() || target.Message != s.Planned[i].Message {
			withNews = append(withNews, target)
		}
	}

	out.Printf("\n")
	writeItems(out, deviations, !s.Wide)
	writeMessages(out, withNews, true)
	approved := fmt.Sprint(s.Approved, " approved entries and objects")
	if s.ApprovedKinds.Objects == 0 {
		approved = phrase.Count(s.Approved, "approved entry")
	} else if s.ApprovedKinds.Entries == 0 {
		approved = phrase.Count(s.Approved, "approved object")
	}
	out.Printf("Removed %d of %s in context %s.\n", s.Removed, approved, s.Context)
	if s.Unrestorable > 0 {
		out.Printf("%s cannot be restored, because the deletion of a resource cannot be undone.\n", phrase.Count(s.Unrestorable, "entry"))
	}
	writeHints(out, s.Hints)
}
