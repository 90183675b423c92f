package scrub

import (
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// initialBackoff is the delay after a failed sweep. It doubles up to recheckInterval.
	initialBackoff = 2 * time.Second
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

// schedule tracks when each release is due. It has no clock and is not safe for concurrent use.
type schedule struct {
	entries       map[*podip.Release]*scheduleEntry
	cooldownUntil time.Time // earliest start of the next sweep
	batchFull     bool      // the last sweep could not cover all due IPs
	hasRuntime    bool      // a container runtime is configured
}

// scheduleEntry holds the time of a release's next sweep, and its backoff state.
type scheduleEntry struct {
	at             time.Time
	failureBackoff time.Duration // current delay after a failure
	recheckBackoff time.Duration // current delay after an entry was kept
}

func newSchedule() *schedule { return &schedule{entries: map[*podip.Release]*scheduleEntry{}} }

// update syncs the schedule with releases and returns the new ones. They are due after their grace period, except that
// SandboxLost is due immediately so that it is reported.
func (s *schedule) update(releases []*podip.Release, gracePeriod time.Duration) (added []*podip.Release) {
	current := make(map[*podip.Release]bool, len(releases))
	for _, r := range releases {
		current[r] = true
		if s.entries[r] == nil {
			at := r.DueAt(gracePeriod, s.hasRuntime)
			if r.Reason == verdict.SandboxLost {
				at = r.Since
			}
			s.entries[r] = &scheduleEntry{at: at}
			added = append(added, r)
		}
	}
	for r := range s.entries {
		if !current[r] {
			delete(s.entries, r)
		}
	}
	return added
}

// makeAllDue makes all releases due and resets their backoff. It is called after a configuration change.
func (s *schedule) makeAllDue(now time.Time) {
	for _, e := range s.entries {
		e.at = now
		e.failureBackoff = 0
		e.recheckBackoff = 0
	}
}

// skipBackoff makes the releases of ips due now if they are backing off after a failure. It is called when a pod reports
// those IPs, because knowing the new holder may allow a decision on entries that were kept for an unidentified sandbox.
func (s *schedule) skipBackoff(ips []netip.Addr, now time.Time) {
	for r, e := range s.entries {
		if e.failureBackoff > 0 && slices.Contains(ips, r.IP) {
			e.at = now
		}
	}
}

// next returns when the next sweep is due, or false if the schedule is empty.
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

// dueIPs returns up to limit due IPs, preferring the most overdue, and updates batchFull.
func (s *schedule) dueIPs(releases []*podip.Release, now time.Time, limit int) map[netip.Addr]bool {
	var waiting []*podip.Release
	for _, r := range releases {
		if e := s.entries[r]; e != nil && !e.at.After(now) {
			waiting = append(waiting, r)
		}
	}
	slices.SortStableFunc(waiting, func(a, b *podip.Release) int { return s.entries[a].at.Compare(s.entries[b].at) })
	due := map[netip.Addr]bool{}
	for _, r := range waiting {
		if len(due) < limit {
			due[r.IP] = true
		}
	}
	s.batchFull = slices.ContainsFunc(waiting, func(r *podip.Release) bool { return !due[r.IP] })
	return due
}

// startCooldown delays the next sweep based on the duration of the one that just finished.
func (s *schedule) startCooldown(now time.Time, took time.Duration) {
	minInterval := minCooldown
	if s.batchFull { // pace bulk removals so that an operator can intervene
		minInterval = pollInterval
	}
	s.cooldownUntil = now.Add(min(max(cooldownFactor*took, minInterval), maxCooldown))
}

// sweepResult summarizes a sweep's findings for one IP.
type sweepResult struct {
	failed  bool // a read, query or removal failed, or sandbox teardown is pending
	removed bool
	waiting bool
	kept    bool // an entry was kept for a reason that may be temporary
}

// reschedule sets when r is next due, or returns true if it needs no further sweeps. ready is the latest due time of
// all releases of r.IP; no entry is removed before then.
func (s *schedule) reschedule(r *podip.Release, result sweepResult, ready, now time.Time,
	gracePeriod time.Duration) (done bool) {
	e := s.entries[r]
	if e == nil {
		return false
	}
	if !result.failed {
		e.failureBackoff = 0
	}
	switch {
	case result.failed:
		e.failureBackoff = min(max(initialBackoff, 2*e.failureBackoff), recheckInterval)
		e.at = now.Add(e.failureBackoff)
	case result.removed: // check that the entry is not re-added
		e.at = now.Add(gracePeriod)
	case now.Before(ready):
		e.at = ready
	case result.waiting:
		e.at = now.Add(pollInterval)
	case result.kept, r.Reason == verdict.SandboxLost:
		e.recheckBackoff = min(max(recheckInterval, 2*e.recheckBackoff), maxRecheckInterval)
		e.at = now.Add(e.recheckBackoff)
	case now.Before(r.NotBefore): // running containers may still create entries
		e.at = r.NotBefore
	default:
		return true
	}
	return false
}
