package sweep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/utils/clock"
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// Requests for the fixture's resource, as classified by apiserver.Class.
const (
	getWidget    = "GET widgets.example.com"
	listWidgets  = "LIST widgets.example.com"
	patchWidget  = "PATCH widgets.example.com/status"
	deleteWidget = "DELETE widgets.example.com"
)

const listClaims = "LIST persistentvolumeclaims"

// Common values for the statusYAML argument of newFixture.
const (
	oneStaleEntry = `{nodes: {live-0: 1, gone: 1}}`
	noWidget      = ""
)

// gracePeriod is the grace period of the fixture's target.
const gracePeriod = time.Minute

var (
	startTime      = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	widgets        = apiserver.CRD{Group: "example.com"}
	installWidgets sync.Once
	serverError    = apiserver.StatusFault(500, metav1.StatusReasonInternalError, "etcd is down")
	expiredError   = apiserver.StatusFault(410, metav1.StatusReasonExpired, "too old")
	deniedError    = apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
)

// driver runs a Reconciler and a Tracker for a fixture or a virtualCluster. They start on first use, so a test can modify
// target and opts until then.
type driver struct {
	*testing.T
	target status.Target
	opts   Options
	clock  interface {
		clock.PassiveClock
		Step(time.Duration)
	}
	// start replaces the Tracker and the Reconciler, as a restart of the process would, and waits for the cache to sync.
	start func()
	// previous makes the next start of a virtualCluster a reload, whose Tracker inherits from this one.
	previous *liveness.Tracker

	tracker    *liveness.Tracker
	reconciler *Reconciler
}

// fixture runs a driver with a fake clock against a real API server, through a proxy that injects faults. Nodes are
// cluster-scoped, so tests that use a fixture must not run in parallel.
type fixture struct {
	driver
	server *apiserver.Server
	proxy  *apiserver.Proxy
	logs   *observer.ObservedLogs
	user   string // impersonated unless empty

	stop      func()
	watchGate sync.RWMutex // locked to delay watch events
}

// newFixture creates the given Nodes and, unless statusYAML is noWidget, a Widget named "default" with that status.
func newFixture(t *testing.T, nodes []string, statusYAML string) *fixture {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	f := &fixture{
		driver: driver{T: t, clock: clocktesting.NewFakeClock(startTime)},
		server: apiserver.Shared(t),
		logs:   logs,
		stop:   func() {},
	}
	f.start = f.restart
	installWidgets.Do(func() { f.server.Install(t, widgets.YAML()) })
	f.target = newTarget(f.server.Namespace(t))
	f.opts = Options{Clock: f.clock, Undo: status.UndoLog{Logger: zap.New(core)}}

	f.server.CreateNodes(t, nodes...)
	if statusYAML != noWidget {
		f.applyWidget("default", statusYAML)
	}
	f.proxy = f.server.Proxy(t)
	t.Cleanup(func() { f.stop() }) // restart replaces f.stop
	return f
}

// newTarget returns a target that is trusted, has no maxStale limit, and removes the stale keys of status.nodes.
func newTarget(namespace string) status.Target {
	return status.Target{
		Name:        "test",
		Resource:    widgets.GVR(),
		Namespace:   namespace,
		Paths:       entryPaths("status.nodes"),
		Trusted:     true,
		Mode:        status.Enforce,
		GracePeriod: gracePeriod,
		MaxStale:    unlimitedMaxStale,
	}
}

// liveNodes returns the n names live-0, live-1 and so on.
func liveNodes(n int) []string { return numbered("live-%d", n) }

// itemsFor returns its arguments. It exists to make the item list recognizable in calls of forEntriesAndObjects.
func itemsFor(nodes ...string) []string { return nodes }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// numbered returns n names, formatted with the numbers 0 to n-1.
func numbered(format string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf(format, i)
	}
	return names
}

// initialValue is the value of each entry that statusWithKeys creates.
const initialValue = 1

// statusWithKeys returns a status in YAML whose map status.nodes has the given keys, each with initialValue.
func statusWithKeys(keys ...[]string) string {
	var entries []string
	for _, key := range slices.Concat(keys...) {
		entries = append(entries, fmt.Sprintf("%q: %d", key, initialValue))
	}
	return "{nodes: {" + strings.Join(entries, ", ") + "}}"
}

