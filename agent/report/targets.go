package report

import (
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// maxStaleNames is shared among the owners of a target, each of which gets at least minStaleNames.
	maxStaleNames = 100
	minStaleNames = 20
	// maxMessageLength is in runes.
	maxMessageLength = 1000
	// rowRefreshInterval is how often an unchanged row is written with a new lastSweepTime.
	rowRefreshInterval = 15 * time.Minute
)

// newRow summarizes the results of one owner.
func newRow(node string, s *controller.TargetStatus) v1alpha1.OwnerStatus {
	names := sets.New[string]()
	for _, resource := range s.Report.Resources {
		for _, f := range resource.Findings {
			switch {
			case f.Removed || f.Verdict == verdict.Keep:
			case s.Report.Kind == status.KindObjects:
				names.Insert(path.Join(resource.Namespace, resource.Name))
			default:
				names.Insert(f.Key)
			}
		}
	}
	limit := max(minStaleNames, maxStaleNames*s.Owned/max(s.Total, 1))
	entries, stale := s.Report.Remaining()
	return v1alpha1.OwnerStatus{
		Name: node,
		SweepSummary: v1alpha1.SweepSummary{
			Mode: s.Report.Mode, State: s.Report.State, Message: truncateMessage(s.Report.Message),
			Entries: int64(entries), Stale: int64(stale), LastSweepTime: metav1.NewTime(s.Time),
		},
		Resources:      int64(s.Owned),
		TotalResources: int64(s.Total),
		StaleNames:     slices.Clone(sets.List(names)[:min(len(names), limit)]),
	}
}

func truncateMessage(message string) string {
	runes := []rune(message) // also replaces invalid UTF-8
	if len(runes) > maxMessageLength {
		runes = append(runes[:maxMessageLength-1], '…')
	}
	return string(runes)
}

// setRows writes the rows and removal counts of one agent.
func setRows(s *v1alpha1.SweepReportStatus, node string, in *syncInput) {
	for name := range sets.KeySet(in.removed).Insert(in.Targets...) {
		if s.Target(name) == nil {
			s.Targets = append(s.Targets, v1alpha1.TargetStatus{Name: name})
		}
	}
	slices.SortFunc(s.Targets, func(a, b v1alpha1.TargetStatus) int { return strings.Compare(a.Name, b.Name) })

	for i := range s.Targets {
		t := &s.Targets[i]
		if n := in.removed[t.Name]; n > 0 {
			t.Removed += n
			t.LastRemovalTime = new(metav1.NewTime(in.now))
		}
		row, ok := in.rows[t.Name]
		if ok && slices.ContainsFunc(t.Owners, func(current v1alpha1.OwnerStatus) bool { return isUpToDate(current, row) }) {
			continue
		}
		t.Owners = slices.DeleteFunc(t.Owners, func(o v1alpha1.OwnerStatus) bool { return o.Name == node })
		if ok {
			t.Owners = append(t.Owners, row)
			slices.SortFunc(t.Owners, func(a, b v1alpha1.OwnerStatus) int { return strings.Compare(a.Name, b.Name) })
		}
	}
}

// isUpToDate reports whether a row needs no write. It ignores small differences in lastSweepTime, so that an idle cluster
// causes no writes.
func isUpToDate(current, desired v1alpha1.OwnerStatus) bool {
	age := desired.LastSweepTime.Sub(current.LastSweepTime.Time).Abs()
	current.LastSweepTime = desired.LastSweepTime
	return age < rowRefreshInterval && equality.Semantic.DeepEqual(current, desired)
}

// dropFormerOwners removes the rows of agents that no longer own anything, and then the targets that are neither
// configured nor swept. During a rollout, other agents may have a different configuration.
func dropFormerOwners(s *v1alpha1.SweepReportStatus, in *syncInput) {
	for i := range s.Targets {
		s.Targets[i].Owners = slices.DeleteFunc(s.Targets[i].Owners, func(o v1alpha1.OwnerStatus) bool {
			return !slices.Contains(in.state.Active, o.Name) && o.Name != in.state.Pruner
		})
	}
	s.Targets = slices.DeleteFunc(s.Targets, func(t v1alpha1.TargetStatus) bool {
		return len(t.Owners) == 0 && !slices.Contains(in.Targets, t.Name)
	})
}

// sumTargets derives the summary of each target from its rows. A target is Pending unless recent rows cover all of
// its resources.
func sumTargets(s *v1alpha1.SweepReportStatus, in *syncInput) {
	// An owner rewrites its row about once per SweepInterval + rowRefreshInterval. A row is recent for twice that long.
	cutoff := in.now.Add(-2 * (in.SweepInterval + rowRefreshInterval))
	for i := range s.Targets {
		var sum v1alpha1.SweepSummary
		swept := int64(0)
		total := int64(math.MaxInt64) // without a recent row, the target counts as not fully swept
		for _, row := range s.Targets[i].Owners {
			sum.Entries += row.Entries
			sum.Stale += row.Stale
			if sum.Mode != status.Enforce {
				sum.Mode = row.Mode
			}
			if row.State.WorseThan(sum.State) || (row.State == sum.State && sum.Message == "") {
				sum.State, sum.Message = row.State, row.Message
			}
			if sum.LastSweepTime.IsZero() || row.LastSweepTime.Before(&sum.LastSweepTime) {
				sum.LastSweepTime = row.LastSweepTime
			}
			// Owners list the resources at different times, so their totals can differ.
			if row.LastSweepTime.After(cutoff) {
				swept += row.Resources
				total = min(total, row.TotalResources)
			}
		}
		if swept < total && v1alpha1.Pending.WorseThan(sum.State) {
			sum.State, sum.Message = v1alpha1.Pending, "no owner has recently swept some or all of this target"
		}
		s.Targets[i].SweepSummary = sum
	}
}

// sumTotals derives the top-level counts and mode.
func sumTotals(s *v1alpha1.SweepReportStatus) {
	s.Stale = 0
	s.Removed = 0
	s.Problems = int64(len(rejectingAgents(s)))
	modes := sets.New[status.Mode]()
	for _, t := range s.Targets {
		modes.Insert(t.Mode)
		s.Stale += t.Stale
		s.Removed += t.Removed
		if t.State.NeedsAttention() {
			s.Problems++
		}
	}
	if modes.Has(status.Enforce) || s.KernelMode == status.Enforce {
		s.Mode = status.Enforce
	} else if modes.Equal(sets.New(status.Report)) {
		s.Mode = status.Report
	}
}

// rejectingAgents returns the sorted nodes whose agents rejected a configuration change.
func rejectingAgents(s *v1alpha1.SweepReportStatus) []string {
	var names []string
	for name, agent := range s.Nodes {
		if !agent.Applied {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
