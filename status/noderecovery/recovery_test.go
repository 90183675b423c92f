package noderecovery

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Only Nodes that have opted in and have been Unknown long enough are deleted, and never control plane Nodes or the
// pruner's own Node. The deletion has preconditions that protect a re-registered Node (rancher#43686).
func TestPruneEligibleNodes(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.restart()
	for _, n := range []struct {
		name   string
		ready  corev1.ConditionStatus
		age    time.Duration
		labels []string
	}{
		{"dead", "Unknown", time.Hour, []string{removableLabel + "=true"}},
		{"not-labeled", "Unknown", time.Hour, nil},
		{"labeled-no", "Unknown", time.Hour, []string{removableLabel + "=no"}},
		{"not-yet", "Unknown", 9 * time.Minute, []string{removableLabel + "=true"}},
		{"ready", "True", time.Hour, []string{removableLabel + "=true"}},
		{"not-ready", "False", time.Hour, []string{removableLabel + "=true"}},
		{"no-condition", "", 0, []string{removableLabel + "=true"}},
		{"control-plane", "Unknown", 2 * time.Hour,
			[]string{removableLabel + "=true", "node-role.kubernetes.io/control-plane="}},
		{"etcd", "Unknown", 2 * time.Hour, []string{removableLabel + "=true", etcdRole + "=true"}},
	} {
		f.createNode(n.name, n.ready, n.age, n.labels...)
	}
	report := f.advance(9 * time.Minute)
	f.expectDecision(report, "dead", "Keep/BelowThreshold")
	if !f.nodeExists("dead") {
		t.Error("the Node was deleted before the observation period ended")
	}
	report = f.advance(90 * time.Second)
	for name, want := range map[string]string{
		"not-labeled": "Refuse/NotOptedIn", "labeled-no": "Refuse/NotOptedIn", "not-yet": "Keep/BelowThreshold",
		"ready":     "Keep/NodeReady",
		"not-ready": "Keep/NodeNotReady", "no-condition": "Refuse/NoReadyCondition",
		"control-plane": "Refuse/ControlPlane", "etcd": "Refuse/ControlPlane", "cp-0": "Keep/NodeReady",
	} {
		f.expectDecision(report, name, want)
		if !f.nodeExists(name) {
			t.Errorf("%s was deleted", name)
		}
	}
	if f.nodeExists("dead") {
		t.Error("Node dead was not deleted: ", messageFor(report, "dead"))
	}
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
	f.createNode("dead", "True", time.Minute, removableLabel+"=true")
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/NodeReady")
	// The pruner's own Node is exempt.
	f.setReady("worker-0", "Unknown", time.Hour)
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: worker-0, labels: {"+removableLabel+": \"true\"}}\n")
	f.options.Self = "worker-0"
	f.restart()
	f.expectDecision(f.advance(11*time.Minute), "worker-0", "Refuse/LocalNode")
}