// entryPaths returns an EntryPath without a NodeField for each field path.
func entryPaths(fieldPaths ...string) []document.EntryPath {
	paths := make([]document.EntryPath, len(fieldPaths))
	for i, fieldPath := range fieldPaths {
		paths[i] = entryPath(fieldPath)
	}
	return paths
}

func entryPath(fieldPath string) document.EntryPath {
	return document.EntryPath{Path: must(document.ParseFieldPath(fieldPath))}
}

// entryPathByField returns a path whose entries are objects that have the node name in nodeField.
func entryPathByField(fieldPath, nodeField string) document.EntryPath {
	path := entryPath(fieldPath)
	path.NodeField = []string{nodeField}
	return path
}

// entryPathByValue returns a path whose entries have the node name as their value.
func entryPathByValue(fieldPath string) document.EntryPath {
	path := entryPath(fieldPath)
	path.NodeField = []string{} // unlike nil, an empty field path selects the value itself
	return path
}

func (f *fixture) setPaths(paths ...document.EntryPath) { f.target.Paths = paths }

func jsonResponse(code int, body string) *apiserver.Fault {
	return &apiserver.Fault{Status: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: body}
}

// metadataList returns a fault that responds with one page of a metadata-only list. itemsJSON is comma-separated.
func metadataList(continueToken, itemsJSON string) *apiserver.Fault {
	const format = `{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{"continue":%q},"items":[%s]}`
	return jsonResponse(http.StatusOK, fmt.Sprintf(format, continueToken, itemsJSON))
}

// onURL injects a fault into the requests of a class whose URL contains substr.
func onURL(class, substr string, fault *apiserver.Fault) apiserver.FaultFunc {
	return func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) == class && strings.Contains(r.URL.String(), substr) {
			return fault
		}
		return nil
	}
}

// runBefore returns a fault that calls fn and then forwards the request.
func runBefore(fn func()) *apiserver.Fault {
	return &apiserver.Fault{Before: func(*http.Request) { fn() }}
}

// gatedTransport delays watch events while gate is locked.
type gatedTransport struct {
	next http.RoundTripper
	gate *sync.RWMutex
}

func (g gatedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := g.next.RoundTrip(r)
	if err == nil && r.URL.Query().Has("watch") {
		resp.Body = gatedBody{ReadCloser: resp.Body, gate: g.gate}
	}
	return resp, err
}

// gatedBody is a response body whose reads do not return while gate is locked.
type gatedBody struct {
	io.ReadCloser
	gate *sync.RWMutex
}

func (b gatedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	// Wait for the gate after the read, which may already have been in progress when the gate was locked.
	b.gate.RLock()
	defer b.gate.RUnlock()
	return n, err
}

// stallWatches keeps watches open, but withholds their events until the test ends.
func (f *fixture) stallWatches() {
	f.watchGate.Lock()
	f.Cleanup(f.watchGate.Unlock)
}

// newClient returns a client without a rate limit that connects through the proxy. If f.user is set, the client acts as
// that user. stallWatches can stall the client's watches.
func (f *fixture) newClient() *kube.Client {
	cfg := f.proxy.Config()
	if f.user != "" {
		cfg = f.proxy.As(f.user)
	}
	cfg.RateLimiter = flowcontrol.NewFakeAlwaysRateLimiter()
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return gatedTransport{next: next, gate: &f.watchGate}
	})
	return must(kube.NewClient(cfg, "unstale-test"))
}

func (f *fixture) restart() {
	f.stop()
	client := f.newClient()
	tracker := liveness.NewTracker(client, f.clock)

	ctx, cancel := context.WithCancel(f.Context())
	var wg sync.WaitGroup
	wg.Go(func() { tracker.Run(ctx) })
	f.stop = func() {
		cancel()
		wg.Wait()
	}

	f.tracker = tracker
	f.reconciler = must(NewReconciler(client, tracker, f.target, f.opts))
	_ = f.reconciler.tracker.WaitForSync(ctx) // failures appear in reports
}

// Result is the outcome of a sweep: the merged report, and the shortest requested delay.
type Result struct {
	Report       status.TargetReport
	RequeueAfter time.Duration
}

