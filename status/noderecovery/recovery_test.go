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

// Only eligible Nodes are deleted, with a UID precondition that protects a re-registered Node (rancher#43686).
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
		{"dead", "Unknown", time.Hour, []string{removable + "=true"}},
		{"not-labelled", "Unknown", time.Hour, nil},
		{"labelled-no", "Unknown", time.Hour, []string{removable + "=no"}},
		{"not-yet", "Unknown", 9 * time.Minute, []string{removable + "=true"}},
		{"ready", "True", time.Hour, []string{removable + "=true"}},
		{"not-ready", "False", time.Hour, []string{removable + "=true"}},
		{"no-condition", "", 0, []string{removable + "=true"}},
		{"control-plane", "Unknown", 2 * time.Hour,
			[]string{removable + "=true", "node-role.kubernetes.io/control-plane="}},
		{"etcd", "Unknown", 2 * time.Hour, []string{removable + "=true", etcdRole + "=true"}},
	} {
		f.createNode(n.name, n.ready, n.age, n.labels...)
	}
	report := f.advance(9 * time.Minute)
	f.expectDecision(report, "dead", "Keep/BelowThreshold")
	if !f.exists("dead") {
		t.Error("the Node was deleted before the observation period ended")
	}
	report = f.advance(90 * time.Second)
	for name, want := range map[string]string{
		"not-labelled": "Refuse/NotOptedIn", "labelled-no": "Refuse/NotOptedIn", "not-yet": "Keep/BelowThreshold",
		"ready":     "Keep/NodeReady",
		"not-ready": "Keep/NodeNotReady", "no-condition": "Refuse/NoReadyCondition",
		"control-plane": "Refuse/ControlPlane", "etcd": "Refuse/ControlPlane", "cp-0": "Keep/NodeReady",
	} {
		f.expectDecision(report, name, want)
		if !f.exists(name) {
			t.Errorf("%s was deleted", name)
		}
	}
	if f.exists("dead") {
		t.Error("Node dead was not deleted: ", messageFor(report, "dead"))
	}
	if m := f.readState(); m.HighWaterMark != 16 || !m.LastDeletionTime.Time.Equal(f.serverNow) {
		t.Errorf("unexpected recovery state: %+v", m)
	}
	deletes := f.proxy.Matching("DELETE nodes")
	if len(deletes) != 1 || !strings.Contains(deletes[0].Body, `"resourceVersion"`) ||
		!strings.Contains(deletes[0].Body, `"uid"`) {
		t.Errorf("got %d deletions, want 1", len(deletes))
	}
	// A re-registered Node starts over.
	f.createNode("dead", "True", time.Minute, removable+"=true")
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/NodeReady")
	// The pruner's own Node is exempt.
	f.setReady("worker-0", "Unknown", time.Hour)
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: worker-0, labels: {"+removable+": \"true\"}}\n")
	f.options.Self = "worker-0"
	f.restart()
	f.expectDecision(f.advance(11*time.Minute), "worker-0", "Refuse/LocalNode")
}

