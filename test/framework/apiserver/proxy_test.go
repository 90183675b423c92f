package apiserver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// labelPatch returns a merge patch that sets one label.
func labelPatch(key, value string) []byte {
	return []byte(`{"metadata":{"labels":{"` + key + `":"` + value + `"}}}`)
}

// setLabel sets one label of a Node with a merge patch.
func setLabel(ctx context.Context, nodes dynamic.ResourceInterface, node, key, value string) error {
	_, err := nodes.Patch(ctx, node, types.MergePatchType, labelPatch(key, value), metav1.PatchOptions{})
	return err
}

// TestProxyRecordsRequests sends four requests through a proxy, and verifies what each accessor reports about them.
func TestProxyRecordsRequests(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)
	config := p.Config()
	config.UserAgent = "the-test"
	nodes := newNodeClient(t, config)

	// Send a GET, a LIST, a PATCH, and a GET that fails.
	if _, err := nodes.Get(t.Context(), node, metav1.GetOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := nodes.List(t.Context(), metav1.ListOptions{Limit: 1}); err != nil {
		t.Fatal(err)
	}
	patch := labelPatch("a", "b")
	if _, err := nodes.Patch(t.Context(), node, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := nodes.Get(t.Context(), "missing", metav1.GetOptions{}); !apierrors.IsNotFound(err) {
		t.Fatalf("got error %v, want NotFound", err)
	}

	// Counts groups the requests by class.
	wantCounts := map[string]int{"GET nodes": 2, "LIST nodes": 1, "PATCH nodes": 1}
	if counts := p.Counts(); !maps.Equal(counts, wantCounts) {
		t.Errorf("got counts %v, want %v", counts, wantCounts)
	}

	// Matching returns the details of a request and its response.
	patched := p.Matching("PATCH nodes")[0]
	if patched.Method != "PATCH" || patched.Path != "/api/v1/nodes/"+node || patched.UserAgent != "the-test" {
		t.Errorf("got record %+v, want a PATCH of Node %s by the-test", patched, node)
	}
	if patched.Body != string(patch) || patched.RequestBytes != int64(len(patch)) {
		t.Errorf("got request body %q of %d bytes, want %q", patched.Body, patched.RequestBytes, patch)
	}
	if patched.Status != http.StatusOK || patched.ResponseBytes == 0 {
		t.Errorf("got status %d and %d response bytes, want 200 and a body", patched.Status, patched.ResponseBytes)
	}

	// Requests preserves the order of arrival.
	requests := p.Requests()
	if len(requests) != 4 {
		t.Fatalf("got records %+v, want 4", requests)
	}
	list, failedGet := requests[1], requests[3]
	if list.Query.Get("limit") != "1" || failedGet.Status != http.StatusNotFound {
		t.Errorf("unexpected record: %+v", requests)
	}

	// Bytes adds up the bodies. Only the PATCH sent one.
	var wantReceived int64
	for _, r := range requests {
		wantReceived += r.ResponseBytes
	}
	if sent, received := p.Bytes(); sent != int64(len(patch)) || received != wantReceived {
		t.Errorf("Bytes() = %d, %d, want %d and %d", sent, received, len(patch), wantReceived)
	}

	p.Reset()
	if n := len(p.Requests()); n != 0 {
		t.Errorf("got %d requests after Reset", n)
	}
}

// TestProxyStreamsAndAbortsWatches verifies that the proxy forwards and records the events of a watch while it is still
// open, and that CutConnections closes it.
func TestProxyStreamsAndAbortsWatches(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	ns := s.Namespace(t)
	pods := newClient(t, p.Config()).Resource(apiserver.Pods).Namespace(ns)

	// Without a resource version, the watch waits for its cache to catch up with other tests' writes. On etcd 3.4.16
	// that can time out.
	w, err := pods.Watch(t.Context(), metav1.ListOptions{ResourceVersion: "0"})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()

	s.CreatePod(t, ns, "p", "n", nil)
	if e, ok := nextEvent(t, w); !ok || e.Type != watch.Added {
		t.Errorf("got event %v, want Added", e)
	}
	watches := p.Matching("WATCH pods")
	if len(watches) != 1 || watches[0].Done || watches[0].ResponseBytes == 0 {
		t.Errorf("recorded %+v, want one open watch", watches)
	}

	p.CutConnections()
	if e, ok := nextEvent(t, w); ok {
		t.Errorf("got event %v after CutConnections, want the watch to close", e)
	}
}

// nextEvent returns the next event of a watch, or false if the watch has closed. It fails the test after a minute.
func nextEvent(t *testing.T, w watch.Interface) (watch.Event, bool) {
	t.Helper()
	select {
	case e, ok := <-w.ResultChan():
		return e, ok
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for an event")
		panic("unreachable")
	}
}

// TestProxyReplacesCredentials verifies that a request with an invalid token succeeds, because the proxy sends its own.
func TestProxyReplacesCredentials(t *testing.T) {
	t.Parallel()
	c := apiserver.Shared(t).Proxy(t).Config()
	c.BearerToken = "invalid"
	if _, err := newNodeClient(t, c).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
}

// TestProxyKubeconfig verifies that a client that loads the proxy's kubeconfig sends its requests through the proxy.
func TestProxyKubeconfig(t *testing.T) {
	t.Parallel()
	p := apiserver.Shared(t).Proxy(t)
	c, err := clientcmd.BuildConfigFromFlags("", p.Kubeconfig(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := newNodeClient(t, c).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
	if p.Counts()["LIST nodes"] != 1 {
		t.Errorf("the request bypassed the proxy: %v", p.Counts())
	}
}

// TestStatusFaults verifies the faults that replace the server's response, and how On, Times and SetFault select them. It
// gets a Node that does not exist, so a request that reaches the server fails with the server's own NotFound message.
func TestStatusFaults(t *testing.T) {
	t.Parallel()
	const serverNotFound = `nodes "x" not found`
	p := apiserver.Shared(t).Proxy(t)
	nodes := newNodeClient(t, p.Config())
	getMissingNode := func() error {
		_, err := nodes.Get(t.Context(), "x", metav1.GetOptions{})
		return err
	}

	// On affects only the requests of one class.
	conflict := apiserver.StatusFault(http.StatusConflict, metav1.StatusReasonConflict, "not now")
	p.SetFault(apiserver.On("GET nodes", conflict))
	if err := getMissingNode(); !apierrors.IsConflict(err) || err.Error() != "not now" {
		t.Errorf("got error %v, want a conflict", err)
	}
	if _, err := nodes.List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Errorf("a request of another class: %v", err)
	}

	// Times(1) affects only the first request.
	unavailable := apiserver.StatusFault(http.StatusServiceUnavailable, metav1.StatusReasonServiceUnavailable, "down")
	p.SetFault(apiserver.OnEach(unavailable).Times(1))
	if err := getMissingNode(); !apierrors.IsServiceUnavailable(err) {
		t.Errorf("got error %v, want ServiceUnavailable", err)
	}
	if err := getMissingNode(); !apierrors.IsNotFound(err) || !strings.Contains(err.Error(), serverNotFound) {
		t.Errorf("second request: got error %v, want the server's own NotFound", err)
	}

	// client-go also reports a 404 without a Status object as NotFound, but with a different message.
	for _, fault := range []*apiserver.Fault{apiserver.PlainNotFound, apiserver.HTMLNotFound} {
		p.SetFault(apiserver.OnEach(fault))
		p.Reset()
		err := getMissingNode()
		if !apierrors.IsNotFound(err) || strings.Contains(err.Error(), serverNotFound) {
			t.Errorf("got error %v, want a NotFound that is not the server's own", err)
		}
		if r := p.Requests()[0]; r.Status != http.StatusNotFound || r.ResponseBytes != int64(len(fault.Body)) {
			t.Errorf("unexpected record: %+v", r)
		}
	}

	// SetFault(nil) disables fault injection.
	p.SetFault(nil)
	if err := getMissingNode(); !strings.Contains(err.Error(), serverNotFound) {
		t.Errorf("without a fault: got error %v, want the server's own NotFound", err)
	}
}

// TestRetryAfterFaultIsRetried verifies that client-go recognizes a RetryAfterFault, and repeats the request by itself.
func TestRetryAfterFaultIsRetried(t *testing.T) {
	t.Parallel()
	p := apiserver.Shared(t).Proxy(t)
	const retryAfterSeconds = 1
	throttled := apiserver.RetryAfterFault(http.StatusTooManyRequests, metav1.StatusReasonTooManyRequests, "busy", retryAfterSeconds)
	p.SetFault(apiserver.OnEach(throttled).Times(1))

	if _, err := newNodeClient(t, p.Config()).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
	if n := p.Counts()["LIST nodes"]; n != 2 {
		t.Errorf("got %d requests, want 2", n)
	}
}

// TestFaultBlocksUntilCanceled verifies that a fault can block a patch, before or after the server applies it, until the
// client cancels the request. In both cases, the client gets no response.
func TestFaultBlocksUntilCanceled(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)

	waitForCancel := func(r *http.Request, _ int) { <-r.Context().Done() }
	tests := []struct {
		name        string // also the key of the label that the patch sets
		fault       *apiserver.Fault
		wantApplied bool
	}{
		{name: "before", fault: &apiserver.Fault{Hang: true}, wantApplied: false},
		{name: "after", fault: &apiserver.Fault{After: waitForCancel}, wantApplied: true},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			p.SetFault(apiserver.OnEach(tc.fault))
			p.Reset()
			nodes := newNodeClient(t, p.Config())
			ctx, cancel := context.WithCancel(t.Context())
			patchErr := make(chan error)
			go func() { patchErr <- setLabel(ctx, nodes, node, tc.name, "done") }()

			apiserver.Eventually(t, "the request to reach the fault", func() error {
				if len(p.Requests()) == 0 {
					return errors.New("no request yet")
				}
				applied := s.Get(t, apiserver.Nodes, "", node).GetLabels()[tc.name] == "done"
				if tc.wantApplied && !applied {
					return errors.New("the patch is not applied yet")
				}
				if !tc.wantApplied && applied {
					t.Error("the server saw the request")
				}
				return nil
			})

			cancel()
			if err := <-patchErr; !errors.Is(err, context.Canceled) {
				t.Errorf("got error %v, want context.Canceled", err)
			}
			apiserver.Eventually(t, "the proxy to finish the request", func() error {
				record := p.Requests()[0]
				responded := record.Status != 0
				if !record.Done || responded {
					return fmt.Errorf("unexpected record: %+v", record)
				}
				return nil
			})
		})
	}
}

