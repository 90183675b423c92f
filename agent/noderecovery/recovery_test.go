package noderecovery

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPruneEligibleNodes verifies that the pruner deletes only opted-in Nodes that have been Unknown long enough. The
// pruner must never delete a control plane Node or its own Node. The delete request must have preconditions, which
// protect a re-registered Node.
func TestPruneEligibleNodes(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.restart()
	nodes := []struct {
		name   string
		ready  corev1.ConditionStatus
		age    time.Duration
		labels []string
	}{
		{name: "dead", ready: "Unknown", age: time.Hour, labels: []string{optInLabel}},
		{name: "not-labeled", ready: "Unknown", age: time.Hour},
		{
			name:   "labeled-no",
			ready:  "Unknown",
			age:    time.Hour,
			labels: []string{removableLabel + "=no"},
		},
		{
			// The API server's clock is frozen, so this Node stays below the threshold of ten minutes.
			name:   "not-yet",
			ready:  "Unknown",
			age:    9 * time.Minute,
			labels: []string{optInLabel},
		},
		{name: "ready", ready: "True", age: time.Hour, labels: []string{optInLabel}},
		{name: "not-ready", ready: "False", age: time.Hour, labels: []string{optInLabel}},
		{name: "no-condition", labels: []string{optInLabel}},
		{
			name:   "control-plane",
			ready:  "Unknown",
			age:    2 * time.Hour,
			labels: []string{optInLabel, "node-role.kubernetes.io/control-plane="},
		},
		{
			name:   "etcd",
			ready:  "Unknown",
			age:    2 * time.Hour,
			labels: []string{optInLabel, kube.EtcdRole + "=true"},
		},
	}
	for _, n := range nodes {
		f.createNode(n.name, n.ready, n.age, n.labels...)
	}

	// Although the Node has been Unknown for an hour, the pruner must observe it for ten minutes itself.
	report := f.advance(9 * time.Minute)
	f.expectDecision(report, "dead", "Keep/BelowThreshold")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted before the observation period ended")
	}

	// After the ten minutes, the pruner deletes only the Node "dead".
	report = f.advance(90 * time.Second)
	for name, want := range map[string]string{
		"not-labeled":   "Refuse/NotOptedIn",
		"labeled-no":    "Refuse/NotOptedIn",
		"not-yet":       "Keep/BelowThreshold",
		"ready":         "Keep/NodeReady",
		"not-ready":     "Keep/NodeNotReady",
		"no-condition":  "Keep/NodeNotReady",
		"control-plane": "Refuse/ControlPlane",
		"etcd":          "Refuse/ControlPlane",
		"cp-0":          "Keep/NodeReady",
	} {
		f.expectDecision(report, name, want)
		if !f.nodeExists(name) {
			t.Errorf("%s was deleted", name)
		}
	}
	if f.nodeExists("dead") {
		t.Error("Node dead was not deleted: ", messageFor(report, "dead"))
	}

	// The SweepReport records the deletion, and all 16 Nodes: the fixture's seven and the nine above.
	if state := f.readState(); state.HighWaterMark != 16 || !state.LastDeletionTime.Time.Equal(f.serverNow) {
		t.Errorf("got recovery state %+v, want a high-water mark of 16 and a deletion at %v", state, f.serverNow)
	}
	deletes := f.proxy.Matching("DELETE nodes")
	if len(deletes) != 1 {
		t.Fatalf("got %d deletions, want 1", len(deletes))
	}
	if body := deletes[0].Body; !strings.Contains(body, `"resourceVersion"`) || !strings.Contains(body, `"uid"`) {
		t.Errorf("got delete options %s, want resourceVersion and UID preconditions", body)
	}

	// A re-registered Node starts over.
	f.createNode("dead", "True", time.Minute, optInLabel)
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/NodeReady")

	// The pruner's own Node is exempt.
	f.setReady("worker-0", "Unknown", time.Hour)
	f.optIn("worker-0")
	f.options.Self = "worker-0"
	f.restart()
	f.expectDecision(f.advance(11*time.Minute), "worker-0", "Refuse/AgentRunning")
}