// Each case starts with an Unknown Node that has opted in.
func TestPruneGuards(t *testing.T) {
	lease := func(f *fixture, value string) {
		f.server.Apply(f, nodeLeases,
			"apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: dead, namespace: "+nodeLeases+
				"}\nspec: {holderIdentity: dead, renewTime: "+value+"}\n")
	}
	unknown := func(f *fixture, names ...string) {
		for _, name := range names {
			f.setReady(name, "Unknown", time.Hour)
		}
	}
	for name, test := range map[string]struct {
		change      func(*fixture) // runs after the Node is created
		late        func(*fixture) // runs just before the threshold
		want        string
		wantMessage string
	}{
		"no guard applies": {nil, nil, "", ""},
		"agent alive": {func(f *fixture) { f.members.alive["dead"] = true }, nil, "Refuse/AgentRunning",
			"its kubelet is down or cannot reach the API server"},
		"agent responds to ping": {func(f *fixture) { f.members.reachable["dead"] = true }, nil, "Refuse/AgentRunning",
			"responds"},
		"its Lease is renewed": {func(f *fixture) { lease(f, `"2026-01-01T00:00:00.000000Z"`) },
			func(f *fixture) {
				lease(f, `"2026-01-01T00:10:00.000000Z"`)
			}, "Refuse/LeaseRenewed", ""},
		"Lease idle": {func(f *fixture) { lease(f, `"2026-01-01T00:00:00.000000Z"`) }, nil, "", ""},
		"Leases forbidden": {func(f *fixture) {
			f.proxy.SetFault(apiserver.On("GET leases.coordination.k8s.io",
				apiserver.StatusFault(403, metav1.StatusReasonForbidden, `User "u" cannot get resource "leases"`)))
		}, nil, "Refuse/LeaseUnavailable", "cannot get resource"},
		"a volume": {func(f *fixture) {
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
		"two members of etcd": {func(f *fixture) { f.server.DeleteNode(f, "cp-2") }, nil,
			"Refuse/TooFewEtcdMembers", "2 Ready"},
		"one member is not Ready": {func(f *fixture) { f.setReady("cp-2", "False", time.Hour) }, nil,
			"Refuse/TooFewEtcdMembers", ""},
		"no member of etcd": {func(f *fixture) {
			for i := range 3 {
				f.server.DeleteNode(f, fmt.Sprint("cp-", i))
			}
			f.createNode("cp-3", "True", time.Hour, "node-role.kubernetes.io/control-plane=")
		}, nil, "Refuse/TooFewEtcdMembers", "minReadyEtcdMembers: 0"},
		"etcd label is false": {func(f *fixture) {
			f.server.DeleteNode(f, "cp-2")
			f.createNode("poser", "True", time.Hour, etcdRole+"=false")
		}, nil, "Refuse/TooFewEtcdMembers", "2 Ready"},
		"the clocks are five minutes apart": {func(f *fixture) { f.setReady("dead", "Unknown", -5*time.Minute) }, nil,
			"Keep/BelowThreshold", ""},
		"60 % are Unknown at once": {func(f *fixture) {
			unknown(f, "worker-0", "worker-1", "worker-2",
				"worker-3")
		}, nil, "Refuse/TooManyUnhealthy", "5 of 8"},
		"all of a zone": {func(f *fixture) {
			for _, n := range []string{"dead", "worker-0"} {
				f.server.Apply(f, "", "apiVersion: v1\nkind: Node\nmetadata: {name: "+n+", labels: {"+removable+
					": \"true\", topology.kubernetes.io/zone: a}}\n")
			}
			unknown(f, "worker-0")
		}, nil, "Refuse/ZoneUnhealthy", ""},
		"gossip minority": {func(f *fixture) { f.members.alive = map[string]bool{"cp-0": true, "cp-1": true} },
			nil, "Refuse/InsufficientMembers", ""},
		"an annotation": {func(f *fixture) {
			f.server.Apply(f, "", "apiVersion: v1\nkind: Node\nmetadata: {name: dead, labels: {"+removable+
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
		"it recovers between the list and the deletion": {nil, func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "GET nodes" && strings.HasSuffix(r.URL.Path, "/dead") {
					f.setReady("dead", "True", 0)
				}
				return nil
			})
		}, "Keep/Modified", ""},
		"it recovers between the get and the deletion": {nil, func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == "DELETE nodes" {
					f.setReady("dead", "True", 0)
				}
				return nil
			})
		}, "Keep/Modified", "was modified"},
		"its Lease is renewed between the get and the deletion": {
			func(f *fixture) { lease(f, `"2026-01-01T00:00:00.000000Z"`) }, func(f *fixture) {
				f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
					if apiserver.Class(r) == "GET nodes" && strings.HasSuffix(r.URL.Path, "/dead") {
						lease(f, `"2026-01-01T00:10:00.000000Z"`)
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
		"the API server outage": {nil, func(f *fixture) {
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
				_ = f.server.Dynamic().Resource(leases).Namespace(nodeLeases).Delete(context.Background(), "dead",
					metav1.DeleteOptions{})
			})
			f.createNode("dead", "Unknown", time.Hour, removable+"=true")
			if test.change != nil {
				test.change(f)
			}
			f.advance(590 * time.Second)
			if test.late != nil {
				test.late(f)
			}
			f.reports = nil
			report := f.advance(time.Minute)
			if len(report.Resources) == 0 { // no list was due
				report = f.advance(6 * time.Minute)
			}
			if test.want == "" {
				if f.exists("dead") {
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
			if name != "concurrent deletion" && !f.exists("dead") {
				t.Error("the Node was deleted")
			}
		})
	}
}

// PruneInterval and MaxUnhealthy hold across restarts.
func TestDeletionLimits(t *testing.T) {
	f := newFixture(t)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removable+"=true") // 3 of 10
	}
	remaining := func() (n int) {
		for i := range 3 {
			if f.exists(fmt.Sprint("dead-", i)) {
				n++
			}
		}
		return n
	}
	report := f.advance(11 * time.Minute)
	if remaining() != 2 {
		t.Fatalf("%d are left after the first", remaining())
	}
	refused := 0
	for finding := range report.Findings() {
		if finding.Reason == RateLimited && !finding.NotBefore.IsZero() {
			refused++
		}
	}
	if refused != 2 {
		t.Errorf("%d are reported as waiting for the first: %+v", refused, report)
	}
	minuteAgo := func() {
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
			fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
				f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	}
	minuteAgo()
	f.restart()
	f.advance(11 * time.Minute)
	if remaining() != 1 {
		t.Errorf("%d are left after the second", remaining())
	}
	// Two more Nodes fail. Including the two deleted Nodes, 5 of 10 are unhealthy.
	f.server.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: worker-1, labels: {"+removable+": \"true\"}}\n")
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "Unknown", time.Hour)
		f.members.alive[name] = false
	}
	minuteAgo()
	f.restart()
	report = f.advance(11 * time.Minute)
	if remaining() != 1 || !f.exists("worker-1") {
		t.Error("deletions exceeded maxUnhealthy")
	}
	f.expectDecision(report, "worker-1", "Refuse/TooManyUnhealthy", "5 of 10")
	// The high-water mark is lowered after an hour of stability.
	for _, name := range []string{"dead-0", "dead-1", "dead-2"} {
		if f.exists(name) {
			f.server.DeleteNode(t, name)
		}
	}
	for _, name := range []string{"worker-0", "worker-1"} {
		f.setReady(name, "True", time.Hour)
		f.members.alive[name] = true
	}
	f.createNode("not-ours", "Unknown", time.Hour) // not opted in, so it is ignored
	f.advance(59 * time.Minute)
	if m := f.readState(); m.HighWaterMark != 10 {
		t.Errorf("before an hour: %+v", m)
	}
	f.advance(15 * time.Minute) // covers two lists, including jitter
	if m := f.readState(); m.HighWaterMark != 8 {
		t.Errorf("after an hour: %+v", m)
	}
}

