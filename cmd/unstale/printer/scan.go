package printer

import (
	"cmp"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/scan"
)

const (
	// minScanWidth is the narrowest terminal that the table of a scan adapts to.
	minScanWidth = 80
	// fixedScanColumns is the width of that table without the location, for the longest preset name.
	fixedScanColumns = 40
)

// Scan is the output of the root command.
type Scan struct {
	Header
	*scan.Result
	// Presets maps target names to preset names.
	Presets map[string]string `json:"-"`
	Hints   []Hint            `json:"-"`
}

// WriteText writes a table of the stale state, followed by what was left out of it.
func (s *Scan) WriteText(out *Buffer) {
	s.writeContext(out)
	out.Printf("Checked %s against %s. Nothing was changed.\n", Count(s.ResourceTypes, "resource type"), Count(s.Nodes, "node"))
	var stale, blocked, unverified int
	width := len("LOCATION")
	for _, f := range s.Findings {
		stale, blocked, unverified = stale+f.Stale, blocked+f.Blocked, unverified+f.Unverified
		if f.Stale > 0 {
			width = max(width, utf8.RuneCountInString(f.Location))
		}
	}
	if out.Width > 0 {
		width = min(width, max(out.Width, minScanWidth)-fixedScanColumns)
	}

	switch {
	case stale == 0 && len(s.NotChecked) > 0:
		out.Printf("No stale entries were found in the resources that could be read.\n")
	case stale == 0:
		out.Printf("No stale entries were found.\n")
	default:
		out.Printf("%s left %s behind:\n\n", Count(len(s.DeletedNodes), "deleted node"), Count(stale, "entry"))
		out.Printf("  %5s  %5s  %-*s  %s\n", "STALE", "TOTAL", width, "LOCATION", "PRESET")
		for _, f := range s.Findings {
			if f.Stale > 0 {
				out.Printf("  %5d  %5d  %-*s  %s\n", f.Stale, f.Entries, width, shorten(document.Printable(f.Location), width), cmp.Or(s.Presets[f.Target], "none (discovered)"))
			}
		}
	}
	if blocked+unverified+len(s.NotChecked)+len(s.Warnings) > 0 {
		out.Printf("\n")
	}
	if blocked > 0 {
		out.Printf("Kept because of an annotation, an owner, a finalizer or a deployment tool: %s.\n", Count(blocked, "entry"))
	}
	if unverified > 0 {
		out.Printf("Not counted, because the name was never observed as a Node: %s.\n", Count(unverified, "entry"))
	}
	writeNotChecked(out, s.NotChecked)
	s.writeWarnings(out)
	writeHints(out, s.Hints)
}

// writeNotChecked lists the resources that could not be read, with one line per reason.
func writeNotChecked(out *Buffer, notChecked []scan.NotChecked) {
	byReason := map[string][]string{}
	for _, n := range notChecked {
		byReason[n.Reason] = append(byReason[n.Reason], n.Name)
	}
	for _, reason := range slices.Sorted(maps.Keys(byReason)) {
		out.Printf("Not checked (%s): %s\n", document.Printable(reason), joinNames(slices.Sorted(slices.Values(byReason[reason]))))
	}
}