// TestPruneGuards verifies that each source of evidence can block a deletion. TestDecideNode covers the rules. Each
// case starts with the fixture's seven Ready Nodes and the Node "dead", which is Unknown and has opted in.
func TestPruneGuards(t *testing.T) {
	createLease := func(f *fixture) { f.renewLease("dead", "2026-01-01T00:00:00.000000Z") }
	renewLease := func(f *fixture) { f.renewLease("dead", "2026-01-01T00:10:00.000000Z") }
	tests := map[string]struct {
		setup           func(*fixture) // runs before the first reconcile
		beforeThreshold func(*fixture) // runs ten seconds before the Node reaches PruneAfter
		want            string         // Verdict/Reason, or actionApplied if the pruner must delete the Node
		wantMessage     string         // substring
		deletedByTest   bool           // the case deletes the Node itself
	}{
		"no guard applies": {want: actionApplied},
		"agent alive": {
			setup:       func(f *fixture) { f.members.alive["dead"] = true },
			want:        "Refuse/AgentRunning",
			wantMessage: "its kubelet is down or cannot reach the API server",
		},
		"agent responds to ping": {
			setup:       func(f *fixture) { f.members.reachable["dead"] = true },
			want:        "Refuse/AgentRunning",
			wantMessage: "responds",
		},
		"Lease renewed": {setup: createLease, beforeThreshold: renewLease, want: "Refuse/MachineExists", wantMessage: "Lease"},
		"Lease idle":    {setup: createLease, want: actionApplied},
		"Leases forbidden": {
			setup: func(f *fixture) {
				fault := forbidden(`User "u" cannot get resource "leases"`)
				f.proxy.SetFault(apiserver.On("GET leases.coordination.k8s.io", fault))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "cannot get resource",
		},
		"volume attached": {
			setup:       func(f *fixture) { f.attachVolume("dead") },
			want:        "Refuse/VolumeAttached",
			wantMessage: "csi",
		},
		"volume on another Node": {
			setup: func(f *fixture) { f.attachVolume("worker-0") },
			want:  actionApplied,
		},
		"VolumeAttachments forbidden": {
			setup: func(f *fixture) {
				f.proxy.SetFault(apiserver.On("LIST volumeattachments.storage.k8s.io", forbidden("no")))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "attached volumes",
		},
		"PersistentVolumes forbidden": {
			setup:       func(f *fixture) { f.proxy.SetFault(apiserver.On("LIST persistentvolumes", forbidden("no"))) },
			want:        "Refuse/Unconfirmed",
			wantMessage: "persistentvolumes",
		},
		"etcd member not Ready": {
			setup: func(f *fixture) { f.setReady("cp-2", "False", time.Hour) },
			want:  "Refuse/TooFewEtcdMembers",
		},
		"unhealthy zone": {
			setup: func(f *fixture) {
				for _, name := range []string{"dead", "worker-0"} {
					f.applyf("", "apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: 'true', %s: a}}\n",
						name, removableLabel, corev1.LabelTopologyZone)
				}
				f.setReady("worker-0", "Unknown", time.Hour)
			},
			want:        "Refuse/TooManyUnhealthy",
			wantMessage: "zone",
		},
		"gossip minority": {
			setup: func(f *fixture) { f.members.alive = map[string]bool{"cp-0": true, "cp-1": true} },
			want:  "Refuse/InsufficientMembers",
		},
		"keep annotation": {
			setup: func(f *fixture) {
				patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: "true"}}}`, document.KeepAnnotation)
				f.mergePatch(apiserver.Nodes, "dead", patch)
			},
			want: "Refuse/KeptByAnnotation",
		},
		"no SweepReport": {
			setup:       func(f *fixture) { f.server.Delete(f, v1alpha1.SweepReports, "", f.options.Report) },
			want:        "Refuse/Unconfirmed",
			wantMessage: "unstale crd", // the command that the message recommends
		},
		"SweepReport forbidden": {
			setup: func(f *fixture) {
				f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status", forbidden("no")))
			},
			want:        "Refuse/Unconfirmed",
			wantMessage: "SweepReport",
		},
		"Node recovers between the list and the deletion": {
			beforeThreshold: func(f *fixture) {
				f.beforeNodeRequest("GET nodes", "dead", func() { f.setReady("dead", "True", 0) })
			},
			want: "Keep/Modified",
		},
		"Node recovers between the get and the deletion": {
			beforeThreshold: func(f *fixture) {
				f.beforeNodeRequest("DELETE nodes", "dead", func() { f.setReady("dead", "True", 0) })
			},
			want:        "Keep/Modified",
			wantMessage: "was modified",
		},
		"Lease renewed between the get and the deletion": {
			setup: createLease,
			beforeThreshold: func(f *fixture) {
				f.beforeNodeRequest("GET nodes", "dead", func() { renewLease(f) })
			},
			want:        "Refuse/MachineExists",
			wantMessage: "Lease",
		},
		"concurrent deletion": {
			beforeThreshold: func(f *fixture) {
				f.beforeNodeRequest("DELETE nodes", "dead", func() { f.server.DeleteNode(f, "dead") })
			},
			want:          "Keep/DeletionInProgress",
			deletedByTest: true,
		},
		"denied by admission": {
			setup:       func(f *fixture) { f.proxy.SetFault(apiserver.On("DELETE nodes", forbidden("denied by policy"))) },
			want:        "Keep/Unconfirmed",
			wantMessage: "denied by policy",
		},

		// Each of the following interrupts the observation, so the wait starts over.
		"process stalled": {
			beforeThreshold: func(f *fixture) { f.now = f.now.Add(2 * time.Minute) }, // longer than maxEvidenceAge
			want:            "Keep/BelowThreshold",
		},
		"pruner restarted": {
			beforeThreshold: func(f *fixture) { f.restart() },
			want:            "Keep/BelowThreshold",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.options.Policy.PruneAfter = 2 * time.Minute
			f.restart()
			f.createFailedNode("dead")
			if test.setup != nil {
				test.setup(f)
			}
			f.advance(f.options.Policy.PruneAfter - 10*time.Second)
			if test.beforeThreshold != nil {
				test.beforeThreshold(f)
			}

			// Pass the threshold. If the Nodes are not listed then, wait for the next periodic list.
			f.reports = nil
			report := f.advance(time.Minute)
			if len(report.Resources) == 0 {
				report = f.advance(6 * time.Minute)
			}

			if test.want == actionApplied {
				if f.nodeExists("dead") {
					t.Errorf("the Node was not deleted: %s", describeDecision(report, "dead"))
				}
				return
			}
			if test.want == "Keep/Modified" {
				// A conflict causes another list right away, so check the first report after the threshold instead of the last.
				first := slices.IndexFunc(f.reports, func(r status.TargetReport) bool {
					return decisionFor(r, "dead") != "Keep/BelowThreshold"
				})
				report = f.reports[first]
			}
			f.expectDecision(report, "dead", test.want, test.wantMessage)
			if !test.deletedByTest && !f.nodeExists("dead") {
				t.Error("the Node was deleted")
			}
		})
	}
}

// TestDeletionLimits verifies that the prune interval and the limit on unhealthy Nodes apply across restarts. Deleted
// Nodes count as unhealthy until the cluster has been stable for an hour.
func TestDeletionLimits(t *testing.T) {
	f := newFixture(t)
	failed := []string{"dead-0", "dead-1", "dead-2"}
	for _, name := range failed {
		f.createFailedNode(name)
	}

	// Three of ten Nodes have failed. One is deleted, and the other two wait for the prune interval.
	report := f.advance(11 * time.Minute)
	if n := f.countExisting(failed); n != 2 {
		t.Fatalf("got %d Nodes after the first deletion, want 2", n)
	}
	rateLimited := 0
	for finding := range report.Findings() {
		if finding.Reason == RateLimited && !finding.NotBefore.IsZero() {
			rateLimited++
		}
	}
	if rateLimited != 2 {
		t.Errorf("got %d rate-limited Nodes, want 2: %+v", rateLimited, report)
	}

	// After the interval, a restarted pruner deletes exactly one more.
	f.expirePruneInterval()
	f.restart()
	f.advance(11 * time.Minute)
	if n := f.countExisting(failed); n != 1 {
		t.Errorf("got %d Nodes after the second deletion, want 1", n)
	}

	// Two more Nodes fail. Including the two deleted Nodes, 5 of 10 are unhealthy, so no further Node is deleted.
	f.optIn("worker-1")
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "Unknown", time.Hour)
		f.members.alive[name] = false
	}
	f.expirePruneInterval()
	f.restart()
	report = f.advance(11 * time.Minute)
	if f.countExisting(failed) != 1 || !f.nodeExists("worker-1") {
		t.Error("deletions exceeded maxUnhealthy")
	}
	f.expectDecision(report, "worker-1", "Refuse/TooManyUnhealthy", "5 of 10")

	// The cluster becomes stable with eight Nodes. The high-water mark is lowered to that number after an hour.
	for _, name := range failed {
		if f.nodeExists(name) {
			f.server.DeleteNode(t, name)
		}
	}
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "True", time.Hour)
		f.members.alive[name] = true
	}
	f.createNode("not-ours", "Unknown", time.Hour) // not opted in, so it does not affect stability
	f.advance(59 * time.Minute)
	if state := f.readState(); state.HighWaterMark != 10 {
		t.Errorf("within an hour: got high-water mark %d, want 10", state.HighWaterMark)
	}
	f.advance(15 * time.Minute) // covers two lists, including jitter
	if state := f.readState(); state.HighWaterMark != 8 {
		t.Errorf("after an hour: got high-water mark %d, want 8", state.HighWaterMark)
	}
}

// TestTwoPruners verifies that two independent pruners delete a total of at most one Node per prune interval, even if
// they race.
func TestTwoPruners(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(5 * time.Minute)
	failed := []string{"dead-0", "dead-1", "dead-2"}
	for _, name := range failed {
		f.createFailedNode(name)
	}
	countDeleted := func() int { return len(failed) - f.countExisting(failed) }
	other := f.newRecovery()

	// The pruners take turns until well past the threshold. One Node is deleted, and the other two are tainted once.
	start := f.now
	for elapsed := time.Duration(0); elapsed <= 8*time.Minute; elapsed += leasePollInterval {
		f.now = start.Add(elapsed)
		f.recovery.Reconcile(t.Context())
		other.Reconcile(t.Context())
	}
	for _, name := range failed {
		if !f.nodeExists(name) {
			continue
		}
		if got := f.taintsOf(name); got != ownTaintString {
			t.Errorf("Node %s: got taints %q, want %q", name, got, ownTaintString)
		}
	}
	if deleted := countDeleted(); deleted != 1 {
		t.Errorf("got %d deletions within the prune interval, want 1", deleted)
	}

	// Allow another deletion, and make a Node list due for both pruners. The other pruner runs just before the first
	// pruner records its deletion in the SweepReport. Both pruners therefore read the state before either writes it.
	f.patchState(`{"lastDeletionTime": null}`)
	f.recovery.scheduleListBy(f.now)
	other.scheduleListBy(f.now)
	f.now = f.now.Add(leasePollInterval)
	raced := false
	race := &apiserver.Fault{Before: func(*http.Request) {
		raced = true
		other.Reconcile(t.Context())
	}}
	f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status", race).Times(1))
	report, _ := f.recovery.Reconcile(t.Context())
	if !raced {
		t.Fatal("the pruners did not race")
	}
	f.proxy.SetFault(nil)

	// Only the other pruner deletes a Node, and the first one reports the conflict.
	if deleted := countDeleted(); deleted != 2 || report.Removed() != 0 {
		t.Errorf("got %d deletions, %d by the losing pruner; want 2 and 0", deleted, report.Removed())
	}
	reportsConflict := false
	for finding := range report.Findings() {
		if finding.Reason == verdict.Unconfirmed && strings.Contains(finding.Message, "another pruner") {
			reportsConflict = true
		}
	}
	if !reportsConflict {
		t.Errorf("no finding reports the conflict: %s %s", report.State, report.Message)
	}
}

// TestReportModeAndPlanWriteNothing verifies that Report mode and Plan report the actions that Enforce mode would take.
// Both must send only GET requests.
func TestReportModeAndPlanWriteNothing(t *testing.T) {
	f := newFixture(t)
	f.options.Mode = status.Report
	f.enableTaintAndPruneAfter(10 * time.Minute)
	f.createNode("dead", "Unknown", 5*time.Minute, optInLabel)
	f.createFailedNode("long-dead")
	f.createNode("back", "True", time.Hour)
	f.setTaints("back", ownTaintJSON)

	// Report mode observes the Nodes as usual, and explains why it does not act.
	report := f.advance(11 * time.Minute)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "back", "Untaint/NodeRecovered")
	if !strings.Contains(report.Message, "the mode is Report") {
		t.Errorf("got message %q, want one that says why nothing was done", report.Message)
	}

	// Plan reports the same actions without an observation period or gossip.
	f.options.Members = nil
	plan := f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(plan, "back", "Untaint/NodeRecovered")

	// With tainting disabled, Plan reports the deletion, or the time at which it is due.
	f.options.Policy.TaintAfter = 0
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Prune/UnknownTimeoutExceeded")
	f.expectDecision(plan, "dead", "Keep/BelowThreshold")
	for finding := range plan.Findings() {
		if finding.Key == "dead" {
			remaining := finding.NotBefore.Sub(f.serverNow)
			if remaining < 4*time.Minute || remaining > 6*time.Minute {
				t.Errorf("got NotBefore %v, want about 5m from now", finding.NotBefore)
			}
		}
	}

	for _, r := range f.proxy.Requests() {
		if r.Method != http.MethodGet {
			t.Errorf("unexpected write: %s %s", r.Method, r.Path)
		}
	}
}

// TestPaused verifies that the paused annotation blocks a deletion for as long as the annotation is present. This must
// hold even if the annotation appears after the decision.
func TestPaused(t *testing.T) {
	f := newFixture(t)
	f.createFailedNode("dead")
	pause := func(reason string) {
		patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: %q}}}`, v1alpha1.PausedAnnotation, reason)
		f.mergePatch(v1alpha1.SweepReports, f.options.Report, patch)
	}
	resume := func() {
		patch := fmt.Sprintf(`{"metadata": {"annotations": {%q: null}}}`, v1alpha1.PausedAnnotation)
		f.mergePatch(v1alpha1.SweepReports, f.options.Report, patch)
	}

	// Recovery is paused before the decision.
	pause("an upgrade")
	f.expectDecision(f.advance(11*time.Minute), "dead", "Refuse/Paused", "an upgrade")

	// Recovery is paused between the decision and the deletion.
	resume()
	f.members.onPing = func() { pause("a late pause") } // right before the deletion
	maxInterval := f.options.Interval * 11 / 10         // including jitter
	f.expectDecision(f.advance(maxInterval), "dead", "Refuse/Paused", "a late pause")
	if !f.nodeExists("dead") {
		t.Fatal("the Node was deleted while paused")
	}

	// Recovery is paused even later, while the pruner records the deletion.
	f.members.onPing = nil
	resume()
	lastMoment := &apiserver.Fault{Before: func(*http.Request) { pause("the last moment") }}
	f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status", lastMoment).Times(1))
	f.expectDecision(f.advance(maxInterval), "dead", "Refuse/Paused", "the last moment")

	// Recovery is resumed.
	resume()
	f.advance(maxInterval)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted after resuming")
	}
}