// TestPruneGuards verifies which conditions block the deletion of a Node, and the reported reason. Each case starts
// with an Unknown Node that has opted in.
func TestPruneGuards(t *testing.T) {
	applyLease := func(f *fixture, value string) {
		f.server.Apply(f, corev1.NamespaceNodeLease,
			"apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: dead, namespace: "+corev1.NamespaceNodeLease+
				"}\nspec: {holderIdentity: dead, renewTime: "+value+"}\n")
	}
	setUnknown := func(f *fixture, names ...string) {
		for _, name := range names {
			f.setReady(name, "Unknown", time.Hour)
		}
	}
	for name, test := range map[string]struct {
		change          func(*fixture) // runs after the Node is created
		beforeThreshold func(*fixture) // runs just before the threshold
		want            string
		wantMessage     string
	}{
		"no guard applies": {nil, nil, "", ""},
		"agent alive": {func(f *fixture) { f.members.alive["dead"] = true }, nil, "Refuse/AgentRunning",
			"its kubelet is down or cannot reach the API server"},
		"agent responds to ping": {func(f *fixture) { f.members.reachable["dead"] = true }, nil, "Refuse/AgentRunning",
			"responds"},
		"Lease renewed": {func(f *fixture) { applyLease(f, `"2026-01-01T00:00:00.000000Z"`) },
			func(f *fixture) {
				applyLease(f, `"2026-01-01T00:10:00.000000Z"`)
			}, "Refuse/LeaseRenewed", ""},
		"Lease idle": {func(f *fixture) { applyLease(f, `"2026-01-01T00:00:00.000000Z"`) }, nil, "", ""},
		"Leases forbidden": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On("GET leases.coordination.k8s.io",
				apiserver.StatusFault(403, metav1.StatusReasonForbidden, `User "u" cannot get resource "leases"`)))
		}, nil, "Refuse/LeaseUnavailable", "cannot get resource"},
		"volume attached": {func(f *fixture) {
			name := apiserver.Unique("csi")
			f.server.Apply(f, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+name+
				"}\nspec: {attacher: a, nodeName: dead, source: {persistentVolumeName: pv}}\n")
			f.Cleanup(func() { f.server.Delete(f, volumeAttachments, "", name) })
		}, nil, "Refuse/VolumeAttached", "csi"},
		"volume on another Node": {func(f *fixture) {
			name := apiserver.Unique("csi")
			f.server.Apply(f, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+name+
				"}\nspec: {attacher: a, nodeName: worker-0, source: {persistentVolumeName: pv}}\n")
			f.Cleanup(func() { f.server.Delete(f, volumeAttachments, "", name) })
		}, nil, "", ""},
		"VolumeAttachments forbidden": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On("LIST volumeattachments.storage.k8s.io",
				apiserver.StatusFault(403, metav1.StatusReasonForbidden, "no")))
		}, nil, "Refuse/VolumeAttachmentsUnavailable", ""},
		"two etcd members": {func(f *fixture) { f.server.DeleteNode(f, "cp-2") }, nil,
			"Refuse/TooFewEtcdMembers", "2 Ready"},
		"etcd member not Ready": {func(f *fixture) { f.setReady("cp-2", "False", time.Hour) }, nil,
			"Refuse/TooFewEtcdMembers", ""},
		"no etcd members": {func(f *fixture) {
			for i := range 3 {
				f.server.DeleteNode(f, fmt.Sprint("cp-", i))
			}
			f.createNode("cp-3", "True", time.Hour, "node-role.kubernetes.io/control-plane=")
		}, nil, "Refuse/TooFewEtcdMembers", "minReadyEtcdMembers: 0"},
		"etcd label is false": {func(f *fixture) {
			f.server.DeleteNode(f, "cp-2")
			f.createNode("not-etcd", "True", time.Hour, etcdRole+"=false")
		}, nil, "Refuse/TooFewEtcdMembers", "2 Ready"},
		"clock skew": {func(f *fixture) { f.setReady("dead", "Unknown", -5*time.Minute) }, nil,
			"Keep/BelowThreshold", ""},
		"60% are Unknown at once": {func(f *fixture) {
			setUnknown(f, "worker-0", "worker-1", "worker-2",
				"worker-3")
		}, nil, "Refuse/TooManyUnhealthy", "5 of 8"},
		"unhealthy zone": {func(f *fixture) {
			for _, n := range []string{"dead", "worker-0"} {
				f.server.Apply(f, "", "apiVersion: v1\nkind: Node\nmetadata: {name: "+n+", labels: {"+removableLabel+
					": \"true\", topology.kubernetes.io/zone: a}}\n")
			}
			setUnknown(f, "worker-0")
		}, nil, "Refuse/ZoneUnhealthy", ""},
		"gossip minority": {func(f *fixture) { f.members.alive = map[string]bool{"cp-0": true, "cp-1": true} },
			nil, "Refuse/InsufficientMembers", ""},
		"keep annotation": {func(f *fixture) {
			f.server.Apply(f, "", "apiVersion: v1\nkind: Node\nmetadata: {name: dead, labels: {"+removableLabel+
				": \"true\"}, annotations: {"+document.KeepAnnotation+": \"true\"}}\n")
		}, nil, "Refuse/KeptByAnnotation", ""},
		"no SweepReport": {func(f *fixture) { f.server.Delete(f, v1alpha1.SweepReports, "", f.options.Report) }, nil,
			"Refuse/ReportUnavailable", "unstale crd"},
		"SweepReport forbidden": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status",
				apiserver.StatusFault(403, metav1.StatusReasonForbidden, "no")))
		}, nil, "Refuse/ReportUnavailable", ""},
		"earlier deletions exceed maxUnhealthy": {func(f *fixture) {
			f.server.PatchStatus(f, v1alpha1.SweepReports, "", f.options.Report,
				`{"status": {"recovery": {"highWaterMark": 14}}}`)
		}, nil, "Refuse/TooManyUnhealthy", "7 of 14"},
		"within the prune interval": {func(f *fixture) {
			f.server.PatchStatus(f, v1alpha1.SweepReports, "", f.options.Report,
				fmt.Sprintf(`{"status": {"recovery": {"highWaterMark": 8, "lastDeletionTime": %q}}}`,
					f.serverNow.UTC().Format(metav1.RFC3339Micro)))
		}, nil, "Refuse/RateLimited", ""},
		"Node recovers between the list and the deletion": {nil, func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "GET nodes" && strings.HasSuffix(r.URL.Path, "/dead") {
					f.setReady("dead", "True", 0)
				}
				return nil
			})
		}, "Keep/Modified", ""},
		"Node recovers between the get and the deletion": {nil, func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "DELETE nodes" {
					f.setReady("dead", "True", 0)
				}
				return nil
			})
		}, "Keep/Modified", "was modified"},
		"Lease renewed between the get and the deletion": {
			func(f *fixture) { applyLease(f, `"2026-01-01T00:00:00.000000Z"`) }, func(f *fixture) {
				f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
					if apiserver.Class(r) == "GET nodes" && strings.HasSuffix(r.URL.Path, "/dead") {
						applyLease(f, `"2026-01-01T00:10:00.000000Z"`)
					}
					return nil
				})
			}, "Refuse/LeaseRenewed", ""},
		"concurrent deletion": {nil, func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "DELETE nodes" {
					f.server.DeleteNode(f, "dead")
				}
				return nil
			})
		}, "Keep/DeletionInProgress", ""},
		"denied by admission": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On("DELETE nodes", apiserver.StatusFault(403, metav1.StatusReasonForbidden,
				"denied by policy")))
		}, nil, "Keep/Unconfirmed", "denied by policy"},
		"API server outage": {nil, func(f *fixture) {
			f.proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Drop: true}))
			f.advance(leasePollInterval)
			f.proxy.SetFault(nil)
		}, "Keep/BelowThreshold", ""},
		"gossip outage": {nil, func(f *fixture) {
			alive := f.members.alive
			f.members.alive = map[string]bool{}
			f.advance(leasePollInterval)
			f.members.alive = alive
		}, "Keep/BelowThreshold", ""},
		"process stalled": {nil, func(f *fixture) { f.now = f.now.Add(2 * time.Minute) },
			"Keep/BelowThreshold", ""},
		"pruner restarted": {nil, func(f *fixture) { f.restart() }, "Keep/BelowThreshold", ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			t.Cleanup(func() {
				_ = f.server.Dynamic().Resource(leases).Namespace(corev1.NamespaceNodeLease).Delete(context.Background(), "dead",
					metav1.DeleteOptions{})
			})
			f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
			if test.change != nil {
				test.change(f)
			}
			f.advance(590 * time.Second)
			if test.beforeThreshold != nil {
				test.beforeThreshold(f)
			}
			f.reports = nil
			report := f.advance(time.Minute)
			if len(report.Resources) == 0 { // no list was due
				report = f.advance(6 * time.Minute)
			}
			if test.want == "" {
				if f.nodeExists("dead") {
					t.Errorf("the Node was not deleted: %s: %s; %s", decisionFor(report, "dead"), messageFor(report, "dead"), report.Message)
				}
				return
			}
			if test.want == "Keep/Modified" { // superseded by an early relist
				report = f.reports[slices.IndexFunc(f.reports, func(r status.TargetReport) bool {
					return decisionFor(r, "dead") != "Keep/BelowThreshold"
				})]
			}
			f.expectDecision(report, "dead", test.want, test.wantMessage)
			if name != "concurrent deletion" && !f.nodeExists("dead") {
				t.Error("the Node was deleted")
			}
		})
	}
}

