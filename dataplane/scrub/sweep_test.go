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
	l := look{now: testutil.Epoch.Add(time.Hour), grace: grace, lost: byAddress([]*podip.Release{r}), due: map[netip.Addr]bool{},
		answers: answers{asked: true}}
	target := Target{Scope: ScopeNode}
	if d, of := l.decide(&target, entryOf("t", "10.0.0.1")); d.Verdict != dataplane.Wait || d.Reason != dataplane.BatchFull || of != r {
		t.Errorf("%+v, %v", d, of)
	}
	l.due[r.IP] = true
	if d, _ := l.decide(&target, entryOf("t", "10.0.0.1")); d.Verdict != dataplane.Remove {
		t.Errorf("%+v", d)
	}
}