// TestOnlyEnforceModeWrites verifies that the pruner writes nothing in Report mode, or if the mode is empty or
// misspelled. The pruner must still report a taint, a deletion and an untaint. Its RBAC rules must be read-only.
func TestOnlyEnforceModeWrites(t *testing.T) {
	f := newFixture(t)
	f.createFailedNode("dead")
	f.createFailedNode("tainted")
	for _, name := range []string{"tainted", "worker-0"} {
		f.setTaints(name, ownTaintJSON)
	}

	for _, mode := range []status.Mode{"", "enforce", status.Report} { // modes are case-sensitive
		f.options.Mode = mode
		f.enableTaintAndPruneAfter(3 * time.Minute)
		report := f.advance(4 * time.Minute)
		f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
		f.expectDecision(report, "tainted", "Prune/UnknownTimeoutExceeded")
		f.expectDecision(report, "worker-0", "Untaint/NodeRecovered")

		for _, r := range f.proxy.Requests() {
			if r.Method != http.MethodGet {
				t.Fatalf("mode %q: unexpected %s %s", mode, r.Method, r.Path)
			}
		}
		for _, rule := range Rules(&f.options) {
			if !sets.New("get", "list").HasAll(rule.Verbs...) {
				t.Errorf("mode %q: rule is not read-only: %s", mode, rule)
			}
		}
	}
}