// Two independent pruners share one deletion per interval.
func TestTwoPruners(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(5 * time.Minute)
	for i := range 3 {
		f.createNode(fmt.Sprint("dead-", i), "Unknown", time.Hour, removable+"=true")
	}
	other := f.newRecovery()
	start := f.now
	for step := time.Duration(0); step <= 8*time.Minute; step += leasePollInterval {
		for _, r := range []*Recovery{f.recovery, other} {
			f.now = start.Add(step)
			r.Reconcile(t.Context())
		}
	}
	gone := 0
	for i := range 3 {
		name := fmt.Sprint("dead-", i)
		if !f.exists(name) {
			gone++
		} else if got := f.taintsOf(name); got != ourTaint {
			t.Errorf("%s has %s", name, got)
		}
	}
	if gone != 1 {
		t.Errorf("%d Nodes were deleted within a minute", gone)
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
		t.Fatal("they did not race")
	}
	f.proxy.SetFault(nil)
	gone = 0
	for i := range 3 {
		if !f.exists(fmt.Sprint("dead-", i)) {
			gone++
		}
	}
	if gone != 2 || report.Removed() != 0 {
		t.Errorf("got %d deletions, %d by the losing pruner; want 2 and 0", gone, report.Removed())
	}
	for finding := range report.Findings() {
		if finding.Reason == ReportUnavailable && strings.Contains(finding.Message, "another pruner") {
			return
		}
	}
	t.Errorf("no finding reports the conflict: %s %s", report.State, report.Message)
}