// TestFaultHooksRunBeforeAndAfter verifies that Before runs before the server sees a request, and that After receives the
// status of the response. Before modifies the Node, so a patch that requires the old resourceVersion must fail.
func TestFaultHooksRunBeforeAndAfter(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)
	oldVersion := s.Get(t, apiserver.Nodes, "", node).GetResourceVersion()

	var afterStatus atomic.Int64
	p.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{
		Before: func(*http.Request) {
			directClient := s.Dynamic().Resource(apiserver.Nodes)
			if err := setLabel(context.Background(), directClient, node, "concurrent", "yes"); err != nil {
				t.Error(err)
			}
		},
		After: func(_ *http.Request, code int) { afterStatus.Store(int64(code)) },
	}))

	patch := fmt.Appendf(nil, `[
		{"op": "test", "path": "/metadata/resourceVersion", "value": %q},
		{"op": "add", "path": "/metadata/annotations", "value": {"a": "b"}}
	]`, oldVersion)
	_, err := newNodeClient(t, p.Config()).Patch(t.Context(), node, types.JSONPatchType, patch, metav1.PatchOptions{})
	if !apierrors.IsInvalid(err) {
		t.Errorf("got error %v, want a 422 for the failed test operation", err)
	}
	if got := afterStatus.Load(); got != http.StatusUnprocessableEntity {
		t.Errorf("After saw status %d, want 422", got)
	}

	got := s.Get(t, apiserver.Nodes, "", node)
	if got.GetLabels()["concurrent"] != "yes" || len(got.GetAnnotations()) > 0 {
		t.Errorf("got labels %v and annotations %v, want only the concurrent patch applied", got.GetLabels(), got.GetAnnotations())
	}
}

