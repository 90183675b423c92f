package scrub

import (
	"slices"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
)

// startMargin is the amount by which a connection must predate a pod to be stale. status.startTime has one-second
// precision.
const startMargin = time.Second

// precheckConnection keeps a connection that may have begun after the release.
func precheckConnection(e *Evidence) (verdict.Decision, bool) {
	connection := e.Entry.Connection
	if connection != nil && !connection.Started.IsZero() && !connection.Started.Before(e.HeldUntil) {
		return verdict.Keep.Because(verdict.NewerThanRelease,
			e.Release.Describe()+", but the connection is not known to have begun while the pod had the IP"), true
	}
	return verdict.Decision{}, false
}

// amendForConnection keeps a connection that may be closing, or whose age is unknown. It removes one that is older than the pod
// that now has the IP.
func amendForConnection(e *Evidence, decision verdict.Decision) verdict.Decision {
	connection, claim := e.Entry.Connection, e.anyClaim()
	switch {
	case e.PodTerminating && connection.TCP:
		return verdict.Keep.Because(verdict.PodTerminating,
			e.Release.Describe()+", but is still terminating and TCP connections may be closing")
	case connection.Started.IsZero() && claim != nil: // unlike the claim's own reason, IPInUse causes no further sweep
		return verdict.Keep.Because(verdict.IPInUse, claim.keep().Message)
	case connection.Started.IsZero():
		return verdict.Keep.Because(verdict.AgeUnknown, e.Release.Describe()+", and the connection is stale if it began "+
			"before that; the kernel records start times only if net.netfilter.nf_conntrack_timestamp is 1, which Enforce mode sets")
	case e.Claim != nil && e.Claim.Reason == verdict.IPInUse && connection.Started.Before(e.Claim.Started.Add(-startMargin)):
		// The agent may have seen the release late, so the connection must also predate the new pod.
		return verdict.Remove.Because(e.Release.Reason, e.Release.Describe()+", and the connection is older than "+e.Claim.Owner)
	}
	return decision
}

func (live *liveState) isTerminating(pod podip.PodRef) bool {
	return slices.ContainsFunc(live.pods, func(p podip.Pod) bool { return p.UID == pod.UID && p.Terminating && !p.IsTerminal() })
}

// olderClaim returns the claim with the earlier start time, because a connection is stale only if it predates every
// holder of its IP. current may be nil.
func olderClaim(current, candidate *Claim) *Claim {
	if current == nil || candidate.Started.Before(current.Started) { // an unknown start time sorts first
		return candidate
	}
	return current
}
