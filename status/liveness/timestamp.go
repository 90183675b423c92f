package liveness

import (
	"time"

	"github.com/unstale/unstale/status/kube"
)

const (
	// maxClockSkew is how far in the future a reported time may be. A later deletion counts as observed just now: its time
	// could prolong a hold indefinitely, and ignoring it would end the hold.
	maxClockSkew = 10 * time.Minute
	// timePrecision is that of the times in a SweepReport. They are rounded up, so they can be that far in the future.
	timePrecision = time.Second
)

// timestampOf dates a deletion that happened at a local time. It takes the later clock and rounds up, so that no wrong clock
// makes another agent end a hold early.
func timestampOf(local time.Time, now kube.Time) time.Time {
	return now.Later().Add(local.Sub(now.Local) + timePrecision - 1).Truncate(timePrecision)
}

// localTimeOf takes a deletion that another process has dated. Its age is measured by the earlier clock, for the same reason.
func localTimeOf(timestamp time.Time, now kube.Time) time.Time {
	return now.Local.Add(-max(now.Earlier().Sub(timestamp), 0))
}

func isFarAhead(timestamp time.Time, now kube.Time) bool {
	return timestamp.Sub(now.Later()) > maxClockSkew
}