// reconcileAll reconciles every key once, and forgets the keys that no longer exist, as an agent's controller does.
func (f *driver) reconcileAll(ctx context.Context) (result Result) {
	unvisited := maps.Clone(f.reconciler.states)
	result.Report = f.reconciler.forEachKey(ctx, 1, func(key types.NamespacedName) status.TargetReport {
		delete(unvisited, key)
		report, requeueAfter := f.reconciler.Reconcile(ctx, key)
		if requeueAfter > 0 && (result.RequeueAfter == 0 || requeueAfter < result.RequeueAfter) {
			result.RequeueAfter = requeueAfter
		}
		return report
	})
	if !result.Report.State.Failed() {
		for key := range unvisited {
			f.reconciler.Forget(key)
		}
	}
	return result
}

// sweep reconciles every key once. It calls start first if that has not happened yet.
func (f *driver) sweep() Result {
	if f.reconciler == nil {
		f.start()
	}
	return f.reconcileAll(f.Context())
}

// sweepAfter advances the fake clock by d, and then sweeps.
func (f *driver) sweepAfter(d time.Duration) Result {
	f.clock.Step(d)
	return f.sweep()
}

// expireGracePeriod sweeps once, which starts the grace period of the stale items, and advances the clock to its end.
func (f *driver) expireGracePeriod() {
	f.sweep()
	f.clock.Step(f.target.GracePeriod)
}

// sweepAcrossGracePeriod sweeps at the start and at the end of a grace period, and returns the second result.
func (f *driver) sweepAcrossGracePeriod() Result {
	f.expireGracePeriod()
	return f.sweep()
}

// sweepUntilIdle sweeps and advances the clock until no requeue is requested, and verifies that the final state is OK. It
// returns the number of removed items and the elapsed fake time.
func (f *driver) sweepUntilIdle() (removed int, elapsed time.Duration) {
	f.Helper()
	const maxSweeps = 200
	for range maxSweeps {
		result := f.sweep()
		removed += result.Report.Removed()
		if result.RequeueAfter == 0 {
			f.expectState(result, status.OK)
			return removed, elapsed
		}
		elapsed += result.RequeueAfter
		f.clock.Step(result.RequeueAfter)
	}
	f.Fatal("the reconciler keeps requeuing")
	return 0, 0
}

func (f *fixture) waitFor(description string, condition func() bool) {
	f.Helper()
	apiserver.Eventually(f, description, func() error {
		if !condition() {
			return errors.New("condition not met")
		}
		return nil
	})
}

// awaitNode waits until the Tracker, if there is one, has seen that a Node was created or deleted.
func (f *fixture) awaitNode(name string, exists bool) {
	f.Helper()
	f.waitFor("a watch event", func() bool { return f.tracker == nil || (f.tracker.Lookup(name).Node == name) == exists })
}

// createNodes creates Nodes, and waits until the Tracker has seen each of them.
func (f *fixture) createNodes(names ...string) {
	for _, name := range names {
		f.server.CreateNodes(f, name)
		f.awaitNode(name, true)
	}
}

// deleteNodes deletes Nodes, and waits until the Tracker has seen each deletion.
func (f *fixture) deleteNodes(names ...string) {
	for _, name := range names {
		f.server.DeleteNode(f, name)
		f.awaitNode(name, false)
	}
}

func (f *fixture) resource() dynamic.ResourceInterface {
	return f.server.Dynamic().Resource(f.target.Resource).Namespace(f.target.Namespace)
}

func (f *fixture) applyWidget(name, statusYAML string) {
	f.applyObject(name, "", "status: "+statusYAML)
}

// applyObject applies a Widget with additional metadata and top-level fields in YAML flow style.
func (f *fixture) applyObject(name, metadataYAML, fieldsYAML string) {
	f.Helper()
	manifest := fmt.Sprintf(`
apiVersion: %s
kind: Widget
metadata: {name: %s, %s}
%s
`, f.target.Resource.GroupVersion(), name, metadataYAML, fieldsYAML)
	f.server.Apply(f, f.target.Namespace, manifest)
}

func (f *fixture) deleteObject(name string) {
	f.server.Delete(f, f.target.Resource, f.target.Namespace, name)
}

// patchStatus merges statusJSON into the status of the default Widget.
func (f *fixture) patchStatus(statusJSON string) {
	f.server.PatchStatus(f, f.target.Resource, f.target.Namespace, "default", `{"status":`+statusJSON+`}`)
}

