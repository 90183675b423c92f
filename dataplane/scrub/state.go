package scrub

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/sleep"
)

// failures holds the message for each IP whose entries in one target could not be checked or removed.
type failures map[netip.Addr]string

// after returns the failures that remain after a sweep. A sweep covers only some IPs, so it clears only those that it checked.
func (before failures) after(report *TargetReport) failures {
	remaining := failures{}
	for ip, message := range before {
		if report.Partial || !report.SweptIPs[ip] {
			remaining[ip] = message
		}
	}
	for i := range report.Findings {
		switch f := &report.Findings[i]; {
		case f.Reason == verdict.Unconfirmed:
			remaining[f.IP] = f.Message
		case f.Reason == verdict.GracePeriodActive && before[f.IP] != "":
			remaining[f.IP] = before[f.IP]
		}
	}
	return remaining
}

// applyFailures makes a target Unavailable if a check has failed that all entries depend on (nodeError), or one for an IP. An
// error of the table itself takes precedence, unless it only says that the table is not installed.
func (r *TargetReport) applyFailures(nodeError string, failed failures) {
	switch {
	case r.State.Health() != v1alpha1.Healthy:
	case nodeError != "":
		r.State, r.Message = v1alpha1.Unavailable, nodeError
	case len(failed) > 0:
		ip := slices.MinFunc(slices.Collect(maps.Keys(failed)), netip.Addr.Compare) // a stable message is logged only once
		r.State, r.Message = v1alpha1.Unavailable, ip.String()+": "+failed[ip]
	}
}

// SetWatchError records why the node's pods cannot be watched, or with nil, that they can be again. In between, no release is
// observed, so no target is OK.
func (s *Scrubber) SetWatchError(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if (err == nil) != (s.watchErr == nil) {
		s.checkAt = s.Now()
		sleep.Wake(s.scheduleChanged)
	}
	s.watchErr = err
}

// updateStates adds what buildReports cannot know: failed removals, the failures of earlier sweeps, and problems that would
// otherwise go unnoticed until a pod leaves an entry behind. It makes no API requests.
func (s *Scrubber) updateStates(ctx context.Context, sw *sweep, reports []TargetReport, cachedPods []podip.Pod) {
	var runtimeErr error
	if s.Runtime != nil && !sw.queried {
		var sandboxes []podip.Sandbox
		if sandboxes, runtimeErr = s.Runtime.Sandboxes(ctx); runtimeErr == nil {
			_, runtimeErr = verifyRuntime(sandboxes, cachedPods)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	var nodeError string
	if runtimeErr != nil && ctx.Err() == nil {
		nodeError = runtimeErr.Error()
	}
	if s.saveErr != "" {
		nodeError = s.saveErr
	}
	if s.watchErr != nil {
		nodeError = "watch the node's pods: " + s.watchErr.Error()
	}

	pending := groupByIP(s.scheduledReleasesLocked(s.Restorer.Revocations()))
	var backoff time.Duration
	for i := range reports {
		report := &reports[i]
		failed := s.failures[report.Target].after(report)
		maps.DeleteFunc(failed, func(ip netip.Addr, _ string) bool { return pending[ip] == nil })
		s.failures[report.Target] = failed
		report.applyFailures(nodeError, failed)
		backoff = max(backoff, report.NextBackoff(s.checkBackoff, recheckInterval))
	}
	if s.checkBackoff = backoff; backoff > 0 {
		s.checkAt = s.Now().Add(backoff)
	}
}
