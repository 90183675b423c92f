package printer

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// maxSingleNames is the length up to which a list has one name per line. Longer lists are wrapped.
	maxSingleNames = 10
	// defaultWidth is the width of a wrapped list if the output is not a terminal.
	defaultWidth = 120
)

// Plan is the output of the plan command, and the first output of sweep.
type Plan struct {
	Header
	Targets []status.TargetReport `json:"targets"`
	// ShowAll includes live entries in the text. Structured output always has them.
	ShowAll bool   `json:"-"`
	Hints   []Hint `json:"-"`
}

// Print writes the plan in the given format. For Wide and Name, which scripts may parse, warnings go to errOut.
func (p *Plan) Print(out, errOut io.Writer, format Format) error {
	var table, warnings Buffer
	switch format {
	case Wide:
		p.writeTable(&table)
	case Name:
		p.writeNames(&table)
	default:
		return Print(out, format, p)
	}
	p.writeWarnings(&warnings)
	fmt.Fprint(errOut, warnings.String())
	_, err := io.WriteString(out, table.String())
	return err
}

// WriteText lists the findings that need attention, followed by a summary of each target.
func (p *Plan) WriteText(out *Buffer) {
	p.writeContext(out)
	deletesObjects := false
	for _, target := range p.Targets {
		writeFindings(out, &target, func(_ *status.ResourceReport, f *verdict.Finding) bool {
			return p.ShowAll || (!server.IsRoutine(f) && f.Reason != verdict.NoNodeName)
		})
		if target.Kind == status.KindObjects && target.Mode == status.Enforce && target.Count(verdict.Remove) > 0 {
			deletesObjects = true
		}
	}
	writeSummaries(out, p.Targets)
	if len(p.Targets) == 0 {
		out.Printf("No targets apply to this cluster. For kernel tables, run the kernel plan command on a node.\n")
	}
	if deletesObjects {
		out.Printf("Deleting an object also deletes its dependents. Dependents are not saved, and cannot be restored.\n")
	}
	p.writeWarnings(out)
	writeHints(out, p.Hints)
}

// writeSummaries writes a line for each target. Targets that are not installed, or are empty, share a line.
func writeSummaries(out *Buffer, targets []status.TargetReport) {
	var missing []status.TargetReport
	var missingNames, empty []string
	firstWithMessage := map[string]string{}
	for _, target := range targets {
		switch first := firstWithMessage[target.Message]; {
		case target.State == status.NotInstalled:
			missing = append(missing, target)
			missingNames = append(missingNames, target.Target)
		case target.State == status.OK && target.Message == "" && len(target.Resources) == 0:
			empty = append(empty, target.Target)
		case target.State.Failed() && first != "":
			target.Message = "same error as " + first
			out.Printf("%s\n", summarizeTarget(&target))
		default:
			firstWithMessage[target.Message] = target.Target
			out.Printf("%s\n", summarizeTarget(&target))
		}
	}
	if len(missing) == 1 { // the message may point out that another version is served
		out.Printf("%s\n", summarizeTarget(&missing[0]))
	} else if len(missing) > 1 {
		out.Printf("Not installed: %s\n", strings.Join(missingNames, ", "))
	}
	if len(empty) > 0 {
		out.Printf("No objects: %s\n", strings.Join(empty, ", "))
	}
}

// summarizeTarget returns a line such as "nri: OK: 8 entries in 1 resource; Keep NodeExists 5, Remove NodeNotFound 3".
func summarizeTarget(t *status.TargetReport) string {
	text := strings.TrimSuffix(fmt.Sprintf("%s: %s: %s", t.Target, t.State, document.Printable(t.Message)), ": ")
	if len(t.Resources) == 0 {
		return text
	}
	entries := 0
	counts := map[string]int{} // number of findings, by verdict and reason
	for _, r := range t.Resources {
		entries += r.Entries
	}
	for f := range t.Findings() {
		counts[verdictOf(&f)+" "+string(f.Reason)]++
	}
	if t.Kind == status.KindObjects {
		text += ": " + Count(entries, "object")
	} else {
		text += ": " + Count(entries, "entry") + " in " + Count(len(t.Resources), "resource")
	}
	separator := "; "
	for _, decision := range slices.Sorted(maps.Keys(counts)) {
		text += fmt.Sprintf("%s%s %d", separator, decision, counts[decision])
		separator = ", "
	}
	if t.Mode == status.Report {
		text += "; report only"
	}
	return text
}