// TestBlockedNodesAreRotated verifies that blocked Nodes do not starve an eligible Node. The pruner polls the Leases of
// at most maxWatched Nodes, and the test blocks more Nodes than that. Together, the blocked Nodes must cause at most
// one Node list a minute.
func TestBlockedNodesAreRotated(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()

	// A volume blocks each of these Nodes. They have been Unknown for longer than the Node "dead", so the pruner
	// watches them first.
	for i := range maxWatched + 2 {
		name := fmt.Sprint("attached-", i)
		f.createNode(name, "Unknown", 2*time.Hour, optInLabel)
		f.attachVolume(name)
	}
	f.createFailedNode("dead")
	f.advance(10 * time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was starved by blocked Nodes")
	}

	// Only blocked Nodes remain.
	const maxLists = 10
	f.patchState(`{"lastDeletionTime": null}`) // ends the prune interval
	f.advance(time.Minute)
	listsBefore := len(f.proxy.Matching("LIST nodes"))
	f.advance(10 * time.Minute)
	if lists := len(f.proxy.Matching("LIST nodes")) - listsBefore; lists > maxLists {
		t.Errorf("got %d Node lists in ten idle minutes, want at most %d", lists, maxLists)
	}
}

// TestDeniedDeletionDoesNotStarveNodes verifies that a Node loses its priority when the API server denies the Node's
// deletion. The pruner must use the next prune interval for another Node.
func TestDeniedDeletionDoesNotStarveNodes(t *testing.T) {
	f := newFixture(t)
	f.createNode("refused", "Unknown", 2*time.Hour, optInLabel)
	f.createFailedNode("dead")
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if isNodeRequest(r, "DELETE nodes", "refused") {
			return forbidden("denied by policy")
		}
		return nil
	})

	// The Node "refused" has been Unknown for longer, so it goes first. The denied attempt uses up the prune interval.
	f.advance(11 * time.Minute)
	if n := len(f.proxy.Matching("DELETE nodes")); n != 1 || !f.nodeExists("dead") {
		t.Errorf("got %d deletions (Node dead exists: %t), want only the denied one", n, f.nodeExists("dead"))
	}

	// In the next interval, the Node "dead" goes first.
	f.expirePruneInterval()
	f.advance(6 * time.Minute)
	if f.nodeExists("dead") {
		t.Error("Node dead was not deleted")
	}
	if !f.nodeExists("refused") {
		t.Error("Node refused was deleted")
	}
}

