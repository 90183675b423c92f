package scrub

import (
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// TestSweepBatchFull verifies that an entry whose IP is not in the batch is deferred.
func TestSweepBatchFull(t *testing.T) {
	r := newRelease(1, verdict.IPReleased, 0)
	sw := sweep{now: testutil.Epoch.Add(time.Hour), gracePeriod: gracePeriod, releases: groupByIP([]*podip.Release{r}),
		due:       map[netip.Addr]bool{},
		liveState: liveState{queried: true}}
	target := Target{Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode}
	if d, release := sw.decideEntry(&target, newEntry("t", "10.0.0.1")); d.Verdict != verdict.Wait ||
		d.Reason != verdict.BatchFull || release != r {
		t.Errorf("got %+v for release %v, want Wait BatchFull", d, release)
	}
	sw.due[r.IP] = true
	if d, _ := sw.decideEntry(&target, newEntry("t", "10.0.0.1")); d.Verdict != verdict.Remove {
		t.Errorf("got %+v, want Remove", d)
	}
}
