package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// fixture runs a Recovery with a fake clock against a real API server behind a proxy. The server's clock appears
// frozen, so tests backdate conditions to age a Node.
type fixture struct {
	*testing.T
	server    *apiserver.Server
	proxy     *apiserver.Proxy
	options   Options
	recovery  *Recovery
	members   *fakeMembers
	logs      *observer.ObservedLogs
	now       time.Time
	serverNow time.Time             // reported in the Date header of every response
	reports   []status.TargetReport // one per list
	user      string                // user to impersonate; empty for an administrator
}

// fakeMembers implements Members.
type fakeMembers struct {
	alive, reachable map[string]bool
	departed         []string
	onPing           func() // called by Ping
	partitioned      bool   // hides all members
}

func (m *fakeMembers) Alive(name string) bool { return m.alive[name] && !m.partitioned }

func (m *fakeMembers) Ping(_ context.Context, name string) bool {
	if m.onPing != nil {
		m.onPing()
	}
	return m.reachable[name]
}

func (m *fakeMembers) Departed() []string {
	departed := m.departed
	m.departed = nil
	return departed
}

func (m *fakeMembers) depart(name string) {
	m.alive[name] = false
	m.departed = append(m.departed, name)
}

const removable = "unstale.dev/removable"

// newFixture creates the Ready etcd members cp-0 to cp-2, the Ready workers worker-0 to worker-3, and a pruner on cp-0.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, server: apiserver.Shared(t), members: &fakeMembers{alive: map[string]bool{},
		reachable: map[string]bool{}}, now: noon, serverNow: time.Now().Truncate(time.Second)}
	definition, err := os.ReadFile("../../deploy/crds/unstale.dev_sweepreports.yaml")
	if err != nil {
		t.Fatal(err)
	}
	f.server.Install(t, string(definition))
	f.server.Apply(t, nodeLeases, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+nodeLeases+"}\n")
	f.options = Options{
		Policy: Policy{
			PruneAfter: 10 * time.Minute, Label: removable, TaintSelector: map[string]string{removable: "true"},
			MinReadyEtcdMembers: 3, MaxUnhealthy: 40,
			PruneInterval: time.Minute,
		},
		Mode: status.Enforce, Report: apiserver.Unique("report"), Self: "cp-0", Interval: 5 * time.Minute,
		Members: f.members,
	}
	f.server.Apply(t, "", fmt.Sprintf("apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n",
		f.options.Report))
	for i := range 3 {
		f.createNode(fmt.Sprint("cp-", i), "True", time.Hour, etcdRole+"=true", "node-role.kubernetes.io/control-plane=")
	}
	for i := range 4 {
		f.createNode(fmt.Sprint("worker-", i), "True", time.Hour)
	}
	f.proxy = f.server.Proxy(t)
	f.restart()
	return f
}

// restart simulates a process restart.
func (f *fixture) restart() {
	f.Helper()
	f.recovery = f.newRecovery()
}

func (f *fixture) newRecovery() *Recovery {
	f.Helper()
	config := f.proxy.Config()
	if f.user != "" {
		config = f.proxy.As(f.user)
	}
	config.Wrap(f.freezeServerClock)
	config.Wrap(failFast)
	config.RateLimiter = flowcontrol.NewFakeAlwaysRateLimiter()
	client, err := kube.NewClient(config, "unstale-test")
	if err != nil {
		f.Fatal(err)
	}
	core, logs := observer.New(zapcore.InfoLevel)
	f.logs = logs
	r := New(f.options, client, zap.New(core))
	r.Now = func() time.Time { return f.now }
	return r
}

// failFast masks transport errors, because client-go retries a GET for ten seconds after an EOF or a connection reset.
func failFast(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		resp, err := next.RoundTrip(r)
		if err != nil {
			return nil, errors.New("connection failed")
		}
		return resp, nil
	})
}

// freezeServerClock sets the Date header of each response to s.serverNow. Recovery derives the server time from that
// header, so real time would otherwise shift its schedule and expire PruneInterval.
func (f *fixture) freezeServerClock(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		resp, err := next.RoundTrip(r)
		if err == nil {
			resp.Header.Set("Date", f.serverNow.UTC().Format(http.TimeFormat))
		}
		return resp, err
	})
}

