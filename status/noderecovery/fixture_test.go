package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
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

const removableLabel = "unstale.dev/removable"

// newFixture creates the Ready etcd members cp-0 to cp-2, the Ready workers worker-0 to worker-3, and a pruner on cp-0.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{T: t, server: apiserver.Shared(t), members: &fakeMembers{alive: map[string]bool{},
		reachable: map[string]bool{}}, now: testTime, serverNow: time.Now().Truncate(time.Second)}
	crd, err := os.ReadFile("../../deploy/crds/unstale.dev_sweepreports.yaml")
	if err != nil {
		t.Fatal(err)
	}
	f.server.Install(t, string(crd))
	f.server.Apply(t, corev1.NamespaceNodeLease, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+corev1.NamespaceNodeLease+"}\n")
	f.options = Options{
		Policy: Policy{
			PruneAfter: 10 * time.Minute, Label: removableLabel, TaintSelector: map[string]string{removableLabel: "true"},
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

// freezeServerClock sets the Date header of each response to f.serverNow. Recovery derives the server time from that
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
	n, err := parseNodeView(string(f.server.GetJSON(f, "/api/v1/nodes/"+name)))
	if err != nil {
		f.Fatal(err)
	}
	return n
}

func (f *fixture) nodeExists(name string) bool { return f.server.Exists(f, apiserver.Nodes, "", name) }

// advance steps the clock by d, runs every reconcile that is due, and returns the last report.
func (f *fixture) advance(d time.Duration) status.TargetReport {
	f.Helper()
	var last status.TargetReport
	r, end := f.recovery, f.now.Add(d)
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

// messageFor returns the message of a Node's finding, or "".
func messageFor(report status.TargetReport, name string) string {
	for finding := range report.Findings() {
		if finding.Key == name {
			return finding.Message
		}
	}
	return ""
}

// expectDecision verifies a Node's Verdict/Reason, and that its message contains the substrings.
func (f *fixture) expectDecision(report status.TargetReport, name, want string, substrings ...string) {
	f.Helper()
	if got := decisionFor(report, name); got != want {
		f.Errorf("Node %s: got %s (%s), want %s; report: %s %s", name, got, messageFor(report, name), want, report.State, report.Message)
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

// renewLease applies a Node's Lease with the given renewTime.
func (f *fixture) renewLease(node, renewed string) {
	f.Helper()
	f.server.Apply(f, corev1.NamespaceNodeLease,
		fmt.Sprintf("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: %s, namespace: %s}\nspec: {holderIdentity: %s, renewTime: %q}\n",
			node, corev1.NamespaceNodeLease, node, renewed))
}

// deletedAfter advances the clock by d and returns the named Nodes that no longer exist.
func (f *fixture) deletedAfter(d time.Duration, names ...string) (deleted []string) {
	f.Helper()
	f.advance(d)
	for _, name := range names {
		if !f.nodeExists(name) {
			deleted = append(deleted, name)
		}
	}
	return deleted
}

// enableTaint restarts the pruner with a policy that taints opted-in Nodes after two minutes, and accepts the opt-in
// label as confirmation. Nodes are deleted after pruneAfter, or never if it is zero.
func (f *fixture) enableTaint(pruneAfter time.Duration) {
	f.options.Policy.TaintAfter, f.options.Policy.PruneAfter, f.options.Policy.ConfirmByLabel = 2*time.Minute, pruneAfter,
		true
	f.restart()
}

const ownTaintString = "node.kubernetes.io/out-of-service=unstale:NoExecute"

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }
