package sweep

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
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
	clocktesting "k8s.io/utils/clock/testing"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) {
	if flag.Parse(); testing.Short() { // examples need an API server and cannot skip themselves
		_ = flag.Set("test.skip", strings.TrimPrefix(flag.Lookup("test.skip").Value.String()+"|^Example", "|"))
	}
	os.Exit(apiserver.Run(m))
}

// Request classes of the fixture's resource.
const (
	getWidget    = "GET widgets.example.com"
	listWidgets  = "LIST widgets.example.com"
	patchWidget  = "PATCH widgets.example.com/status"
	deleteWidget = "DELETE widgets.example.com"
)

const oneStale = `{nodes: {live-0: 1, gone: 1}}`

var (
	startTime      = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	widgets        = apiserver.CRD{Group: "example.com"}
	installWidgets sync.Once
	serverError    = apiserver.StatusFault(500, metav1.StatusReasonInternalError, "etcd is down")
	expiredError   = apiserver.StatusFault(410, metav1.StatusReasonExpired, "too old")
	deniedError    = apiserver.StatusFault(403, metav1.StatusReasonForbidden, "denied by policy")
)

// fixture runs a Reconciler and a Tracker with a fake clock against a real API server, through a proxy that injects
// faults. They start on first use, so a test can modify target, opts and user until then. Nodes are cluster-scoped, so
// tests that use a fixture must not run in parallel.
type fixture struct {
	*testing.T
	server *apiserver.Server
	proxy  *apiserver.Proxy
	clock  *clocktesting.FakeClock
	logs   *observer.ObservedLogs

	target status.Target
	opts   Options
	user   string // impersonated unless empty

	tracker    *liveness.Tracker
	reconciler *Reconciler
	stop       func()
	watchGate  sync.RWMutex // locked to delay watch events
}

// newFixture creates the Nodes live-0, live-1 and so on. Unless statusYAML is empty, it also creates the Widget "default".
func newFixture(t *testing.T, nodes int, statusYAML string) *fixture {
	t.Helper()
	f := &fixture{T: t, server: apiserver.Shared(t), clock: clocktesting.NewFakeClock(startTime), stop: func() {}}
	installWidgets.Do(func() { f.server.Install(t, widgets.YAML()) })
	f.target = status.Target{
		Name: "test", Resource: widgets.GVR(), Namespace: f.server.Namespace(t), Paths: entryPaths("status.nodes"),
		Trusted: true, Mode: status.Enforce, GracePeriod: time.Minute, MaxStale: 100,
	}
	core, logs := observer.New(zap.InfoLevel)
	f.opts, f.logs = Options{Clock: f.clock, Undo: status.UndoLog{Logger: zap.New(core)}}, logs
	f.server.CreateNodes(t, numbered("live-%d", nodes)...)
	if statusYAML != "" {
		f.applyWidget("default", statusYAML)
	}
	f.proxy = f.server.Proxy(t)
	t.Cleanup(func() { f.stop() })
	return f
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func numbered(format string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf(format, i)
	}
	return names
}

// statusWithKeys returns a status with the given keys in status.nodes.
func statusWithKeys(keys ...[]string) string {
	return `{nodes: {"` + strings.Join(slices.Concat(keys...), `": 1, "`) + `": 1}}`
}

// entryPaths parses specs of the form "path" or "path|nodeField".
func entryPaths(specs ...string) []document.EntryPath {
	paths := make([]document.EntryPath, len(specs))
	for i, spec := range specs {
		fieldPath, nodeField, ok := strings.Cut(spec, "|")
		paths[i].Path = must(document.ParseFieldPath(fieldPath))
		if ok {
			paths[i].NodeField = strings.FieldsFunc(nodeField, func(r rune) bool { return r == '.' })
		}
	}
	return paths
}

func jsonResponse(code int, body string) *apiserver.Fault {
	return &apiserver.Fault{Status: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: body}
}

func metadataList(continueToken, items string) *apiserver.Fault {
	return jsonResponse(200, fmt.Sprintf(`{"kind":"PartialObjectMetadataList","apiVersion":"meta.k8s.io/v1","metadata":{"continue":%q},"items":[%s]}`, continueToken, items))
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
		resp.Body = gatedBody{resp.Body, g.gate}
	}
	return resp, err
}

type gatedBody struct {
	io.ReadCloser
	gate *sync.RWMutex
}

func (b gatedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.gate.RLock()
	defer b.gate.RUnlock()
	return n, err
}

// stallWatches keeps watches open, but withholds their events until the test ends.
func (f *fixture) stallWatches() {
	f.watchGate.Lock()
	f.Cleanup(f.watchGate.Unlock)
}

func (f *fixture) newClient() *kube.Client {
	cfg := f.proxy.Config()
	if f.user != "" {
		cfg = f.proxy.As(f.user)
	}
	cfg.RateLimiter = flowcontrol.NewFakeAlwaysRateLimiter()
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return gatedTransport{next, &f.watchGate} })
	return must(kube.NewClient(cfg, "unstale-test"))
}

