package simulation

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

// latency is the simulated time that a request takes to reach the API server.
const latency = 5 * time.Millisecond

var (
	widgetResource = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}

	errRefused      = &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	errLost         = errors.New("http2: client connection lost")
	errForbidden    = apierrors.NewForbidden(schema.GroupResource{}, "", errors.New("injected"))
	errNotServed    = apierrors.NewGenericServerResponse(http.StatusNotFound, "", schema.GroupResource{}, "", "", 0, false)
	errUnauthorized = apierrors.NewUnauthorized("injected")
)

type object = map[string]any

// widget is a shared resource with an entry for each node.
type widget struct {
	metav1.TypeMeta
	metav1.ObjectMeta `json:"metadata"`
	Status            struct {
		Nodes map[string]int `json:"nodes,omitzero"`
	} `json:"status"`
}

// nodeObject serves as both a Node and its metadata, because clients ignore the fields that they did not ask for.
type nodeObject struct {
	metav1.PartialObjectMetadata
	Spec   corev1.NodeSpec   `json:"spec"`
	Status corev1.NodeStatus `json:"status,omitzero"`
}

// request describes an API request. action is a verb and a resource, such as "watch nodes".
type request struct {
	client, action, name, labelSelector string
	dryRun                              bool
}

// fault alters the handling of a request.
type fault struct {
	// delay postpones the request. Like a real write, it then takes effect even if the client has given up, unless
	// its timeout parameter has expired.
	delay time.Duration
	// err rejects the request, with a Status if it is a StatusError.
	err error
	// loseResponse breaks the connection after the request has taken effect.
	loseResponse bool
	// responseDelay postpones the response after the request has taken effect.
	responseDelay time.Duration
}

// apiServer is a fake API server for Nodes, their Leases, widgets, Removals, two EndpointSlices and one SweepReport.
type apiServer struct {
	*testing.T
	// mu guards all simulation state. See withAPIServer.
	mu    sync.Mutex
	trace []string

	revision    int
	nodes       map[string]*nodeObject
	leases      map[string]metav1.ObjectMeta // by node
	nodeEvents  []nodeEvent
	compacted   int // the oldest revision that a watch can resume from
	watches     []*nodeWatch
	idleWatches []io.Closer // see watchNothing
	widgets     map[string]*widget
	endpoints   map[string]*discoveryv1.Endpoint // by node
	firstSlice  []*discoveryv1.Endpoint          // listed before endpoints, in a slice of their own
	report      v1alpha1.SweepReport
	removals    map[string]*v1alpha1.Removal
	events      sets.Set[string] // "OBJECT REASON"
	requests    map[string]int   // by action
	writes      map[string]int   // patches and deletions of widgets and Nodes, by client

	down bool
	// clockOffset is how far the server's clock is ahead of the agents'. dateOffset is added to its Date header, as by a proxy.
	clockOffset, dateOffset time.Duration
	// hasNoService hides both EndpointSlices.
	hasNoService bool
	// hasNoWidgetCRD makes the server act as if the resource type of widgets did not exist.
	hasNoWidgetCRD bool
	// unlisted holds the nodes whose endpoints the Service omits.
	unlisted sets.Set[string]
	// deniesNodeWrites is the answer to access reviews. It does not affect the writes themselves.
	deniesNodeWrites bool
	// The following hooks are optional.
	inject      func(request) fault                            // chooses the fault for each request
	onListNodes func(request)                                  // called for each list of Nodes
	onGetNode   func(request)                                  // called for each GET of a Node
	onRemove    func(req request, node string, injected fault) // called for each entry that a patch removes
}

// newAPIServer returns a server with an empty SweepReport.
func newAPIServer(t *testing.T) *apiServer {
	s := &apiServer{
		T:         t,
		nodes:     map[string]*nodeObject{},
		leases:    map[string]metav1.ObjectMeta{},
		widgets:   map[string]*widget{},
		endpoints: map[string]*discoveryv1.Endpoint{},
		removals:  map[string]*v1alpha1.Removal{},
		events:    sets.New[string](),
		requests:  map[string]int{},
		writes:    map[string]int{},
	}
	s.report.ObjectMeta = s.newMeta("", "unstale")
	return s
}

// withAPIServer runs test with a new server in a synctest bubble. It holds the server's lock during the call, so the
// test can read and change the server's state directly. Client requests need the same lock, and are served only while
// the test releases it by calling advance or unlocked.
func withAPIServer(t *testing.T, test func(*apiServer)) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // on the fake clock, so that the remaining timers expire and their goroutines exit

		s := newAPIServer(t)
		s.mu.Lock()
		defer s.mu.Unlock()
		test(s)
	})
}

