package scrub

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
)

const (
	// maxIPsPerSweep bounds the duration of a sweep, and paces bulk removals.
	maxIPsPerSweep = 64
	// retryInterval is the delay after a failed sweep or restore. For sweeps, it doubles up to recheckInterval.
	retryInterval = 2 * time.Second
	// recheckInterval is the delay before a kept entry is re-evaluated. It doubles up to maxRecheckInterval so that
	// long-lived entries, as in Report mode, cause little API server load.
	recheckInterval    = 5 * time.Minute
	maxRecheckInterval = time.Hour
	// pollInterval is the delay after a Wait verdict that has no deadline.
	pollInterval = time.Second
	// The cooldown between sweeps is cooldownFactor times the last sweep's duration, clamped to [minCooldown,
	// maxCooldown]. It prevents continuous table reads under pod churn.
	cooldownFactor = 4
	minCooldown    = 50 * time.Millisecond
	maxCooldown    = time.Minute
)

// schedule tracks when each released IP is due, that is, when it should be swept next. It has no clock and is not safe for
// concurrent use.
type schedule struct {
	entries       map[*podip.Release]*scheduleEntry
	cooldownUntil time.Time // earliest start of the next sweep
	batchFull     bool      // the last sweep could not cover all due IPs
	hasRuntime    bool      // a container runtime is configured
}

type scheduleEntry struct {
	at             time.Time
	failureBackoff time.Duration // current delay after a failure
	recheckBackoff time.Duration // current delay after an entry was kept
	awaitsPutBack  bool          // the release would otherwise be done
}

func newSchedule() *schedule { return &schedule{entries: map[*podip.Release]*scheduleEntry{}} }

// update makes the schedule match the given releases. It adds and returns the new releases, and drops the releases that
// are no longer listed. The first sweep of a release is due when the entries may be removed.
func (s *schedule) update(releases []*podip.Release, gracePeriod time.Duration) (added []*podip.Release) {
	current := make(map[*podip.Release]bool, len(releases))
	for _, release := range releases {
		current[release] = true
		if s.entries[release] != nil {
			continue
		}
		s.entries[release] = &scheduleEntry{at: release.DueAt(gracePeriod, s.hasRuntime)}
		added = append(added, release)
	}

	maps.DeleteFunc(s.entries, func(r *podip.Release, _ *scheduleEntry) bool { return !current[r] })
	return added
}

// skipBackoff makes the IPs of an updated pod due if they are backing off. An earlier sweep may have kept their entries
// because an unidentified sandbox had the IP.
func (s *schedule) skipBackoff(ips []netip.Addr, now time.Time) {
	for r, e := range s.entries {
		if e.failureBackoff > 0 && slices.Contains(ips, r.IP) {
			e.at = now
		}
	}
}

// resume makes the IPs due that only waited for entries to be put back, and no longer have to.
func (s *schedule) resume(mayPutBack func(netip.Addr) bool, now time.Time) {
	for r, e := range s.entries {
		if e.awaitsPutBack && !mayPutBack(r.IP) {
			e.at, e.awaitsPutBack = now, false
		}
	}
}

// next returns the earliest time at which an IP is to be swept, or the end of the cooldown if that is later. It returns false
// if the schedule is empty.
func (s *schedule) next() (time.Time, bool) {
	var next time.Time
	for _, e := range s.entries {
		if next.IsZero() || e.at.Before(next) {
			next = e.at
		}
	}
	if next.Before(s.cooldownUntil) {
		next = s.cooldownUntil
	}
	return next, len(s.entries) > 0
}

// dueIPs selects the IPs for a sweep that starts now: up to limit IPs whose scheduled time has come, the most overdue first. It
// sets s.batchFull if any had to be left out.
func (s *schedule) dueIPs(releases []*podip.Release, now time.Time, limit int) map[netip.Addr]bool {
	var overdue []*podip.Release
	for _, release := range releases {
		entry := s.entries[release]
		if entry != nil && !entry.at.After(now) {
			overdue = append(overdue, release)
		}
	}
	slices.SortStableFunc(overdue, func(a, b *podip.Release) int {
		return s.entries[a].at.Compare(s.entries[b].at)
	})

	selected := map[netip.Addr]bool{}
	s.batchFull = false
	for _, release := range overdue {
		if len(selected) < limit {
			selected[release.IP] = true
		} else if !selected[release.IP] {
			s.batchFull = true
		}
	}
	return selected
}

func (s *schedule) startCooldown(now time.Time, took time.Duration) {
	minInterval := minCooldown
	if s.batchFull { // pace bulk removals so that an operator can intervene
		minInterval = pollInterval
	}
	cooldown := min(max(cooldownFactor*took, minInterval), maxCooldown)
	s.cooldownUntil = now.Add(cooldown)
}

// sweepResult summarizes a sweep's findings for one IP.
type sweepResult struct {
	failed  bool // a read, query or removal failed, or a sandbox may be about to release the IP
	removed bool // an entry was removed
	waiting bool // an entry got a Wait verdict
	kept    bool // an entry was kept for a reason that may be temporary
	// mayPutBack says that a removed entry may still come back for a starting pod.
	mayPutBack bool
}

// reschedule sets the time of a release's next sweep, based on the result of the last sweep. It returns true if the
// release needs no further sweeps. It ignores a release that is not in the schedule.
//
// The now argument is the start time of the last sweep. removableAt is the earliest time at which all releases of the
// IP allow a removal.
func (s *schedule) reschedule(
	release *podip.Release, result sweepResult, removableAt, now time.Time, gracePeriod time.Duration,
) (done bool) {
	entry := s.entries[release]
	if entry == nil {
		return false
	}

	entry.awaitsPutBack = false
	if result.failed {
		entry.failureBackoff = min(max(2*entry.failureBackoff, retryInterval), recheckInterval)
		entry.at = now.Add(entry.failureBackoff)
		return false
	}
	entry.failureBackoff = 0

	switch {
	case result.removed: // check that the entry is not re-added
		entry.at = now.Add(gracePeriod)
	case now.Before(removableAt):
		entry.at = removableAt
	case result.waiting:
		entry.at = now.Add(pollInterval)
	case result.kept, release.Reason == verdict.SandboxLost: // a sandbox loss is tracked until the pod's status changes
		entry.recheckBackoff = min(max(2*entry.recheckBackoff, recheckInterval), maxRecheckInterval)
		entry.at = now.Add(entry.recheckBackoff)
	case now.Before(release.NotBefore): // running containers may still create entries
		entry.at = release.NotBefore
	case result.mayPutBack: // keep the release, because a pod that ends before its status shows the IP causes none
		entry.at, entry.awaitsPutBack = now.Add(sandboxTimeout), true
	default:
		return true
	}
	return false
}
