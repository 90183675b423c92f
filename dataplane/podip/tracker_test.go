package podip_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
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
//	held              print until when each released IP was held
//	pods              print the existing pods and their IPs
//
// The changes are separated by commas, and a long list may continue on the next line after a comma. They are:
//
//	released UID IP REASON   a new release, or a new copy of an earlier one
//	cleared UID IP           a release is no longer tracked
//
// "since 1s ago" means that it was observed before the
// current line, and "not before 1m0s" that the pod's containers may keep running for that long.
type transcript struct {
	tracker *podip.Tracker
	now     time.Time
	known   map[string]*podip.Release // releases after the previous line, keyed by releaseID
}

// runTranscript runs a script against a new Tracker, and reports each line whose outcome differs from the text after its arrow.
// See transcript for the syntax.
func runTranscript(t *testing.T, script string) {
	t.Helper()
	tr := transcript{
		tracker: podip.NewTracker(podip.Checkpoint{}),
		now:     testutil.Epoch,
		known:   map[string]*podip.Release{},
	}

	script = strings.ReplaceAll(script, ",\n", ", ") // join continued lines
	for line := range strings.Lines(script) {
		if strings.TrimSpace(line) == "" {
			continue
		}
		command, expectation, _ := strings.Cut(line, "→")
		want := strings.Join(strings.Fields(expectation), " ") // normalize whitespace
		got := tr.step(strings.Fields(command))
		if got != want {
			t.Errorf("%s:\ngot  %q\nwant %q", strings.TrimSpace(command), got, want)
		}
	}
}

// step runs one line of a script. words holds the part of the line before the arrow. For the "pods" command, step
// returns the list of pods. For any other command, step returns the changes to the releases.
func (tr *transcript) step(words []string) string {
	if clockStep, ok := strings.CutPrefix(words[0], "+"); ok {
		elapsed := testutil.Must(time.ParseDuration(clockStep))
		tr.now = tr.now.Add(elapsed)
		words = words[1:]
	}

	command, args := words[0], words[1:]
	switch command {
	case "update":
		uid, spec := args[0], args[1:]
		tr.tracker.Update(testutil.ParsePod(uid, spec), tr.now)
	case "delete":
		uid := args[0]
		tr.tracker.Delete(uid, tr.now)
	case "synced":
		tr.tracker.MarkSynced(tr.now)
	case "restart":
		checkpoint := roundTripJSON(tr.tracker.Checkpoint("boot", tr.now))
		if strings.Join(args, " ") == "without a journal" {
			checkpoint = podip.Checkpoint{}
		}
		tr.tracker = podip.NewTracker(checkpoint)
	case "done":
		uid, ip := args[0], args[1]
		if release := tr.known[releaseID(uid, ip)]; release != nil {
			tr.tracker.Done(release)
		}
	case "prune":
		tr.tracker.Prune()
	case "held":
		var texts []string
		for _, release := range tr.tracker.Releases() {
			texts = append(texts, fmt.Sprint(release.IP, " until ", release.HeldUntil.Sub(testutil.Epoch)))
		}
		return strings.Join(texts, ", ")
	case "pods":
		return formatPods(tr.tracker.Pods())
	default:
		return "unknown command " + command
	}
	return tr.diffReleases()
}

func releaseID(uid, ip string) string { return uid + " " + ip }

// roundTripJSON encodes and decodes a checkpoint, as saving it to the journal and loading it would.
func roundTripJSON(checkpoint podip.Checkpoint) podip.Checkpoint {
	data := testutil.Must(json.Marshal(checkpoint))
	var decoded podip.Checkpoint
	if err := json.Unmarshal(data, &decoded); err != nil {
		panic(err)
	}
	return decoded
}

// formatPods lists the UID and sorted IPs of each pod, for example "A 10.0.0.1, B 10.0.0.2".
func formatPods(pods []podip.Pod) string {
	var texts []string
	for _, pod := range pods {
		text := pod.UID
		for _, ip := range slices.SortedFunc(slices.Values(pod.IPs), netip.Addr.Compare) {
			text += " " + ip.String()
		}
		texts = append(texts, text)
	}
	return strings.Join(texts, ", ")
}

