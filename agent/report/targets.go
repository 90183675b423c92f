package report

import (
	"math"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	// rowRefreshInterval is how often an unchanged row is written with a new lastSweepTime.
	rowRefreshInterval = 15 * time.Minute
)

// truncateMessage limits a message to v1alpha1.MaxMessageLength runes. A truncated message ends in an ellipsis.
func truncateMessage(message string) string {
	runes := []rune(message) // also replaces invalid UTF-8
	if len(runes) > v1alpha1.MaxMessageLength {
		runes = append(runes[:v1alpha1.MaxMessageLength-1], '…')
	}
	return string(runes)
}

// setRows writes the results of the agent on the given node to status.targets:
//   - It adds missing targets.
//   - It adds the agent's new removals to each target's count.
//   - It sets the agent's row in each target that the agent owns, and deletes the row from all other targets.
func setRows(s *v1alpha1.SweepReportStatus, node string, in *syncInput) {
	// A target that is no longer configured can still have removals to report.
	targetNames := sets.KeySet(in.removed).Insert(in.Targets...)
	for name := range targetNames {
		if s.Target(name) == nil {
			s.Targets = append(s.Targets, v1alpha1.TargetStatus{Name: name})
		}
	}
	slices.SortFunc(s.Targets, func(a, b v1alpha1.TargetStatus) int { return strings.Compare(a.Name, b.Name) })

	for i := range s.Targets {
		target := &s.Targets[i]
		if removed := in.removed[target.Name]; removed > 0 {
			target.Removed += removed
			target.LastRemovalTime = new(metav1.NewTime(in.now))
		}
		if row, isOwner := in.rows[target.Name]; isOwner {
			setRow(target, node, row)
		} else {
			deleteRow(target, node)
		}
	}
}

// setRow adds or replaces the node's row in target.Owners, unless the existing row is up to date. It keeps the rows
// sorted by name.
func setRow(target *v1alpha1.TargetStatus, node string, row v1alpha1.OwnerStatus) {
	for _, current := range target.Owners {
		if isUpToDate(current, row) { // also compares the names, so only the row of the same node can match
			return
		}
	}
	deleteRow(target, node)
	target.Owners = append(target.Owners, row)
	slices.SortFunc(target.Owners, func(a, b v1alpha1.OwnerStatus) int { return strings.Compare(a.Name, b.Name) })
}

func deleteRow(target *v1alpha1.TargetStatus, node string) {
	target.Owners = slices.DeleteFunc(target.Owners, func(row v1alpha1.OwnerStatus) bool { return row.Name == node })
}

// isUpToDate reports whether a row needs no write. It ignores small differences in lastSweepTime, so that an idle cluster
// causes no writes.
func isUpToDate(current, desired v1alpha1.OwnerStatus) bool {
	age := desired.LastSweepTime.Sub(current.LastSweepTime.Time).Abs()
	current.LastSweepTime = desired.LastSweepTime // exclude the time from the comparison; current is a copy
	return age < rowRefreshInterval && equality.Semantic.DeepEqual(current, desired)
}

// dropFormerOwners removes the rows of agents that are neither in the active set nor the pruner. It then removes each
// target that has no rows and is not in this agent's configuration. A target with rows stays, because other agents may
// have a different configuration during a rollout.
func dropFormerOwners(s *v1alpha1.SweepReportStatus, in *syncInput) {
	isFormerOwner := func(row v1alpha1.OwnerStatus) bool {
		return !slices.Contains(in.state.Active, row.Name) && row.Name != in.state.Pruner
	}
	for i := range s.Targets {
		s.Targets[i].Owners = slices.DeleteFunc(s.Targets[i].Owners, isFormerOwner)
	}

	s.Targets = slices.DeleteFunc(s.Targets, func(t v1alpha1.TargetStatus) bool {
		return len(t.Owners) == 0 && !slices.Contains(in.Targets, t.Name)
	})
}

// sumTargets derives the summary of each target from the rows of the target's owners. If recent rows do not cover all
// resources of a target, the target becomes Pending. A state worse than Pending takes precedence.
func sumTargets(s *v1alpha1.SweepReportStatus, in *syncInput) {
	// An owner rewrites its row about once per SweepInterval + rowRefreshInterval. A row is recent for twice that long.
	cutoff := in.now.Add(-2 * (in.SweepInterval + rowRefreshInterval))
	for i := range s.Targets {
		target := &s.Targets[i]
		var sum v1alpha1.Result
		for _, row := range target.Owners {
			sum.Merge(&row.Result)
		}
		if isPartlySwept(target.Owners, cutoff) && v1alpha1.Pending.WorseThan(sum.State) {
			sum.State = v1alpha1.Pending
			sum.Message = "no owner has recently swept some or all of this target"
		}
		target.Result = sum
	}
}

// isPartlySwept reports whether the recent rows cover fewer resources than the target has. A row is recent if its last
// sweep was after cutoff. Without a recent row, the result is true.
//
// Owners list the resources at different times, so their totals can differ. isPartlySwept uses the smallest total.
func isPartlySwept(rows []v1alpha1.OwnerStatus, cutoff time.Time) bool {
	var swept int64
	total := int64(math.MaxInt64) // without a recent row, this makes the result true
	for _, row := range rows {
		if row.LastSweepTime.After(cutoff) {
			swept += row.SweptResources
			total = min(total, row.TotalResources)
		}
	}
	return swept < total
}

// sumTotals derives the top-level counts and mode from the targets and agents. s.Problems counts the targets that need
// attention and the agents that rejected their configuration. s.Mode is set as follows:
//   - It becomes Enforce if any target or kernel table is enforced.
//   - Otherwise, it becomes Report if all targets are in Report mode.
//   - Otherwise, it stays unchanged, for example before a target's first sweep.
func sumTotals(s *v1alpha1.SweepReportStatus) {
	var total v1alpha1.Result
	s.Removed = 0
	s.Problems = int64(len(rejectingAgents(s)))
	modes := sets.New[status.Mode]()
	for _, t := range s.Targets {
		modes.Insert(t.Mode)
		total.Merge(&t.Result)
		s.Removed += t.Removed
		if t.State.Health() == v1alpha1.Degraded {
			s.Problems++
		}
	}
	s.Counts = total.Counts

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
