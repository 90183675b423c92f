package scrub

import "time"

// startMargin is the amount by which a connection must predate a pod to be stale. status.startTime has one-second
// precision.
const startMargin = time.Second

// olderClaim returns the claim with the earlier start time, because a connection is stale only if it predates every
// holder of its IP. current may be nil.
func olderClaim(current, candidate *Claim) *Claim {
	if current == nil || candidate.Started.Before(current.Started) { // an unknown start time sorts first
		return candidate
	}
	return current
}