// tracef records an event with its simulated time. logTrace prints the events if the test fails.
func (s *apiServer) tracef(format string, args ...any) {
	s.trace = append(s.trace, time.Now().Format("15:04:05.000 ")+fmt.Sprintf(format, args...))
}

// logTrace logs the last 80 events if the test has failed.
func (s *apiServer) logTrace() {
	if s.Failed() {
		s.Log(strings.Join(s.trace[max(0, len(s.trace)-80):], "\n"))
	}
}

// unlocked calls fn without holding mu, so that other goroutines can make progress.
func (s *apiServer) unlocked(fn func()) {
	s.mu.Unlock()
	defer s.mu.Lock()
	fn()
}

// advance releases mu and lets d pass on the fake clock. The caller must hold mu.
func (s *apiServer) advance(d time.Duration) { s.unlocked(func() { time.Sleep(d) }) }

// after calls fn with mu held once d has elapsed.
func (s *apiServer) after(d time.Duration, fn func()) {
	time.AfterFunc(d, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		fn()
	})
}

func (s *apiServer) nextRevision() string {
	s.revision++
	return strconv.Itoa(s.revision)
}

// newMeta returns the metadata of a new object, with a unique UID and the next resourceVersion.
func (s *apiServer) newMeta(namespace, name string) metav1.ObjectMeta {
	revision := s.nextRevision()
	return metav1.ObjectMeta{Namespace: namespace, Name: name, UID: types.UID("uid-" + revision), ResourceVersion: revision}
}

func (s *apiServer) createWidget(name string) *widget {
	w := &widget{ObjectMeta: s.newMeta("default", name)}
	w.Kind = "Widget" // Events need it
	w.Status.Nodes = map[string]int{}
	s.widgets[name] = w
	return w
}

// setDown starts or ends an outage. Starting one also closes all watches.
func (s *apiServer) setDown(down bool) {
	s.tracef("API server down: %t", down)
	s.down = down
	if down {
		s.dropWatches()
		for _, w := range s.idleWatches {
			w.Close()
		}
	}
}

// connection is the transport of one client process.
type connection struct {
	server *apiServer
	client string
	killed bool
}

func (c *connection) config() *rest.Config { return &rest.Config{Host: "http://api", Transport: c} }

// resourcePath captures the resource and the object name, if any, from a request path.
var resourcePath = regexp.MustCompile(`^/(?:api|apis/[^/]+)/[^/]+(?:/namespaces/[^/]+)?/([^/]+)/?([^/]*)`)

// parseRequest derives the action and the object name from an HTTP request. A path without a resource is API discovery.
func parseRequest(client string, r *http.Request) request {
	match := resourcePath.FindStringSubmatch(r.URL.Path)
	if match == nil {
		return request{client: client, action: "discover", name: r.URL.Path}
	}
	resource, name := match[1], match[2]

	verb := strings.ToLower(r.Method)
	switch {
	case r.URL.Query().Has("watch"):
		verb = "watch"
	case verb == "get" && name == "":
		verb = "list"
	}
	return request{client: client, action: verb + " " + resource, name: name, labelSelector: r.URL.Query().Get("labelSelector"), dryRun: r.URL.Query().Has("dryRun")}
}

// RoundTrip implements http.RoundTripper. It delivers the request to the server after the simulated latency. If the
// client gives up in the meantime, RoundTrip returns at once, but the server still handles the request.
func (c *connection) RoundTrip(r *http.Request) (*http.Response, error) {
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body)
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}

	type reply struct {
		result any
		err    error
		date   time.Time
	}
	replies := make(chan reply, 1)
	c.server.after(latency, func() {
		result, err := c.handle(r, body)
		replies <- reply{result: result, err: err, date: c.server.now().Add(c.server.dateOffset)}
	})
	select {
	case got := <-replies:
		return newResponse(r, got.date, got.result, got.err)
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

// now returns the time by the server's clock.
func (s *apiServer) now() time.Time { return time.Now().Add(s.clockOffset) }

// newResponse converts the return values of connection.handle to an HTTP response. A StatusError becomes a response
// with that error's status code. Any other error stands for a network failure, and is returned as is.
func newResponse(r *http.Request, date time.Time, result any, err error) (*http.Response, error) {
	resp := &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Request: r}
	resp.Header.Set("Date", date.UTC().Format(http.TimeFormat))
	if statusErr, ok := errors.AsType[*apierrors.StatusError](err); ok {
		resp.StatusCode = int(statusErr.ErrStatus.Code)
		result = statusOf(statusErr)
	} else if err != nil {
		return nil, err
	}

	if stream, isWatch := result.(io.ReadCloser); isWatch {
		resp.Body = stream
	} else {
		resp.Body = io.NopCloser(bytes.NewReader(mustMarshal(result)))
	}
	return resp, nil
}