// TestDenialIsReported verifies that the target is Forbidden from a denial until the action succeeds, whatever the code of the
// denial is. That includes the runs in which the prune interval prevents another attempt.
func TestDenialIsReported(t *testing.T) {
	for _, class := range []string{"PATCH nodes", "DELETE nodes"} {
		for code, reason := range map[int]metav1.StatusReason{409: metav1.StatusReasonConflict, 422: metav1.StatusReasonInvalid} {
			t.Run(fmt.Sprint(class, " ", code), func(t *testing.T) {
				f := newFixture(t)
				f.enableTaintAndPruneAfter(3 * time.Minute)
				f.createFailedNode("dead")
				f.proxy.SetFault(apiserver.On(class, apiserver.StatusFault(code, reason, "ask the platform team")))
				if report := f.advance(7 * time.Minute); report.State != status.Forbidden || !strings.Contains(report.Message, "platform team") {
					t.Errorf("want Forbidden with the cause, got %s", describeDecision(report, "dead"))
				}

				f.proxy.SetFault(nil)
				f.expirePruneInterval()
				if report := f.advance(3 * time.Minute); report.State != status.OK || f.nodeExists("dead") {
					t.Errorf("want OK and a deletion, got %s", describeDecision(report, "dead"))
				}
			})
		}
	}
}

