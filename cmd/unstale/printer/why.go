package printer

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/scan"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// Why is the output of the why command.
type Why struct {
	Header
	Node string `json:"node"`
	// NodeCreated is zero if the Node does not exist.
	NodeCreated time.Time `json:"nodeCreated,omitzero"`
	// Targets lists the targets that have entries of the node.
	Targets []WhyTarget `json:"targets"`
	// SweepReports has an element for each SweepReport with a recent heartbeat.
	SweepReports []WhyReport `json:"sweepReports"`
	// Storage lists the storage objects that depend on the node and need attention.
	Storage []storage.Finding `json:"storage"`
	// References lists the objects that contain the name in other fields.
	References []scan.Reference `json:"references"`
	scan.Coverage
	Hints []Hint `json:"-"`
	// Now is the time that ages refer to.
	Now time.Time `json:"-"`
}

// WhyTarget holds the findings and counts for one node in one target.
type WhyTarget struct {
	status.TargetReport
	// Advice has a line for each reason to keep an entry that the user can act on.
	Advice []string `json:"advice,omitempty"`
}

// WhyReport is the part of a SweepReport that concerns one node.
type WhyReport struct {
	Name              string    `json:"name"`
	LastHeartbeatTime time.Time `json:"lastHeartbeatTime"`
	// DeletedNode is the node's element of status.deletedNodes, if it has one.
	DeletedNode *v1alpha1.DeletedNode `json:"deletedNode,omitempty"`
	// Targets holds the agents' results by target name. It has those of Why.Targets that the agents sweep.
	Targets map[string]v1alpha1.Result `json:"targets"`
}

// WriteText writes whether the Node exists, what refers to it, and what was searched.
func (w *Why) WriteText(out *Buffer) {
	w.writeContext(out)
	if w.NodeCreated.IsZero() {
		out.Printf("Node %s does not exist.\n\n", Quote(w.Node))
	} else {
		out.Printf("Node %s exists. It was created at %s.\n\n", Quote(w.Node), w.NodeCreated.UTC().Format(time.RFC3339))
	}

	var sum v1alpha1.Result
	for _, target := range w.Targets {
		writeFindings(out, &target.TargetReport, func(*status.ResourceReport, *verdict.Finding) bool { return true })
		for _, advice := range target.Advice {
			out.Printf("  %s\n\n", advice)
		}
		sum.Merge(&target.Result)
	}
	for _, report := range w.SweepReports {
		w.writeReport(out, &report)
	}
	if len(w.SweepReports) == 0 && sum.Stale > 0 {
		out.Printf("No SweepReport of running agents was found.\n\n")
	}
	if len(w.Storage) > 0 {
		writeStorage(out, w.Storage, len(w.Storage))
		out.Printf("\n")
	}
	if len(w.References) > 0 {
		out.Printf("Other fields that contain the name, which no target attributes to this node:\n")
		for _, reference := range w.References {
			out.Printf("  %s: %s\n", reference.Location, joinNames(reference.Fields))
		}
		out.Printf("\n")
	}

	otherObjects := len(w.Storage) + len(w.References)
	out.Printf("Found the name in %s and %s.\n", Count(len(w.Targets), "target"), Count(otherObjects, "other object"))
	if sum.Total() > 0 {
		out.Printf("%s\n", describeCounts(sum.Counts))
	}
	writeCoverage(out, &w.Coverage)
	w.writeWarnings(out)
	writeHints(out, w.Hints)
}

func (w *Why) writeReport(out *Buffer, report *WhyReport) {
	out.Printf("SweepReport %s (last heartbeat %s)\n", report.Name, formatAge(report.LastHeartbeatTime, w.Now))
	if report.DeletedNode != nil {
		out.Printf("  The Node is listed as deleted %s.\n", formatAge(report.DeletedNode.DeletionTime.Time, w.Now))
	} else {
		out.Printf("  The Node is not listed as deleted.\n")
	}
	for _, target := range w.Targets {
		result, ok := report.Targets[target.Target]
		if !ok {
			out.Printf("  %s: not a target of these agents\n", target.Target)
			continue
		}
		listed := "not listed as stale"
		if i, found := slices.BinarySearch(result.StaleNames, w.Node); found {
			listed = "listed as stale"
		} else if i >= v1alpha1.MaxStaleNames {
			listed = fmt.Sprintf("unknown, because only the first %d stale nodes are listed", i)
		}
		out.Printf("  %s: %s (mode %s, state %s, last sweep %s)\n", target.Target, listed,
			cmp.Or(result.Mode, "unknown"), result.State, formatAge(result.LastSweepTime.Time, w.Now))
	}
	out.Printf("\n")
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
