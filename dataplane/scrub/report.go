package scrub

import (
	"net/netip"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// TargetReport is the result of sweeping one target.
type TargetReport struct {
	Target   string
	State    v1alpha1.State
	Message  string
	Findings []Finding
	Partial  bool // reading the table failed, so Findings may be incomplete
	// Unlisted counts the findings that Plan left out, by their verdict and reason.
	Unlisted map[verdict.Decision]int
	// SweptIPs are the IPs that the sweep covered. Findings supersedes earlier findings for these IPs.
	SweptIPs map[netip.Addr]bool
}

// NextBackoff returns how soon to check a failing target again, given the previous result of NextBackoff. It is zero if the
// target works. Without such a check, a short failure would be reported until the next regular one.
func (r *TargetReport) NextBackoff(previous, limit time.Duration) time.Duration {
	if r.State.Health() == v1alpha1.Healthy {
		return 0
	}
	return min(max(2*previous, retryInterval), limit)
}

// Finding is an entry and the decision on it.
type Finding struct {
	dataplane.Entry
	verdict.Decision
	Since   time.Time    // when the IP was released; zero if it was not
	Pod     podip.PodRef // the releasing pod; zero if unknown
	Removed bool         // this sweep removed the entry
}
