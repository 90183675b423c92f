package scrub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// newSnapshot returns a Snapshot of local and remote pods. See testutil.ParsePod for the format.
func newSnapshot(local, remote []string) *Snapshot {
	snapshot := &Snapshot{}
	for _, line := range local {
		fields := strings.Fields(line)
		snapshot.Node = append(snapshot.Node, testutil.ParsePod(fields[0], fields[1:]))
	}
	snapshot.All = slices.Clone(snapshot.Node)
	for _, line := range remote {
		fields := strings.Fields(line)
		snapshot.All = append(snapshot.All, testutil.ParsePod(fields[0], fields[1:]))
	}
	return snapshot
}

// newCheckpoint returns the checkpoint of a Tracker that has observed the given pods. See testutil.ParsePod for the format.
func newCheckpoint(pods ...string) podip.Checkpoint {
	tracker := podip.NewTracker(podip.Checkpoint{})
	for _, line := range pods {
		fields := strings.Fields(line)
		tracker.Update(testutil.ParsePod(fields[0], fields[1:]), testutil.Epoch)
	}
	return tracker.Checkpoint("boot")
}

// TestPlan verifies that a dry run reports the verdict for every entry of each kind of target, and modifies no table.
func TestPlan(t *testing.T) {
	// All tables start with the same IPs. Reading "bad" returns an error, and "away" is not installed.
	f := newFixture(t, "", "t, all cluster, scrub scrub, bad report, away")
	for _, m := range f.tables {
		m.put("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5", "fd00::5", "10.0.0.6", "192.168.0.1")
		m.cidrs["10.0.0.0/24"] = true
	}
	protected := newEntry("t", "10.0.0.1,tcp:53")
	protected.Protected = "host flag is set"
	f.tables["t"].add(protected)
	f.tables["bad"].setReadErr(&dataplane.TableError{State: dataplane.StateForbidden, Message: "needs CAP_BPF"})
	f.tables["away"].beforeRead = func(context.Context) error {
		return &dataplane.TableError{State: dataplane.StateNotInstalled, Message: "no such set"}
	}
	before := fmt.Sprint(f.tables)

	// Since the journal was written, pod A has released its IP, and pods D and E have been deleted.
	pods := newSnapshot([]string{"A run", "B run 10.0.0.2", "S run sandboxlost 10.0.0.3", "N pending annotated=10.0.0.4",
		"F failed 10.0.0.6"}, []string{"X run 10.0.0.1", "Y run 10.0.0.6"})
	journal := newCheckpoint("A run 10.0.0.1", "D run grace=1h 10.0.0.4", "E run 10.0.0.5 fd00::5")
	host := func() (dataplane.HostState, error) { return f.host, nil }
	reports := Plan(t.Context(), f.targets, journal, pods, host, 10*time.Second, testutil.Epoch)
	if after := fmt.Sprint(f.tables); after != before {
		t.Errorf("Plan modified the tables: %s", after)
	}

	// Print one line per target and per finding. Removed and Since are printed only if they are wrong.
	var got strings.Builder
	for _, r := range reports {
		fmt.Fprintf(&got, "%s %s %s\n", r.Target, r.State, r.Message)
		for _, finding := range r.Findings {
			fmt.Fprintf(&got, "  %s %s %s", finding.Text, finding.Verdict, finding.Reason)
			if finding.Pod.UID != "" {
				fmt.Fprintf(&got, " of %s", finding.Pod.UID)
			}
			if finding.Removed || (finding.Pod.UID != "") != finding.Since.Equal(testutil.Epoch) {
				fmt.Fprintf(&got, " removed %v, since %s", finding.Removed, finding.Since)
			}
			got.WriteByte('\n')
		}
	}
	want := `t OK 
  10.0.0.1 Remove IPReleased of A
  10.0.0.1,tcp:53 Keep Protected of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep IPInUseOnOtherNode
  192.168.0.1 Keep HostIP
  fd00::5 Remove PodNotFound of E
all OK 
  10.0.0.1 Keep IPInUseOnOtherNode of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep IPInUseOnOtherNode
  192.168.0.1 Keep HostIP
  fd00::5 Keep SecondaryIP of E
scrub OK 
  10.0.0.1 Remove IPReleased of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Remove SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep IPInUseOnOtherNode
  192.168.0.1 Keep HostIP
  fd00::5 Remove PodNotFound of E
bad Forbidden needs CAP_BPF
  10.0.0.1 Remove IPReleased of A
  10.0.0.2 Keep IPInUse
  10.0.0.3 Keep SandboxLost of S
  10.0.0.4 Keep IPInAnnotation of D
  10.0.0.5 Remove PodNotFound of E
  10.0.0.6 Keep IPInUseOnOtherNode
  192.168.0.1 Keep HostIP
  fd00::5 Remove PodNotFound of E
away NotInstalled no such set
`
	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", got.String(), want)
	}
}

// TestPlanWithMissingInputs verifies that Plan keeps entries if the journal or the host state is unavailable.
func TestPlanWithMissingInputs(t *testing.T) {
	f := newFixture(t, "", "t")
	f.tables["t"].put("10.0.0.1", "10.0.0.2")
	host := func() (dataplane.HostState, error) { return f.host, nil }
	for name, test := range map[string]struct {
		journal podip.Checkpoint
		host    func() (dataplane.HostState, error)
		want    string
	}{
		"no journal": {podip.Checkpoint{}, host, "[Keep ReleaseNotObserved Keep IPInUse]"},
		"no host state": {newCheckpoint("A run 10.0.0.1"), func() (dataplane.HostState, error) {
			return dataplane.HostState{}, errors.New("injected error")
		}, "[Keep Unconfirmed Keep ReleaseNotObserved]"},
	} {
		var got []string
		for _, finding := range Plan(t.Context(), f.targets, test.journal, newSnapshot([]string{"B run 10.0.0.2"}, nil),
			test.host, time.Second, testutil.Epoch)[0].Findings {
			got = append(got, fmt.Sprint(finding.Verdict, " ", finding.Reason))
		}
		if fmt.Sprint(got) != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}

func TestSnapshot(t *testing.T) {
	snapshot := newSnapshot([]string{"A run 10.0.0.1 fd00::1", "N run"}, []string{"X run 10.0.0.1", "Y run fd00::1 10.0.0.1"})
	node, err := snapshot.ListNodePods(t.Context())
	if err != nil || len(node) != 2 {
		t.Errorf("ListNodePods() = %v, %v; want 2 pods", node, err)
	}
	pods, err := snapshot.ListPodsByIP(t.Context(), testutil.IP("10.0.0.1"))
	if err != nil || len(pods) != 2 || pods[0].UID != "A" || pods[1].UID != "X" {
		t.Errorf("ListPodsByIP() = %v, %v; want A and X", pods, err)
	}
}