// TestNoPingForARefusedAction verifies that a batch ends at once when it finds the pause, or has started the prune interval.
func TestNoPingForARefusedAction(t *testing.T) {
	for _, pauses := range []bool{true, false} {
		t.Run(fmt.Sprint("pauses=", pauses), func(t *testing.T) {
			f := newFixture(t)
			if pauses {
				f.enableTaintWithoutPrune()
			}
			for i := range 3 {
				f.createFailedNode(fmt.Sprint("dead-", i))
			}
			pings := 0
			f.members.onPing = func() {
				if pings++; pauses {
					f.setPause(`""`)
				}
			}
			if f.advance(11 * time.Minute); pings != 1 {
				t.Errorf("got %d pings, want 1", pings)
			}
		})
	}
}

// TestListTriggers verifies which events bring the next list forward.
func TestListTriggers(t *testing.T) {
	f := newFixture(t)
	f.options.Interval = time.Hour
	f.restart()
	f.createFailedNode("running")
	f.members.alive["running"] = true
	expectLists := func(d time.Duration, want int) {
		t.Helper()
		f.reports = nil
		f.advance(d)
		if len(f.reports) != want {
			t.Errorf("got %d Node lists within %s, want %d", len(f.reports), d, want)
		}
	}
	expectLists(time.Minute, 1)

	// Agents of Ready Nodes leave in every rolling update.
	f.members.depart("worker-0")
	expectLists(2*time.Minute, 0)

	f.members.depart("running")
	expectLists(time.Second, 1)

	// An outage between two lists ends the observation, which only a list resumes. So does a failed list.
	outage := apiserver.StatusFault(http.StatusServiceUnavailable, metav1.StatusReasonServiceUnavailable, "down")
	f.proxy.SetFault(func(*http.Request) *apiserver.Fault { return outage })
	f.leaseCache.Clear()
	expectLists(90*time.Second, 1)
	f.proxy.SetFault(nil)
	expectLists(time.Minute, 1)
}