// handle counts and serves a request. The inject hook can choose a fault to apply to the request. handle returns an
// event stream for a watch, and JSON otherwise. The caller must hold mu. handle releases mu during a delay.
func (c *connection) handle(r *http.Request, body []byte) (any, error) {
	s := c.server
	req := parseRequest(c.client, r)
	if s.down || c.killed {
		return nil, errRefused
	}
	s.requests[req.action]++

	var injected fault
	if s.inject != nil {
		injected = s.inject(req)
	}
	// The server abandons a request that is delayed beyond its timeout parameter.
	timeout, err := time.ParseDuration(r.URL.Query().Get("timeout"))
	if err == nil && timeout < injected.delay {
		injected = fault{delay: timeout, err: apierrors.NewTimeoutError("request did not complete within the allotted timeout", 0)}
	}
	s.advance(injected.delay)
	if injected.err != nil {
		return nil, injected.err
	}

	if req.action == "watch nodes" {
		return s.watchNodes(c.client, r), nil
	}
	if strings.HasPrefix(req.action, "watch ") {
		return s.watchNothing(r)
	}
	result, err := s.serve(req, body, injected)
	if injected.responseDelay > 0 {
		s.advance(injected.responseDelay)
	}
	if injected.loseResponse {
		return nil, errLost
	}
	if err != nil {
		return nil, err
	}

	// Encode the result while mu is held, because it points into the server's state.
	return json.RawMessage(mustMarshal(result)), nil
}

// watchNothing serves the watches of kernel scrubbing, which see no pods. An informer lists if it cannot stream its list.
func (s *apiServer) watchNothing(r *http.Request) (io.ReadCloser, error) {
	if r.URL.Query().Has("sendInitialEvents") {
		return nil, apierrors.NewBadRequest("not implemented")
	}
	events, stream := io.Pipe()
	context.AfterFunc(r.Context(), func() { stream.Close() })
	s.idleWatches = append(s.idleWatches, stream)
	return events, nil
}

// serve returns the response to a request that is not a watch. It fails the test if the fake does not implement the
// request. serve does not apply the injected fault, but passes the fault on to the onRemove hook.
func (s *apiServer) serve(req request, body []byte, injected fault) (any, error) {
	list := func(items any) object {
		return object{
			"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1",
			"metadata": metav1.ListMeta{ResourceVersion: strconv.Itoa(s.revision)}, "items": items,
		}
	}
	if s.hasNoWidgetCRD && (strings.HasSuffix(req.action, " widgets") || req.name == "/apis/"+widgetResource.GroupVersion().String()) {
		return nil, errNotServed
	}
	switch req.action {
	case "discover":
		if req.name == "/apis" {
			return object{"kind": "APIGroupList"}, nil
		}
		if strings.HasPrefix(req.name, "/openapi/") { // a schema that allows any field
			list := object{"get": object{"x-kubernetes-group-version-kind": object{"kind": "Widget"}}}
			return object{"paths": object{"/apis/example.com/v1/widgets": list}, "components": object{"schemas": object{"com.example.v1.Widget": object{}}}}, nil
		}
		hash := kube.StorageVersionHash(widgetResource.GroupVersion().WithKind("Widget"))
		resources := []metav1.APIResource{{Name: "widgets", Kind: "Widget", Namespaced: true, StorageVersionHash: hash}, {Name: "widgets/status"}}
		return object{"kind": "APIResourceList", "resources": resources}, nil
	case "get namespaces":
		return object{"metadata": metav1.ObjectMeta{Name: req.name, UID: "cluster"}}, nil
	case "post events":
		var event corev1.Event
		err := json.Unmarshal(body, &event)
		s.events.Insert(event.InvolvedObject.Name + " " + event.Reason)
		return object{"kind": "Event", "apiVersion": "v1"}, err
	case "patch events":
		return object{"kind": "Event", "apiVersion": "v1"}, nil
	case "list endpointslices":
		if s.hasNoService {
			return list([]object{}), nil
		}
		listed := maps.Clone(s.endpoints)
		maps.DeleteFunc(listed, func(node string, _ *discoveryv1.Endpoint) bool { return s.unlisted.Has(node) })
		return list([]object{
			{"addressType": "IPv4", "endpoints": s.firstSlice},
			{"addressType": "IPv4", "endpoints": slices.Collect(maps.Values(listed))},
		}), nil
	case "list nodes":
		if s.onListNodes != nil {
			s.onListNodes(req)
		}
		return list(slices.Collect(maps.Values(s.nodes))), nil
	case "get nodes":
		if s.onGetNode != nil {
			s.onGetNode(req)
		}
		if node := s.nodes[req.name]; node != nil {
			return node, nil
		}
		return nil, apierrors.NewNotFound(kube.Nodes.GroupResource(), req.name)
	case "patch nodes":
		s.writes[req.client]++
		return object{}, s.patchNode(req.name, body)
	case "delete nodes":
		s.writes[req.client]++
		s.deleteNode(req.name)
		return object{}, nil
	case "get leases":
		if lease, found := s.leases[req.name]; found {
			return object{"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": lease}, nil
		}
		return nil, apierrors.NewNotFound(schema.GroupResource{Group: "coordination.k8s.io", Resource: "leases"}, req.name)
	case "list volumeattachments", "list persistentvolumes":
		return list([]object{}), nil
	case "list pods":
		return object{"kind": "PodList", "apiVersion": "v1", "metadata": metav1.ListMeta{ResourceVersion: "1"}}, nil
	case "post selfsubjectaccessreviews":
		return object{"status": object{"allowed": !s.deniesNodeWrites}}, nil
	case "list widgets":
		return list(slices.Collect(maps.Values(s.widgets))), nil
	case "get widgets":
		if w := s.widgets[req.name]; w != nil {
			return w, nil
		}
		return nil, apierrors.NewNotFound(widgetResource.GroupResource(), req.name)
	case "patch widgets":
		s.writes[req.client]++
		return object{}, s.patchWidget(req, body, injected)
	case "post removals":
		return object{}, s.createRemoval(req, body)
	case "list removals":
		return list(s.listRemovals(req.labelSelector)), nil
	case "delete removals":
		if s.removals[req.name] == nil {
			return nil, apierrors.NewNotFound(v1alpha1.Removals.GroupResource(), req.name)
		}
		delete(s.removals, req.name)
		return object{}, nil
	case "list ghosts", "list topologyawarepolicies", "list balloonspolicies", "list templatepolicies", "list noderesourcetopologies":
		return nil, errNotServed
	case "get sweepreports":
		return &s.report, nil
	case "patch sweepreports":
		written := metav1.ObjectMeta{ManagedFields: []metav1.ManagedFieldsEntry{{Time: new(metav1.NewTime(s.now()))}}}
		return object{"metadata": written}, s.patchReport(body)
	}
	s.Errorf("unexpected request %+v", req)
	return nil, apierrors.NewBadRequest("not implemented")
}

