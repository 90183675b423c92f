package kernel

import (
	"net/netip"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework"
)

func TestKeptEntries(t *testing.T) {
	const first, second = "10.0.0.1", "10.0.0.2"
	pending := []podip.Release{{IP: netip.MustParseAddr(first)}, {IP: netip.MustParseAddr(second)}}
	var kept keptEntries
	expect := func(want int) {
		t.Helper()
		got := kept.prune(func() []podip.Release { return pending })
		framework.Equal(t, got, map[KeptKey]int{{Target: "pods", Reason: verdict.NotNodeLocal}: want})
	}

	kept.update(sweepReports(first, entryCounts{removed: 1, kept: 3}))
	kept.update(sweepReports(second, entryCounts{kept: 10}))
	expect(3 + 10) // the kept entries of both IPs, without the removed one

	failedCheck := sweepReports(first, entryCounts{kept: 2})
	failedCheck[0].State = v1alpha1.Unavailable
	kept.update(failedCheck)
	expect(2 + 10) // a new count replaces that of the first IP, even if a check has failed

	partial := sweepReports(first, entryCounts{kept: 1})
	partial[0].Partial = true
	kept.update(partial)
	expect(2 + 10) // a table that was read only in part changes no count

	pending = pending[:1]
	expect(2) // the second IP is no longer pending, so its 10 are forgotten
}
