package printer

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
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
	var rows Buffer
	switch format {
	case Wide:
		p.writeTable(&rows)
	case Name:
		p.writeNames(&rows)
	default:
		return Print(out, format, p)
	}

	var warnings Buffer
	p.writeWarnings(&warnings)
	fmt.Fprint(errOut, warnings.String())

	_, err := io.WriteString(out, rows.String())
	return err
}

// WriteText lists the findings, followed by a summary of each target. Unless ShowAll is set, ordinary live entries and
// entries without a node name are only counted in the summary.
func (p *Plan) WriteText(out *Buffer) {
	p.writeContext(out)
	isListed := func(_ *status.ResourceReport, f *verdict.Finding) bool {
		return p.ShowAll || (!f.IsRoutine() && f.Reason != verdict.NoNodeName)
	}
	var sum v1alpha1.Result
	for _, target := range p.Targets {
		writeFindings(out, &target, isListed)
		sum.Merge(&target.Result)
	}

	writeSummaries(out, p.Targets)
	if sum.Total() > 0 {
		out.Printf("%s\n", describeCounts(sum.Counts))
	}
	if len(p.Targets) == 0 && len(p.Warnings) == 0 {
		out.Printf("No targets apply to this cluster. For kernel tables, run the kernel plan command on a node.\n")
	}
	deletesObjects := func(t status.TargetReport) bool {
		return t.Kind == status.KindObjects && t.Mode == status.Enforce && t.Count(verdict.Remove) > 0
	}
	if slices.ContainsFunc(p.Targets, deletesObjects) {
		out.Printf("Deleting an object also deletes its dependents. Dependents are not saved, and cannot be restored.\n")
	}
	p.writeWarnings(out)
	writeHints(out, p.Hints)
}

// writeSummaries writes a line for each target, except that those without anything to check share a line.
func writeSummaries(out *Buffer, targets []status.TargetReport) {
	var notInstalled, withoutObjects []string
	var notInstalledSummary string
	firstTargetByMessage := map[string]string{}
	for _, target := range targets {
		switch earlierTarget := firstTargetByMessage[target.Message]; {
		case target.State == status.NotInstalled:
			notInstalled = append(notInstalled, target.Target)
			notInstalledSummary = summarizeTarget(&target)
		case target.State == status.OK && target.Message == "" && len(target.Resources) == 0:
			withoutObjects = append(withoutObjects, target.Target)
		case target.State.Failed() && earlierTarget != "":
			target.Message = "same error as " + earlierTarget
			out.Printf("%s\n", summarizeTarget(&target))
		default:
			firstTargetByMessage[target.Message] = target.Target
			out.Printf("%s\n", summarizeTarget(&target))
		}
	}

	if len(notInstalled) == 1 {
		out.Printf("%s\n", notInstalledSummary) // its message says what is missing
	} else if len(notInstalled) > 1 {
		out.Printf("Not installed: %s\n", strings.Join(notInstalled, ", "))
	}
	if len(withoutObjects) > 0 {
		out.Printf("No objects: %s\n", strings.Join(withoutObjects, ", "))
	}
}

// summarizeTarget returns a line such as "nri: OK: 8 entries in 1 resource; Keep NodeExists 5, Remove NodeNotFound 3".
func summarizeTarget(target *status.TargetReport) string {
	text := fmt.Sprintf("%s: %s: %s", target.Target, target.State, target.Message)
	text = strings.TrimSuffix(text, ": ") // the message may be empty
	if len(target.Resources) == 0 {
		return text
	}

	items := 0
	for _, resource := range target.Resources {
		items += resource.Entries
	}
	if target.Kind == status.KindObjects {
		text += ": " + Count(items, "object")
	} else {
		text += ": " + Count(items, "entry") + " in " + Count(len(target.Resources), "resource")
	}

	counts := map[string]int{}
	for f := range target.Findings() {
		counts[verdictOf(&f)+" "+string(f.Reason)] += f.Entries
	}
	separator := "; "
	for _, decision := range slices.Sorted(maps.Keys(counts)) {
		text += fmt.Sprintf("%s%s %d", separator, decision, counts[decision])
		separator = ", "
	}
	if target.Mode == status.Report {
		text += "; report only"
	}
	return text
}