// patchNode applies a JSON Patch. It sends no watch event, because a pruner does not wait for its own write.
func (s *apiServer) patchNode(name string, body []byte) error {
	patch, err := jsonpatch.DecodePatch(body)
	if err != nil {
		return err
	}
	content, err := patch.Apply(mustMarshal(s.nodes[name]))
	if err != nil {
		return err
	}
	return json.Unmarshal(content, s.nodes[name])
}

// patchWidget applies a JSON Patch, and calls the onRemove hook for each removed entry. It passes the injected fault on
// to that hook.
func (s *apiServer) patchWidget(req request, body []byte, injected fault) error {
	patch, err := jsonpatch.DecodePatch(body)
	if err != nil {
		s.Errorf("invalid patch %s: %v", body, err)
		return err
	}

	current := s.widgets[req.name]
	content, err := patch.Apply(mustMarshal(current))
	if err != nil { // the real response does not say which operation failed
		return apierrors.NewGenericServerResponse(http.StatusUnprocessableEntity, "", schema.GroupResource{}, "", "", 0, false)
	}
	var patched widget
	if err := json.Unmarshal(content, &patched); err != nil {
		return err
	}

	for _, node := range sortedKeys(current.Status.Nodes) {
		if _, ok := patched.Status.Nodes[node]; !ok {
			s.tracef("%s removed %s from %s", req.client, node, req.name)
			if s.onRemove != nil {
				s.onRemove(req, node, injected)
			}
		}
	}
	current.Status = patched.Status
	current.ResourceVersion = s.nextRevision()
	return nil
}

// patchReport applies a merge patch to the status of the SweepReport. It returns a Conflict if the patch has a
// resourceVersion other than the current one.
func (s *apiServer) patchReport(body []byte) error {
	var patched v1alpha1.SweepReport
	content, err := jsonpatch.MergePatch(mustMarshal(&s.report), body)
	if err == nil {
		err = json.Unmarshal(content, &patched)
	}
	if err != nil {
		s.Errorf("invalid patch %s: %v", body, err)
		return err
	}
	if patched.ResourceVersion != s.report.ResourceVersion {
		return apierrors.NewConflict(v1alpha1.SweepReports.GroupResource(), patched.Name, errors.New("the object has been modified"))
	}
	s.report.Status = patched.Status
	s.report.ResourceVersion = s.nextRevision()
	return nil
}

// statusOf returns the Status object with which the API server reports err.
func statusOf(err *apierrors.StatusError) metav1.Status {
	s := err.ErrStatus
	s.Kind, s.APIVersion = "Status", "v1"
	return s
}

func mustMarshal(v any) []byte {
	content, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return content
}
