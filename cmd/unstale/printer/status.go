package printer

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// Status is the output of the status command.
type Status struct {
	Header
	// Name is the name of the SweepReport.
	Name   string          `json:"name"`
	Health v1alpha1.Health `json:"health"`
	// Reason and Message explain the health.
	Reason  v1alpha1.State `json:"reason"`
	Message string         `json:"message,omitempty"`
	// Report is the status of the SweepReport. Its conditions are Unknown if the heartbeat is out of date.
	Report *v1alpha1.SweepReportStatus `json:"report"`
	// LastRemovalTime is when the agents last removed an entry or object, or acted on a Node.
	LastRemovalTime time.Time `json:"lastRemovalTime,omitzero"`
	// AwaitingConfiguration lists the nodes whose agents have not loaded the last change of their ConfigMap.
	AwaitingConfiguration []string `json:"awaitingConfiguration,omitempty"`
	// Recovery is nil unless node recovery is about to act.
	Recovery *advice.Announcement `json:"recovery,omitempty"`
	// RolloutStep is empty unless unavailable agents are holding up an upgrade.
	RolloutStep string `json:"-"`
	// Presets maps the targets of the built-in presets to their presets.
	Presets map[string]string `json:"-"`
	// Wide also lists the targets whose resource type is not served, and the time of each target's last sweep.
	Wide  bool   `json:"-"`
	Hints []Hint `json:"-"`

	now time.Time
}

// NewStatus summarizes a SweepReport as of the given time. It does not modify the report.
func NewStatus(header Header, report *v1alpha1.SweepReport, now time.Time) *Status {
	reportStatus := report.Status.DeepCopy()
	state, message := reportStatus.State(now)
	if !reportStatus.IsFresh(now) {
		// No agent keeps the conditions up to date, so a script must not rely on them.
		for i := range reportStatus.Conditions {
			reportStatus.Conditions[i].Status = metav1.ConditionUnknown
		}
	}
	s := &Status{
		Header: header, Name: report.Name, Report: reportStatus, now: now,
		Health: state.Health(), Reason: state, Message: message,
	}
	for _, target := range reportStatus.Targets {
		if t := target.LastRemovalTime; t != nil && t.After(s.LastRemovalTime) {
			s.LastRemovalTime = t.Time
		}
	}
	return s
}

// AwaitConfiguration notes that the agents on these nodes, if there are any, run with an earlier configuration. What the report
// says then is no proof of health.
func (s *Status) AwaitConfiguration(nodes []string) {
	if s.AwaitingConfiguration = nodes; len(nodes) > 0 {
		s.AddProblem(v1alpha1.Pending, "the last change of the ConfigMap has not reached the agents on "+joinNames(nodes))
	}
}

// AddProblem adds what the agents cannot know themselves to their health.
func (s *Status) AddProblem(state v1alpha1.State, message string) {
	result := v1alpha1.Result{State: s.Reason, Message: s.Message}
	if s.Health == v1alpha1.Healthy {
		result.Message = ""
	}
	result.AddMessage(state, message)
	s.Health, s.Reason, s.Message = result.State.Health(), result.State, result.Message
}

// HasNoTargets reports whether agents are running, but have nothing to clean up.
func (s *Status) HasNoTargets() bool {
	return s.Reason != v1alpha1.NoAgents && len(s.Report.Targets) == 0 && len(s.Report.KernelTables) == 0
}

