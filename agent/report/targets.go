package report

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
)

const (
	// rowRefreshInterval is how far a row's lastSweepTime may lag before that alone causes a write.
	rowRefreshInterval = 15 * time.Minute
	// handOverTimeout is how long part of a target can be without an owner's row before the target is NotSwept.
	handOverTimeout = 2 * time.Minute
)

// addTargets adds the named targets to status.targets, unless they are there.
func addTargets(s *v1alpha1.SweepReportStatus, names ...string) {
	for _, name := range names {
		if s.Target(name) == nil {
			s.Targets = append(s.Targets, v1alpha1.TargetStatus{Name: name})
		}
	}
	slices.SortFunc(s.Targets, func(a, b v1alpha1.TargetStatus) int { return strings.Compare(a.Name, b.Name) })
}

// addRemovals takes the numbers of new removals by target, which need not be configured any longer.
func addRemovals(s *v1alpha1.SweepReportStatus, removed map[string]int64, now time.Time) {
	for name, count := range removed {
		addTargets(s, name)
		target := s.Target(name)
		target.Removed += count
		target.LastRemovalTime = new(metav1.NewTime(now))
		s.Removed += count
	}
}

// setRows writes the rows of the agent on node to status.targets. It writes all of them or none, so that they do not become due
// at different times.
func setRows(s *v1alpha1.SweepReportStatus, node string, in *syncInput) {
	addTargets(s, in.Targets...)
	isOwn := func(row v1alpha1.OwnerStatus) bool { return row.Name == node }
	needsWrite := func(target v1alpha1.TargetStatus) bool {
		row, isOwner := in.rows[target.Name]
		i := slices.IndexFunc(target.Owners, isOwn)
		if isOwner && i >= 0 {
			return !isUpToDate(target.Owners[i], row)
		}
		return isOwner || i >= 0
	}
	if !slices.ContainsFunc(s.Targets, needsWrite) {
		return
	}

	for i := range s.Targets {
		target := &s.Targets[i]
		target.Owners = slices.DeleteFunc(target.Owners, isOwn)
		if row, isOwner := in.rows[target.Name]; isOwner {
			target.Owners = append(target.Owners, row)
			slices.SortFunc(target.Owners, func(a, b v1alpha1.OwnerStatus) int { return strings.Compare(a.Name, b.Name) })
		}
	}
}

// isUpToDate reports whether a row needs no write. It ignores small differences in the times, so that an idle cluster causes few
// writes.
func isUpToDate(current, desired v1alpha1.OwnerStatus) bool {
	sweepLag := desired.LastSweepTime.Sub(current.LastSweepTime.Time).Abs()
	progressLag := desired.LastProgressTime.Sub(current.LastProgressTime.Time).Abs()
	if sweepLag >= rowRefreshInterval || progressLag >= v1alpha1.HeartbeatInterval {
		return false
	}
	current.LastSweepTime = desired.LastSweepTime // exclude the time from the comparison; current is a copy
	return equality.Semantic.DeepEqual(current.Result, desired.Result)
}

// isCurrent reports whether a row still counts. Its owner must be sweeping, and able to say so.
func isCurrent(row *v1alpha1.OwnerStatus, in *syncInput) bool {
	// A busy owner can need many sweep intervals for one pass, so the limit for its oldest result is generous.
	maxSweepAge := 2 * (in.SweepInterval + rowRefreshInterval)
	// An idle owner sweeps once per interval, plus its jitter. The row can lag by a minute, and the reader's copy by another.
	maxSilence := in.SweepInterval*11/10 + 2*v1alpha1.HeartbeatInterval
	return in.age(row.LastSweepTime) < maxSweepAge && (row.LastProgressTime.IsZero() || in.age(row.LastProgressTime) < maxSilence)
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

// kernelTables returns the configured tables of the operating systems on which agents run.
func (s *Settings) kernelTables(members []*gossip.Member) (tables []string) {
	if slices.ContainsFunc(members, func(m *gossip.Member) bool { return !m.Windows }) {
		tables = append(tables, s.LinuxTables...)
	}
	if slices.ContainsFunc(members, func(m *gossip.Member) bool { return m.Windows }) {
		tables = append(tables, s.WindowsTables...)
	}
	return tables
}

// setModes publishes the reporter's configuration. The mode of a target that has owners comes from their rows instead.
func setModes(s *v1alpha1.SweepReportStatus, in *syncInput, tables []string) {
	s.Paused = in.Paused
	s.KernelTables = map[string]status.Mode{}
	for _, table := range tables {
		s.KernelTables[table] = in.Modes[table]
	}

	for _, name := range in.Targets {
		if target := s.Target(name); len(target.Owners) == 0 {
			target.Mode = in.Modes[name]
			if target.Mode != status.Enforce {
				target.Upcoming = nil // the target keeps the rest of its last result until it has an owner again
			}
		}
	}
}

// sumTargets derives the result of each target from the recent rows of its owners. While these do not cover the target,
// as during a change of owner, the target keeps its last result, if mayKeep says that agents have maintained it with the current
// configuration.
func sumTargets(s *v1alpha1.SweepReportStatus, in *syncInput, mayKeep bool) {
	for i := range s.Targets {
		target := &s.Targets[i]
		var sum v1alpha1.Result
		cause := "no owner sweeps some or all of this target"
		for _, row := range target.Owners {
			if isCurrent(&row, in) {
				sum.Merge(&row.Result)
			} else {
				cause = "the owner on " + row.Name + " has stopped reporting; check its log"
			}
		}
		sum.Mode = cmp.Or(sum.Mode, target.Mode)
		if sum.State.Health() != v1alpha1.Unknown && sum.SweptResources >= sum.TotalResources {
			target.Result, target.IncompleteSince = sum, nil
			continue
		}

		if !mayKeep {
			target.IncompleteSince = nil
		} else if target.IncompleteSince.IsZero() { // nil, or it was invalid
			target.IncompleteSince = new(metav1.NewTime(in.timestamp))
		}
		timeout := handOverTimeout
		if len(target.Owners) > 0 {
			timeout += in.SweepInterval // the owner of a new resource finds it only at its next resync
		}
		switch {
		case sum.State.Health() == v1alpha1.Degraded:
		case mayKeep && in.age(*target.IncompleteSince) >= timeout:
			sum.AddMessage(v1alpha1.NotSwept, cause)
		case mayKeep && target.State.Health() != v1alpha1.Unknown:
			continue
		default:
			sum.AddMessage(v1alpha1.Pending, "waiting for the owners to sweep this target")
		}
		target.Result = sum
	}
}

func sumTotals(s *v1alpha1.SweepReportStatus) {
	sum := v1alpha1.Result{Mode: status.Report}
	s.Removed = 0
	for _, t := range s.Targets {
		sum.Merge(&t.Result)
		s.Removed += t.Removed
	}
	for _, mode := range s.KernelTables {
		sum.Merge(&v1alpha1.Result{Mode: mode})
	}
	s.Counts, s.Mode = sum.Counts, sum.Mode
}
