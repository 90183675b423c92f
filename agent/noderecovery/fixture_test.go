package noderecovery

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// fixture runs a Recovery with a fake clock against a real API server behind a proxy. The server's clock appears
// frozen, so tests backdate conditions to age a Node.
type fixture struct {
	*testing.T
	server     *apiserver.Server
	proxy      *apiserver.Proxy
	options    Options
	recovery   *Recovery
	members    *fakeMembers
	logs       *observer.ObservedLogs
	now        time.Time
	serverNow  time.Time             // the API server's time, as each Recovery sees it
	reports    []status.TargetReport // one per list
	user       string                // user to impersonate; empty for an administrator
	leaseCache sync.Map              // serialized responses by URL path
}

// fakeMembers implements Members.
type fakeMembers struct {
	alive       map[string]bool // agents that are live members
	reachable   map[string]bool // agents that respond to Ping
	departed    []string        // agents that have left since the last call of Departed
	onPing      func()          // called by Ping
	partitioned bool            // hides all members
}

func (m *fakeMembers) Alive(name string) bool { return m.alive[name] && !m.partitioned }

func (m *fakeMembers) Ping(_ context.Context, name string) bool {
	if m.onPing != nil {
		m.onPing()
	}
	return m.reachable[name]
}

// Departed returns the agents that have left since the last call.
func (m *fakeMembers) Departed() []string {
	departed := m.departed
	m.departed = nil
	return departed
}

// depart simulates an agent that leaves the gossip cluster.
func (m *fakeMembers) depart(name string) {
	m.alive[name] = false
	m.departed = append(m.departed, name)
}

const (
	removableLabel = "unstale.dev/removable"
	// optInLabel opts a Node in to recovery, in the key=value form that createNode takes.
	optInLabel = removableLabel + "=true"

	// ownTaintJSON and ownTaintString are unstale's taint, as setTaints takes it and as taintsOf returns it.
	ownTaintJSON   = `{"key": "node.kubernetes.io/out-of-service", "value": "unstale", "effect": "NoExecute"}`
	ownTaintString = "node.kubernetes.io/out-of-service=unstale:NoExecute"

	// actionApplied takes the place of an expected Verdict/Reason in test cases where the Node must be tainted or deleted.
	actionApplied = "applied"
)

var (
	installOnce sync.Once
	// initialVersions holds the resourceVersions with which the fixture's seven Nodes were created.
	initialVersions = map[string]string{}
)

// newFixture creates a cluster of seven Ready Nodes: the etcd members cp-0 to cp-2, and the workers worker-0 to
// worker-3. A Recovery, called the "pruner", runs on cp-0. The pruner deletes an opted-in Node after the Node has been
// Unknown for ten minutes, and accepts the label as proof. Tainting is disabled.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	f := &fixture{
		T:         t,
		server:    apiserver.Shared(t),
		members:   &fakeMembers{alive: map[string]bool{}, reachable: map[string]bool{}},
		now:       testTime,
		serverNow: testTime.Add(-24 * time.Hour),
	}
	f.options = Options{
		Policy:   prunePolicy(),
		Mode:     status.Enforce,
		Report:   apiserver.Unique("report"),
		Self:     "cp-0",
		Interval: 5 * time.Minute,
		Members:  f.members,
	}

	installOnce.Do(func() {
		f.server.Install(t, framework.ReadFile(t, "../../deploy/chart/unstale/crds/sweepreports.yaml"))
		for _, crd := range []apiserver.CRD{machineCRD, infraCRD, poolCRD, boxCRD, hostCRD} {
			f.server.Install(t, crd.YAML())
		}
		for _, name := range []string{corev1.NamespaceNodeLease, infraNamespace} {
			f.applyf("", "apiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", name)
		}
	})
	f.applyf("", "apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: %s}\n", f.options.Report)

	f.resetNodes()

	upstream := f.server.Config()
	upstream.Wrap(f.cacheLeases)
	var err error
	if f.proxy, err = apiserver.NewProxy(upstream); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.proxy.Close)
	f.restart()
	return f
}

