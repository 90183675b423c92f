package podip_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
)

// transcript drives a Tracker from a script. Each line has an optional clock step, a command and, after an arrow, the
// expected changes to the releases. A line without an arrow must change none.
//
//	update A run 10.0.0.1
//	+5s delete A → released A 10.0.0.1 PodNotFound not before 1m0s
//
// The commands are:
//
//	update UID SPEC   add or update a pod; see testutil.ParsePod
//	delete UID        delete a pod
//	synced            complete the initial sync
//	restart           recreate the Tracker from its checkpoint, unless followed by "without a journal"
//	done UID IP       complete a release
//	prune             call Prune
//	pods              print the existing pods and their IPs
type transcript struct {
	tracker *podip.Tracker
	now     time.Time
	known   map[string]*podip.Release // releases after the previous line
}

func runTranscript(t *testing.T, text string) {
	t.Helper()
	tr := transcript{tracker: podip.NewTracker(podip.Checkpoint{}), now: testutil.Epoch, known: map[string]*podip.Release{}}
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line == "" {
			continue
		}
		command, _, _ := strings.Cut(line, "→")
		got := strings.TrimSpace(command)
		if outcome := tr.step(strings.Fields(command)); outcome != "" {
			got += " → " + outcome
		}
		if strings.Join(strings.Fields(got), " ") != strings.Join(strings.Fields(line), " ") {
			t.Errorf("want %s\ngot  %s", line, got)
		}
	}
}

// step runs one command and returns its output, or the resulting changes to the releases.
func (tr *transcript) step(fields []string) string {
	if wait, ok := strings.CutPrefix(fields[0], "+"); ok {
		tr.now = tr.now.Add(testutil.Must(time.ParseDuration(wait)))
		fields = fields[1:]
	}
	tracker := tr.tracker
	switch fields[0] {
	case "update":
		tracker.Update(testutil.ParsePod(fields[1], fields[2:]), tr.now)
	case "delete":
		tracker.Delete(fields[1], tr.now)
	case "synced":
		tracker.MarkSynced(tr.now)
	case "restart":
		var journal podip.Checkpoint
		if err := json.Unmarshal(testutil.Must(json.Marshal(tracker.Checkpoint("boot"))), &journal); err != nil {
			return err.Error()
		}
		if strings.Join(fields, " ") == "restart without a journal" {
			journal = podip.Checkpoint{}
		}
		tr.tracker = podip.NewTracker(journal)
	case "done":
		if r := tr.known[fields[1]+" "+fields[2]]; r != nil {
			tracker.Done(r)
		}
	case "prune":
		tracker.Prune()
	case "pods":
		var pods []string
		for _, p := range tracker.Pods() {
			slices.SortFunc(p.IPs, netip.Addr.Compare)
			pods = append(pods, strings.Trim(fmt.Sprint(p.UID, " ", p.IPs), "[]"))
		}
		return strings.NewReplacer("[", "", "]", "").Replace(strings.Join(pods, ", "))
	default:
		return "unknown command " + fields[0]
	}
	return tr.diffReleases()
}

// diffReleases describes how the releases changed since the previous line.
func (tr *transcript) diffReleases() string {
	var changes []string
	current := map[string]*podip.Release{}
	for _, r := range tr.tracker.Releases() {
		id := r.Pod.UID + " " + r.IP.String()
		current[id] = r
		if tr.known[id] == r {
			continue
		}
		text := "released " + id
		if !r.Primary {
			text += " (secondary)"
		}
		text += " " + string(r.Reason)
		if !r.Since.Equal(tr.now) {
			text += fmt.Sprintf(" since %s ago", tr.now.Sub(r.Since))
		}
		if r.NotBefore.After(tr.now) {
			text += fmt.Sprintf(" not before %s", r.NotBefore.Sub(tr.now))
		}
		changes = append(changes, text)
	}
	for id := range tr.known {
		if current[id] == nil {
			changes = append(changes, "cleared "+id)
		}
	}
	tr.known = current
	slices.Sort(changes)
	return strings.Join(changes, ", ")
}