// createNode creates a Node whose Ready condition has the given age, or is missing if ready is empty. Ready Nodes have
// a live agent.
func (f *fixture) createNode(name string, ready corev1.ConditionStatus, age time.Duration, labels ...string) {
	f.Helper()
	set := map[string]string{}
	for _, l := range labels {
		key, value, _ := strings.Cut(l, "=")
		set[key] = value
	}
	f.server.CreateNode(f, name, set)
	f.setTaints(name) // clear the taint added by admission
	if ready != "" {
		f.setReady(name, ready, age)
	}
	f.members.alive[name] = ready == corev1.ConditionTrue
}

func (f *fixture) setReady(name string, ready corev1.ConditionStatus, age time.Duration) {
	f.Helper()
	f.server.PatchStatus(f, apiserver.Nodes, "", name,
		fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`,
			ready, f.serverNow.Add(-age).UTC().Format(time.RFC3339)))
}

// setTaints replaces a Node's taints.
func (f *fixture) setTaints(name string, taints ...string) {
	f.Helper()
	patch := fmt.Appendf(nil, `{"spec": {"taints": [%s]}}`, strings.Join(taints, ","))
	if _, err := f.server.Dynamic().Resource(apiserver.Nodes).Patch(f.Context(), name, "application/merge-patch+json",
		patch, metav1.PatchOptions{}); err != nil {
		f.Fatal(err)
	}
}

// taintsOf formats a Node's taints as key=value:effect.
func (f *fixture) taintsOf(name string) string {
	f.Helper()
	n := f.getNode(name)
	var all []string
	for _, t := range n.Taints {
		all = append(all, t.ToString())
	}
	return strings.Join(all, " ")
}

func (f *fixture) getNode(name string) NodeView {
	f.Helper()
	n, err := parseNode(string(f.server.GetJSON(f, "/api/v1/nodes/"+name)))
	if err != nil {
		f.Fatal(err)
	}
	return n
}

func (f *fixture) exists(name string) bool { return f.server.Exists(f, apiserver.Nodes, "", name) }

// advance steps the clock by d, runs every reconcile that is due, and returns the last report.
func (f *fixture) advance(d time.Duration) status.TargetReport {
	f.Helper()
	return advanceRecovery(f, f.recovery, d)
}

func advanceRecovery(f *fixture, r *Recovery, d time.Duration) (last status.TargetReport) {
	end := f.now.Add(d)
	for {
		if report, listed := r.Reconcile(f.Context()); listed {
			last = report
			f.reports = append(f.reports, report)
		}
		next := r.Next()
		if !next.After(f.now) {
			f.Fatalf("the next reconcile is at %v, not after %v", next, f.now)
		}
		if next.After(end) {
			f.now = end
			return last
		}
		f.now = next
	}
}

// decisionFor formats a Node's finding as Verdict/Reason.
func decisionFor(report status.TargetReport, name string) string {
	for finding := range report.Findings() {
		if finding.Key == name {
			return fmt.Sprintf("%s/%s", finding.Verdict, finding.Reason)
		}
	}
	return "none"
}

func messageFor(report status.TargetReport, name string) string {
	for finding := range report.Findings() {
		if finding.Key == name {
			return finding.Message
		}
	}
	return ""
}

func (f *fixture) expectDecision(report status.TargetReport, name, want string, substrings ...string) {
	f.Helper()
	if got := decisionFor(report, name); got != want {
		f.Errorf("%s: %s (%s), want %s; %s %s", name, got, messageFor(report, name), want, report.State, report.Message)
	}
	for _, w := range substrings {
		if got := messageFor(report, name); !strings.Contains(got, w) {
			f.Errorf("%s: the message %q does not contain %q", name, got, w)
		}
	}
}

func (f *fixture) readState() v1alpha1.RecoveryStatus {
	f.Helper()
	m, err := f.recovery.readState(f.Context())
	if err != nil {
		f.Fatal(err)
	}
	return m
}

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
