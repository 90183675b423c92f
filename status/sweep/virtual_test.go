package sweep

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// virtualCluster runs a driver against an in-memory API server, in virtual time and with production deadlines. Tests can
// access its fields while no request is in flight.
type virtualCluster struct {
	driver
	client *kube.Client

	mu        sync.Mutex        // serializes concurrent requests
	nodes     sets.Set[string]  // direct changes cause no watch event
	hostnames map[string]string // the hostname label of each Node that has one
	hidden    sets.Set[string]  // the Nodes that lists and watches omit, as behind a filtering proxy
	items     map[string]int    // the value of each node's entry, or the resourceVersion of its object
	owned     map[string]bool   // the objects that have an owner reference to a pod
	watch     *io.PipeWriter    // the body of the latest watch
	fault     apiserver.FaultFunc
	requests  map[string]int // by apiserver.Class
}

// virtualClock lets time pass. A Tracker can send requests meanwhile, so Step takes the cluster's lock before and after.
// That orders those requests with the test's own accesses to the cluster.
type virtualClock struct {
	clock.RealClock
	mu *sync.Mutex
}

func (c virtualClock) Step(d time.Duration) {
	barrier := func() {
		c.mu.Lock()
		defer c.mu.Unlock()
	}
	barrier()
	time.Sleep(d)
	barrier()
}

// inVirtualTime is like forEntriesAndObjects, but with a virtualCluster.
func inVirtualTime(t *testing.T, nodes, items []string, test func(*virtualCluster)) {
	framework.UseProductionDeadlines(t)
	for _, kind := range []string{"entries", "objects"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newVirtualCluster(t, kind, nodes, items)) })
		})
	}
}

// withVirtualNodes is like inVirtualTime, for a test that needs no items or has a store of its own.
func withVirtualNodes(t *testing.T, nodes []string, test func(*virtualCluster)) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) { test(newVirtualCluster(t, "entries", nodes, nil)) })
}

func newVirtualCluster(t *testing.T, kind string, nodes, items []string) *virtualCluster {
	c := &virtualCluster{
		driver:    driver{T: t, target: newTarget("default")},
		nodes:     sets.New(nodes...),
		hostnames: map[string]string{},
		hidden:    sets.New[string](),
		items:     map[string]int{},
		owned:     map[string]bool{},
		fault:     apiserver.OnEach(nil),
		requests:  map[string]int{},
	}
	c.clock = virtualClock{mu: &c.mu}
	if kind == "objects" {
		c.target.Paths = nil
		c.target.Objects = &status.Objects{NodeName: status.NodeNameSource{Name: true}}
	}
	for _, item := range items {
		c.items[item] = initialValue
	}

	config := &rest.Config{Host: "http://api", Transport: c, RateLimiter: flowcontrol.NewFakeAlwaysRateLimiter()}
	c.client = must(kube.NewClient(config, "unstale-test"))
	stop := func() {}
	c.start = func() {
		stop()
		ctx, cancel := context.WithCancel(t.Context())
		stop = cancel
		synctest.Wait()
		c.tracker = liveness.NewTracker(c.client, nil)
		if c.previous != nil {
			c.tracker.Inherit(c.previous)
		}
		c.reconciler = must(NewReconciler(c.client, c.tracker, c.target, c.opts))
		go c.tracker.Run(ctx)
		synctest.Wait()
	}
	return c
}

func (c *virtualCluster) createNodes(names ...string) {
	c.nodes.Insert(names...)
	c.sendEvents("ADDED", names)
}

func (c *virtualCluster) deleteNodes(names ...string) {
	c.nodes.Delete(names...)
	c.sendEvents("DELETED", names)
}

// sendEvents returns once the Tracker, if there is one, has processed an event for each Node.
func (c *virtualCluster) sendEvents(eventType string, names []string) {
	if c.watch == nil {
		return
	}
	for _, name := range names {
		must(c.watch.Write(must(json.Marshal(map[string]any{"type": eventType, "object": c.nodeMetadata(name)}))))
	}
	synctest.Wait()
}

// resetWatch breaks the stream of the watch with the error that a reset causes in HTTP/2.
func (c *virtualCluster) resetWatch() {
	c.watch.CloseWithError(errors.New("stream error: stream ID 3; INTERNAL_ERROR; received from peer"))
	synctest.Wait()
}

// expireWatch ends the watch with 410 Gone, and waits for the list that follows.
func (c *virtualCluster) expireWatch() {
	must(fmt.Fprintf(c.watch, `{"type": "ERROR", "object": %s}`, expiredError.Body))
	c.clock.Step(5 * time.Second) // the Reflector's backoff
	must(0, c.tracker.WaitForSync(c.Context()))
}

func (c *virtualCluster) newPlan() *Plan {
	c.start()
	plan := NewPlan(c.client, c.tracker)
	if err := plan.Add(c.Context(), c.target); err != nil {
		c.Fatal(err)
	}
	return plan
}

func (c *virtualCluster) expectRemaining(want ...string) {
	c.Helper()
	expectSliceEqual(c, "remaining", slices.Sorted(maps.Keys(c.items)), slices.Sorted(slices.Values(want)))
}