// The prune interval and the limit on unhealthy Nodes apply across restarts. Deleted Nodes count as unhealthy until the
// cluster has been stable for an hour.
func TestDeletionLimits(t *testing.T) {
	f := newFixture(t)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removableLabel+"=true") // 3 of 10
	}
	remaining := func() (n int) {
		for i := range 3 {
			if f.nodeExists(fmt.Sprint("dead-", i)) {
				n++
			}
		}
		return n
	}
	report := f.advance(11 * time.Minute)
	if remaining() != 2 {
		t.Fatalf("got %d Nodes after the first deletion, want 2", remaining())
	}
	refused := 0
	for finding := range report.Findings() {
		if finding.Reason == RateLimited && !finding.NotBefore.IsZero() {
			refused++
		}
	}
	if refused != 2 {
		t.Errorf("got %d rate-limited Nodes, want 2: %+v", refused, report)
	}
	backdateLastDeletion := func() {
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
			fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
				f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	}
	backdateLastDeletion()
	f.restart()
	f.advance(11 * time.Minute)
	if remaining() != 1 {
		t.Errorf("got %d Nodes after the second deletion, want 1", remaining())
	}
	// Two more Nodes fail. Including the two deleted Nodes, 5 of 10 are unhealthy.
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: worker-1, labels: {"+removableLabel+": \"true\"}}\n")
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "Unknown", time.Hour)
		f.members.alive[name] = false
	}
	backdateLastDeletion()
	f.restart()
	report = f.advance(11 * time.Minute)
	if remaining() != 1 || !f.nodeExists("worker-1") {
		t.Error("deletions exceeded maxUnhealthy")
	}
	f.expectDecision(report, "worker-1", "Refuse/TooManyUnhealthy", "5 of 10")
	// The high-water mark is lowered after an hour of stability.
	for _, name := range []string{"dead-0", "dead-1", "dead-2"} {
		if f.nodeExists(name) {
			f.server.DeleteNode(t, name)
		}
	}
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "True", time.Hour)
		f.members.alive[name] = true
	}
	f.createNode("not-ours", "Unknown", time.Hour) // not opted in, so it is ignored
	f.advance(59 * time.Minute)
	if state := f.readState(); state.HighWaterMark != 10 {
		t.Errorf("within an hour: got high-water mark %d, want 10", state.HighWaterMark)
	}
	f.advance(15 * time.Minute) // covers two lists, including jitter
	if state := f.readState(); state.HighWaterMark != 8 {
		t.Errorf("after an hour: got high-water mark %d, want 8", state.HighWaterMark)
	}
}

