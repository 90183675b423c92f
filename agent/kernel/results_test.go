package kernel

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
)

// lookAt is a look at a table for one address, with so many entries removed and kept.
func lookAt(address string, since time.Time, removed, kept int) []scrub.TargetReport {
	a := netip.MustParseAddr(address)
	report := scrub.TargetReport{Target: "pods", State: dataplane.StateOK, SweptIPs: map[netip.Addr]bool{a: true}}
	for i := range removed + kept {
		f := scrub.Finding{Entry: dataplane.Entry{IP: a}, Since: since, Pod: podip.PodRef{UID: "u"},
			ReleaseReason: dataplane.PodGone}
		f.Decision = scrub.Decision{Verdict: dataplane.Keep, Reason: dataplane.InterfaceExists}
		if i < removed {
			f.Removed, f.Decision = true, scrub.Decision{Verdict: dataplane.Remove, Reason: dataplane.PodGone}
		}
		report.Findings = append(report.Findings, f)
	}
	return []scrub.TargetReport{report}
}

func TestReleasesTellWhatBecameOfEntries(t *testing.T) {
	var r LostAddresses
	now := time.Now()
	expect := func(what string, want ...string) {
		t.Helper()
		var got []string
		for _, one := range r.All(nil) {
			for _, table := range one.Tables {
				got = append(got, fmt.Sprintf("%s %s removed %d kept %d", one.Address, table.Reason, table.Removed,
					table.Kept))
			}
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
	}
	r.Add(lookAt("10.0.0.1", now, 2, 1))
	expect("at first", "10.0.0.1 PodGone removed 2 kept 0", "10.0.0.1 InterfaceExists removed 0 kept 1")
	r.Add(lookAt("10.0.0.2", now, 0, 0))
	expect("after a look at another address", "10.0.0.1 PodGone removed 2 kept 0",
		"10.0.0.1 InterfaceExists removed 0 kept 1")
	part := lookAt("10.0.0.1", now, 1, 1)
	part[0].State = dataplane.StateUnavailable
	r.Add(part)
	expect("after a table that was read in part", "10.0.0.1 PodGone removed 3 kept 0",
		"10.0.0.1 InterfaceExists removed 0 kept 1")
	r.Add(lookAt("10.0.0.1", now, 1, 0))
	expect("after one more was removed, and its writer took the other away", "10.0.0.1 PodGone removed 4 kept 0")
	r.Add(lookAt("10.0.0.3", now, 0, 1))
	r.Add(lookAt("10.0.0.3", now, 0, 0))
	expect("after all that was kept has gone", "10.0.0.1 PodGone removed 4 kept 0")
}

func TestReleasesAreBounded(t *testing.T) {
	var r LostAddresses
	now := time.Now()
	for i := range maxLost + 5 {
		r.Add(lookAt("10.0.0.1", now.Add(time.Duration(i)), 1, 0))
	}
	all := r.All(nil)
	if len(all) != maxLost || len(r.found) != maxLost || !all[0].Since.Equal(now.Add(maxLost+4)) {
		t.Errorf("got %d, the newest of %s", len(all), all[0].Since)
	}
}

// Pods that live get an event about what was removed, those that are gone do not.
func TestPodNotes(t *testing.T) {
	lived, gone := lookAt("10.0.0.1", time.Now(), 2, 1), lookAt("10.0.0.2", time.Now(), 2, 0)
	for i := range lived[0].Findings {
		lived[0].Findings[i].ReleaseReason = dataplane.AddressLost
	}
	notes := PodNotes(append(lived, gone...))
	if len(notes) != 1 || notes[0].Reason != "AddressLost" ||
		notes[0].Note != "removed 2 entries of its lost address 10.0.0.1 from the node's kernel tables" ||
		notes[0].Pod.UID != "u" {
		t.Errorf("got %+v", notes)
	}
}
