package kernel

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/verdict"
)

// sweepReports returns the reports of a sweep for one IP. A deleted pod released the IP at the given time. The first
// counts.removed findings are removed entries with the reason PodNotFound. The remaining counts.kept findings are kept
// entries with the reason InterfaceExists.
func sweepReports(ipText string, since time.Time, counts entryCounts) []scrub.TargetReport {
	ip := netip.MustParseAddr(ipText)
	report := scrub.TargetReport{Target: "pods", State: v1alpha1.OK, SweptIPs: map[netip.Addr]bool{ip: true}}
	for i := range counts.removed + counts.kept {
		f := scrub.Finding{
			Entry:         dataplane.Entry{IP: ip},
			Since:         since,
			Pod:           podip.PodRef{UID: "u"},
			ReleaseReason: verdict.PodNotFound,
		}
		if i < counts.removed {
			f.Removed = true
			f.Decision = verdict.Decision{Verdict: verdict.Remove, Reason: verdict.PodNotFound}
		} else {
			f.Decision = verdict.Decision{Verdict: verdict.Keep, Reason: verdict.InterfaceExists}
		}
		report.Findings = append(report.Findings, f)
	}
	return []scrub.TargetReport{report}
}

// entryCounts is the number of entries that a sweep removed and kept.
type entryCounts struct{ removed, kept int }

// TestReleaseHistoryCountsEntries checks that removed counts accumulate across sweeps, and that kept counts reflect the
// latest complete sweep of the IP.
func TestReleaseHistoryCountsEntries(t *testing.T) {
	type row struct {
		ip, reason    string
		removed, kept int
	}
	var history ReleaseHistory
	expectRows := func(want ...row) {
		t.Helper()
		var got []row
		for _, release := range history.All(nil) {
			for _, table := range release.Tables {
				got = append(got, row{ip: release.IP, reason: table.Reason, removed: table.Removed, kept: table.Kept})
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got rows %+v, want %+v", got, want)
		}
	}
	const ip = "10.0.0.1"
	removedRow := func(count int) row { return row{ip: ip, reason: "PodNotFound", removed: count} }
	keptRow := row{ip: ip, reason: "InterfaceExists", kept: 1}
	now := time.Now()

	// The first sweep adds one row per reason.
	history.Add(sweepReports(ip, now, entryCounts{removed: 2, kept: 1}))
	expectRows(removedRow(2), keptRow)

	// A sweep of another IP changes nothing.
	history.Add(sweepReports("10.0.0.2", now, entryCounts{}))
	expectRows(removedRow(2), keptRow)

	// A partial read adds its removals, but leaves the kept count alone.
	partial := sweepReports(ip, now, entryCounts{removed: 1, kept: 1})
	partial[0].State = v1alpha1.Unavailable
	history.Add(partial)
	expectRows(removedRow(3), keptRow)

	// A complete sweep that no longer finds the kept entry drops its row.
	history.Add(sweepReports(ip, now, entryCounts{removed: 1}))
	expectRows(removedRow(4))

	// An IP whose only entry was kept and then disappeared is not listed.
	history.Add(sweepReports("10.0.0.3", now, entryCounts{kept: 1}))
	history.Add(sweepReports("10.0.0.3", now, entryCounts{}))
	expectRows(removedRow(4))
}

// TestReleaseHistoryIsBounded checks that the history holds at most maxReleases releases, including the newest.
func TestReleaseHistoryIsBounded(t *testing.T) {
	var history ReleaseHistory
	releasedAt := time.Now()
	for range maxReleases + 5 {
		releasedAt = releasedAt.Add(time.Nanosecond) // a different time makes it a different release
		history.Add(sweepReports("10.0.0.1", releasedAt, entryCounts{removed: 1}))
	}

	all := history.All(nil) // no pending releases
	if len(all) != maxReleases || len(history.releases) != maxReleases {
		t.Fatalf("got %d releases (%d tracked), want %d", len(all), len(history.releases), maxReleases)
	}
	if newest := all[0]; !newest.Since.Equal(releasedAt) {
		t.Errorf("newest release is from %s, want %s", newest.Since, releasedAt)
	}
}
