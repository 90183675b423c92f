package apiserver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// labelPatch returns a merge patch that sets one label.
func labelPatch(key, value string) []byte {
	return []byte(`{"metadata":{"labels":{"` + key + `":"` + value + `"}}}`)
}

func TestProxyRecordsRequests(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)
	c := p.Config()
	c.UserAgent = "the-test"
	nodes := newClient(t, c).Resource(apiserver.Nodes)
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

	counts := p.Counts()
	if len(counts) != 3 || counts["GET nodes"] != 2 || counts["LIST nodes"] != 1 || counts["PATCH nodes"] != 1 {
		t.Errorf("got counts %v, want 2 GETs, 1 LIST and 1 PATCH", counts)
	}
	patched := p.Matching("PATCH nodes")[0]
	if patched.Method != "PATCH" || patched.Path != "/api/v1/nodes/"+node || patched.UserAgent != "the-test" {
		t.Errorf("got record %+v, want a PATCH of Node %s by the-test", patched, node)
	}
	if patched.Body != string(patch) || patched.RequestBytes != int64(len(patch)) {
		t.Errorf("got request body %q of %d bytes, want %q", patched.Body, patched.RequestBytes, patch)
	}
	if patched.Status != 200 || patched.ResponseBytes == 0 {
		t.Errorf("got status %d and %d response bytes, want 200 and a body", patched.Status, patched.ResponseBytes)
	}
	requests := p.Requests()
	if len(requests) != 4 || requests[1].Query.Get("limit") != "1" || requests[3].Status != 404 {
		t.Errorf("unexpected record: %+v", requests)
	}
	var received int64
	for _, r := range requests {
		received += r.ResponseBytes
	}
	if sent, got := p.Bytes(); sent != int64(len(patch)) || got != received {
		t.Errorf("Bytes() = %d, %d, want %d and %d", sent, got, len(patch), received)
	}
	p.Reset()
	if n := len(p.Requests()); n != 0 {
		t.Errorf("got %d requests after Reset", n)
	}
}