func (f *fixture) setKeepAnnotation(value string) {
	patch := fmt.Appendf(nil, `{"metadata":{"annotations":{%q:%q}}}`, document.KeepAnnotation, value)
	must(f.resource().Patch(f.Context(), "default", types.MergePatchType, patch, metav1.PatchOptions{}))
}

func (f *fixture) defaultWidget() *unstructured.Unstructured {
	return f.server.Get(f, f.target.Resource, f.target.Namespace, "default")
}

// statusJSON returns the status of the default Widget as compact JSON with sorted keys.
func (f *fixture) statusJSON() string {
	encoded := must(json.Marshal(f.defaultWidget().Object["status"]))
	return string(encoded)
}

// remaining returns the sorted names of the target's objects or, for a target of entries, the sorted keys of
// status.nodes in the default Widget.
func (f *fixture) remaining() []string {
	if f.target.Objects == nil {
		nodes, _, _ := unstructured.NestedMap(f.defaultWidget().Object, "status", "nodes")
		return slices.Sorted(maps.Keys(nodes))
	}
	var names []string
	list := must(f.resource().List(f.Context(), metav1.ListOptions{}))
	for _, obj := range list.Items {
		names = append(names, obj.GetName())
	}
	return names
}

func expectEqual[T comparable](t testing.TB, description string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n got %v\nwant %v", description, got, want)
	}
}

func expectSliceEqual[T comparable](t testing.TB, description string, got, want []T) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s:\n got %v\nwant %v", description, got, want)
	}
}

// expectRemaining verifies that exactly the given entries or objects exist, in any order.
func (f *fixture) expectRemaining(want ...string) {
	f.Helper()
	sortedWant := slices.Sorted(slices.Values(want))
	expectSliceEqual(f, "remaining", f.remaining(), sortedWant)
}

// findingSummary is the part of a verdict.Finding that expectFindings compares.
type findingSummary struct {
	node    string
	verdict verdict.Verdict
	reason  verdict.Reason
}

func wantKeep(node string, reason verdict.Reason) findingSummary {
	return findingSummary{node: node, verdict: verdict.Keep, reason: reason}
}

func wantWait(node string, reason verdict.Reason) findingSummary {
	return findingSummary{node: node, verdict: verdict.Wait, reason: reason}
}

func wantRemove(node string, reason verdict.Reason) findingSummary {
	return findingSummary{node: node, verdict: verdict.Remove, reason: reason}
}

// expectFindings verifies that the report lists exactly the given findings, in order. A report lists live items only if
// Options.AllFindings is set.
func (f *driver) expectFindings(result Result, want ...findingSummary) {
	f.Helper()
	var got []findingSummary
	for finding := range result.Report.Findings() {
		got = append(got, findingSummary{node: finding.Key, verdict: finding.Verdict, reason: finding.Reason})
	}
	expectSliceEqual(f, "findings", got, want)
}

// expectState verifies that the report has the given state, that its message contains all of the substrings, and that
// its list of resources is not nil.
func (f *driver) expectState(result Result, want status.State, substrings ...string) {
	f.Helper()
	report := result.Report
	if report.State != want {
		f.Errorf("got state %s with message %q, want %s", report.State, report.Message, want)
	}
	for _, substring := range substrings {
		if !strings.Contains(report.Message, substring) {
			f.Errorf("got message %q, want it to contain %q", report.Message, substring)
		}
	}
	if report.Resources == nil {
		f.Error("Resources is nil, want an empty list")
	}
}

// expectRequests verifies how many requests of a class the proxy has received since it was created or reset.
func (f *fixture) expectRequests(class string, want int) {
	f.Helper()
	expectEqual(f, class, len(f.proxy.Matching(class)), want)
}

// expectNoWrites verifies that the proxy has received only GET requests.
func (f *fixture) expectNoWrites() {
	f.Helper()
	for _, r := range f.proxy.Requests() {
		expectEqual(f, r.Path, r.Method, http.MethodGet)
	}
}

// forEntriesAndObjects runs the test function twice: against a target of entries, and against a target of objects. Each
// fixture has the given Nodes, and one entry or object for each of the given item names.
func forEntriesAndObjects(t *testing.T, nodes, items []string, test func(*fixture)) {
	t.Run("entries", func(t *testing.T) {
		f := newFixture(t, nodes, statusWithKeys(items))
		test(f)
	})
	t.Run("objects", func(t *testing.T) {
		f := newObjectFixture(t, nodes, items...)
		test(f)
	})
}