func TestRecoveryReportAndPlan(t *testing.T) {
	f := newFixture(t)
	f.options.Mode = status.Report
	f.enableTaint(10 * time.Minute)
	f.createNode("dead", "Unknown", 5*time.Minute, removable+"=true")
	f.createNode("long-dead", "Unknown", time.Hour, removable+"=true")
	f.createNode("back", "True", time.Hour)
	f.setTaints("back", `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`)
	report := f.advance(11 * time.Minute)
	f.expectDecision(report, "dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(report, "back", "Untaint/NodeRecovered")
	if !strings.Contains(report.Message, "the mode is Report") {
		t.Error(report.Message)
	}
	f.options.Members = nil
	plan := f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Taint/UnknownTimeoutExceeded")
	f.expectDecision(plan, "back", "Untaint/NodeRecovered")
	f.options.Policy.TaintAfter = 0
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "long-dead", "Prune/UnknownTimeoutExceeded")
	f.expectDecision(plan, "dead", "Keep/BelowThreshold")
	for finding := range plan.Findings() {
		if finding.Key == "dead" {
			if in := finding.NotBefore.Sub(f.serverNow); in < 4*time.Minute || in > 6*time.Minute {
				t.Errorf("not before %v", finding.NotBefore)
			}
		}
	}
	for _, r := range f.proxy.Requests() {
		if r.Method != http.MethodGet {
			t.Errorf("%s %s", r.Method, r.Path)
		}
	}
}

