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
	if len(p.Targets) == 0 {
		out.Printf("No targets apply to this cluster. For kernel tables, run the kernel plan command on a node.\n")
	}
	if slices.ContainsFunc(p.Targets, deletesObjects) {
		out.Printf("Deleting an object also deletes its dependents. Dependents are not saved, and cannot be restored.\n")
	}
	p.writeWarnings(out)
	writeHints(out, p.Hints)
}

// deletesObjects reports whether a sweep of the target would delete at least one object.
func deletesObjects(target status.TargetReport) bool {
	return target.Kind == status.KindObjects && target.Mode == status.Enforce && target.Count(verdict.Remove) > 0
}

// writeSummaries writes a line for each target. It shortens the output in three ways:
//   - Targets that are not installed share one line.
//   - Targets without objects share one line.
//   - If several targets have the same error, only the first target shows the message.
func writeSummaries(out *Buffer, targets []status.TargetReport) {
	var notInstalled []status.TargetReport
	var withoutObjects []string
	firstTargetByMessage := map[string]string{}
	for _, target := range targets {
		switch earlierTarget := firstTargetByMessage[target.Message]; {
		case target.State == status.NotInstalled:
			notInstalled = append(notInstalled, target)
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

	writeNotInstalled(out, notInstalled)
	if len(withoutObjects) > 0 {
		out.Printf("No objects: %s\n", strings.Join(withoutObjects, ", "))
	}
}

// writeNotInstalled writes one line for the targets whose resources are not installed, if there are any. A single target
// gets its full summary, whose message says what is missing.
func writeNotInstalled(out *Buffer, targets []status.TargetReport) {
	if len(targets) == 0 {
		return
	}
	if len(targets) == 1 {
		out.Printf("%s\n", summarizeTarget(&targets[0]))
		return
	}

	var names []string
	for _, target := range targets {
		names = append(names, target.Target)
	}
	out.Printf("Not installed: %s\n", strings.Join(names, ", "))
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

	if decisions := countDecisions(target); len(decisions) > 0 {
		text += "; " + strings.Join(decisions, ", ")
	}
	if target.Mode == status.Report {
		text += "; report only"
	}
	return text
}

// countDecisions counts the entries of a target by verdict and reason. It returns a sorted list of strings such as
// "Keep NodeExists 5".
func countDecisions(target *status.TargetReport) []string {
	counts := map[string]int{}
	for f := range target.Findings() {
		counts[verdictOf(&f)+" "+string(f.Reason)] += f.Entries
	}

	var decisions []string
	for _, decision := range slices.Sorted(maps.Keys(counts)) {
		decisions = append(decisions, fmt.Sprintf("%s %d", decision, counts[decision]))
	}
	return decisions
}

// findingFilter reports whether a finding in a resource should be listed.
type findingFilter func(*status.ResourceReport, *verdict.Finding) bool

// findingGroup identifies the findings that are listed together, because only their names differ.
type findingGroup struct {
	location    string
	verdict     string
	explanation string
}

// writeFindings lists the findings of a target. It skips a finding if isListed returns false. The list has three
// levels, each in order of first appearance: the location, the verdict with its explanation, and the names.
func writeFindings(out *Buffer, target *status.TargetReport, isListed findingFilter) {
	var locations []string
	groupsByLocation := map[string][]findingGroup{}
	namesByGroup := map[findingGroup][]string{}
	for _, resource := range target.Resources {
		for _, f := range resource.Findings {
			if !isListed(&resource, &f) {
				continue
			}
			location, name := locateFinding(target, &resource, &f)
			group := findingGroup{location: location, verdict: verdictOf(&f), explanation: explainFinding(target, &f)}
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

// explainFinding returns the reason and message of a finding. It marks a removal that the target only reports.
func explainFinding(target *status.TargetReport, f *verdict.Finding) string {
	explanation := string(f.Reason) + ": " + messageOf(f)
	if f.Verdict == verdict.Remove && target.Mode == status.Report {
		explanation += " (report only)"
	}
	return explanation
}

// locateFinding returns the heading and the name under which the plan lists a finding:
//   - For an object, the heading names the target, and the name is the object's name.
//   - For an entry, the heading names the resource and the path. The name is the entry's key, such as a node name.
func locateFinding(target *status.TargetReport, resource *status.ResourceReport, f *verdict.Finding) (location, name string) {
	if target.Kind == status.KindObjects {
		location = fmt.Sprintf("Objects of %s (target %s)", target.Resource, target.Target)
		name = resourceName(resource)
		if resource.Name != f.Key { // the object is not named after its node
			name += " (node " + Quote(f.Key) + ")"
		}
		return location, name
	}

	kind := cmp.Or(resource.Type.Kind, target.Target)
	location = kind + " " + resourceName(resource)
	if f.Path != "" {
		location += ", " + f.Path
	}
	return location, Quote(f.Key)
}

// writeNameList writes an indented list with one name per line. If there are more than maxSingleNames names, it fills
// each line up to the output width instead. The list must not be empty.
func writeNameList(out *Buffer, names []string) {
	const indent, separator = "    ", "  "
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

// writeTable writes the Wide format, which has one row per finding. It omits ordinary live entries unless ShowAll is set.
func (p *Plan) writeTable(out *Buffer) {
	rows := [][]any{{"TARGET", "RESOURCE", "PATH", "KEY", "VERDICT", "REASON", "MESSAGE"}}
	for _, target := range p.Targets {
		for _, resource := range target.Resources {
			for _, f := range resource.Findings {
				if !p.ShowAll && f.IsRoutine() {
					continue
				}
				rows = append(rows, []any{target.Target, resourceName(&resource), f.Path, Quote(f.Key), verdictOf(&f), f.Reason, messageOf(&f)})
			}
		}
	}
	out.Table(rows)
}

// writeNames writes the Name format: the sorted node names or IPs that have a Remove verdict, once each.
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

// verdictOf returns the word to print for a finding:
//   - "Removed" if a sweep has removed the item;
//   - "Skipped" if the item was not in the approved plan;
//   - otherwise, the finding's verdict.
func verdictOf(f *verdict.Finding) string {
	switch {
	case f.Removed:
		return "Removed"
	case f.Reason == verdict.NotApproved:
		return "Skipped"
	}
	return string(f.Verdict)
}

// messageOf returns the message of a finding, followed by the earliest time of the action if that is known.
func messageOf(f *verdict.Finding) string {
	if f.NotBefore.IsZero() {
		return f.Message
	}
	return f.Message + "; not before " + f.NotBefore.Format(time.RFC3339)
}

// resourceName returns NAMESPACE/NAME, or NAME for a cluster-scoped object.
func resourceName(r *status.ResourceReport) string {
	if r.Namespace == "" {
		return r.Name
	}
	return r.Namespace + "/" + r.Name
}