func (c *virtualCluster) expectNoWrites() {
	c.Helper()
	expectEqual(c, "writes", c.requests[patchWidget]+c.requests[deleteWidget], 0)
}

// delayBy returns a fault that delays a request, unless the client gives up sooner.
func delayBy(d time.Duration) *apiserver.Fault {
	return &apiserver.Fault{Before: func(r *http.Request) { _ = sleep.For(r.Context(), d) }}
}

// RoundTrip serves a request. It ignores the After and DropResponse fields of a fault.
func (c *virtualCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.mu.Lock()
	c.requests[apiserver.Class(r)]++
	var fault apiserver.Fault
	if selected := c.fault(r); selected != nil {
		fault = *selected
	}
	c.mu.Unlock()

	if fault.Before != nil {
		fault.Before(r)
	}
	response := &fault
	switch {
	case fault.Hang, r.Context().Err() != nil:
		<-r.Context().Done()
		return nil, r.Context().Err()
	case fault.Drop:
		return nil, io.EOF
	case fault.Status == 0:
		code, body := c.serve(r)
		response = jsonResponse(code, string(must(json.Marshal(body))))
	}

	w := httptest.NewRecorder()
	response.Respond(w)
	resp := w.Result()
	if apiserver.Class(r) == "WATCH nodes" {
		resp.Body, c.watch = io.Pipe()
	}
	if fault.Truncate {
		start := io.LimitReader(resp.Body, fault.TruncateAfter)
		resp.Body = io.NopCloser(io.MultiReader(start, iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	return resp, nil
}

func (c *virtualCluster) serve(r *http.Request) (code int, body any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name := path.Base(r.URL.Path)
	widget := metadataOf(name, c.items[name])
	if c.target.Objects == nil {
		widget = metadataOf("default", 1)
		widget["status"] = map[string]any{"nodes": c.items}
	}

	var listed []any
	switch class := apiserver.Class(r); class {
	case "GET /apis/example.com/v1":
		return http.StatusOK, json.RawMessage(`{"kind": "APIResourceList", "groupVersion": "example.com/v1", "resources": [
			{"name": "widgets", "kind": "Widget", "namespaced": true, "storageVersionHash": "` + kube.StorageVersionHash(widgets.GVR().GroupVersion().WithKind("Widget")) + `"},
			{"name": "widgets/status", "namespaced": true}]}`)
	case "GET nodes":
		if !c.nodes.Has(name) {
			return http.StatusNotFound, json.RawMessage(notFoundStatus("nodes", name))
		}
		return http.StatusOK, metadataOf(name, 1)
	case getWidget:
		return http.StatusOK, widget
	case patchWidget:
		patch := must(jsonpatch.DecodePatch(must(io.ReadAll(r.Body))))
		var patched struct {
			Status struct{ Nodes map[string]int }
		}
		if err := json.Unmarshal(must(patch.Apply(must(json.Marshal(widget)))), &patched); err != nil {
			c.Error(err)
		}
		c.items = patched.Status.Nodes
		return http.StatusOK, widget
	case deleteWidget:
		var opts metav1.DeleteOptions
		if err := json.NewDecoder(r.Body).Decode(&opts); err != nil {
			c.Error(err)
		}
		if version := opts.Preconditions.ResourceVersion; version != nil && *version != fmt.Sprint(c.items[name]) {
			conflict := apiserver.StatusFault(http.StatusConflict, metav1.StatusReasonConflict, "precondition failed")
			return conflict.Status, json.RawMessage(conflict.Body)
		}
		delete(c.items, name)
		return http.StatusOK, widget
	case "LIST nodes", "WATCH nodes":
		for node := range c.nodes.Difference(c.hidden) {
			listed = append(listed, c.nodeMetadata(node))
		}
	case "GET /openapi/v3/apis/example.com/v1", listClaims: // there is no schema, and there are no claims
	case listWidgets:
		if c.target.Objects == nil {
			listed = append(listed, widget)
			break
		}
		for node, version := range c.items {
			object := metadataOf(node, version)
			if c.owned[node] {
				owner := map[string]string{"apiVersion": "v1", "kind": "Pod", "name": node, "uid": node}
				object["metadata"].(map[string]any)["ownerReferences"] = []any{owner}
			}
			listed = append(listed, object)
		}
	default:
		c.Errorf("unexpected request %s", class)
	}
	return http.StatusOK, map[string]any{"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "items": listed}
}

func (c *virtualCluster) nodeMetadata(name string) map[string]any {
	node := metadataOf(name, 1)
	node["metadata"].(map[string]any)["labels"] = map[string]string{corev1.LabelHostname: c.hostnames[name]}
	return node
}

func metadataOf(name string, version int) map[string]any {
	return map[string]any{
		"apiVersion": "meta.k8s.io/v1",
		"kind":       "PartialObjectMetadata",
		"metadata":   map[string]any{"namespace": "default", "name": name, "uid": name, "resourceVersion": fmt.Sprint(version)},
	}
}

func notFoundStatus(resource, name string) string {
	const format = `{"kind":"Status","apiVersion":"v1","status":"Failure","code":404,"reason":"NotFound",
		"details":{"kind":%q,"name":%q}}`
	return fmt.Sprintf(format, resource, name)
}