// TestConnectionFaults verifies that each fault that closes the connection gives the client a connection error instead of
// an API status, and that only Drop keeps the server from applying the patch.
func TestConnectionFaults(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	tests := []struct {
		name        string
		fault       *apiserver.Fault
		wantApplied bool
	}{
		{name: "drop", fault: &apiserver.Fault{Drop: true}, wantApplied: false},
		{name: "drop response", fault: &apiserver.Fault{DropResponse: true}, wantApplied: true},
		{name: "truncate at start", fault: &apiserver.Fault{Truncate: true}, wantApplied: true},
		{name: "truncate midway", fault: &apiserver.Fault{Truncate: true, TruncateAfter: 100}, wantApplied: true},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			node := apiserver.Unique("node")
			s.CreateNode(t, node, nil)
			p.SetFault(apiserver.OnEach(tc.fault))
			p.Reset()

			err := setLabel(t.Context(), newNodeClient(t, p.Config()), node, "a", "b")
			var statusErr apierrors.APIStatus
			if err == nil || errors.As(err, &statusErr) {
				t.Errorf("got error %v, want a connection error", err)
			}

			applied := s.Get(t, apiserver.Nodes, "", node).GetLabels()["a"] == "b"
			if applied != tc.wantApplied {
				t.Errorf("got applied %t, want %t", applied, tc.wantApplied)
			}
			wantBytes := tc.fault.TruncateAfter // 0 unless the response is truncated midway
			if records := p.Requests(); len(records) != 1 || records[0].ResponseBytes != wantBytes {
				t.Errorf("unexpected record: %+v", records)
			}
		})
	}
}

