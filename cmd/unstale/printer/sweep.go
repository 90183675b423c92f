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

// WriteText lists only the deviations from the plan, followed by the totals.
func (s *Sweep) WriteText(out *Buffer) {
	if s.Approved == 0 {
		out.Printf("Nothing to remove.\n")
		return
	}
	type findingKey struct{ namespace, name, path, key string }
	var active []status.TargetReport
	out.Printf("\n")
	for i, target := range s.Targets {
		if target.Mode != status.Enforce {
			continue
		}
		planned := sets.New[findingKey]()
		for _, r := range s.Planned[i].Resources {
			for _, f := range r.Findings {
				if f.Verdict == verdict.Remove {
					planned.Insert(findingKey{r.Namespace, r.Name, f.Path, f.Key})
				}
			}
		}
		before := out.Len()
		writeFindings(out, &target, func(r *status.ResourceReport, f *verdict.Finding) bool {
			// Omit findings that are still Remove. The sweep ended before it reached them, and the totals show that.
			wasPlanned := planned.Has(findingKey{r.Namespace, r.Name, f.Path, f.Key})
			return f.Reason == verdict.NotApproved || (wasPlanned && f.Verdict != verdict.Remove)
		})
		if len(planned) > 0 || out.Len() > before || target.State.Failed() {
			active = append(active, target)
		}
	}
	writeSummaries(out, active)
	out.Printf("Removed %d of %s in context %s.\n", s.Removed, Count(s.Approved, "approved item"), document.Printable(s.Context))
	writeHints(out, s.Hints)
}
