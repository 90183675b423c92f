package scrub

import (
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// TestSweepBatchFull verifies that a stale entry is deferred if its IP is not among those that the sweep covers.
func TestSweepBatchFull(t *testing.T) {
	release := newRelease("10.0.0.1", verdict.IPReleased, 0)
	entry := newEntry("t", "10.0.0.1")
	target := Target{Writer: PerSandbox, Scope: ScopeNode}
	sw := sweep{
		now:         testutil.Epoch.Add(time.Hour), // long after the grace period
		gracePeriod: gracePeriod,
		releases:    groupByIP([]*podip.Release{release}),
		due:         map[netip.Addr]bool{},
		liveState:   liveState{queried: true},
	}

	got, gotRelease := sw.decideEntry(&target, entry)
	if got.Verdict != verdict.Wait || got.Reason != verdict.BatchFull || gotRelease != release {
		t.Errorf("got %+v for release %v, want Wait BatchFull", got, gotRelease)
	}

	// Once the sweep covers the IP, the same entry is removable.
	sw.due[release.IP] = true
	got, _ = sw.decideEntry(&target, entry)
	if got.Verdict != verdict.Remove {
		t.Errorf("got %+v, want Remove", got)
	}
}