// TestTrackerReleases verifies that pod status transitions release the expected IPs.
func TestTrackerReleases(t *testing.T) {
	for name, text := range map[string]string{
		"hostNetwork": `
			update A host run 10.0.0.1
			+1s update A host run
			+1s update A host succeeded 10.0.0.1
			+1s delete A
			pods`,
		"hostNetwork pod with another pod's IP": `
			update A run 10.0.0.1
			update B host run 10.0.0.1
			delete B
			pods → A 10.0.0.1`,
		"IP changes": `
			update A pending
			update A pending 10.0.0.1
			+1s update A run 10.0.0.1
			+5s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			+5s update A run 10.0.0.3 → released A 10.0.0.2 IPReleased`,
		"terminating with an IP": `
			update A run 10.0.0.1
			update A run terminating 10.0.0.1
			pods → A 10.0.0.1`,
		"first observed terminating": `
			update A run terminating 10.0.0.1
			+1s update A run terminating → released A 10.0.0.1 IPReleased`,
		"running pod drops its IP": `
			update A run 10.0.0.1
			+3s update A run → released A 10.0.0.1 IPReleased
			+3s update A run
			+3s update A run 10.0.0.1 → cleared A 10.0.0.1
			+3s update A run → released A 10.0.0.1 IPReleased`,
		"terminating pod drops its IP": `
			update A pending 10.0.0.1
			update A pending terminating → released A 10.0.0.1 IPReleased`,
		"pod never had an IP": `
			update A run
			delete A`,
		"sandbox lost": `
			update A run 10.0.0.1
			+1s update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s update A run sandboxlost 10.0.0.1
			pods → A 10.0.0.1`,
		"sandbox recreated with the same IP": `
			update A run 10.0.0.1
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run 10.0.0.1 → cleared A 10.0.0.1`,
		"sandbox recreated with another IP": `
			update A run 10.0.0.1
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			pods → A 10.0.0.2`,
		"sandbox lost, then IP cleared": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run sandboxlost → released A 10.0.0.1 IPReleased`,
		"IP cleared, then reported without a sandbox": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+9s update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost`,
		"sandbox not created yet": `
			update A pending sandboxlost
			update A pending sandboxlost 10.0.0.1
			update A run 10.0.0.1`,
		// A terminal pod releases its IPs before it is deleted (azure-container-networking#428, kube-router#1056).
		"succeeded": `
			update A run 10.0.0.1 fd00::1
			+1s update A succeeded 10.0.0.1 fd00::1 → released A 10.0.0.1 PodFinished, released A fd00::1 (secondary) PodFinished`,
		"failed after sandbox loss": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s update A failed sandboxlost 10.0.0.1 → released A 10.0.0.1 PodFinished`,
		"finished, then deleted": `
			update A run 10.0.0.1
			update A failed 10.0.0.1 → released A 10.0.0.1 PodFinished
			+1s delete A → released A 10.0.0.1 PodFinished since 1s ago`,
		// Entries that predate the journal are only reported.
		"first observed finished": `
			update A failed 10.0.0.1
			update A failed stopped 10.0.0.1
			pods → A 10.0.0.1`,
		"started and finished between updates": `
			update A pending
			update A succeeded 10.0.0.1 fd00::1 → released A 10.0.0.1 PodFinished, released A fd00::1 (secondary) PodFinished
			done A 10.0.0.1 → cleared A 10.0.0.1
			update A succeeded stopped 10.0.0.1 fd00::1`,
		"changed IP and finished between updates": `
			update A run 10.0.0.1
			update A failed 10.0.0.2 → released A 10.0.0.1 PodFinished, released A 10.0.0.2 PodFinished`,
		"deleted after containers stopped": `
			update A run 10.0.0.1
			update A run terminating stopped 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound`,
		"force-deleted, IP reused by a newer pod": `
			update A run grace=45s 10.0.0.1 10.0.0.2
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m15s, released A 10.0.0.2 (secondary) PodNotFound not before 1m15s
			+3s update B run created=2s 10.0.0.1 → released A 10.0.0.1 PodNotFound since 3s ago`,
		"force-deleted, IP reported by an older pod": `
			update A run created=9s 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			+3s update B run created=2s 10.0.0.1`,
		"force-deleted": `
			update A run grace=45s 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m15s
			pods`,
		"force-deleted after sandbox loss": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m0s`,
		"the same name with a new UID": `
			update A name=a 10.0.0.1 run
			+5s update B name=a created=5s run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.2`,
		"the same name in another namespace": `
			update A name=a run 10.0.0.1
			update B name=a namespace=other created=5s run 10.0.0.2
			pods → A 10.0.0.1, B 10.0.0.2`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, text) })
	}
}

