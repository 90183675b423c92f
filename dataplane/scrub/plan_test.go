package scrub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// newSnapshot returns a Snapshot of local and remote pods. See parsePodSpec for the format.
func newSnapshot(local, remote []string) *Snapshot {
	snapshot := &Snapshot{CIDRs: new(fakeCluster).PodCIDRs}
	for _, spec := range local {
		snapshot.Node = append(snapshot.Node, parsePodSpec(spec))
	}
	all := slices.Clone(snapshot.Node)
	for _, spec := range remote {
		all = append(all, parsePodSpec(spec))
	}
	snapshot.Endpoints = func(_ context.Context, ip netip.Addr) ([]podip.PodRef, error) { return listEndpoints(all, ip), nil }
	return snapshot
}

// newCheckpoint returns the checkpoint of a Tracker that has observed the given pods. See parsePodSpec for the format.
func newCheckpoint(pods ...string) podip.Checkpoint {
	tracker := podip.NewTracker(podip.Checkpoint{})
	for _, spec := range pods {
		tracker.Update(parsePodSpec(spec), testutil.Epoch)
	}
	return tracker.Checkpoint("boot", testutil.Epoch)
}

// formatPlan prints a line for each target, followed by a line for each of its findings. A finding ends with the UID of the
// pod that released the IP, if there is one.
//
// Removed and Since are printed only if they are wrong, which makes the comparison fail: a plan removes nothing, and it dates
// every release at testutil.Epoch, the time at which it runs.
func formatPlan(reports []TargetReport) string {
	var b strings.Builder
	for _, report := range reports {
		fmt.Fprintf(&b, "%s %s %s\n", report.Target, report.State, report.Message)
		slices.SortFunc(report.Findings, func(a, b Finding) int { return strings.Compare(a.Text, b.Text) })
		for _, finding := range report.Findings {
			fmt.Fprintf(&b, "  %s %s %s", finding.Text, finding.Verdict, finding.Reason)
			released := finding.Pod.UID != ""
			if released {
				fmt.Fprintf(&b, " of %s", finding.Pod.UID)
			}
			datedAtEpoch := finding.Since.Equal(testutil.Epoch)
			wrongSince := datedAtEpoch != released // only a finding with a release is dated
			if finding.Removed || wrongSince {
				fmt.Fprintf(&b, " removed %v, since %s", finding.Removed, finding.Since)
			}
			b.WriteByte('\n')
		}
	}
	return b.String()
}