// Two independent pruners together delete at most one Node per prune interval, even if they race.
func TestTwoPruners(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(5 * time.Minute)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removableLabel+"=true")
	}
	other := f.newRecovery()
	start := f.now
	for step := time.Duration(0); step <= 8*time.Minute; step += leasePollInterval {
		for _, r := range []*Recovery{f.recovery, other} {
			f.now = start.Add(step)
			r.Reconcile(t.Context())
		}
	}
	deleted := 0
	for i := range 3 {
		name := fmt.Sprint("dead-", i)
		if !f.nodeExists(name) {
			deleted++
		} else if got := f.taintsOf(name); got != ownTaintString {
			t.Errorf("Node %s: got taints %q, want %q", name, got, ownTaintString)
		}
	}
	if deleted != 1 {
		t.Errorf("got %d deletions within the prune interval, want 1", deleted)
	}
	// This also holds if both read before either writes.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.recovery.listBefore(f.now)
	other.listBefore(f.now)
	f.now = f.now.Add(leasePollInterval)
	raced := false
	f.proxy.SetFault(apiserver.On("PATCH sweepreports.unstale.dev/status",
		&apiserver.Fault{Before: func(*http.Request) {
			raced = true
			other.Reconcile(t.Context())
		}}).Times(1))
	report, _ := f.recovery.Reconcile(t.Context())
	if !raced {
		t.Fatal("the pruners did not race")
	}
	f.proxy.SetFault(nil)
	deleted = 0
	for i := range 3 {
		if !f.nodeExists(fmt.Sprint("dead-", i)) {
			deleted++
		}
	}
	if deleted != 2 || report.Removed() != 0 {
		t.Errorf("got %d deletions, %d by the losing pruner; want 2 and 0", deleted, report.Removed())
	}
	for finding := range report.Findings() {
		if finding.Reason == ReportUnavailable && strings.Contains(finding.Message, "another pruner") {
			return
		}
	}
	t.Errorf("no finding reports the conflict: %s %s", report.State, report.Message)
}