// diffReleases returns a sorted, comma-separated list of the releases that were added or cleared since the previous call. A
// release that was replaced by a copy counts as added.
func (tr *transcript) diffReleases() string {
	var changes []string
	current := map[string]*podip.Release{}
	for _, release := range tr.tracker.Releases() {
		id := releaseID(release.Pod.UID, release.IP.String())
		current[id] = release
		if tr.known[id] != release {
			changes = append(changes, "released "+id+" "+formatReleaseDetails(release, tr.now))
		}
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

// formatReleaseDetails describes a release with times relative to now, for example "IPReleased since 3s ago not
// before 1m0s". Only the reason is always present.
func formatReleaseDetails(release *podip.Release, now time.Time) string {
	text := string(release.Reason)
	if !release.Since.Equal(now) {
		text += fmt.Sprintf(" since %s ago", now.Sub(release.Since))
	}
	if release.NotBefore.After(now) {
		text += fmt.Sprintf(" not before %s", release.NotBefore.Sub(now))
	}
	return text
}

// newPod builds a pod from a spec such as "run 10.0.0.1". See testutil.ParsePod for the syntax.
func newPod(uid, spec string) podip.Pod {
	return testutil.ParsePod(uid, strings.Fields(spec))
}

// TestTrackerReleases verifies that pod status transitions release the expected IPs.
//
// Each case is a script with one command per line; see transcript:
//   - "update A run 10.0.0.1" reports pod A as running with that IP. "update A run" reports that A has no IP.
//   - "+1s" advances the clock.
//   - The expected result follows an arrow. A line without an arrow must change no release.
//   - "not before 1m0s" is the wait for a force-deleted pod: a default grace period of 30s, plus 30s to kill it.
func TestTrackerReleases(t *testing.T) {
	for name, script := range map[string]string{
		// A host-network pod lists the node's IP, so no transition releases it.
		"hostNetwork": `
			update A host run 10.0.0.1
			+1s update A host run
			+1s update A host succeeded 10.0.0.1
			+1s delete A
			pods`,
		// Deleting the host-network pod B does not affect A.
		"hostNetwork pod with another pod's IP": `
			update A run 10.0.0.1
			update B host run 10.0.0.1
			delete B
			pods → A 10.0.0.1`,
		// Each new IP releases the previous one.
		"IP changes": `
			update A pending
			update A pending 10.0.0.1
			+1s update A run 10.0.0.1
			+5s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			+5s update A run 10.0.0.3 → released A 10.0.0.2 IPReleased`,
		// A pod holds its IP while it terminates.
		"terminating with an IP": `
			update A run 10.0.0.1
			update A run terminating 10.0.0.1
			pods → A 10.0.0.1`,
		// The pod is already terminating when first seen. Its IP is still tracked, so omitting the IP releases it.
		"first observed terminating": `
			update A run terminating 10.0.0.1
			+1s update A run terminating → released A 10.0.0.1 IPReleased`,
		// "update A run" omits the IP, which releases it once. The return of the IP cancels the release. Omitting the
		// IP again creates a new release.
		"running pod drops its IP": `
			update A run 10.0.0.1
			+3s update A run → released A 10.0.0.1 IPReleased
			+3s update A run
			+3s update A run 10.0.0.1 → cleared A 10.0.0.1
			+3s update A run → released A 10.0.0.1 IPReleased`,
		// An empty IP list counts as a release in a pending pod, provided that the pod is terminating.
		"terminating pod drops its IP": `
			update A pending 10.0.0.1
			update A pending terminating → released A 10.0.0.1 IPReleased`,
		// There is nothing to release.
		"pod never had an IP": `
			update A run
			delete A`,
		// The IP is released once, although the status still lists it.
		"sandbox lost": `
			update A run 10.0.0.1
			+1s update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s update A run sandboxlost 10.0.0.1
			pods → A 10.0.0.1`,
		// The last update omits "sandboxlost", so the pod has a new sandbox. That cancels the release.
		"sandbox recreated with the same IP": `
			update A run 10.0.0.1
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run 10.0.0.1 → cleared A 10.0.0.1`,
		// The old IP stays released, but its reason changes because the status no longer lists it.
		"sandbox recreated with another IP": `
			update A run 10.0.0.1
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			pods → A 10.0.0.2`,
		// The reason changes when the IP leaves the status.
		"sandbox lost, then IP cleared": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+9s update A run sandboxlost → released A 10.0.0.1 IPReleased`,
		// An IP that returns to the status stays released if the pod has no sandbox.
		"IP cleared, then reported without a sandbox": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+9s update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost`,
		// A pending pod reports no sandbox until it has one, which is not a loss.
		"sandbox not created yet": `
			update A pending sandboxlost
			update A pending sandboxlost 10.0.0.1
			update A run 10.0.0.1`,
		// A terminal pod releases its IPs before it is deleted (azure-container-networking#428, kube-router#1056).
		"succeeded": `
			update A run 10.0.0.1 fd00::1
			+1s update A succeeded 10.0.0.1 fd00::1 → released A 10.0.0.1 PodFinished,
				released A fd00::1 PodFinished`,
		// PodFinished replaces the SandboxLost reason.
		"failed after sandbox loss": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s update A failed sandboxlost 10.0.0.1 → released A 10.0.0.1 PodFinished`,
		// The deletion reports the release again, with its original reason and time.
		"finished, then deleted": `
			update A run 10.0.0.1
			update A failed 10.0.0.1 → released A 10.0.0.1 PodFinished
			+1s delete A → released A 10.0.0.1 PodFinished since 1s ago`,
		// The Tracker never saw this pod hold the IP, so it does not release it.
		"first observed finished": `
			update A failed 10.0.0.1
			update A failed stopped 10.0.0.1
			pods → A 10.0.0.1`,
		// IPs that first appear in the terminal status are released, but a later update does not release them again.
		"started and finished between updates": `
			update A pending
			update A succeeded 10.0.0.1 fd00::1 → released A 10.0.0.1 PodFinished,
				released A fd00::1 PodFinished
			done A 10.0.0.1 → cleared A 10.0.0.1
			update A succeeded stopped 10.0.0.1 fd00::1`,
		// Both the old and the new IP are released.
		"changed IP and finished between updates": `
			update A run 10.0.0.1
			update A failed 10.0.0.2 → released A 10.0.0.1 PodFinished, released A 10.0.0.2 PodFinished`,
		// The containers are known to have stopped, so there is no wait.
		"deleted after containers stopped": `
			update A run 10.0.0.1
			update A run terminating stopped 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound`,
		// B takes over one of A's IPs, which ends the wait for that IP only.
		"force-deleted, IP reused by a newer pod": `
			update A run grace=45s 10.0.0.1 10.0.0.2
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m15s,
				released A 10.0.0.2 PodNotFound not before 1m15s
			+3s update B run created=2s 10.0.0.1 → released A 10.0.0.1 PodNotFound since 3s ago`,
		// B was created before A, so B's status may be outdated. B's update does not end the wait.
		"force-deleted, IP reported by an older pod": `
			update A run created=9s 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			+3s update B run created=2s 10.0.0.1`,
		// The wait is the pod's grace period of 45s, plus 30s.
		"force-deleted": `
			update A run grace=45s 10.0.0.1
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m15s
			pods`,
		// PodNotFound replaces the SandboxLost reason, and starts the wait.
		"force-deleted after sandbox loss": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s delete A → released A 10.0.0.1 PodNotFound not before 1m0s`,
		// B takes A's name, which implies that A was deleted.
		"the same name with a new UID": `
			update A name=a 10.0.0.1 run
			+5s update B name=a created=5s run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.2`,
		// The pods are unrelated, so both keep their IPs.
		"the same name in another namespace": `
			update A name=a run 10.0.0.1
			update B name=a namespace=other created=5s run 10.0.0.2
			pods → A 10.0.0.1, B 10.0.0.2`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}
}

// TestTrackerEdgeCases verifies that the Tracker handles out-of-order events, name and IP reuse, and pods with several IPs.
//
// Each case is a script with one command per line; see transcript:
//   - "update A run 10.0.0.1" reports pod A as running with that IP. "update A run" reports that A has no IP.
//   - "+1s" advances the clock.
//   - The expected result follows an arrow. A line without an arrow must change no release.
//   - "not before 1m0s" is the wait for a force-deleted pod: a default grace period of 30s, plus 30s to kill it.
func TestTrackerEdgeCases(t *testing.T) {
	for name, script := range map[string]string{
		// B keeps the IP (azure-container-networking#562, felix#1966, antrea#3467).
		"late delete after IP reuse": `
			update A run 10.0.0.1
			update B run 10.0.0.1
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.1`,
		// B takes A's name, which implies that A was deleted. B also takes A's IP, so the release has no wait. A's
		// delete event changes nothing.
		"name reused, late delete": `
			update A name=a run 10.0.0.1
			+5s update B name=a created=5s run 10.0.0.1 → released A 10.0.0.1 PodNotFound
			+1s delete A
			pods → B 10.0.0.1`,
		// B and C show the IP in their status, but do not hold it. That does not prove that A's containers have stopped.
		"a released IP in a newer pod's status ends no wait": `
			update A run 10.0.0.1
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			update B created=5s succeeded 10.0.0.1
			update C created=5s run sandboxlost 10.0.0.1 → released C 10.0.0.1 SandboxLost`,
		// B has A's name and is newer, so the Tracker ignores all events for A.
		"name reused, late update of unknown pod": `
			update B name=a created=5s run 10.0.0.1
			update A name=a run 10.0.0.1
			update A name=a run
			delete A
			pods → B 10.0.0.1`,
		// A late update does not revive A after B has replaced it.
		"name reused, late update of known pod": `
			update A name=a run 10.0.0.1
			+5s update B name=a created=5s run 10.0.0.1 → released A 10.0.0.1 PodNotFound
			+1s update A name=a run 10.0.0.1
			pods → B 10.0.0.1`,
		// The creation times are equal, so both pods are kept until one is deleted.
		"name reused within one second": `
			update A name=a run 10.0.0.1
			update B name=a run 10.0.0.2
			update A name=a run 10.0.0.1
			pods → A 10.0.0.1, B 10.0.0.2
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s`,
		// The pods were created in the order A, B, C. B arrives after C, and is ignored.
		"name reused twice": `
			update A name=a run 10.0.0.1
			+1s update C name=a created=9s run 10.0.0.3 → released A 10.0.0.1 PodNotFound not before 1m0s
			+1s update B name=a created=5s run 10.0.0.2
			pods → C 10.0.0.3`,
		// Events for a deleted pod are ignored.
		"update after delete": `
			update A run 10.0.0.1
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			+1s update A run 10.0.0.1
			+1s delete A
			pods`,
		// There is nothing to release.
		"delete of unknown pod": `
			delete A`,
		// The IP moves from A to B and back to A. The return cancels A's release, but not B's.
		"IP moves between pods": `
			update A run 10.0.0.1
			+1s update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			update B run 10.0.0.1
			+1s update B run → released B 10.0.0.1 IPReleased
			+1s update A run 10.0.0.1 → cleared A 10.0.0.1, released A 10.0.0.2 IPReleased`,
		// A drops its IPs one at a time. The deletion releases the last one, and reports the earlier releases again.
		"IP families are independent": `
			update A run 10.0.0.1 fd00::1
			+1s update A run 10.0.0.1 → released A fd00::1 IPReleased
			+1s update A run 10.0.0.1 fd00::2
			+1s update A run fd00::2 → released A 10.0.0.1 IPReleased
			+1s delete A → released A 10.0.0.1 IPReleased since 1s ago not before 1m0s,
				released A fd00::1 IPReleased since 3s ago not before 1m0s,
				released A fd00::2 PodNotFound not before 1m0s`,
		// Only the IP that leaves the status is released.
		"multiple IPs of one family": `
			update A run 10.0.0.1 10.0.0.2 10.0.0.3
			update A run 10.0.0.1 10.0.0.3 → released A 10.0.0.2 IPReleased`,
		// A pod that returns to Pending without IPs is assumed to still hold its IP.
		"no IP while pending": `
			update A run 10.0.0.1
			+1s update A pending
			pods → A 10.0.0.1
			+1s update A run 10.0.0.1`,
		// The same applies in phase Unknown, until the status lists another IP.
		"no IP in unknown phase": `
			update A run 10.0.0.1
			update A unknown
			pods → A 10.0.0.1
			update A unknown 10.0.0.2 → released A 10.0.0.1 IPReleased`,
		// The pending pod is assumed to hold only its latest IP.
		"released IP is not held while pending": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			update A pending
			pods → A 10.0.0.2`,
		// The second update omits the IP. The containers may still use the IP, so the deletion adds a wait.
		"IP briefly cleared, then force-deleted": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s delete A → released A 10.0.0.1 IPReleased since 2s ago not before 1m0s`,
		// Finishing and deletion each report the release again, with its original reason and time.
		"IP released, then pod finishes": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s update A succeeded 10.0.0.1 → released A 10.0.0.1 IPReleased since 2s ago
			+2s delete A → released A 10.0.0.1 IPReleased since 4s ago`,
		// The deletion reports the release again, without a wait because the containers have stopped.
		"IP released, then deleted after containers stopped": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+2s update A run terminating stopped
			+2s delete A → released A 10.0.0.1 IPReleased since 4s ago`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}
}

// TestTrackerCheckpoint verifies that a restarted Tracker detects the IPs that pods released while the agent was down.
//
// Each case is a script with one command per line; see transcript:
//   - "update A run 10.0.0.1" reports pod A as running with that IP. "update A run" reports that A has no IP.
//   - "+1s" advances the clock.
//   - "restart" reloads the Tracker from its checkpoint.
//   - "synced" ends the initial pod list. A pod that has had no update since "restart" counts as deleted.
//   - The expected result follows an arrow. A line without an arrow must change no release.
//   - "not before 1m0s" is the wait for a force-deleted pod: a default grace period of 30s, plus 30s to kill it.
func TestTrackerCheckpoint(t *testing.T) {
	for name, script := range map[string]string{
		// A still has its IP after the restart, so nothing is released.
		"pod unchanged": `
			update A run 10.0.0.1
			restart
			update A run 10.0.0.1
			synced
			pods → A 10.0.0.1`,
		// A gets no update after the restart, so it counts as deleted. The wait is A's grace period of 90s, plus 30s.
		"pod deleted": `
			update A run grace=90s 10.0.0.1 fd00::1
			+1h restart
			+1s synced → released A 10.0.0.1 PodNotFound not before 2m0s,
				released A fd00::1 PodNotFound not before 2m0s`,
		// The checkpoint records that the containers had stopped, so there is no wait.
		"pod deleted after containers stopped": `
			update A run terminating stopped 10.0.0.1
			restart
			synced → released A 10.0.0.1 PodNotFound`,
		// The first update after the restart lacks the checkpointed IP.
		"IP released": `
			update A run 10.0.0.1
			restart
			update A run → released A 10.0.0.1 IPReleased
			synced`,
		// The first update after the restart has another IP.
		"IP changed": `
			update A run 10.0.0.1
			restart
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			synced`,
		// A changed its IP and failed during the restart, so both IPs are released.
		"pod finished": `
			update A run 10.0.0.1
			restart
			update A failed 10.0.0.2 → released A 10.0.0.1 PodFinished, released A 10.0.0.2 PodFinished
			synced`,
		// A lost its sandbox during the restart.
		"sandbox lost": `
			update A run 10.0.0.1
			restart
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			synced`,
		// A pending pod without IPs is assumed to still hold its checkpointed IP.
		"pod pending without an IP": `
			update A run 10.0.0.1
			restart
			update A pending
			synced
			pods → A 10.0.0.1`,
		// B has A's name. The Tracker therefore treats A as deleted without waiting for "synced".
		"name reused": `
			update A name=a run 10.0.0.1
			restart
			update B name=a created=5s run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
		// B has the earlier creation time, but still replaces A because B was observed after the restart.
		"name reused after the clock stepped back": `
			update A name=a created=5s run 10.0.0.1
			restart
			update B name=a run 10.0.0.2 → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
		// A gets no update after the restart, so it counts as deleted. A releases the IP although B now holds it.
		"IP reused": `
			update A run 10.0.0.1
			restart
			update B run 10.0.0.1
			synced → released A 10.0.0.1 PodNotFound not before 1m0s
			pods → B 10.0.0.1`,
		// The checkpoint stores IPs but not releases. They are detected again after the restart, and their wait starts over.
		"pending release": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			+5s delete A → released A 10.0.0.1 IPReleased since 5s ago not before 1m0s,
				released A 10.0.0.2 PodNotFound not before 1m0s
			restart → cleared A 10.0.0.1, cleared A 10.0.0.2
			+5s synced → released A 10.0.0.1 PodNotFound not before 1m0s, released A 10.0.0.2 PodNotFound not before 1m0s`,
		// An IP whose release was completed is not checkpointed, so only the other IP is released.
		"completed release": `
			update A run 10.0.0.1
			update A run 10.0.0.2 → released A 10.0.0.1 IPReleased
			done A 10.0.0.1 → cleared A 10.0.0.1
			restart
			synced → released A 10.0.0.2 PodNotFound not before 1m0s`,
		// A checkpointed pod is not listed until it is observed again.
		"before initial sync": `
			update A run 10.0.0.1
			restart
			pods
			update B run 10.0.0.2
			pods → B 10.0.0.2`,
		// Without a checkpoint, neither A's deletion nor the loss of B's IP is detected.
		"journal missing": `
			update A run 10.0.0.1
			update B run 10.0.0.2
			restart without a journal
			update B run
			synced
			pods → B`,
		// The delete event releases the checkpointed IP, and the sync does not release it again.
		"delete event before initial sync": `
			update A run 10.0.0.1
			restart
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s
			synced`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}
}

// TestTrackerHeldUntil verifies that nothing that follows a release makes the pod appear to have held the IP for longer.
func TestTrackerHeldUntil(t *testing.T) {
	for name, script := range map[string]string{
		"released, then deleted": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+5s update A run stopped → released A 10.0.0.1 IPReleased
			+5s delete A → released A 10.0.0.1 IPReleased since 5s ago
			held → 10.0.0.1 until 0s`,
		"regained": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			+5s update A run 10.0.0.1 → cleared A 10.0.0.1
			+5s update A run → released A 10.0.0.1 IPReleased
			held → 10.0.0.1 until 10s`,
		"released before and during two restarts": `
			update A run stopped 10.0.0.1
			+5s update A run stopped 10.0.0.2 → released A 10.0.0.1 IPReleased
			+5s restart → cleared A 10.0.0.1
			+1h restart
			+1h synced → released A 10.0.0.1 PodNotFound, released A 10.0.0.2 PodNotFound
			held → 10.0.0.1 until 5s, 10.0.0.2 until 10s`,
		"still held after a restart": `
			update A run 10.0.0.1
			restart
			+5s update A run 10.0.0.1
			+5s update A run → released A 10.0.0.1 IPReleased
			held → 10.0.0.1 until 10s`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}
}

// TestTrackerReadySandbox verifies that a status without IPs is no release while the pod has a sandbox.
func TestTrackerReadySandbox(t *testing.T) {
	for name, script := range map[string]string{
		"until the sandbox is lost": `
			update A run sandboxready 10.0.0.1
			update A run sandboxready
			update A run sandboxready terminating
			pods → A 10.0.0.1
			update A run sandboxlost terminating → released A 10.0.0.1 IPReleased`,
		"until the pod finishes": `
			update A run sandboxready 10.0.0.1
			update A failed sandboxready → released A 10.0.0.1 PodFinished`,
		"across a restart": `
			update A run sandboxready 10.0.0.1
			update A run sandboxready
			restart
			update A run sandboxready
			synced
			pods → A 10.0.0.1`,
		"the sandbox returns": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			update A run sandboxready → cleared A 10.0.0.1
			pods → A 10.0.0.1
			update A run sandboxready 10.0.0.2 → released A 10.0.0.1 IPReleased`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}
}

// TestTrackerDone verifies that Done completes only the given release.
//
// Each case is a script with one command per line; see transcript:
//   - "update A run 10.0.0.1" reports pod A as running with that IP. "update A run" reports that A has no IP.
//   - "+1s" advances the clock.
//   - The expected result follows an arrow. A line without an arrow must change no release.
//   - "cleared" means that the Tracker no longer has the release.
func TestTrackerDone(t *testing.T) {
	for name, script := range map[string]string{
		// Once both releases are completed, Prune forgets the pod, so an update with its UID is accepted again.
		"deleted pod": `
			update A run 10.0.0.1 10.0.0.2
			delete A → released A 10.0.0.1 PodNotFound not before 1m0s,
				released A 10.0.0.2 PodNotFound not before 1m0s
			done A 10.0.0.1 → cleared A 10.0.0.1
			prune
			done A 10.0.0.2 → cleared A 10.0.0.2
			prune
			update A run 10.0.0.1
			pods → A 10.0.0.1`,
		// A completed release is not repeated until the pod has regained the IP and dropped it again.
		"live pod releases the IP again": `
			update A run 10.0.0.1
			update A run → released A 10.0.0.1 IPReleased
			done A 10.0.0.1 → cleared A 10.0.0.1
			+1s update A run
			+1s update A run 10.0.0.1
			+1s update A run → released A 10.0.0.1 IPReleased`,
		// Done ignores the release, so the next update does not report a new one.
		"sandbox loss is kept to avoid reporting it again": `
			update A run sandboxlost 10.0.0.1 → released A 10.0.0.1 SandboxLost
			+1s done A 10.0.0.1
			+1s update A run sandboxlost 10.0.0.1`,
	} {
		t.Run(name, func(t *testing.T) { runTranscript(t, script) })
	}

	t.Run("outdated release", func(t *testing.T) {
		// The pod releases its IP and then gets it back, which cancels the release.
		tracker := podip.NewTracker(podip.Checkpoint{})
		tracker.Update(newPod("A", "run 10.0.0.1"), testutil.Epoch)
		tracker.Update(newPod("A", "run"), testutil.Epoch)
		outdated := tracker.Releases()[0]
		tracker.Update(newPod("A", "run 10.0.0.1"), testutil.Epoch)

		// Completing the canceled release must not make the Tracker forget the IP, so deleting the pod releases it again.
		tracker.Done(outdated)
		tracker.Delete("A", testutil.Epoch)
		if releases := tracker.Releases(); len(releases) != 1 || releases[0].Reason != verdict.PodNotFound {
			t.Errorf("got releases %v after an outdated Done, want one PodNotFound", releases)
		}

		// Calling Done with the outdated release must not complete the new release either.
		tracker.Done(outdated)
		if len(tracker.Releases()) != 1 {
			t.Error("an outdated Done completed the current release")
		}
	})
}

// TestTrackerChanged verifies that Changed is true only after operations that can affect the checkpoint. The steps run in order
// on one Tracker, which starts with a checkpointed pod that no longer exists.
func TestTrackerChanged(t *testing.T) {
	checkpointedPod := podip.PodRecord{
		PodRef: podip.PodRef{Namespace: "ns", Name: "z", UID: "Z"},
		IPs:    testutil.HeldIPs(testutil.IP("10.0.0.9")),
	}
	tracker := podip.NewTracker(podip.Checkpoint{Pods: []podip.PodRecord{checkpointedPod}})

	updatePod := func() { tracker.Update(newPod("A", "run 10.0.0.1"), testutil.Epoch) }
	deletePod := func() { tracker.Delete("A", testutil.Epoch) }
	markSynced := func() { tracker.MarkSynced(testutil.Epoch) }
	completeRelease := func() { tracker.Done(tracker.Releases()[0]) }
	prune := func() { tracker.Prune() }
	steps := []struct {
		name        string
		do          func()
		wantChanged bool
	}{
		{name: "no-op", do: func() {}, wantChanged: false},
		{name: "add pod", do: updatePod, wantChanged: true},
		{name: "delete unknown pod", do: func() { tracker.Delete("X", testutil.Epoch) }, wantChanged: false},
		{name: "sync, which deletes the checkpointed pod", do: markSynced, wantChanged: true},
		{name: "sync again", do: markSynced, wantChanged: false},
		{name: "delete pod", do: deletePod, wantChanged: true},
		{name: "delete pod again", do: deletePod, wantChanged: false},
		{name: "late update", do: updatePod, wantChanged: false},
		{name: "nothing to prune", do: prune, wantChanged: false},
		{name: "complete first release", do: completeRelease, wantChanged: true},
		{name: "complete second release", do: completeRelease, wantChanged: true},
		// These pods have no IPs left, so they were already missing from the checkpoint.
		{name: "prune deleted pods", do: prune, wantChanged: false},
	}
	for _, step := range steps {
		step.do()
		if got := tracker.Changed(); got != step.wantChanged {
			t.Errorf("%s: Changed() = %v, want %v", step.name, got, step.wantChanged)
		}
		tracker.Checkpoint("", testutil.Epoch) // resets Changed
	}

	if tracker.Len() != 0 {
		t.Errorf("expected an empty tracker, got pods %v", tracker.Pods())
	}
}

// TestTrackerPrune verifies that Prune evicts the oldest releases beyond MaxReleases and keeps live pods.
func TestTrackerPrune(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})
	ip := testutil.IP("10.0.0.0")
	addPod := func(uid string) {
		ip = ip.Next()
		tracker.Update(newPod(uid, "run "+ip.String()), testutil.Epoch)
	}
	expectEviction := func(wantUID string) {
		t.Helper()
		tracker.Checkpoint("", testutil.Epoch) // resets Changed
		evicted := tracker.Prune()
		if len(evicted) != 1 || evicted[0].Pod.UID != wantUID {
			t.Errorf("Prune() evicted %v, want the release of pod %s", evicted, wantUID)
		}
		if remaining := len(tracker.Releases()); remaining != podip.MaxReleases {
			t.Errorf("got %d remaining releases, want MaxReleases", remaining)
		}
		if !tracker.Changed() {
			t.Error("Changed() = false after an eviction, want true")
		}
	}

	// Delete MaxReleases pods, one per second, and add three live ones. Nothing is evicted at the limit.
	for i := range podip.MaxReleases {
		uid := fmt.Sprint("P", i)
		addPod(uid)
		tracker.Delete(uid, testutil.Epoch.Add(time.Duration(i)*time.Second))
	}
	addPod("A")
	addPod("B")
	addPod("C")
	evicted := tracker.Prune()
	if len(evicted) != 0 || len(tracker.Releases()) != podip.MaxReleases {
		t.Fatalf("got %d evicted and %d remaining, want 0 and MaxReleases", len(evicted), len(tracker.Releases()))
	}

	// One more deletion evicts the oldest release.
	tracker.Delete("A", testutil.Epoch.Add(time.Hour))
	expectEviction("P0")

	// If the clock has stepped back, the new release has the earliest timestamp and is itself evicted.
	tracker.Delete("B", testutil.Epoch.Add(-time.Second))
	expectEviction("B")

	// The live pod is still tracked, in addition to the deleted pods that have a release.
	const wantPods = podip.MaxReleases + 1
	checkpointed := len(tracker.Checkpoint("", testutil.Epoch).Pods)
	if tracker.Len() != wantPods || checkpointed != wantPods {
		t.Errorf("got %d tracked and %d checkpointed pods, want %d", tracker.Len(), checkpointed, wantPods)
	}
	if live := tracker.Pods(); len(live) != 1 || live[0].UID != "C" {
		t.Errorf("got live pods %v, want only C", live)
	}
}