// TestPlan verifies that a dry run reports the verdict for every entry of each kind of target, and modifies no table.
func TestPlan(t *testing.T) {
	// All tables start with the same IPs. Reading "bad" returns an error, and "away" is not installed.
	f := newFixture(t, "",
		targetSpec{name: "t"},
		targetSpec{name: "all", clusterScope: true},
		targetSpec{name: "bad", reportMode: true},
		targetSpec{name: "away"},
	)
	for _, table := range f.tables {
		table.put("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "fd00::5", "10.0.0.6", "192.168.0.1")
		table.cidrs["10.0.0.0/24"] = true
	}
	f.tables["bad"].setErrAfterRead(&dataplane.TableError{State: v1alpha1.Forbidden, Message: "needs CAP_BPF"})
	f.tables["away"].beforeRead = func(context.Context) error {
		return &dataplane.TableError{State: v1alpha1.NotInstalled, Message: "no such set"}
	}
	before := fmt.Sprint(f.tables)

	// Since the journal was written, pod A has released its IP, and pods D and E have been deleted.
	localPods := []string{
		"A run",                        // has released 10.0.0.1
		"B run 10.0.0.2",               // keeps its IP
		"S run sandboxlost 10.0.0.3",   // has lost its sandbox
		"N pending annotated=10.0.0.4", // lists pod D's IP in an annotation
		"F failed 10.0.0.6",            // was never seen running, so this is not a release
	}
	remotePods := []string{"X run 10.0.0.1", "Y run 10.0.0.6"} // have the IPs of pods A and F
	pods := newSnapshot(localPods, remotePods)
	journal := newCheckpoint("A run 10.0.0.1", "D run grace=1h 10.0.0.4", "E run 10.0.0.5 fd00::5")
	host := func() (dataplane.HostState, error) { return f.host, nil }
	reports := Plan(t.Context(), f.targets, journal, pods, host, 10*time.Second, testutil.Epoch)
	if after := fmt.Sprint(f.tables); after != before {
		t.Errorf("Plan modified the tables: %s", after)
	}

	// Each table is followed by the verdict and reason for each entry, and the pod that released its IP. 192.168.0.1 is the
	// host's IP, and fd00::5 was the second IP of pod E.
	want := `t OK 
  10.0.0.1 Remove IPReleased of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep ReleaseNotObserved
  192.168.0.1 Keep IPInUse
  fd00::5 Remove PodNotFound of E
all OK 
  10.0.0.1 Keep IPInUse of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep IPInUse
  192.168.0.1 Keep IPInUse
  fd00::5 Remove PodNotFound of E
bad Forbidden needs CAP_BPF
  10.0.0.1 Remove IPReleased of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep ReleaseNotObserved
  192.168.0.1 Keep IPInUse
  fd00::5 Remove PodNotFound of E
away NotInstalled no such set
`
	if got := formatPlan(reports); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// TestPlanWithMissingInputs verifies that Plan keeps entries if the journal or the host state is unavailable. Pod B has
// 10.0.0.2, and no pod has 10.0.0.1.
func TestPlanWithMissingInputs(t *testing.T) {
	f := newFixture(t, "", targetSpec{name: "t"})
	f.tables["t"].put("10.0.0.1", "10.0.0.2")
	failingHost := func() (dataplane.HostState, error) { return dataplane.HostState{}, errors.New("injected error") }
	for name, test := range map[string]struct {
		journal      podip.Checkpoint
		host         func() (dataplane.HostState, error)
		wantFindings []string // for 10.0.0.1 and 10.0.0.2
	}{
		"no journal": {
			journal:      podip.Checkpoint{},
			host:         f.readHost,
			wantFindings: []string{"Keep ReleaseNotObserved", "Keep IPInUse"},
		},
		// Pod A has released 10.0.0.1. The ownership queries stop at the error, so pod B is not found as the owner of 10.0.0.2.
		"no host state": {
			journal:      newCheckpoint("A run 10.0.0.1"),
			host:         failingHost,
			wantFindings: []string{"Keep Unconfirmed", "Keep ReleaseNotObserved"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			pods := newSnapshot([]string{"B run 10.0.0.2"}, nil)
			reports := Plan(t.Context(), f.targets, test.journal, pods, test.host, time.Second, testutil.Epoch)
			var got []string
			for _, finding := range reports[0].Findings {
				got = append(got, fmt.Sprint(finding.Verdict, " ", finding.Reason))
			}
			if !slices.Equal(got, test.wantFindings) {
				t.Errorf("got findings %q, want %q", got, test.wantFindings)
			}
		})
	}
}

// TestPlanOfPeersAndSuccessors verifies two decisions that depend on more than the entry's own release.
func TestPlanOfPeersAndSuccessors(t *testing.T) {
	f := newFixture(t, "", targetSpec{name: "t"})
	for _, ip := range []string{"10.0.0.1", "10.0.0.2"} {
		peer, newer := newEntry("t", ip+",peer"), newEntry("t", ip+",newer")
		peer.Peer, newer.Connection = true, &dataplane.Connection{Started: testutil.Epoch}
		f.tables["t"].add(peer, newer)
	}
	successor := newEntry("t", "10.0.0.3,newer")
	successor.Connection = &dataplane.Connection{Started: testutil.Epoch}
	f.tables["t"].add(successor)

	// Pod B was force-deleted, so the agent waits too long to remove its peer entries. That does not affect those of pod A.
	journal := newCheckpoint("A run 10.0.0.1", "B run grace=1h 10.0.0.2", "C run 10.0.0.3")
	pods := newSnapshot([]string{"A run", "C run", "D run 10.0.0.3"}, nil)
	want := `t OK 
  10.0.0.1,newer Keep NewerThanRelease of A
  10.0.0.1,peer Remove IPReleased of A
  10.0.0.2,newer Keep NewerThanRelease of B
  10.0.0.2,peer Keep PeerOnly of B
  10.0.0.3,newer Keep IPInUse of C
`
	if got := formatPlan(Plan(t.Context(), f.targets, journal, pods, f.readHost, 10*time.Second, testutil.Epoch)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// TestPlanOfLargeTable verifies that a plan counts the entries that it does not list, and hides no released IP and no reason.
func TestPlanOfLargeTable(t *testing.T) {
	const many = 2*planLimit + 1
	f := newFixture(t, "", targetSpec{name: "t"})
	for port := range many {
		f.tables["t"].put(fmt.Sprint("10.0.0.1,tcp:", port), fmt.Sprint("10.0.0.3,tcp:", port))
	}
	f.tables["t"].put("10.0.0.2", "10.0.0.4")
	journal, pods := newCheckpoint("A run 10.0.0.1", "B run 10.0.0.2"), newSnapshot([]string{"C run 10.0.0.3"}, nil)
	report := Plan(t.Context(), f.targets, journal, pods, f.readHost, time.Second, testutil.Epoch)[0]

	ips, totals := map[netip.Addr]bool{}, maps.Clone(report.Unlisted)
	for _, finding := range report.Findings {
		ips[finding.IP] = true
		totals[finding.Verdict.Because(finding.Reason, "")]++
	}
	want := map[verdict.Decision]int{
		{Verdict: verdict.Remove, Reason: verdict.PodNotFound}:      many + 1,
		{Verdict: verdict.Keep, Reason: verdict.IPInUse}:            many,
		{Verdict: verdict.Keep, Reason: verdict.ReleaseNotObserved}: 1,
	}
	if !maps.Equal(totals, want) || len(ips) != 4 || len(report.Findings) > 2*planLimit+2 {
		t.Errorf("got %d findings of the IPs %v and the totals %v, want four IPs and %v", len(report.Findings), ips, totals, want)
	}
}

// TestEntryWithTwoReleasedIPs verifies that an entry is removed once if either IP allows it. Otherwise, both IPs must have a
// finding, or the agent would forget the one whose entry is kept only for now.
func TestEntryWithTwoReleasedIPs(t *testing.T) {
	f := newFixture(t, "", targetSpec{name: "t"})
	for _, ip := range []string{"10.0.0.1", "10.0.0.2"} {
		end := newEntry("t", ip)
		end.Key = []byte("shared")
		f.tables["t"].add(end)
	}
	journal := newCheckpoint("A run 10.0.0.1", "B run 10.0.0.2")
	for want, pods := range map[string][]string{
		"10.0.0.1 Remove PodNotFound of A":                                nil,
		"10.0.0.2 Remove PodNotFound of B":                                {"C run 10.0.0.1"},
		"10.0.0.1 Keep IPInUse of A\n  10.0.0.2 Keep IPInAnnotation of B": {"C run 10.0.0.1", "D pending annotated=10.0.0.2"},
	} {
		got := formatPlan(Plan(t.Context(), f.targets, journal, newSnapshot(pods, nil), f.readHost, time.Second, testutil.Epoch))
		if got != "t OK \n  "+want+"\n" {
			t.Errorf("with the pods %q, got\n%s\nwant\n  %s", pods, got, want)
		}
	}
}