// TestWatchNodes verifies that the watch reports its own start, a recovery, a failure and a change to a failed Node.
func TestWatchNodes(t *testing.T) {
	f := newFixture(t)
	f.createFailedNode("dead")
	f.setTaints("dead", `{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}`)
	changed := make(chan struct{}, 1)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { WatchNodes(t.Context(), f.recovery.client, zaptest.NewLogger(t), changed) })

	for i, step := range []func(){
		func() {},
		func() { f.setReady("dead", "True", 0) },
		func() { f.setReady("worker-0", "Unknown", 0) },
		func() { f.setTaints("worker-0", `{"key": "`+kube.ShutdownTaint+`", "effect": "NoSchedule"}`) },
	} {
		step()
		apiserver.Eventually(t, fmt.Sprint("notification ", i), func() error {
			select {
			case <-changed:
				return nil
			default:
				return errors.New("got none")
			}
		})
	}
}

// TestUnavailableState verifies that the pruner deletes no Node while the recovery state in the SweepReport is
// uncertain or invalid. If the outcome of a write to that state is unknown, the pruner must not repeat the write.
func TestUnavailableState(t *testing.T) {
	f := newFixture(t)
	f.createFailedNode("dead")
	f.advance(9 * time.Minute)
	f.proxy.Reset()

	// The write that records the deletion succeeds, but its response is lost and the report cannot be read back.
	// The write is not repeated, and the Node is not deleted.
	lost := false
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		switch {
		case apiserver.Class(r) == "PATCH sweepreports.unstale.dev/status":
			lost = true
			return &apiserver.Fault{DropResponse: true}
		case lost && strings.HasSuffix(apiserver.Class(r), "sweepreports.unstale.dev"): // verification fails too
			return apiserver.StatusFault(http.StatusInternalServerError, metav1.StatusReasonInternalError, "down")
		}
		return nil
	})
	f.expectDecision(f.advance(90*time.Second), "dead", "Refuse/Unconfirmed", "could not be recorded")
	f.advance(30 * time.Second)
	if n := len(f.proxy.Matching("PATCH sweepreports.unstale.dev/status")); n != 1 || !f.nodeExists("dead") {
		t.Errorf("got %d writes (Node exists: %t), want one write and no deletion", n, f.nodeExists("dead"))
	}

	// The API server recovers. The lost write did record a deletion, so the prune interval applies.
	f.proxy.SetFault(nil)
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/RateLimited")

	// A high-water mark far above maxHighWaterMark blocks the deletion, even without the prune interval.
	f.patchState(`{"highWaterMark": 92233720368547758, "lastDeletionTime": null}`)
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/Unconfirmed", "out of range")

	// Once the invalid state is cleared, the Node is deleted.
	f.patchState(`null`)
	f.advance(6 * time.Minute)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted")
	}
}