// TestTrackerReleaseOrder verifies that releases are sorted by time, then by IP, then by pod UID.
func TestTrackerReleaseOrder(t *testing.T) {
	tracker := podip.NewTracker(podip.Checkpoint{})
	tracker.Update(newPod("A", "run 10.0.0.3"), testutil.Epoch)
	tracker.Update(newPod("B", "run 10.0.0.1"), testutil.Epoch)
	tracker.Update(newPod("C", "run 10.0.0.2"), testutil.Epoch)
	tracker.Update(newPod("D", "run 10.0.0.1"), testutil.Epoch)

	// A is deleted first, and the others together a second later.
	tracker.Delete("A", testutil.Epoch)
	for _, uid := range []string{"D", "C", "B"} {
		tracker.Delete(uid, testutil.Epoch.Add(time.Second))
	}

	var got []string
	for _, release := range tracker.Releases() {
		got = append(got, release.Pod.UID)
	}
	want := []string{"A", "B", "D", "C"} // B and D share an IP, which is lower than that of C
	if !slices.Equal(got, want) {
		t.Errorf("got releases of pods %v, want %v", got, want)
	}
}

// TestReleaseReadyAt verifies that ReadyAt waits for both the grace period and NotBefore. All durations count from the release.
func TestReleaseReadyAt(t *testing.T) {
	for _, test := range []struct{ gracePeriod, notBefore, want time.Duration }{
		{gracePeriod: 10 * time.Second, notBefore: 0, want: 10 * time.Second},
		{gracePeriod: 10 * time.Second, notBefore: 10 * time.Second, want: 10 * time.Second},
		{gracePeriod: 10 * time.Second, notBefore: time.Minute, want: time.Minute},
		{gracePeriod: time.Minute, notBefore: 10 * time.Second, want: time.Minute},
	} {
		r := podip.Release{Since: testutil.Epoch, NotBefore: testutil.Epoch.Add(test.notBefore)}
		if got := r.ReadyAt(test.gracePeriod).Sub(testutil.Epoch); got != test.want {
			t.Errorf("%+v: ReadyAt() = %s, want %s", test, got, test.want)
		}
	}
}