// resetNodes undoes the changes of earlier tests, which is much cheaper than creating seven Nodes for each test.
func (f *fixture) resetNodes() {
	list, err := f.server.Dynamic().Resource(apiserver.Nodes).List(f.Context(), metav1.ListOptions{})
	if err != nil {
		f.Fatal(err)
	}
	unchanged := sets.New[string]()
	for _, node := range list.Items {
		if node.GetResourceVersion() == initialVersions[node.GetName()] {
			unchanged.Insert(node.GetName())
			continue
		}
		if len(node.GetFinalizers()) > 0 {
			f.mergePatch(apiserver.Nodes, node.GetName(), removeFinalizersPatch)
		}
		err := f.server.Dynamic().Resource(apiserver.Nodes).Delete(f.Context(), node.GetName(), metav1.DeleteOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			f.Fatal(err)
		}
	}

	for _, name := range []string{"cp-0", "cp-1", "cp-2", "worker-0", "worker-1", "worker-2", "worker-3"} {
		f.members.alive[name] = true
		if unchanged.Has(name) {
			continue
		}
		var labels []string
		if strings.HasPrefix(name, "cp-") {
			labels = []string{kube.EtcdRole + "=true", "node-role.kubernetes.io/control-plane="}
		}
		initialVersions[name] = f.createNode(name, "True", time.Hour, labels...)
	}
}

// cacheLeases repeats the API server's response for a Lease until renewLease changes it. Otherwise, polls would make up
// most of the load.
func (f *fixture) cacheLeases(next http.RoundTripper) http.RoundTripper {
	return roundTripper(func(r *http.Request) (*http.Response, error) {
		if apiserver.Class(r) != "GET leases.coordination.k8s.io" {
			return next.RoundTrip(r)
		}
		if cached, ok := f.leaseCache.Load(r.URL.Path); ok {
			return http.ReadResponse(bufio.NewReader(bytes.NewReader(cached.([]byte))), r)
		}
		resp, err := next.RoundTrip(r)
		if err != nil {
			return nil, err
		}
		serialized, err := httputil.DumpResponse(resp, true)
		f.leaseCache.Store(r.URL.Path, serialized)
		return resp, err
	})
}

