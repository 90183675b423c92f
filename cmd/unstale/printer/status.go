package printer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
)

// Health summarizes a SweepReport.
type Health string

// Valid values of Health.
const (
	Healthy  Health = "Healthy"  // the report is fresh and Ready
	Pending  Health = "Pending"  // agents are running, but have not swept all targets yet
	Degraded Health = "Degraded" // the report is fresh and Degraded
	NoAgents Health = "NoAgents" // all agents have shut down
	Stale    Health = "Stale"    // the heartbeat is out of date, so the current state is unknown
	NoData   Health = "NoData"   // no agent has ever written a heartbeat
)

// Status is the output of the status command.
type Status struct {
	Header
	// Name is the name of the SweepReport.
	Name   string `json:"name"`
	Health Health `json:"health"`
	// Report is the status of the SweepReport. Its conditions are Unknown if the heartbeat is out of date.
	Report *v1alpha1.SweepReportStatus `json:"report"`
	Hints  []Hint                      `json:"-"`

	now time.Time
}

// NewStatus evaluates a SweepReport at the given time.
func NewStatus(header Header, report *v1alpha1.SweepReport, now time.Time) *Status {
	r := report.Status.DeepCopy()
	s := &Status{Header: header, Name: report.Name, Report: r, now: now}
	switch {
	case r.LastHeartbeatTime.IsZero():
		s.Health = NoData
	case !r.IsFresh(now):
		s.Health = Stale
	case len(r.Nodes) == 0:
		s.Health = NoAgents
	case meta.IsStatusConditionTrue(r.Conditions, v1alpha1.ConditionDegraded):
		s.Health = Degraded
	case meta.IsStatusConditionTrue(r.Conditions, v1alpha1.ConditionReady):
		s.Health = Healthy
	default:
		s.Health = Pending
	}
	for i := range r.Conditions {
		if !r.IsFresh(now) {
			r.Conditions[i].Status = metav1.ConditionUnknown
		}
	}
	return s
}

// WriteText writes the health, the totals and the targets, problems first.
func (s *Status) WriteText(out *Buffer) {
	r := s.Report
	s.writeContext(out)
	out.Printf("SweepReport %s: %s (%s)\n", s.Name, s.Health, r.DescribeHeartbeat(s.now))
	switch s.Health {
	case NoData:
		out.Printf("The mode, the agents and the targets are unknown. Check that the agents are running.\n")
		return
	case Stale, NoAgents:
		out.Printf("No agent is reporting, so the mode and the current state are unknown. Check that the agents are running.\n")
		out.Printf("\nLast known state of the targets:\n")
	default:
		if ready := meta.FindStatusCondition(r.Conditions, v1alpha1.ConditionReady); ready != nil && s.Health != Healthy {
			out.Printf("%s: %s\n", ready.Reason, document.Printable(ready.Message))
		}
		out.Printf("Mode: %s\nAgents: %s\n", cmp.Or(r.Mode, "unknown"), describeAgents(r.Nodes))
		out.Printf("Stale: %d, removed so far: %d, problems: %d\n\n", r.Stale, r.Removed, r.Problems)
	}
	s.writeTargets(out)
	writeHints(out, s.Hints)
}

// writeTargets writes a table of the targets, sorted by urgency. Targets that are not installed share one line.
func (s *Status) writeTargets(out *Buffer) {
	rank := func(t v1alpha1.TargetStatus) int {
		if t.State.NeedsAttention() {
			return 0
		}
		return 1
	}
	targets := slices.SortedFunc(slices.Values(s.Report.Targets), func(a, b v1alpha1.TargetStatus) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.Stale, a.Stale), strings.Compare(a.Name, b.Name))
	})
	table := newTable(out)
	fmt.Fprintln(table, "TARGET\tSTATE\tSTALE\tTOTAL\tREMOVED\tLAST SWEEP\tMESSAGE")
	var missing []string
	for _, t := range targets {
		if t.State == v1alpha1.NotInstalled {
			missing = append(missing, t.Name)
			continue
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%s\t%s\n", Quote(t.Name), Quote(string(t.State)), t.Stale, t.Entries, t.Removed,
			formatAge(t.LastSweepTime.Time, s.now), cmp.Or(document.Printable(t.Message), "-"))
	}
	table.Flush()
	if len(missing) > 0 {
		out.Printf("\nNot installed: %s\n", document.Printable(strings.Join(missing, ", ")))
	}
}

// describeAgents returns the number of agents, and notes whether their configurations differ or were rejected.
func describeAgents(agents map[string]v1alpha1.AgentStatus) string {
	var rejecting []string
	configurations := sets.New[string]()
	for _, node := range slices.Sorted(maps.Keys(agents)) {
		configurations.Insert(agents[node].ConfigHash)
		if !agents[node].Applied {
			rejecting = append(rejecting, node)
		}
	}
	text := fmt.Sprint(len(agents))
	if len(configurations) > 1 {
		text += fmt.Sprintf(", with %d different configurations", len(configurations))
	}
	if len(rejecting) > 0 {
		text += "; the latest configuration was rejected on " + joinNames(rejecting)
	}
	return text
}

// formatAge returns how long before now t was, or "-" if t is zero.
func formatAge(t, now time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return now.Sub(t).Round(time.Second).String() + " ago"
}