func TestReportModeAndPlanWriteNothing(t *testing.T) {
	f := newFixture(t)
	f.options.Mode = status.Report
	f.enableTaint(10 * time.Minute)
	f.createNode("dead", "Unknown", 5*time.Minute, removableLabel+"=true")
	f.createNode("long-dead", "Unknown", time.Hour, removableLabel+"=true")
	f.createNode("back", "True", time.Hour)
	f.setTaints("back", `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`)
	report := f.advance(11 * time.Minute)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "back", "Untaint/NodeRecovered")
	if !strings.Contains(report.Message, "the mode is Report") {
		t.Errorf("got message %q, want one that names the mode", report.Message)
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
			if in := finding.NotBefore.Sub(f.serverNow); in < 4*time.Minute || in > 6*time.Minute {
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

// The paused annotation blocks a deletion until it is removed, even if it is added after the decision.
func TestPaused(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	pause := func(value string) {
		if _, err := f.server.Dynamic().Resource(v1alpha1.SweepReports).Patch(t.Context(), f.options.Report,
			types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %s}}}`, PausedAnnotation, value),
			metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	// Recovery is paused before the decision.
	pause(`"an upgrade"`)
	f.expectDecision(f.advance(11*time.Minute), "dead", "Refuse/Paused", "an upgrade")

	// Recovery is paused between the decision and the deletion.
	pause("null")
	f.members.onPing = func() { pause(`"a late pause"`) } // right before the deletion
	maxInterval := f.options.Interval * 11 / 10           // including jitter
	f.expectDecision(f.advance(maxInterval), "dead", "Refuse/Paused", "a late pause")
	if !f.nodeExists("dead") {
		t.Fatal("the Node was deleted while paused")
	}

	// Recovery is resumed.
	f.members.onPing = nil
	pause("null")
	f.advance(maxInterval)
	if f.nodeExists("dead") {
		t.Error("the Node was not deleted after resuming")
	}
}

func TestOnlyEnforceModeWrites(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.createNode("tainted", "Unknown", time.Hour, removableLabel+"=true")
	for _, name := range []string{"tainted", "worker-0"} {
		f.setTaints(name, `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`)
	}
	for _, mode := range []status.Mode{"", "enforce", status.Report} {
		f.options.Mode = mode
		f.enableTaint(3 * time.Minute)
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

// If more Nodes are blocked than the pruner can watch at once, it still deletes an eligible Node, and does not list
// Nodes more often.
func TestBlockedNodesAreRotated(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.options.Policy.PruneAfter = 2 * time.Minute
	f.restart()
	for i := range maxWatched + 2 {
		name := fmt.Sprint("attached-", i)
		f.createNode(name, "Unknown", 2*time.Hour, removableLabel+"=true")
		attachment := apiserver.Unique("csi")
		f.server.Apply(t, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+attachment+
			"}\nspec: {attacher: a, nodeName: "+name+", source: {persistentVolumeName: pv}}\n")
		t.Cleanup(func() { f.server.Delete(t, volumeAttachments, "", attachment) })
	}
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	if len(f.deletedAfter(10*time.Minute, "dead")) == 0 {
		t.Error("the Node was starved by blocked Nodes")
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.advance(time.Minute)
	listsBefore := len(f.proxy.Matching("LIST nodes"))
	f.advance(time.Hour)
	if lists := len(f.proxy.Matching("LIST nodes")) - listsBefore; lists > 16 {
		t.Errorf("got %d Node lists in an idle hour, want at most 16", lists)
	}
}

func TestDeniedDeletionDoesNotStarveNodes(t *testing.T) {
	f := newFixture(t)
	f.createNode("refused", "Unknown", 2*time.Hour, removableLabel+"=true")
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "DELETE nodes" && strings.HasSuffix(r.URL.Path, "/refused") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	f.advance(11 * time.Minute)
	if n := len(f.proxy.Matching("DELETE nodes")); n != 1 || !f.nodeExists("dead") {
		t.Errorf("got %d deletions (Node dead exists: %t), want only the denied one", n, f.nodeExists("dead"))
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
			f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	if got := f.deletedAfter(6*time.Minute, "dead", "refused"); !slices.Equal(got, []string{"dead"}) {
		t.Errorf("deleted %v, want [dead]", got)
	}
}

// When an agent leaves the gossip cluster, the Nodes are listed a minute later, unless the agent has rejoined by then,
// as in a rolling update.
func TestDepartures(t *testing.T) {
	f := newFixture(t)
	f.advance(10 * time.Second)
	countLists := func(d time.Duration) int {
		f.proxy.Reset()
		f.advance(d)
		return len(f.proxy.Matching("LIST nodes"))
	}

	// Agents that leave and rejoin cause no list.
	for _, name := range []string{"worker-0", "worker-1", "worker-2"} {
		f.members.depart(name)
		f.recovery.Next()
		f.members.alive[name] = true
	}
	if n := countLists(2 * time.Minute); n != 0 {
		t.Errorf("got %d lists after agents restarted, want 0", n)
	}

	// An agent that stays away causes exactly one list, after departureDelay.
	f.members.depart("worker-0")
	if n := countLists(59 * time.Second); n != 0 {
		t.Errorf("got %d lists before departureDelay, want 0", n)
	}
	if n := countLists(time.Second); n != 1 {
		t.Errorf("got %d lists after departureDelay, want 1", n)
	}
	if n := countLists(time.Minute); n != 0 {
		t.Errorf("got %d more lists, want 0", n)
	}
}

// An ambiguous write of the state is not repeated, and invalid state blocks recovery.
func TestUnavailableState(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removableLabel+"=true")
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
			return apiserver.StatusFault(500, metav1.StatusReasonInternalError, "down")
		}
		return nil
	})
	report := f.advance(2 * time.Minute)
	f.expectDecision(report, "dead", "Refuse/ReportUnavailable", "could not be recorded")
	if n := len(f.proxy.Matching("PATCH sweepreports.unstale.dev/status")); n != 1 || !f.nodeExists("dead") {
		t.Errorf("got %d writes (Node exists: %t), want one write and no deletion", n, f.nodeExists("dead"))
	}

	// The API server recovers. The lost write did record a deletion, so the prune interval applies.
	f.proxy.SetFault(nil)
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/RateLimited")

	// A high-water mark that is out of range blocks the deletion.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"highWaterMark": 92233720368547758, "lastDeletionTime": null}}}`)
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/ReportUnavailable", "out of range")

	// Once the invalid state is cleared, the Node is deleted.
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report, `{"status": {"recovery": null}}`)
	if len(f.deletedAfter(6*time.Minute, "dead")) == 0 {
		t.Error("the Node was not deleted")
	}
}