// TestTruncatedList verifies that the client receives exactly TruncateAfter bytes, followed by an unexpected EOF.
func TestTruncatedList(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	s.CreateNode(t, apiserver.Unique("node"), nil)
	const limit = 200 // bytes; shorter than a list with one Node
	p.SetFault(apiserver.OnEach(&apiserver.Fault{Truncate: true, TruncateAfter: limit}))

	resp, err := http.Get(p.Config().Host + "/api/v1/nodes")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if len(body) != limit || !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("read %d bytes, error %v; want %d and io.ErrUnexpectedEOF", len(body), err, limit)
	}
}

// TestClass verifies the classes of requests for collections, objects, subresources and non-resource paths.
func TestClass(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ method, url, want string }{
		{method: "GET", url: "/api/v1/nodes", want: "LIST nodes"},
		{method: "GET", url: "/api/v1/nodes?watch=true", want: "WATCH nodes"},
		{method: "GET", url: "/api/v1/nodes?watch=1", want: "WATCH nodes"},
		{method: "GET", url: "/api/v1/nodes/a", want: "GET nodes"},
		{method: "GET", url: "/api/v1/namespaces", want: "LIST namespaces"},
		{method: "GET", url: "/api/v1/namespaces/kube-system", want: "GET namespaces"},
		{method: "PUT", url: "/api/v1/namespaces/x/status", want: "UPDATE namespaces/status"},
		{method: "GET", url: "/api/v1/namespaces/x/pods", want: "LIST pods"},
		{method: "DELETE", url: "/api/v1/namespaces/x/pods/p", want: "DELETE pods"},
		{method: "DELETE", url: "/api/v1/namespaces/x/pods", want: "DELETECOLLECTION pods"},
		{method: "POST", url: "/apis/a.b/v1/things", want: "CREATE things.a.b"},
		{method: "PATCH", url: "/apis/a.b/v1/namespaces/x/things/t/status", want: "PATCH things.a.b/status"},
		{method: "GET", url: "/apis/a.b/v1", want: "GET /apis/a.b/v1"},
		{method: "GET", url: "/api", want: "GET /api"},
		{method: "GET", url: "/version", want: "GET /version"},
	} {
		r, err := http.NewRequest(c.method, c.url, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := apiserver.Class(r); got != c.want {
			t.Errorf("Class(%s %s) = %q, want %q", c.method, c.url, got, c.want)
		}
	}
}