func (f *fixture) deleteAllOnCleanup(resource schema.GroupVersionResource, namespace string) {
	f.Cleanup(func() {
		client := f.server.Dynamic().Resource(resource).Namespace(namespace)
		if err := client.DeleteCollection(context.Background(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
			f.Error(err)
		}
	})
}

// applyf formats a YAML manifest and applies it. namespace is the default for namespaced objects.
func (f *fixture) applyf(namespace, format string, args ...any) {
	f.Helper()
	f.server.Apply(f, namespace, fmt.Sprintf(format, args...))
}

// restart simulates a process restart: it replaces the pruner with one that has no observations and uses the current
// f.options.
func (f *fixture) restart() {
	f.Helper()
	f.recovery = f.newRecovery()
}

// newRecovery returns a Recovery that uses the fake clock and sends its requests through the proxy. If f.user is set,
// the requests impersonate that user. newRecovery also points f.logs at the new Recovery's log.
func (f *fixture) newRecovery() *Recovery {
	f.Helper()
	config := f.proxy.Config()
	if f.user != "" {
		config = f.proxy.As(f.user)
	}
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
	r.ServerNow = func() time.Time { return f.serverNow }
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

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// createNode creates a Node whose Ready condition has the given status and age. An empty status omits the condition.
// Each label has the form key=value. Only a Ready Node gets a live agent. It returns the Node's resourceVersion.
func (f *fixture) createNode(name string, ready corev1.ConditionStatus, age time.Duration, labels ...string) string {
	f.Helper()
	node := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Node"}}
	node.SetName(name)
	node.SetLabels(parseLabels(labels))
	if ready != "" {
		condition := corev1.NodeCondition{Type: "Ready", Status: ready, LastTransitionTime: metav1.NewTime(f.serverNow.Add(-age))}
		node.Object["status"] = corev1.NodeStatus{Conditions: []corev1.NodeCondition{condition}}
	}
	if _, err := f.server.Dynamic().Resource(apiserver.Nodes).Create(f.Context(), node, metav1.CreateOptions{}); err != nil {
		f.Fatal(err)
	}
	f.members.alive[name] = ready == corev1.ConditionTrue
	return f.mergePatch(apiserver.Nodes, name, `{"spec": {"taints": []}}`) // clear the taint added by admission
}

// createFailedNode creates a Node that has opted in to recovery, has been Unknown for an hour, and has no live agent.
func (f *fixture) createFailedNode(name string) {
	f.Helper()
	f.createNode(name, corev1.ConditionUnknown, time.Hour, optInLabel)
}

// optIn adds the opt-in label to an existing Node.
func (f *fixture) optIn(name string) {
	f.Helper()
	f.applyf("", "apiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {%s: 'true'}}\n", name, removableLabel)
}

// parseLabels converts labels of the form key=value to a map. A label without "=" has an empty value.
func parseLabels(labels []string) map[string]string {
	parsed := map[string]string{}
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		parsed[key] = value
	}
	return parsed
}

// setReady sets the status of a Node's Ready condition, and backdates its lastTransitionTime by age.
func (f *fixture) setReady(name string, ready corev1.ConditionStatus, age time.Duration) {
	f.Helper()
	since := f.serverNow.Add(-age).UTC().Format(time.RFC3339)
	patch := fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": %q, "lastTransitionTime": %q}]}}`, ready, since)
	f.server.PatchStatus(f, apiserver.Nodes, "", name, patch)
}

// setTaints replaces a Node's taints. Each taint is a JSON object.
func (f *fixture) setTaints(name string, taints ...string) {
	f.Helper()
	f.mergePatch(apiserver.Nodes, name, fmt.Sprintf(`{"spec": {"taints": [%s]}}`, strings.Join(taints, ",")))
}

// mergePatch sends a JSON merge patch for a cluster-scoped object, and returns the new resourceVersion.
func (f *fixture) mergePatch(resource schema.GroupVersionResource, name, patch string) string {
	f.Helper()
	client := f.server.Dynamic().Resource(resource)
	patched, err := client.Patch(f.Context(), name, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
	if err != nil {
		f.Fatal(err)
	}
	return patched.GetResourceVersion()
}

// taintsOf returns a Node's taints in the form key=value:effect, separated by spaces.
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

// countExisting returns how many of the named Nodes exist.
func (f *fixture) countExisting(names []string) int {
	count := 0
	for _, name := range names {
		if f.nodeExists(name) {
			count++
		}
	}
	return count
}

// advance moves the fake clock forward by d. It calls Reconcile at the start, and again at each time that Recovery.Next
// returns. It appends the report of each Node list to f.reports. It returns the last of these reports, or an empty
// report if no list was due.
func (f *fixture) advance(d time.Duration) status.TargetReport {
	f.Helper()
	var last status.TargetReport
	recovery := f.recovery
	end := f.now.Add(d)
	for {
		report, listed := recovery.Reconcile(f.Context())
		if listed {
			last = report
			f.reports = append(f.reports, report)
		}

		next := recovery.Next()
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

// reconcileUntil calls Reconcile repeatedly until the done function returns true, and returns the last report. Between
// calls, it moves the fake clock to the time that Recovery.Next returns. It gives up after 100 calls.
func (f *fixture) reconcileUntil(done func() bool) status.TargetReport {
	var report status.TargetReport
	for range 100 {
		report, _ = f.recovery.Reconcile(f.Context())
		if done() {
			break
		}
		f.now = f.recovery.Next()
	}
	return report
}

// isNodeRequest reports whether r is a request of the given class, such as "GET nodes", for the named Node.
func isNodeRequest(r *http.Request, class, name string) bool {
	return apiserver.Class(r) == class && strings.HasSuffix(r.URL.Path, "/"+name)
}

// beforeNodeRequest makes the proxy call fn before it forwards each request of the given class for the named Node.
func (f *fixture) beforeNodeRequest(class, name string, fn func()) {
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if isNodeRequest(r, class, name) {
			fn()
		}
		return nil
	})
}

// forbidden returns a fault that responds with 403 and the given message.
func forbidden(message string) *apiserver.Fault {
	return apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, message)
}

// decisionFor formats a Node's finding as Verdict/Reason. It returns "none" if the report does not contain the Node.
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

// describeDecision formats a Node's finding and the state of the report, for failure messages.
func describeDecision(report status.TargetReport, name string) string {
	return fmt.Sprintf("%s (%s); report: %s %s", decisionFor(report, name), messageFor(report, name), report.State, report.Message)
}

// expectDecision verifies that a Node's finding has the wanted Verdict/Reason, and that its message contains the substrings.
func (f *fixture) expectDecision(report status.TargetReport, name, want string, substrings ...string) {
	f.Helper()
	if decisionFor(report, name) != want {
		f.Errorf("Node %s: want %s, got %s", name, want, describeDecision(report, name))
	}
	message := messageFor(report, name)
	for _, substring := range substrings {
		if !strings.Contains(message, substring) {
			f.Errorf("%s: the message %q does not contain %q", name, message, substring)
		}
	}
}

// readState returns status.recovery of the SweepReport.
func (f *fixture) readState() v1alpha1.RecoveryStatus {
	f.Helper()
	state, err := f.recovery.readState(f.Context())
	if err != nil {
		f.Fatal(err)
	}
	return state
}

// patchState merges a JSON value into status.recovery of the SweepReport.
func (f *fixture) patchState(value string) {
	f.Helper()
	f.server.PatchStatus(f, v1alpha1.SweepReports, "", f.options.Report, `{"status": {"recovery": `+value+`}}`)
}

// expirePruneInterval ends the prune interval by setting the time of the last deletion to one minute ago. The interval
// never ends by itself, because the fixture freezes the API server's clock.
func (f *fixture) expirePruneInterval() {
	f.Helper()
	lastDeletion := f.serverNow.Add(-time.Minute).UTC().Format(metav1.RFC3339Micro)
	f.patchState(fmt.Sprintf(`{"lastDeletionTime": %q}`, lastDeletion))
}

// attachVolume creates a VolumeAttachment for a Node, with a name that starts with "csi", until the test ends.
func (f *fixture) attachVolume(node string) {
	f.Helper()
	name := apiserver.Unique("csi")
	f.applyf("", `
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: %s}
spec: {attacher: a, nodeName: %s, source: {persistentVolumeName: pv}}
`, name, node)
	f.Cleanup(func() { f.server.Delete(f, status.VolumeAttachments.GroupVersionResource, "", name) })
}

// renewLease applies a Node's Lease with the given renewTime, and deletes it when the test ends.
func (f *fixture) renewLease(node, renewTime string) {
	f.Helper()
	f.applyf(corev1.NamespaceNodeLease, `
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: %s, namespace: %s}
spec: {holderIdentity: %s, renewTime: %q}
`, node, corev1.NamespaceNodeLease, node, renewTime)
	f.leaseCache.Clear()
	f.deleteAllOnCleanup(leases, corev1.NamespaceNodeLease)
}

// enableTaintAndPruneAfter restarts the pruner with a policy that taints opted-in Nodes after two minutes. Nodes are
// deleted after pruneAfter, or never if it is zero.
func (f *fixture) enableTaintAndPruneAfter(pruneAfter time.Duration) {
	f.options.Policy.TaintAfter = 2 * time.Minute
	f.options.Policy.PruneAfter = pruneAfter
	f.restart()
}

// enableTaintWithoutPrune restarts the pruner with a policy that taints opted-in Nodes after two minutes, and deletes none.
func (f *fixture) enableTaintWithoutPrune() { f.enableTaintAndPruneAfter(0) }

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }
