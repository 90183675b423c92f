package printer

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/storage"
)

const (
	// minScanWidth is the narrowest terminal that the table of a scan adapts to.
	minScanWidth = 80
	// fixedScanColumns is the width of that table without the location, for the longest preset name.
	fixedScanColumns = 49
)

// Scan is the output of the root command.
type Scan struct {
	Header
	*scan.Result
	// Presets maps target names to preset names.
	Presets map[string]string `json:"-"`
	Hints   []Hint            `json:"-"`
}

// WriteText writes a table of the stale state, followed by what was and was not checked.
func (s *Scan) WriteText(out *Buffer) {
	s.writeContext(out)
	out.Printf("Checked %s against %s. Nothing was changed.\n", Count(s.ResourceTypes, "resource type"), Count(s.Nodes, "node"))

	ofDeletedNodes := slices.DeleteFunc(slices.Clone(s.Findings), func(f scan.Finding) bool { return f.Stale+f.Blocked == 0 })
	unverified := 0
	for _, f := range s.Findings {
		unverified += int(f.Unverified)
	}
	if len(s.FailedTargets) > 0 {
		out.Printf("The result is incomplete: %s could not be checked.\n", Count(len(s.FailedTargets), "target"))
	}
	switch {
	case len(ofDeletedNodes) > 0:
		s.writeStaleEntries(out, ofDeletedNodes)
	case unverified > 0:
		out.Printf("Found %s that may be stale, but could not be verified.\n", Count(unverified, "entry"))
	case s.ResourceTypes > 0 && len(s.FailedTargets) == 0 && len(s.Storage) == 0:
		out.Printf("No stale entries were found in the resources that were checked.\n")
	}
	s.writeBlockers(out)
	if len(s.Storage) > 0 {
		out.Printf("\n")
		writeStorage(out, s.Storage, maxStorageFindings)
	}

	out.Printf("\n")
	for _, f := range s.Findings {
		if f.Unverified > 0 {
			entries := Count(int(f.Unverified), "entry")
			out.Printf("Unverified, because the name is not known to have been a Node: %s in %s.\n", entries, f.Resource)
		}
	}
	writeCoverage(out, &s.Coverage)
	s.writeWarnings(out)
	writeHints(out, s.Hints)
}

func (s *Scan) writeStaleEntries(out *Buffer, findings []scan.Finding) {
	var stale int
	for _, f := range findings {
		stale += int(f.Stale + f.Blocked)
	}

	out.Printf("%s left %s behind", Count(len(s.DeletedNodes), "deleted node"), Count(stale, "entry"))
	if slices.ContainsFunc(s.Storage, func(f storage.Finding) bool { return f.NodesDeleted() }) {
		out.Printf(", in addition to the storage objects below")
	}
	out.Printf(":\n\n")

	s.writeTable(out, findings)
}

func (s *Scan) writeTable(out *Buffer, findings []scan.Finding) {
	locationWidth := len("LOCATION")
	for _, f := range findings {
		locationWidth = max(locationWidth, utf8.RuneCountInString(f.Location))
	}
	if out.Width > 0 {
		available := max(out.Width, minScanWidth) - fixedScanColumns
		locationWidth = min(locationWidth, available)
	}

	out.Printf("  %5s  %7s  %5s  %-*s  %s\n", "STALE", "BLOCKED", "TOTAL", locationWidth, "LOCATION", "PRESET")
	for _, f := range findings {
		location := shorten(f.Location, locationWidth)
		preset := cmp.Or(s.Presets[f.Target], "none (discovered)")
		out.Printf("  %5d  %7d  %5d  %-*s  %s\n", f.Stale, f.Blocked, f.Total(), locationWidth, location, preset)
	}
}

func (s *Scan) writeBlockers(out *Buffer) {
	for _, f := range s.Findings {
		for _, b := range f.Blockers {
			out.Printf("\nBlocked by %s: %s in %s\n", b.Reason, Count(b.Count, "entry"), f.Location)
			out.Printf("  %s: %s\n", b.Example, b.Message)
			if b.Advice != "" {
				out.Printf("  Next step: %s\n", b.Advice)
			}
		}
	}

	var reportOnly []string
	for _, f := range s.Findings {
		if f.ReportOnly && f.Stale > 0 {
			reportOnly = append(reportOnly, f.Location)
		}
	}
	if len(reportOnly) > 0 {
		out.Printf("\nReport only, so a sweep does not remove them: %s\n", joinNames(reportOnly))
	}
}

// methodDescriptions describes each method, in the order of the output.
var methodDescriptions = []struct {
	method scan.Method
	text   string
}{
	{scan.MethodTarget, "presets and targets"},
	{scan.MethodDiscovery, "discovery in names, finalizers and status"},
	{scan.MethodStorage, "storage"},
	{scan.MethodSearch, "search in metadata, spec and status"},
}

func writeCoverage(out *Buffer, coverage *scan.Coverage) {
	for _, description := range methodDescriptions {
		resources := sets.New[string]()
		for _, checked := range coverage.Checked {
			if checked.Method == description.method {
				resources.Insert(checked.Resource)
			}
		}
		if len(resources) > 0 {
			out.Printf("Checked (%s): %s\n", description.text, Count(len(resources), "resource type"))
		}
	}

	writePartialChecks(out, coverage.Checked)
	writeNotChecked(out, coverage.NotChecked)
	for _, exclusion := range coverage.NeverSearched {
		out.Printf("Never searched: %s\n", exclusion)
	}
}

// writePartialChecks lists the resources of which targets have selected only some objects. It leaves out a resource
// that another target or method has checked in full.
func writePartialChecks(out *Buffer, checks []scan.Checked) {
	checkedInFull := sets.New[string]()
	for _, checked := range checks {
		if !checked.Partial {
			checkedInFull.Insert(checked.Resource)
		}
	}

	partial := sets.New[string]()
	for _, checked := range checks {
		if checkedInFull.Has(checked.Resource) {
			continue
		}
		description := checked.Resource
		if checked.Namespace != "" {
			description += " in " + checked.Namespace
		}
		partial.Insert(description)
	}
	if len(partial) > 0 {
		out.Printf("Checked in part (only the objects that a target selects): %s\n", strings.Join(sets.List(partial), ", "))
	}
}

func writeNotChecked(out *Buffer, notChecked []scan.NotChecked) {
	byReason := map[string][]string{}
	for _, n := range notChecked {
		byReason[n.Reason] = append(byReason[n.Reason], n.Name)
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		names := byReason[reason]
		slices.Sort(names)
		out.Printf("Not checked (%s): %s\n", reason, joinNames(names))
	}
}
