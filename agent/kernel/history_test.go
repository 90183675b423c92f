package kernel

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/verdict"
)

// sweepReports returns the result of sweeping one IP, with the given numbers of removed and kept entries.
func sweepReports(ipText string, since time.Time, removed, kept int) []scrub.TargetReport {
	ip := netip.MustParseAddr(ipText)
	report := scrub.TargetReport{Target: "pods", State: dataplane.StateOK, SweptIPs: map[netip.Addr]bool{ip: true}}
	for i := range removed + kept {
		f := scrub.Finding{Entry: dataplane.Entry{IP: ip}, Since: since, Pod: podip.PodRef{UID: "u"},
			ReleaseReason: verdict.PodNotFound}
		f.Decision = verdict.Decision{Verdict: verdict.Keep, Reason: verdict.InterfaceExists}
		if i < removed {
			f.Removed = true
			f.Decision = verdict.Decision{Verdict: verdict.Remove, Reason: verdict.PodNotFound}
		}
		report.Findings = append(report.Findings, f)
	}
	return []scrub.TargetReport{report}
}

func TestReleaseHistoryCountEntries(t *testing.T) {
	var h ReleaseHistory
	now := time.Now()
	expect := func(step string, want ...string) {
		t.Helper()
		var got []string
		for _, release := range h.All(nil) {
			for _, table := range release.Tables {
				got = append(got, fmt.Sprintf("%s %s removed %d kept %d", release.IP, table.Reason, table.Removed,
					table.Kept))
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %v, want %v", step, got, want)
		}
	}
	h.Add(sweepReports("10.0.0.1", now, 2, 1))
	expect("first sweep", "10.0.0.1 PodNotFound removed 2 kept 0", "10.0.0.1 InterfaceExists removed 0 kept 1")
	h.Add(sweepReports("10.0.0.2", now, 0, 0))
	expect("sweep of another IP", "10.0.0.1 PodNotFound removed 2 kept 0",
		"10.0.0.1 InterfaceExists removed 0 kept 1")
	partial := sweepReports("10.0.0.1", now, 1, 1)
	partial[0].State = dataplane.StateUnavailable
	h.Add(partial)
	expect("partial read", "10.0.0.1 PodNotFound removed 3 kept 0",
		"10.0.0.1 InterfaceExists removed 0 kept 1")
	h.Add(sweepReports("10.0.0.1", now, 1, 0))
	expect("one entry removed, kept entry deleted by its writer", "10.0.0.1 PodNotFound removed 4 kept 0")
	h.Add(sweepReports("10.0.0.3", now, 0, 1))
	h.Add(sweepReports("10.0.0.3", now, 0, 0))
	expect("all kept entries deleted by their writer", "10.0.0.1 PodNotFound removed 4 kept 0")
}

func TestReleaseHistoryAreBounded(t *testing.T) {
	var h ReleaseHistory
	now := time.Now()
	for i := range maxReleases + 5 {
		h.Add(sweepReports("10.0.0.1", now.Add(time.Duration(i)), 1, 0))
	}
	all := h.All(nil)
	if len(all) != maxReleases || len(h.releases) != maxReleases || !all[0].Since.Equal(now.Add(maxReleases+4)) {
		t.Errorf("got %d releases (%d tracked), newest at %s, want the latest %d", len(all), len(h.releases), all[0].Since, maxReleases)
	}
}

// Removals produce Events for live pods but not for deleted pods.
func TestPodEvents(t *testing.T) {
	live, deleted := sweepReports("10.0.0.1", time.Now(), 2, 1), sweepReports("10.0.0.2", time.Now(), 2, 0)
	for i := range live[0].Findings {
		live[0].Findings[i].ReleaseReason = verdict.IPReleased
	}
	events := PodEvents(append(live, deleted...))
	if len(events) != 1 || events[0].Reason != "IPReleased" ||
		events[0].Message != "removed 2 entries for released IP 10.0.0.1 from the node's kernel tables" ||
		events[0].Pod.UID != "u" {
		t.Errorf("PodEvents() = %+v, want one IPReleased event for 2 entries of 10.0.0.1", events)
	}
}