func TestProxyStreamsAndAbortsWatches(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	ns := s.Namespace(t)
	// Without a resource version, the watch waits for its cache to catch up with other tests' writes. On etcd 3.4.16
	// that can time out.
	w, err := newClient(t, p.Config()).Resource(apiserver.Pods).Namespace(ns).Watch(t.Context(), metav1.ListOptions{ResourceVersion: "0"})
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

func TestProxyReplacesCredentials(t *testing.T) {
	t.Parallel()
	c := apiserver.Shared(t).Proxy(t).Config()
	c.BearerToken = "invalid"
	if _, err := newClient(t, c).Resource(apiserver.Nodes).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
}

func TestProxyKubeconfig(t *testing.T) {
	t.Parallel()
	p := apiserver.Shared(t).Proxy(t)
	c, err := clientcmd.BuildConfigFromFlags("", p.Kubeconfig(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := newClient(t, c).Resource(apiserver.Nodes).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
	if p.Counts()["LIST nodes"] != 1 {
		t.Errorf("the request bypassed the proxy: %v", p.Counts())
	}
}

func TestStatusFaults(t *testing.T) {
	t.Parallel()
	p := apiserver.Shared(t).Proxy(t)
	nodes := newClient(t, p.Config()).Resource(apiserver.Nodes)
	get := func() error {
		_, err := nodes.Get(t.Context(), "x", metav1.GetOptions{})
		return err
	}
	p.SetFault(apiserver.On("GET nodes", apiserver.StatusFault(http.StatusConflict, metav1.StatusReasonConflict, "not now")))
	if err := get(); !apierrors.IsConflict(err) || err.Error() != "not now" {
		t.Errorf("got error %v, want a conflict", err)
	}
	if _, err := nodes.List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Errorf("a request of another class: %v", err)
	}

	p.SetFault(apiserver.OnEach(apiserver.StatusFault(http.StatusServiceUnavailable, metav1.StatusReasonServiceUnavailable,
		"down")).Times(1))
	if err := get(); !apierrors.IsServiceUnavailable(err) {
		t.Errorf("got error %v, want ServiceUnavailable", err)
	}
	if err := get(); !apierrors.IsNotFound(err) || !strings.Contains(err.Error(), `nodes "x" not found`) {
		t.Errorf("second request: got error %v, want the server's own NotFound", err)
	}

	for _, f := range []*apiserver.Fault{apiserver.PlainNotFound, apiserver.HTMLNotFound} {
		p.SetFault(apiserver.OnEach(f))
		p.Reset()
		err := get()
		if !apierrors.IsNotFound(err) || strings.Contains(err.Error(), `nodes "x" not found`) {
			t.Errorf("got error %v, want a NotFound that is not the server's own", err)
		}
		if r := p.Requests()[0]; r.Status != 404 || r.ResponseBytes != int64(len(f.Body)) {
			t.Errorf("unexpected record: %+v", r)
		}
	}

	p.SetFault(nil)
	if err := get(); !strings.Contains(err.Error(), `nodes "x" not found`) {
		t.Errorf("without a fault: got error %v, want the server's own NotFound", err)
	}
}

func TestRetryAfterFaultIsRetried(t *testing.T) {
	t.Parallel()
	p := apiserver.Shared(t).Proxy(t)
	p.SetFault(apiserver.OnEach(apiserver.RetryAfterFault(http.StatusTooManyRequests, metav1.StatusReasonTooManyRequests,
		"busy", 1)).Times(1))
	if _, err := newClient(t, p.Config()).Resource(apiserver.Nodes).List(t.Context(), metav1.ListOptions{}); err != nil {
		t.Error(err)
	}
	if n := p.Counts()["LIST nodes"]; n != 2 {
		t.Errorf("got %d requests, want 2", n)
	}
}

func TestFaultBlocksUntilCanceled(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)
	for name, fault := range map[string]*apiserver.Fault{
		"before": {Hang: true},
		"after":  {After: func(r *http.Request, _ int) { <-r.Context().Done() }},
	} {
		p.SetFault(apiserver.OnEach(fault))
		p.Reset()
		ctx, cancel := context.WithCancel(t.Context())
		failed := make(chan error)
		go func() {
			_, err := newClient(t, p.Config()).Resource(apiserver.Nodes).Patch(ctx, node, types.MergePatchType,
				labelPatch(name, "done"), metav1.PatchOptions{})
			failed <- err
		}()
		apiserver.Eventually(t, "the request to reach the fault", func() error {
			if len(p.Requests()) == 0 {
				return errors.New("no request yet")
			}
			applied := s.Get(t, apiserver.Nodes, "", node).GetLabels()[name] == "done"
			if name == "after" && !applied {
				return errors.New("the patch is not applied yet")
			}
			if name == "before" && applied {
				t.Error("the server saw the request")
			}
			return nil
		})
		cancel()
		if err := <-failed; !errors.Is(err, context.Canceled) {
			t.Errorf("%s: got error %v, want context.Canceled", name, err)
		}
		apiserver.Eventually(t, "the proxy to finish the request", func() error {
			if r := p.Requests()[0]; !r.Done || r.Status != 0 {
				return fmt.Errorf("unexpected record: %+v", r)
			}
			return nil
		})
	}
}

func TestFaultHooksRunBeforeAndAfter(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	node := apiserver.Unique("node")
	s.CreateNode(t, node, nil)
	old := s.Get(t, apiserver.Nodes, "", node).GetResourceVersion()
	var status atomic.Int64
	p.SetFault(apiserver.On("PATCH nodes", &apiserver.Fault{
		Before: func(*http.Request) {
			_, err := s.Dynamic().Resource(apiserver.Nodes).Patch(context.Background(), node, types.MergePatchType,
				labelPatch("concurrent", "yes"), metav1.PatchOptions{})
			if err != nil {
				t.Error(err)
			}
		},
		After: func(_ *http.Request, code int) { status.Store(int64(code)) },
	}))
	patch := []byte(`[{"op":"test","path":"/metadata/resourceVersion","value":"` + old +
		`"},{"op":"add","path":"/metadata/annotations","value":{"a":"b"}}]`)
	_, err := newClient(t, p.Config()).Resource(apiserver.Nodes).Patch(t.Context(), node, types.JSONPatchType, patch,
		metav1.PatchOptions{})
	if !apierrors.IsInvalid(err) {
		t.Errorf("got error %v, want a 422 for the failed test operation", err)
	}
	if status.Load() != 422 {
		t.Errorf("After saw status %d, want 422", status.Load())
	}
	if got := s.Get(t, apiserver.Nodes, "", node); got.GetLabels()["concurrent"] != "yes" ||
		len(got.GetAnnotations()) > 0 {
		t.Errorf("got labels %v and annotations %v, want only the concurrent patch applied", got.GetLabels(), got.GetAnnotations())
	}
}

func TestConnectionFaults(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	for name, c := range map[string]struct {
		fault   *apiserver.Fault
		applied bool // the server applied the patch
	}{
		"drop":              {&apiserver.Fault{Drop: true}, false},
		"drop response":     {&apiserver.Fault{DropResponse: true}, true},
		"truncate at start": {&apiserver.Fault{Truncate: true}, true},
		"truncate midway":   {&apiserver.Fault{Truncate: true, TruncateAfter: 100}, true},
	} {
		node := apiserver.Unique("node")
		s.CreateNode(t, node, nil)
		p.SetFault(apiserver.OnEach(c.fault))
		p.Reset()
		_, err := newClient(t, p.Config()).Resource(apiserver.Nodes).Patch(t.Context(), node, types.MergePatchType,
			labelPatch("a", "b"), metav1.PatchOptions{})
		var statusErr apierrors.APIStatus
		if err == nil || errors.As(err, &statusErr) {
			t.Errorf("%s: got error %v, want a connection error", name, err)
		}
		if got := s.Get(t, apiserver.Nodes, "", node).GetLabels()["a"] == "b"; got != c.applied {
			t.Errorf("%s: got applied %t, want %t", name, got, c.applied)
		}
		if r := p.Requests(); len(r) != 1 || r[0].ResponseBytes != c.fault.TruncateAfter {
			t.Errorf("%s: unexpected record: %+v", name, r)
		}
	}
}

func TestTruncatedList(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	p := s.Proxy(t)
	s.CreateNode(t, apiserver.Unique("node"), nil)
	p.SetFault(apiserver.OnEach(&apiserver.Fault{Truncate: true, TruncateAfter: 200}))
	resp, err := http.Get(p.Config().Host + "/api/v1/nodes")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if len(body) != 200 || !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("read %d bytes, error %v; want 200 and io.ErrUnexpectedEOF", len(body), err)
	}
}

func TestClass(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ method, url, want string }{
		{"GET", "/api/v1/nodes", "LIST nodes"},
		{"GET", "/api/v1/nodes?watch=true", "WATCH nodes"},
		{"GET", "/api/v1/nodes?watch=1", "WATCH nodes"},
		{"GET", "/api/v1/nodes/a", "GET nodes"},
		{"GET", "/api/v1/namespaces", "LIST namespaces"},
		{"GET", "/api/v1/namespaces/kube-system", "GET namespaces"},
		{"PUT", "/api/v1/namespaces/x/status", "UPDATE namespaces/status"},
		{"GET", "/api/v1/namespaces/x/pods", "LIST pods"},
		{"DELETE", "/api/v1/namespaces/x/pods/p", "DELETE pods"},
		{"DELETE", "/api/v1/namespaces/x/pods", "DELETECOLLECTION pods"},
		{"POST", "/apis/a.b/v1/things", "CREATE things.a.b"},
		{"PATCH", "/apis/a.b/v1/namespaces/x/things/t/status", "PATCH things.a.b/status"},
		{"GET", "/apis/a.b/v1", "GET /apis/a.b/v1"},
		{"GET", "/api", "GET /api"},
		{"GET", "/version", "GET /version"},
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