// TestPlanIgnoresWatchLimit verifies that Plan evaluates every failed Node. A running pruner polls the Leases of at
// most maxWatched Nodes, but that limit must not apply to Plan.
func TestPlanIgnoresWatchLimit(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.options.Members = nil
	var names []string
	for i := range maxWatched + 2 {
		names = append(names, fmt.Sprint("dead-", i))
		f.createFailedNode(names[i])
	}
	plan := f.newRecovery().Plan(t.Context())
	for _, name := range names {
		f.expectDecision(plan, name, "Prune/UnknownTimeoutExceeded")
	}

	// If a cluster-wide guard blocks every deletion, Plan reads no Leases. Here, far more than 40% of the Nodes have
	// failed.
	f.options.Policy.MaxUnhealthy = 40
	f.proxy.Reset()
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "dead-0", "Refuse/TooManyUnhealthy")
	if n := len(f.proxy.Matching("GET leases.coordination.k8s.io")); n != 0 {
		t.Errorf("got %d Lease reads, want 0", n)
	}
}

// TestAmbiguousNodeWrites verifies that a Node write counts as applied only if the write took effect, whether or not a
// response arrives. The pruner must not retry a rejected write in a tight loop.
func TestAmbiguousNodeWrites(t *testing.T) {
	f := newFixture(t)
	f.enableTaintAndPruneAfter(20 * time.Minute)
	f.createNode("dead", "Unknown", 2*time.Hour, optInLabel)
	// appliedActions returns the verdicts that were logged as applied, separated by spaces.
	appliedActions := func() string {
		var verdicts []string
		for _, e := range f.logs.FilterMessage("node action applied").All() {
			verdicts = append(verdicts, fmt.Sprint(e.ContextMap()["verdict"]))
		}
		return strings.Join(verdicts, " ")
	}

	// An admission policy rejects the taint. No action is logged as applied, and the Nodes are not listed in a loop.
	rejection := apiserver.StatusFault(http.StatusUnprocessableEntity, metav1.StatusReasonInvalid, "denied by policy")
	f.proxy.SetFault(apiserver.On("PATCH nodes", rejection))
	f.advance(3 * time.Minute)
	f.proxy.Reset()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/Unconfirmed", "denied by policy")
	// The write is retried once a minute.
	if n := len(f.proxy.Matching("LIST nodes")); n > 6 || appliedActions() != "" {
		t.Errorf("got %d Node lists and actions %q, want at most 6 lists and no action", n, appliedActions())
	}

	// The taint is written, but the response is lost. It counts as applied, exactly once.
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(6 * time.Minute)
	if got := f.taintsOf("dead"); got != ownTaintString || appliedActions() != "Taint" {
		t.Errorf("got taints %q and actions %q, want the taint applied once", got, appliedActions())
	}

	// The Node is deleted, but the response is lost, and a finalizer retains the Node. The deletion counts as applied
	// too, and is not repeated.
	f.mergePatch(apiserver.Nodes, "dead", `{"metadata": {"finalizers": ["example.com/f"]}}`)
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(10 * time.Minute)
	f.expirePruneInterval()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/DeletionInProgress")
	if n := len(f.proxy.Matching("DELETE nodes")); n != 1 || appliedActions() != "Taint Prune" {
		t.Errorf("got %d deletions and actions %q, want one, and Taint and Prune", n, appliedActions())
	}

	// The request to taint another Node never reaches the API server. It does not count as applied.
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Drop: true}))
	f.createNode("other", "Unknown", 2*time.Hour, optInLabel)
	f.advance(10 * time.Minute)
	if appliedActions() != "Taint Prune" {
		t.Errorf("after a dropped request: got actions %q, want no new one", appliedActions())
	}

	// That Node is deleted without a finalizer, and the response is lost.
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(20 * time.Minute)
	if want := "Taint Prune Taint Prune"; f.nodeExists("other") || appliedActions() != want {
		t.Errorf("Node exists: %t; got actions %q, want %q", f.nodeExists("other"), appliedActions(), want)
	}
}