// writeFindings lists the selected findings of a target by location and decision, in order of first appearance.
func writeFindings(out *Buffer, t *status.TargetReport, selected func(*status.ResourceReport, *verdict.Finding) bool) {
	type group struct{ location, verdict, explanation string }
	var locations []string
	groups := map[string][]group{} // by location
	names := map[group][]string{}
	for _, r := range t.Resources {
		for _, f := range r.Findings {
			if !selected(&r, &f) {
				continue
			}
			location, name := locateFinding(t, &r, &f)
			g := group{location, verdictOf(&f), string(f.Reason) + ": " + messageOf(&f)}
			if f.Verdict == verdict.Remove && t.Mode == status.Report {
				g.explanation += " (report only)"
			}
			if groups[location] == nil {
				locations = append(locations, location)
			}
			if names[g] == nil {
				groups[location] = append(groups[location], g)
			}
			names[g] = append(names[g], name)
		}
	}
	for _, location := range locations {
		out.Printf("%s\n", location)
		for _, g := range groups[location] {
			out.Printf("  %s %s\n", out.colorize(g.verdict), g.explanation)
			writeNameList(out, names[g])
		}
		out.Printf("\n")
	}
}

// locateFinding returns the heading under which a finding is listed, and its name in that list.
func locateFinding(t *status.TargetReport, r *status.ResourceReport, f *verdict.Finding) (location, name string) {
	kind := cmp.Or(r.Type.Kind, t.Target)
	objectsHeading := fmt.Sprintf("Objects of %s (target %s)", t.Resource, t.Target)
	switch {
	case t.Kind == status.KindObjects && r.Name == f.Key:
		return objectsHeading, resourceName(r)
	case t.Kind == status.KindObjects:
		return objectsHeading, resourceName(r) + " (node " + Quote(f.Key) + ")"
	case f.Path == "":
		return kind + " " + resourceName(r), Quote(f.Key)
	}
	return kind + " " + resourceName(r) + ", " + document.Printable(f.Path), Quote(f.Key)
}

// writeNameList writes an indented list of at least one name.
func writeNameList(out *Buffer, names []string) {
	const indent = "    "
	line := indent + names[0]
	for _, name := range names[1:] {
		if len(names) > maxSingleNames && len(line)+len(name)+2 <= cmp.Or(out.Width, defaultWidth) {
			line += "  " + name
			continue
		}
		out.Printf("%s\n", line)
		line = indent + name
	}
	out.Printf("%s\n", line)
}

func newTable(out io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(out, 0, 0, 2, ' ', 0) }

// writeTable writes the Wide format, which has one row per finding.
func (p *Plan) writeTable(out *Buffer) {
	table := newTable(out)
	defer table.Flush()
	fmt.Fprintln(table, "TARGET\tRESOURCE\tPATH\tKEY\tVERDICT\tREASON\tMESSAGE")
	for _, t := range p.Targets {
		for _, r := range t.Resources {
			for _, f := range r.Findings {
				if p.ShowAll || !server.IsRoutine(&f) {
					fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", t.Target, resourceName(&r), document.Printable(f.Path), Quote(f.Key), verdictOf(&f), f.Reason, messageOf(&f))
				}
			}
		}
	}
}

// writeNames lists the nodes or IPs with stale entries, once each.
func (p *Plan) writeNames(out *Buffer) {
	names := sets.New[string]()
	for _, t := range p.Targets {
		for f := range t.Findings() {
			if f.Verdict == verdict.Remove {
				names.Insert(f.Key)
			}
		}
	}
	for _, name := range sets.List(names) {
		out.Printf("%s\n", Quote(name))
	}
}

// verdictOf returns the verdict, or the outcome if a sweep has removed or skipped the entry.
func verdictOf(f *verdict.Finding) string {
	switch {
	case f.Removed:
		return "Removed"
	case f.Reason == verdict.NotApproved:
		return "Skipped"
	}
	return string(f.Verdict)
}

// messageOf returns the escaped message of a finding, followed by the earliest time of the action if that is known.
func messageOf(f *verdict.Finding) string {
	if f.NotBefore.IsZero() {
		return document.Printable(f.Message)
	}
	return document.Printable(f.Message) + "; not before " + f.NotBefore.Format(time.RFC3339)
}

// resourceName returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func resourceName(r *status.ResourceReport) string {
	if r.Namespace == "" {
		return document.Printable(r.Name)
	}
	return r.Namespace + "/" + document.Printable(r.Name)
}