// TestTrackerEdgeCases verifies that the Tracker handles out-of-order events, name and IP reuse, and secondary IPs.
func TestTrackerEdgeCases(t *testing.T) {
	for name, text := range map[string]string{
		// B keeps the IP (azure-container-networking#562, felix#1966, antrea#3467).
		"late delete after IP reuse": `
			update A run 10.0.0.1
			update B run 10.0.0.1
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.1`,
		"name reused, late delete": `
			update A name=a run 10.0.0.1
			+5s update B name=a created=5s run 10.0.0.1 → released A 10.0.0.1 PodNotFound
			+1s delete A
			pods → B 10.0.0.1`,
		"name reused, late update of unknown pod": `
			update B name=a created=5s run 10.0.0.1
			update A name=a run 10.0.0.1
			update A name=a run
			delete A
			pods → B 10.0.0.1`,
		"name reused, late update of known pod": `
			update A name=a run 10.0.0.1
			+5s update B name=a created=5s run 10.0.0.1 → released A 10.0.0.1 PodNotFound
			+1s update A name=a run 10.0.0.1
			pods → B 10.0.0.1`,
		"name reused within one second": `
			update A name=a run 10.0.0.1
			update B name=a run 10.0.0.2
			update A name=a run 10.0.0.1
			pods → A 10.0.0.1, B 10.0.0.2
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s`,
		"name reused twice": `
			update A name=a run 10.0.0.1
			+1s update C name=a created=9s run 10.0.0.3 → released A 10.0.0.1 PodNotFound not before 1m0s
			+1s update B name=a created=5s run 10.0.0.2
			pods → C 10.0.0.3`,
		"update after delete": `
			update A run 10.0.0.1
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			+1s update A run 10.0.0.1
			+1s delete A
			pods`,
		"delete of unknown pod": `
			delete A`,
		"IP moves between pods": `
			update A run 10.0.0.1
			+1s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			update B run 10.0.0.1
			+1s update B run → released B 10.0.0.1 IPReleased
			+1s update A run 10.0.0.1 → cleared A 10.0.0.1, released A 10.0.0.2 IPReleased`,
		"IP families are independent": `
			update A run 10.0.0.1 fd00::1
			+1s update A run 10.0.0.1 → released A fd00::1 (secondary) IPReleased
			+1s update A run 10.0.0.1 fd00::2
			+1s update A run fd00::2 → released A 10.0.0.1 IPReleased
			+1s delete A → released A 10.0.0.1 IPReleased since 1s ago not before 1m0s, released A fd00::1 (secondary) IPReleased since 3s ago not before 1m0s, released A fd00::2 (secondary) PodNotFound not before 1m0s`,
		// Other pods would hold it as a secondary IP, which the API server cannot look up.
		"IP remains secondary after the primary is released": `
			update A run 10.0.0.1 fd00::1
			update A run fd00::1 → released A 10.0.0.1 IPReleased
			restart → cleared A 10.0.0.1
			update A run fd00::1 → released A 10.0.0.1 IPReleased
			synced
			update A run → released A fd00::1 (secondary) IPReleased`,
		"IP remains secondary after Done": `
			update A run 10.0.0.1 fd00::1
			update A run → released A 10.0.0.1 IPReleased, released A fd00::1 (secondary) IPReleased
			done A fd00::1 → cleared A fd00::1
			update A run fd00::1
			+1s delete A → released A 10.0.0.1 IPReleased since 1s ago not before 1m0s, released A fd00::1 (secondary) PodNotFound not before 1m0s`,
		"primary IP becomes secondary": `
			update A run 10.0.0.1
			update A run fd00::1 10.0.0.1
			update A run fd00::1 → released A 10.0.0.1 (secondary) IPReleased`,
		"IP becomes secondary while the sandbox is lost": `
			update A run sandboxlost fd00::1 → released A fd00::1 SandboxLost
			+1s update A run sandboxlost 10.0.0.1 fd00::1 → released A 10.0.0.1 SandboxLost, released A fd00::1 (secondary) SandboxLost
			+1s update A run sandboxlost 10.0.0.1 fd00::1`,
		"multiple IPs of one family": `
			update A run 10.0.0.1 10.0.0.2 10.0.0.3
			update A run 10.0.0.1 10.0.0.3 → released A 10.0.0.2 (secondary) IPReleased`,
		"no IP while pending": `
			update A run 10.0.0.1
			+1s update A pending
			pods → A 10.0.0.1
			+1s update A run 10.0.0.1`,
		"no IP in unknown phase": `
			update A run 10.0.0.1
			update A unknown
			pods → A 10.0.0.1
			update A unknown 10.0.0.2 → released A 10.0.0.1 IPReleased`,
		"released IP is not held while pending": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			update A pending
			pods → A 10.0.0.2`,
		// The containers may still hold the IP that the status omits.
		"IP briefly cleared, then force-deleted": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s delete A → released A 10.0.0.1 IPReleased since 2s ago not before 1m0s`,
		"IP released, then pod finishes": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s update A succeeded 10.0.0.1 → released A 10.0.0.1 IPReleased since 2s ago
			+2s delete A → released A 10.0.0.1 IPReleased since 4s ago`,
		"IP released, then deleted after containers stopped": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s update A run terminating stopped
			+2s delete A → released A 10.0.0.1 IPReleased since 4s ago`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, text) })
	}
}

