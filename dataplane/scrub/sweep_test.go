package scrub

import (
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// An entry of an address that a look is not for waits for another one.
func TestLookIsFull(t *testing.T) {
	r := aLoss(1, dataplane.AddressLost, 0)
	sw := sweep{now: testutil.Epoch.Add(time.Hour), grace: grace, releases: groupByIP([]*podip.Release{r}), due: map[netip.Addr]bool{},
		liveState: liveState{queried: true}}
	target := Target{Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode}
	if d, of := sw.decideEntry(&target, entryOf("t", "10.0.0.1")); d.Verdict != dataplane.Wait || d.Reason != dataplane.BatchFull || of != r {
		t.Errorf("%+v, %v", d, of)
	}
	sw.due[r.IP] = true
	if d, _ := sw.decideEntry(&target, entryOf("t", "10.0.0.1")); d.Verdict != dataplane.Remove {
		t.Errorf("%+v", d)
	}
}