// writeFindings groups the names of findings by location, and then by verdict and explanation, in order of appearance.
func writeFindings(out *Buffer, target *status.TargetReport, isListed func(*status.ResourceReport, *verdict.Finding) bool) {
	type findingGroup struct{ location, verdict, explanation string }
	var locations []string
	groupsByLocation := map[string][]findingGroup{}
	namesByGroup := map[findingGroup][]string{}
	for _, resource := range target.Resources {
		for _, f := range resource.Findings {
			if !isListed(&resource, &f) {
				continue
			}
			object := qualifiedName(resource.Namespace, resource.Name)
			location, name := cmp.Or(resource.Type.Kind, target.Target)+" "+object, Quote(f.Key)
			if target.Kind == status.KindObjects {
				location, name = fmt.Sprintf("Objects of %s (target %s)", target.Resource, target.Target), object
				if resource.Name != f.Key {
					name += " (node " + Quote(f.Key) + ")"
				}
			} else if f.Path != "" {
				location += ", " + f.Path
			}

			group := findingGroup{location: location, verdict: verdictOf(&f), explanation: string(f.Reason) + ": " + messageOf(&f)}
			if f.Verdict == verdict.Remove && target.Mode == status.Report {
				group.explanation += " (report only)"
			}
			if _, seen := groupsByLocation[location]; !seen {
				locations = append(locations, location)
			}
			if _, seen := namesByGroup[group]; !seen {
				groupsByLocation[location] = append(groupsByLocation[location], group)
			}
			namesByGroup[group] = append(namesByGroup[group], name)
		}
	}

	for _, location := range locations {
		out.Printf("%s\n", location)
		for _, group := range groupsByLocation[location] {
			out.Printf("  %s %s\n", out.colorize(group.verdict), group.explanation)
			writeNameList(out, namesByGroup[group])
		}
		out.Printf("\n")
	}
}

// writeNameList writes one name per line, or fills the lines if there are many. names must not be empty.
func writeNameList(out *Buffer, names []string) {
	const indent, separator = "    ", "  "
	const maxSingleNames, defaultWidth = 10, 120
	shareLines := len(names) > maxSingleNames
	width := cmp.Or(out.Width, defaultWidth)

	line := indent + names[0]
	for _, name := range names[1:] {
		if shareLines && len(line)+len(separator)+len(name) <= width {
			line += separator + name
			continue
		}
		out.Printf("%s\n", line)
		line = indent + name
	}
	out.Printf("%s\n", line)
}

func (p *Plan) writeTable(out *Buffer) {
	rows := [][]any{{"TARGET", "RESOURCE", "PATH", "KEY", "VERDICT", "REASON", "MESSAGE"}}
	for _, target := range p.Targets {
		for _, resource := range target.Resources {
			for _, f := range resource.Findings {
				if !p.ShowAll && f.IsRoutine() {
					continue
				}
				object := qualifiedName(resource.Namespace, resource.Name)
				rows = append(rows, []any{target.Target, object, f.Path, Quote(f.Key), verdictOf(&f), f.Reason, messageOf(&f)})
			}
		}
	}
	out.Table(rows)
}

// writeNames writes the sorted node names or IPs that have a Remove verdict, once each.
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

func verdictOf(f *verdict.Finding) string {
	switch {
	case f.Removed:
		return "Removed"
	case f.Reason == verdict.NotApproved:
		return "Skipped"
	}
	return string(f.Verdict)
}

func messageOf(f *verdict.Finding) string {
	if f.NotBefore.IsZero() {
		return f.Message
	}
	return f.Message + "; not before " + f.NotBefore.Format(time.RFC3339)
}