// TestTrackerCheckpoint verifies that pod state survives an agent restart.
func TestTrackerCheckpoint(t *testing.T) {
	for name, text := range map[string]string{
		"pod unchanged": `
			update A run 10.0.0.1
			restart
			update A run 10.0.0.1
			synced
			pods → A 10.0.0.1`,
		"pod deleted": `
			update A run grace=90s 10.0.0.1 fd00::1
			+1h restart
			+1s synced → released A 10.0.0.1 PodNotFound not before 2m0s, released A fd00::1 (secondary) PodNotFound not before 2m0s`,
		"pod deleted after containers stopped": `
			update A run terminating stopped 10.0.0.1
			restart
			synced → released A 10.0.0.1 PodNotFound`,
		"IP released": `
			update A run 10.0.0.1
			restart
			update A run → released A 10.0.0.1 IPReleased
			synced`,
		"IP changed": `
			update A run 10.0.0.1
			restart
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			synced`,
		"pod finished": `
			update A run 10.0.0.1
			restart
			update A failed 10.0.0.2 → released A 10.0.0.1 PodFinished, released A 10.0.0.2 PodFinished
			synced`,
		"sandbox lost": `
			update A run 10.0.0.1
			restart
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			synced`,
		"pod pending without an IP": `
			update A run 10.0.0.1
			restart
			update A pending
			synced
			pods → A 10.0.0.1`,
		"name reused": `
			update A name=a run 10.0.0.1
			restart
			update B name=a created=5s run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
		"name reused after the clock stepped back": `
			update A name=a created=5s run 10.0.0.1
			restart
			update B name=a run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
		"IP reused": `
			update A run 10.0.0.1
			restart
			update B run 10.0.0.1
			synced → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.1`,
		// The journal does not store release times, so the grace period restarts.
		"pending release": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			+5s delete A → released A 10.0.0.1 IPReleased since 5s ago not before 1m0s, released A 10.0.0.2 PodNotFound not before 1m0s
			restart → cleared A 10.0.0.1, cleared A 10.0.0.2
			+5s synced → released A 10.0.0.1 PodNotFound not before 1m0s, released A 10.0.0.2 PodNotFound not before 1m0s`,
		"completed release": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			done A 10.0.0.1 → cleared A 10.0.0.1
			restart
			synced → released A 10.0.0.2 PodNotFound not before 1m0s`,
		"before initial sync": `
			update A run 10.0.0.1
			restart
			pods
			update B run 10.0.0.2
			pods → B 10.0.0.2`,
		"journal missing": `
			update A run 10.0.0.1
			update B run 10.0.0.2
			restart without a journal
			update B run
			synced
			pods → B`,
		"delete event before initial sync": `
			update A run 10.0.0.1
			restart
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, text) })
	}
}

// TestTrackerDone verifies that Done completes only the given release.
func TestTrackerDone(t *testing.T) {
	for name, text := range map[string]string{
		"deleted pod": `
			update A run 10.0.0.1 10.0.0.2
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s, released A 10.0.0.2 (secondary) PodNotFound not before 1m0s
			done A 10.0.0.1 → cleared A 10.0.0.1
			prune
			done A 10.0.0.2 → cleared A 10.0.0.2
			prune
			update A run 10.0.0.1
			pods → A 10.0.0.1`,
		"live pod releases the IP again": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			done A 10.0.0.1 → cleared A 10.0.0.1
			+1s update A run
			+1s update A run 10.0.0.1
			+1s update A run → released A 10.0.0.1 IPReleased`,
		"sandbox loss is kept to avoid reporting it again": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s done A 10.0.0.1
			+1s update A run sandboxlost 10.0.0.1`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, text) })
	}
	tracker := podip.NewTracker(podip.Checkpoint{})
	tracker.Update(testutil.ParsePod("A", strings.Fields("run 10.0.0.1")), testutil.Epoch)
	tracker.Update(testutil.ParsePod("A", strings.Fields("run")), testutil.Epoch)
	late := tracker.Releases()[0]
	tracker.Update(testutil.ParsePod("A", strings.Fields("run 10.0.0.1")), testutil.Epoch)
	tracker.Done(late)
	tracker.Delete("A", testutil.Epoch)
	if releases := tracker.Releases(); len(releases) != 1 || releases[0].Reason != verdict.PodNotFound {
		t.Errorf("got releases %v after an outdated Done, want one PodNotFound", releases)
	}
	tracker.Done(late)
	if len(tracker.Releases()) != 1 {
		t.Error("an outdated Done completed the current release")
	}
}

// TestTrackerChanged verifies that Changed is true only after operations that can affect the checkpoint.
func TestTrackerChanged(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{Pods: []podip.PodRecord{{PodRef: podip.PodRef{"ns", "z", "Z"},
		PrimaryIPs: []netip.Addr{testutil.IP("10.0.0.9")}}}})
	for _, step := range []struct {
		name string
		do   func()
		want bool
	}{
		{"no-op", func() {}, false},
		{"add pod", func() { tracker.Update(testutil.ParsePod("A", strings.Fields("run 10.0.0.1")), testutil.Epoch) }, true},
		{"delete unknown pod", func() { tracker.Delete("X", testutil.Epoch) }, false},
		{"sync", func() { tracker.MarkSynced(testutil.Epoch) }, true},
		{"sync again", func() { tracker.MarkSynced(testutil.Epoch) }, false},
		{"delete pod", func() { tracker.Delete("A", testutil.Epoch) }, true},
		{"delete pod again", func() { tracker.Delete("A", testutil.Epoch) }, false},
		{"late update", func() { tracker.Update(testutil.ParsePod("A", strings.Fields("run 10.0.0.1")), testutil.Epoch) }, false},
		{"nothing to prune", func() { tracker.Prune() }, false},
		{"complete first release", func() { tracker.Done(tracker.Releases()[0]) }, true},
		{"complete second release", func() { tracker.Done(tracker.Releases()[0]) }, true},
		{"prune deleted pods", func() { tracker.Prune() }, false},
	} {
		step.do()
		if got := tracker.Changed(); got != step.want {
			t.Errorf("%s: Changed() = %v, want %v", step.name, got, step.want)
		}
		tracker.Checkpoint("")
	}
	if tracker.Len() != 0 {
		t.Errorf("expected an empty tracker, got pods %v", tracker.Pods())
	}
}

// TestTrackerPrune verifies that Prune evicts the oldest releases beyond MaxReleases and keeps live pods.
func TestTrackerPrune(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})

	// Add MaxReleases deleted pods and three live ones. Nothing is evicted at the limit.
	ip := testutil.IP("10.0.0.0")
	for i := range podip.MaxReleases + 3 {
		ip = ip.Next()
		p := testutil.ParsePod(fmt.Sprint("P", i), []string{"run"})
		p.IPs = []netip.Addr{ip}
		tracker.Update(p, testutil.Epoch)
		if i < podip.MaxReleases {
			tracker.Delete(p.UID, testutil.Epoch.Add(time.Duration(i)*time.Second))
		}
	}
	if evicted := tracker.Prune(); len(evicted) != 0 || len(tracker.Releases()) != podip.MaxReleases {
		t.Fatalf("got %d evicted and %d remaining, want 0 and MaxReleases", len(evicted), len(tracker.Releases()))
	}

	// Delete two of the live pods. Each deletion evicts the release with the earliest timestamp.
	for uid, oldest := range map[string]string{fmt.Sprint("P", podip.MaxReleases): "P0",
		fmt.Sprint("P", podip.MaxReleases+1): fmt.Sprint("P", podip.MaxReleases+1)} {
		at := testutil.Epoch.Add(time.Hour)
		if uid == oldest {
			at = testutil.Epoch.Add(-time.Second) // the clock stepped back
		}
		tracker.Delete(uid, at)
		tracker.Checkpoint("")
		if evicted := tracker.Prune(); len(evicted) != 1 || evicted[0].Pod.UID != oldest ||
			len(tracker.Releases()) != podip.MaxReleases ||
			!tracker.Changed() {
			t.Errorf("unexpected eviction of %v with %d remaining", evicted, len(tracker.Releases()))
		}
	}

	// The remaining live pod is still tracked.
	if tracker.Len() != podip.MaxReleases+1 || len(tracker.Checkpoint("").Pods) != podip.MaxReleases+1 ||
		tracker.Pods()[0].UID != fmt.Sprint("P", podip.MaxReleases+2) {
		t.Errorf("unexpected state: %d tracked pods, live pods %v", tracker.Len(), tracker.Pods())
	}
}

// TestTrackerReleaseOrder verifies that releases are sorted by time, then by IP.
func TestTrackerReleaseOrder(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})
	for _, line := range []string{"A run 10.0.0.3", "B run 10.0.0.1", "C run 10.0.0.2", "D run 10.0.0.1"} {
		fields := strings.Fields(line)
		tracker.Update(testutil.ParsePod(fields[0], fields[1:]), testutil.Epoch)
	}
	tracker.Delete("A", testutil.Epoch)
	for _, uid := range []string{"D", "C", "B"} {
		tracker.Delete(uid, testutil.Epoch.Add(time.Second))
	}
	var got []string
	for _, r := range tracker.Releases() {
		got = append(got, r.Pod.UID)
	}
	if fmt.Sprint(got) != "[A B D C]" {
		t.Errorf("got releases of pods %v, want [A B D C]", got)
	}
}

// TestReleaseReadyAt verifies that ReadyAt waits for both the grace period and NotBefore.
func TestReleaseReadyAt(t *testing.T) {
	for _, test := range []struct{ gracePeriod, notBefore, want time.Duration }{
		{10 * time.Second, 0, 10 * time.Second}, {10 * time.Second, 10 * time.Second, 10 * time.Second},
		{10 * time.Second, 60 * time.Second, 60 * time.Second}, {time.Minute, 10 * time.Second, time.Minute},
	} {
		r := podip.Release{Since: testutil.Epoch, NotBefore: testutil.Epoch.Add(test.notBefore)}
		if got := r.ReadyAt(test.gracePeriod).Sub(testutil.Epoch); got != test.want {
			t.Errorf("%+v: ReadyAt() = %s, want %s", test, got, test.want)
		}
	}
}

// TestIsRelevantUpdate verifies that updates that cannot affect IP ownership are ignored.
func TestIsRelevantUpdate(t *testing.T) {
	for _, test := range []struct {
		before, after string
		want          bool
	}{
		{"A pending", "A pending", false},
		{"A pending", "A pending sandboxlost", false},
		{"A pending annotated=10.0.0.1", "A pending annotated=10.0.0.1", false},
		{"A pending annotated=10.0.0.1", "A pending", true},
		{"A pending", "A pending annotated=10.0.0.1", true},
		{"A unknown", "A pending", false},
		{"A pending", "A run", true},
		{"A pending", "A pending 10.0.0.1", true},
		{"A pending", "A pending terminating", true},
		{"A pending", "A failed", true},
		{"A run 10.0.0.1", "A run 10.0.0.1", false},
		{"A run", "A run", false},
		{"A run 10.0.0.1", "A run", true},
		{"A run 10.0.0.1", "A pending", true},
		{"A run 10.0.0.1", "A run 10.0.0.2", true},
		{"A run 10.0.0.1", "A run 10.0.0.1 fd00::1", true},
		{"A run 10.0.0.1 fd00::1", "A run fd00::1 10.0.0.1", true},
		{"A run 10.0.0.1", "A run sandboxlost 10.0.0.1", true},
		{"A run sandboxlost 10.0.0.1", "A run 10.0.0.1", true},
		{"A run 10.0.0.1", "A run terminating 10.0.0.1", true},
		{"A run 10.0.0.1", "A run stopped 10.0.0.1", true},
		{"A run 10.0.0.1", "A run grace=5s 10.0.0.1", true},
		{"A run 10.0.0.1", "A run annotated=10.0.0.1 10.0.0.1", true},
		{"A run 10.0.0.1", "A run started=5s 10.0.0.1", true},
		{"A run started=5s 10.0.0.1", "A run started=5s 10.0.0.1", false},
		{"A pending", "A pending started=5s", false},
		{"A run 10.0.0.1", "A succeeded 10.0.0.1", true},
		{"A host run 10.0.0.1", "A host run", false},
		{"A host run 10.0.0.1", "A host failed", false},
		{"A name=a run", "B name=a run", true},
		{"A name=a pending", "B name=a pending", true},
		{"A name=a host run", "B name=a host run", true},
	} {
		before, after := strings.Fields(test.before), strings.Fields(test.after)
		if got := podip.IsRelevantUpdate(testutil.ParsePod(before[0], before[1:]),
			testutil.ParsePod(after[0], after[1:])); got != test.want {
			t.Errorf("IsRelevantUpdate(%q, %q) = %v, want %v", test.before, test.after, got, test.want)
		}
	}
}