func TestPlanIgnoresWatchLimit(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy = 100
	f.options.Members = nil
	var names []string
	for i := range maxWatched + 2 {
		names = append(names, fmt.Sprint("dead-", i))
		f.createNode(names[i], "Unknown", time.Hour, removableLabel+"=true")
	}
	plan := f.newRecovery().Plan(t.Context())
	for _, name := range names {
		f.expectDecision(plan, name, "Prune/UnknownTimeoutExceeded")
	}

	// If a cluster-wide guard blocks every deletion, Plan reads no Leases.
	f.options.Policy.MaxUnhealthy = 40
	f.proxy.Reset()
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "dead-0", "Refuse/TooManyUnhealthy")
	if n := len(f.proxy.Matching("GET leases.coordination.k8s.io")); n != 0 {
		t.Errorf("got %d Lease reads, want 0", n)
	}
}

// A write to a Node counts as applied only if it took effect, whether or not its response arrives. A rejected write is
// not retried in a tight loop.
func TestAmbiguousNodeWrites(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(time.Hour)
	f.createNode("dead", "Unknown", 2*time.Hour, removableLabel+"=true")
	appliedActions := func() string {
		var verdicts []string
		for _, e := range f.logs.FilterMessage("node action applied").All() {
			verdicts = append(verdicts, fmt.Sprint(e.ContextMap()["verdict"]))
		}
		return strings.Join(verdicts, " ")
	}

	// An admission policy rejects the taint. No action is logged as applied, and the Nodes are not listed in a loop.
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(422, metav1.StatusReasonInvalid, "denied by policy")))
	f.advance(3 * time.Minute)
	f.proxy.Reset()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/Modified", "denied by policy")
	if n := len(f.proxy.Matching("LIST nodes")); n > 3 || appliedActions() != "" {
		t.Errorf("got %d Node lists and actions %q, want at most 3 lists and no action", n, appliedActions())
	}

	// The taint is written, but the response is lost. It counts as applied, exactly once.
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(6 * time.Minute)
	if got := f.taintsOf("dead"); got != ownTaintString || appliedActions() != "Taint" {
		t.Errorf("got taints %q and actions %q, want the taint applied once", got, appliedActions())
	}

	// The Node is deleted, but the response is lost. The deletion counts as applied too.
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(time.Hour)
	if f.nodeExists("dead") || appliedActions() != "Taint Prune" {
		t.Errorf("Node exists: %t; got actions %q, want Taint and Prune", f.nodeExists("dead"), appliedActions())
	}

	// The request to taint another Node never reaches the API server. It does not count as applied.
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Drop: true}))
	f.createNode("other", "Unknown", 2*time.Hour, removableLabel+"=true")
	f.advance(10 * time.Minute)
	if appliedActions() != "Taint Prune" {
		t.Errorf("after a dropped request: got actions %q, want no new one", appliedActions())
	}
}