// The annotation blocks a deletion even if it is added after the decision.
func TestPaused(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	pause := func(value string) {
		if _, err := f.server.Dynamic().Resource(v1alpha1.SweepReports).Patch(t.Context(), f.options.Report,
			types.MergePatchType, fmt.Appendf(nil, `{"metadata": {"annotations": {%q: %s}}}`, PausedAnnotation, value),
			metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	pause(`"an upgrade"`)
	f.expectDecision(f.advance(11*time.Minute), "dead", "Refuse/Paused", "an upgrade")
	pause("null")
	f.members.onPing = func() { pause(`"a late one"`) } // right before the deletion
	maxInterval := f.options.Interval * 11 / 10         // including jitter
	f.expectDecision(f.advance(maxInterval), "dead", "Refuse/Paused", "a late one")
	if !f.exists("dead") {
		t.Fatal("the Node was deleted while paused")
	}
	f.members.onPing = nil
	pause("null")
	if f.advance(maxInterval); f.exists("dead") {
		t.Error("the Node was not deleted after resuming")
	}
}

func TestOnlyEnforceModeWrites(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.createNode("tainted", "Unknown", time.Hour, removable+"=true")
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

func TestBlockedNodesAreRotated(t *testing.T) {
	f := newFixture(t)
	f.options.Policy.MaxUnhealthy, f.options.Policy.PruneAfter = 100, 2*time.Minute
	f.restart()
	for i := range maxWatched + 2 {
		name := fmt.Sprint("attached-", i)
		f.createNode(name, "Unknown", 2*time.Hour, removable+"=true")
		attachment := apiserver.Unique("csi")
		f.server.Apply(t, "", "apiVersion: storage.k8s.io/v1\nkind: VolumeAttachment\nmetadata: {name: "+attachment+
			"}\nspec: {attacher: a, nodeName: "+name+", source: {persistentVolumeName: pv}}\n")
		t.Cleanup(func() { f.server.Delete(t, volumeAttachments, "", attachment) })
	}
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	if len(f.deletedAfter(10*time.Minute, "dead")) == 0 {
		t.Error("the Node was starved by blocked Nodes")
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"lastDeletionTime": null}}}`)
	f.advance(time.Minute)
	lists := len(f.proxy.Matching("LIST nodes"))
	f.advance(time.Hour)
	if lists = len(f.proxy.Matching("LIST nodes")) - lists; lists > 16 {
		t.Errorf("%d lists of Nodes in an hour in which nothing changed", lists)
	}
}

func TestDeniedDeletionDoesNotStarveNodes(t *testing.T) {
	f := newFixture(t)
	f.createNode("refused", "Unknown", 2*time.Hour, removable+"=true")
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == "DELETE nodes" && strings.HasSuffix(r.URL.Path, "/refused") {
			return apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
		}
		return nil
	})
	f.advance(11 * time.Minute)
	if n := len(f.proxy.Matching("DELETE nodes")); n != 1 || !f.exists("dead") {
		t.Errorf("%d deletions; dead exists: %v", n, f.exists("dead"))
	}
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		fmt.Sprintf(`{"status": {"recovery": {"lastDeletionTime": %q}}}`,
			f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)))
	if got := f.deletedAfter(6*time.Minute, "dead", "refused"); !slices.Equal(got, []string{"dead"}) {
		t.Errorf("deleted %v, want [dead]", got)
	}
}

// A departure triggers a list a minute later, unless the member has rejoined, as in a rolling update.
func TestDepartures(t *testing.T) {
	f := newFixture(t)
	f.advance(10 * time.Second)
	lists := func(d time.Duration) int {
		f.proxy.Reset()
		f.advance(d)
		return len(f.proxy.Matching("LIST nodes"))
	}
	for _, name := range []string{"worker-0", "worker-1", "worker-2"} {
		f.members.depart(name)
		f.recovery.Next()
		f.members.alive[name] = true
	}
	if n := lists(2 * time.Minute); n != 0 {
		t.Errorf("%d lists for agents that were restarted", n)
	}
	f.members.depart("worker-0")
	if n := lists(59 * time.Second); n != 0 {
		t.Errorf("%d lists before the Node is Unknown", n)
	}
	if n := lists(time.Second); n != 1 {
		t.Errorf("got %d lists after departureDelay, want 1", n)
	}
	if n := lists(time.Minute); n != 0 {
		t.Errorf("%d lists afterwards", n)
	}
}

// An ambiguous write of the state is not repeated, and invalid state blocks recovery.
func TestUnavailableState(t *testing.T) {
	f := newFixture(t)
	f.createNode("dead", "Unknown", time.Hour, removable+"=true")
	f.advance(9 * time.Minute)
	f.proxy.Reset()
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
	if n := len(f.proxy.Matching("PATCH sweepreports.unstale.dev/status")); n != 1 || !f.exists("dead") {
		t.Errorf("%d writes; it exists: %v", n, f.exists("dead"))
	}
	f.proxy.SetFault(nil)
	f.expectDecision(f.advance(5*time.Minute), "dead", "Refuse/RateLimited") // the deletion was recorded
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.options.Report,
		`{"status": {"recovery": {"highWaterMark": 92233720368547758, "lastDeletionTime": null}}}`)
	f.expectDecision(f.advance(6*time.Minute), "dead", "Refuse/ReportUnavailable", "out of range")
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
		f.createNode(names[i], "Unknown", time.Hour, removable+"=true")
	}
	plan := f.newRecovery().Plan(t.Context())
	for _, name := range names {
		f.expectDecision(plan, name, "Prune/UnknownTimeoutExceeded")
	}
	f.options.Policy.MaxUnhealthy = 40
	f.proxy.Reset()
	plan = f.newRecovery().Plan(t.Context())
	f.expectDecision(plan, "dead-0", "Refuse/TooManyUnhealthy")
	if n := len(f.proxy.Matching("GET leases.coordination.k8s.io")); n != 0 {
		t.Errorf("got %d Lease reads, want 0", n)
	}
}

// A write whose response is lost counts as applied, and a rejected write is not retried in a tight loop.
func TestAmbiguousNodeWrites(t *testing.T) {
	f := newFixture(t)
	f.enableTaint(time.Hour)
	f.createNode("dead", "Unknown", 2*time.Hour, removable+"=true")
	done := func() string {
		var verdicts []string
		for _, e := range f.logs.FilterMessage("node action applied").All() {
			verdicts = append(verdicts, fmt.Sprint(e.ContextMap()["verdict"]))
		}
		return strings.Join(verdicts, " ")
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", apiserver.StatusFault(422, metav1.StatusReasonInvalid, "denied by policy")))
	f.advance(3 * time.Minute)
	f.proxy.Reset()
	f.expectDecision(f.advance(6*time.Minute), "dead", "Keep/Modified", "denied by policy")
	if n := len(f.proxy.Matching("LIST nodes")); n > 3 || done() != "" {
		t.Errorf("%d lists of Nodes; done: %s", n, done())
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(6 * time.Minute)
	if got := f.taintsOf("dead"); got != ourTaint || done() != "Taint" {
		t.Errorf("got taints %q; done: %s", got, done())
	}
	f.proxy.SetFault(apiserver.On("DELETE nodes", &apiserver.Fault{DropResponse: true}))
	f.advance(time.Hour)
	if f.exists("dead") || done() != "Taint Prune" {
		t.Errorf("it exists: %v; done: %s", f.exists("dead"), done())
	}
	f.proxy.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{Drop: true}))
	f.createNode("other", "Unknown", 2*time.Hour, removable+"=true")
	if f.advance(10 * time.Minute); done() != "Taint Prune" {
		t.Errorf("done: %s", done())
	}
}
