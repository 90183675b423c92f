package sweep

import (
	"cmp"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// longGracePeriod is the grace period above which a target is swept only if it is named, because all other targets
// would have to wait for it.
const longGracePeriod = 5 * time.Minute

// IsSweptOnlyByName is true for a target that would delay all others in a Plan. The configuration's default grace period never does.
func IsSweptOnlyByName(target *status.Target, defaultGracePeriod time.Duration) bool {
	return !target.ReportOnly && target.GracePeriod > max(longGracePeriod, defaultGracePeriod)
}

// Request describes how a user has asked for a sweep.
type Request struct {
	// Reviewed is true if the user confirms the plan.
	Reviewed bool
	// NamesTargets is true if the user has chosen the targets.
	NamesTargets bool
	// MaxStale, unless zero, replaces that of each target. It is in percent.
	MaxStale int
	// DefaultGracePeriod is that of the configuration.
	DefaultGracePeriod time.Duration
}

// Select adjusts the targets in place, and divides them into those to sweep and those that need a sweep of their own. shortened has
// the targets whose grace period it has replaced with the default, as they were before.
func (r Request) Select(targets []status.Target) (included, skipped, shortened []status.Target) {
	for i := range targets {
		target := &targets[i]
		target.MaxStale = cmp.Or(r.MaxStale, target.MaxStale)
		if r.Reviewed && !target.ReportOnly { // enforce and paused are about unattended removals
			target.Mode = status.Enforce
		}
		waitsLong := IsSweptOnlyByName(target, r.DefaultGracePeriod)
		if waitsLong && r.NamesTargets && len(target.Nodes) > 0 {
			shortened = append(shortened, *target)
			target.GracePeriod = r.DefaultGracePeriod
		}
		if waitsLong && !r.NamesTargets && target.Mode == status.Enforce {
			skipped = append(skipped, *target)
		} else {
			included = append(included, *target)
		}
	}
	return included, skipped, shortened
}

// CountRemaining returns the number of entries or objects that a sweep of the given nodes has left, and that were not meant to stay.
func CountRemaining(report *status.TargetReport, nodes []string) (count int) {
	for f := range report.Findings() {
		isNamed := slices.Contains(nodes, f.Key) || slices.ContainsFunc(nodes, (&status.Item{Node: f.Key}).IsTruncationOf)
		// An unverified alias need not mean the node. It may be the name of its pool.
		isOnlyAlias := !isNamed && f.Reason == verdict.UnknownName
		isMeantToStay := f.Class == v1alpha1.Live || f.Reason == verdict.KeptByAnnotation || isOnlyAlias
		if !f.Removed && !isMeantToStay {
			count += f.Entries
		}
	}
	return count
}