// start replaces the Tracker and the Reconciler, like a new process.
func (f *fixture) start() {
	f.stop()
	client := f.newClient()
	tracker := liveness.NewTracker(client, f.clock, f.target)
	ctx, cancel := context.WithCancel(f.Context())
	var wg sync.WaitGroup
	wg.Go(func() { tracker.Run(ctx) })
	f.stop = func() { cancel(); wg.Wait() }
	f.tracker, f.reconciler = tracker, must(NewReconciler(client, tracker, f.target, f.opts))
	_ = f.reconciler.source.WaitForSync(ctx) // failures appear in reports
}

func (f *fixture) sweep() Result {
	if f.reconciler == nil {
		f.start()
	}
	return f.reconciler.Sweep(f.Context())
}

func (f *fixture) sweepAfter(d time.Duration) Result {
	f.clock.Step(d)
	return f.sweep()
}

// expireGracePeriod starts the grace period and advances the clock to its end.
func (f *fixture) expireGracePeriod() {
	f.sweep()
	f.clock.Step(f.target.GracePeriod)
}

// sweepTwice sweeps at the start and at the end of a grace period, and returns the second result.
func (f *fixture) sweepTwice() Result {
	f.expireGracePeriod()
	return f.sweep()
}

// drain sweeps and advances the clock until no requeue is requested, and verifies that the final state is OK. It
// returns the number of removed items and the elapsed fake time.
func (f *fixture) drain() (removed int, elapsed time.Duration) {
	f.Helper()
	for range 200 {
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

// awaitEvent calls write, which must cause one watch event, and waits until a started Tracker has processed it.
func (f *fixture) awaitEvent(write func()) {
	f.Helper()
	if f.tracker == nil {
		write()
		return
	}
	epoch := f.reconciler.source.Epoch()
	write()
	f.waitFor("a watch event", func() bool { return f.reconciler.source.Epoch() > epoch })
}

func (f *fixture) createNodes(names ...string) {
	for _, name := range names {
		f.awaitEvent(func() { f.server.CreateNodes(f, name) })
	}
}

func (f *fixture) deleteNodes(names ...string) {
	for _, name := range names {
		f.awaitEvent(func() { f.server.DeleteNode(f, name) })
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
	f.server.Apply(f, f.target.Namespace, fmt.Sprintf("apiVersion: %s\nkind: Widget\nmetadata: {name: %s, %s}\n%s\n", f.target.Resource.GroupVersion(), name, metadataYAML, fieldsYAML))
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

func (f *fixture) statusJSON() string {
	return string(must(json.Marshal(f.server.Get(f, f.target.Resource, f.target.Namespace, "default").Object["status"])))
}

// remaining returns the names of the target's objects, or the keys of status.nodes in the default Widget.
func (f *fixture) remaining() (names []string) {
	if f.target.Objects == nil {
		nodes, _, _ := unstructured.NestedMap(f.server.Get(f, f.target.Resource, f.target.Namespace, "default").Object, "status", "nodes")
		return slices.Sorted(maps.Keys(nodes))
	}
	for _, obj := range must(f.resource().List(f.Context(), metav1.ListOptions{})).Items {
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

func (f *fixture) expectRemaining(want ...string) {
	f.Helper()
	expectEqual(f, "remaining", fmt.Sprint(f.remaining()), fmt.Sprint(slices.Sorted(slices.Values(want))))
}

// expectFindings compares the listed findings, formatted as "key=Verdict/Reason". By default, live items are not listed.
func (f *fixture) expectFindings(result Result, want ...string) {
	f.Helper()
	var got []string
	for finding := range result.Report.Findings() {
		got = append(got, fmt.Sprintf("%s=%s/%s", finding.Key, finding.Verdict, finding.Reason))
	}
	expectEqual(f, "findings", fmt.Sprint(got), fmt.Sprint(want))
}

func (f *fixture) expectState(result Result, want status.State, substrings ...string) {
	f.Helper()
	got := result.Report
	if got.State != want || slices.ContainsFunc(substrings, func(s string) bool { return !strings.Contains(got.Message, s) }) {
		f.Errorf("got state %s with message %q, want %s with %q", got.State, got.Message, want, substrings)
	}
	if got.Resources == nil {
		f.Error("Resources is nil, want an empty list")
	}
}

func (f *fixture) expectRequests(class string, want int) {
	f.Helper()
	expectEqual(f, class, len(f.proxy.Matching(class)), want)
}

func (f *fixture) expectNoWrites() {
	f.Helper()
	for _, r := range f.proxy.Requests() {
		expectEqual(f, r.Path, r.Method, http.MethodGet)
	}
}

// forEachKind runs a test for entries and for objects, with one item for each name.
func forEachKind(t *testing.T, nodes int, names []string, test func(*fixture)) {
	t.Run("entries", func(t *testing.T) { test(newFixture(t, nodes, statusWithKeys(names))) })
	t.Run("objects", func(t *testing.T) { test(newObjectFixture(t, nodes, names...)) })
}