// WriteText writes the health, the totals and a table of the targets. If no agent is reporting, it omits the totals, and
// labels the table as the last known state.
func (s *Status) WriteText(out *Buffer) {
	report := s.Report
	s.writeContext(out)
	out.Printf("SweepReport %s: %s (%s)\n", s.Name, s.Health, report.DescribeHeartbeat(s.now))

	if s.Health != v1alpha1.Healthy {
		out.Printf("%s: %s\n", s.Reason, s.Message)
	}
	if last := s.LastRemovalTime; !last.IsZero() {
		out.Printf("Last removal: %s (%s ago)\n", last.UTC().Format(time.RFC3339), duration.HumanDuration(max(s.now.Sub(last), 0)))
	}
	switch {
	case s.Reason != v1alpha1.NoAgents:
		if report.IsAnyAgentPaused() {
			out.Printf("\n%s\n\n", describePause(report, len(s.AwaitingConfiguration) > 0))
		}
		out.Printf("Agents: %s\n", describeAgents(report.Nodes))
		var tables []string
		for _, name := range slices.Sorted(maps.Keys(report.KernelTables)) {
			tables = append(tables, fmt.Sprintf("%s (%s)", name, report.KernelTables[name]))
		}
		if len(tables) > 0 {
			out.fill("Kernel tables: ", strings.Join(tables, ", "), out.Width)
		}
		out.Printf("Entries and objects: %d live, %d stale, %d blocked, %d unverified, %d removed so far\n\n",
			report.Live, report.Stale, report.Blocked, report.Unverified, report.Removed)
		if s.Recovery != nil {
			writeAnnouncement(out, s.Recovery, s.now)
		}
	case len(report.Targets) > 0:
		out.Printf("\nLast known state of the targets:\n")
	default:
		writeHints(out, s.Hints)
		return
	}

	rows := [][]any{{"TARGET", "STATE", "LIVE", "STALE", "BLOCKED", "UNVERIFIED", "REMOVED", "MODE", "LAST SWEEP", "MESSAGE"}}
	var messages []status.TargetReport
	var notInstalled []string // a user's own targets are named, because they may have a typo
	absentPresets, presentPresets := sets.New[string](), sets.New[string]()
	for _, target := range slices.SortedFunc(slices.Values(report.Targets), compareUrgency) {
		preset := s.Presets[target.Name]
		if target.LacksResourceType() && !s.Wide {
			if preset == "" {
				notInstalled = append(notInstalled, target.Name)
			} else {
				absentPresets.Insert(preset)
			}
			continue
		}
		presentPresets.Insert(preset)
		if target.Mode == status.Report && len(target.StaleNames) > 0 {
			target.AddMessage(target.State, "stale nodes: "+joinNames(target.StaleNames))
			if !report.IsAnyAgentPaused() && len(s.AwaitingConfiguration) == 0 {
				target.AddMessage(target.State, "to remove their state, add "+target.Name+" to enforce")
			}
		}
		rows = append(rows, []any{
			target.Name, target.State, target.Live, target.Stale, target.Blocked, target.Unverified, target.Removed,
			cmp.Or(target.Mode, "-"), formatAge(target.LastSweepTime.Time, s.now), cmp.Or(target.Message, "-"),
		})
		if target.Message != "" && !s.Wide {
			messages = append(messages, status.TargetReport{Target: target.Name, Result: target.Result})
		}
	}
	if !s.Wide {
		for i, row := range rows {
			rows[i] = row[:len(row)-2]
		}
	}
	if len(rows) > 1 {
		out.Table(rows)
	}
	if s.HasNoTargets() {
		out.Printf("No targets are configured. Add presets to config.presets in the chart's values.\n")
	}
	if n := len(absentPresets.Difference(presentPresets)); n > 0 {
		notInstalled = slices.Insert(notInstalled, 0, phrase.Count(n, "preset"))
	}
	if len(rows) > 1 && len(messages)+len(notInstalled) > 0 {
		out.Printf("\n")
	}
	writeMessages(out, messages, true)
	if len(notInstalled) > 0 {
		out.Printf("Not installed: %s. For details, use -o wide.\n", joinNames(notInstalled))
	}
	s.writeWarnings(out)
	writeHints(out, s.Hints)
	step := cmp.Or(advice.HealthStep(report, s.Reason), s.RolloutStep)
	if len(s.AwaitingConfiguration) > 0 && s.Reason == v1alpha1.Pending {
		step = cmp.Or(s.RolloutStep, advice.AwaitConfigStep)
	}
	if step != "" {
		out.Printf("\n")
		out.fillFrom(0, 0, "Next step: "+step, out.Width)
	}
}

// compareUrgency sorts the targets that need attention first, then those with the most items that are not live.
func compareUrgency(a, b v1alpha1.TargetStatus) int {
	if a.State.Health() != b.State.Health() {
		if a.State.WorseThan(b.State) {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(b.Total()-b.Live, a.Total()-a.Live), strings.Compare(a.Name, b.Name))
}

// describePause claims no more than the agents have confirmed. A missing agent may still run, with its old configuration.
func describePause(report *v1alpha1.SweepReportStatus, isChanging bool) string {
	unpaused := slices.DeleteFunc(slices.Sorted(maps.Keys(report.Nodes)), func(node string) bool { return report.Nodes[node].Paused })
	someRunUnpaused := !report.Paused || slices.ContainsFunc(unpaused, func(node string) bool { return !report.Nodes[node].Missing })
	switch {
	case someRunUnpaused || report.Mode == status.Enforce:
		return "PAUSING: Not all agents are paused, so removals can continue." // a resume looks the same
	case isChanging:
		return "PAUSED: Agents remove nothing for now, but their configuration is about to change."
	case len(unpaused) > 0:
		return "PAUSED: Agents remove nothing, except perhaps the missing ones on " + joinNames(unpaused) + "."
	}
	for _, agent := range report.Nodes {
		if !agent.Applied && !agent.Missing {
			return "PAUSED: Agents remove nothing while their configuration file is invalid."
		}
	}
	return "PAUSED: Agents remove nothing, because their configuration sets paused: true."
}

func describeAgents(agents map[string]v1alpha1.AgentStatus) string {
	var rejecting, missing []string
	configurations := sets.New[string]()
	for _, node := range slices.Sorted(maps.Keys(agents)) {
		if agents[node].Missing {
			missing = append(missing, node)
			continue
		}
		configurations.Insert(agents[node].ConfigHash)
		if !agents[node].Applied {
			rejecting = append(rejecting, node)
		}
	}

	text := fmt.Sprint(len(agents) - len(missing))
	if len(configurations) > 1 {
		text += fmt.Sprintf(", with %d different configurations", len(configurations))
	}
	if len(missing) > 0 {
		text += "; missing on " + joinNames(missing)
	}
	if len(rejecting) > 0 {
		text += "; the latest configuration was rejected on " + joinNames(rejecting)
	}
	return text
}

func formatAge(t, now time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return now.Sub(t).Round(time.Second).String() + " ago"
}
