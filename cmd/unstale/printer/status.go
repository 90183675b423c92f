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

// NewStatus summarizes a SweepReport as of the given time. It does not modify the report.
func NewStatus(header Header, report *v1alpha1.SweepReport, now time.Time) *Status {
	reportStatus := report.Status.DeepCopy()
	health := evaluateHealth(reportStatus, now)
	if !reportStatus.IsFresh(now) {
		// No agent keeps the conditions up to date, so a script must not rely on them.
		for i := range reportStatus.Conditions {
			reportStatus.Conditions[i].Status = metav1.ConditionUnknown
		}
	}
	return &Status{Header: header, Name: report.Name, Health: health, Report: reportStatus, now: now}
}

// evaluateHealth returns the health of a report. It consults the conditions only if the report has a recent heartbeat
// and lists at least one agent.
func evaluateHealth(report *v1alpha1.SweepReportStatus, now time.Time) Health {
	switch {
	case report.LastHeartbeatTime.IsZero():
		return NoData
	case !report.IsFresh(now):
		return Stale
	case len(report.Nodes) == 0:
		return NoAgents
	case meta.IsStatusConditionFalse(report.Conditions, v1alpha1.ConditionReady):
		return Degraded
	case meta.IsStatusConditionTrue(report.Conditions, v1alpha1.ConditionReady):
		return Healthy
	default:
		return Pending
	}
}

// WriteText writes the health, the totals and a table of the targets. If no agent is reporting, it omits the totals, and
// labels the table as the last known state.
func (s *Status) WriteText(out *Buffer) {
	report := s.Report
	s.writeContext(out)
	out.Printf("SweepReport %s: %s (%s)\n", s.Name, s.Health, report.DescribeHeartbeat(s.now))

	switch s.Health {
	case NoData:
		out.Printf("The mode, the agents and the targets are unknown. Check that the agents are running.\n")
		return
	case Stale, NoAgents:
		out.Printf("No agent is reporting, so the mode and the current state are unknown. Check that the agents are running.\n")
		out.Printf("\nLast known state of the targets:\n")
	default:
		ready := meta.FindStatusCondition(report.Conditions, v1alpha1.ConditionReady)
		if ready != nil && s.Health != Healthy {
			out.Printf("%s: %s\n", ready.Reason, document.Printable(ready.Message))
		}
		out.Printf("Mode: %s\n", cmp.Or(report.Mode, "unknown"))
		out.Printf("Agents: %s\n", describeAgents(report.Nodes))
		out.Printf("Stale: %d, removed so far: %d\n\n", report.Stale, report.Removed)
	}

	s.writeTargets(out)
	writeHints(out, s.Hints)
}

// writeTargets writes a table of the targets, sorted by urgency. Targets that are not installed share one line.
func (s *Status) writeTargets(out *Buffer) {
	table := newTable(out)
	fmt.Fprintln(table, "TARGET\tSTATE\tSTALE\tTOTAL\tREMOVED\tLAST SWEEP\tMESSAGE")
	var notInstalled []string
	for _, target := range slices.SortedFunc(slices.Values(s.Report.Targets), compareUrgency) {
		if target.State == v1alpha1.NotInstalled {
			notInstalled = append(notInstalled, target.Name)
			continue
		}
		lastSweep := formatAge(target.LastSweepTime.Time, s.now)
		message := cmp.Or(document.Printable(target.Message), "-")
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%d\t%s\t%s\n",
			Quote(target.Name), Quote(string(target.State)), target.Stale, target.Total(), target.Removed, lastSweep, message)
	}
	table.Flush()

	if len(notInstalled) > 0 {
		out.Printf("\nNot installed: %s\n", document.Printable(strings.Join(notInstalled, ", ")))
	}
}

// compareUrgency sorts the targets that need attention first, then by descending number of stale items, and then by name.
func compareUrgency(a, b v1alpha1.TargetStatus) int {
	if a.State.Health() != b.State.Health() {
		if a.State.WorseThan(b.State) {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(b.Stale, a.Stale), strings.Compare(a.Name, b.Name))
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

// formatAge returns the time elapsed since t, such as "5s ago". It returns "-" if t is zero.
func formatAge(t, now time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return now.Sub(t).Round(time.Second).String() + " ago"
}
