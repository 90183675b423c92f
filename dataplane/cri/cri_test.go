package cri

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/test/framework"
)

func TestMain(m *testing.M) {
	framework.ExtendDeadlines()
	m.Run()
}

// fakeCRI is an in-memory CRI runtime service.
type fakeCRI struct {
	cri.UnimplementedRuntimeServiceServer
	mu        sync.Mutex
	sandboxes map[string]*cri.PodSandboxStatus // keyed by ID
	err       error                            // returned by ListPodSandbox
	hang      bool                             // ListPodSandbox blocks until the request is canceled
	requested []string                         // IDs passed to PodSandboxStatus
	onStatus  func(id string)                  // if set, PodSandboxStatus calls it with mu held, before looking up the sandbox

	containers    map[string][]cri.ContainerState // keyed by sandbox ID
	containersErr error                           // returned by ListContainers
	requests      atomic.Int64                    // of any kind
}

// ListPodSandbox returns all sandboxes in the order of their IDs, or f.err if it is set. If f.hang is set, it first waits for the
// request to be canceled.
func (f *fakeCRI) ListPodSandbox(ctx context.Context, _ *cri.ListPodSandboxRequest) (*cri.ListPodSandboxResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hang {
		f.mu.Unlock()
		<-ctx.Done()
		f.mu.Lock()
	}
	list := &cri.ListPodSandboxResponse{}
	for _, id := range slices.Sorted(maps.Keys(f.sandboxes)) {
		s := f.sandboxes[id]
		list.Items = append(list.Items, &cri.PodSandbox{Id: id, Metadata: s.Metadata, State: s.State, CreatedAt: s.CreatedAt})
	}
	return list, f.err
}

// ListContainers returns all containers, or f.containersErr if it is set. It rejects a filter, which it would have to apply.
func (f *fakeCRI) ListContainers(_ context.Context, r *cri.ListContainersRequest) (*cri.ListContainersResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.Filter != nil {
		return nil, status.Error(codes.InvalidArgument, "unexpected filter")
	}
	list := &cri.ListContainersResponse{}
	for id, states := range f.containers {
		for i, state := range states {
			list.Containers = append(list.Containers, &cri.Container{Id: fmt.Sprint(id, "-", i), PodSandboxId: id, State: state})
		}
	}
	return list, f.containersErr
}

// PodSandboxStatus records the request, calls the onStatus hook, and returns the sandbox or a NotFound error.
func (f *fakeCRI) PodSandboxStatus(_ context.Context, r *cri.PodSandboxStatusRequest) (*cri.PodSandboxStatusResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.requested = append(f.requested, r.PodSandboxId)
	if f.onStatus != nil {
		f.onStatus(r.PodSandboxId)
	}
	s := f.sandboxes[r.PodSandboxId]
	if s == nil {
		return nil, status.Error(codes.NotFound, "no such sandbox")
	}
	return &cri.PodSandboxStatusResponse{Status: s}, nil
}

// setSandbox creates or replaces the sandbox with the given ID. Its pod is named after the lowercase uid, in namespace "ns". The
// first of ips is the primary IP.
func (f *fakeCRI) setSandbox(id, uid string, state cri.PodSandboxState, network cri.NamespaceMode, ips ...string) {
	sandbox := &cri.PodSandboxStatus{
		Id:       id,
		State:    state,
		Metadata: &cri.PodSandboxMetadata{Namespace: "ns", Name: strings.ToLower(uid), Uid: uid},
		Linux:    &cri.LinuxPodSandboxStatus{Namespaces: &cri.Namespace{Options: &cri.NamespaceOption{Network: network}}},
	}
	if len(ips) > 0 {
		sandbox.Network = &cri.PodSandboxNetworkStatus{Ip: ips[0]}
		for _, ip := range ips[1:] {
			sandbox.Network.AdditionalIps = append(sandbox.Network.AdditionalIps, &cri.PodIP{Ip: ip})
		}
	}
	f.withLock(func() { f.sandboxes[id] = sandbox })
}

// setContainers gives the sandbox one container in each of the states, in place of those that it had.
func (f *fakeCRI) setContainers(sandboxID string, states ...cri.ContainerState) {
	f.withLock(func() { f.containers[sandboxID] = states })
}

func (f *fakeCRI) withLock(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// expectStatusRequests checks that PodSandboxStatus was called for exactly the given sandbox IDs since the previous check. want
// must be sorted.
func (f *fakeCRI) expectStatusRequests(t *testing.T, want ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()

	slices.Sort(f.requested)
	if !slices.Equal(f.requested, want) {
		t.Errorf("got status requests for sandboxes %v, want %v", f.requested, want)
	}
	f.requested = nil
}

// newSocketPath ignores TMPDIR, because the path of a socket is limited to 107 bytes.
func newSocketPath(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "cri")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return filepath.Join(dir, "cri.sock")
}

// serve listens on socket until stop is called or the test ends.
func (f *fakeCRI) serve(t *testing.T, socket string) (stop func()) {
	t.Helper()
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	count := func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		f.requests.Add(1)
		return handler(ctx, request)
	}
	server := grpc.NewServer(grpc.UnaryInterceptor(count))
	cri.RegisterRuntimeServiceServer(server, f)
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(listener) })
	stop = sync.OnceFunc(func() {
		server.Stop()
		wg.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// newFakeCRI serves an empty fake runtime for the duration of the test, and returns it with a client that is connected to it.
func newFakeCRI(t *testing.T) (*fakeCRI, *Client) {
	t.Helper()
	f := &fakeCRI{sandboxes: map[string]*cri.PodSandboxStatus{}, containers: map[string][]cri.ContainerState{}}
	socket := newSocketPath(t)
	f.serve(t, socket)
	return f, newTestClient(t, "unix://"+socket)
}

// newTestClient returns a Client for endpoint that is closed when the test ends.
func newTestClient(t *testing.T, endpoint string) *Client {
	t.Helper()
	c, err := New(endpoint)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { testutil.NoError(t, c.Close()) })
	return c
}

// sandboxSummary holds the fields of a podip.Sandbox that the tests compare.
type sandboxSummary struct {
	uid     string
	stopped bool
	ips     []string
}

// listSandboxes returns the result of c.Sandboxes, sorted by pod UID. It fails the test on error.
func listSandboxes(t *testing.T, c *Client) []sandboxSummary {
	t.Helper()
	sandboxes, err := c.Sandboxes(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	var summaries []sandboxSummary
	for _, sandbox := range sandboxes {
		summary := sandboxSummary{uid: sandbox.Pod.UID, stopped: !sandbox.Ready}
		for _, ip := range sandbox.IPs {
			summary.ips = append(summary.ips, ip.String())
		}
		summaries = append(summaries, summary)
	}
	slices.SortFunc(summaries, func(a, b sandboxSummary) int { return strings.Compare(a.uid, b.uid) })
	return summaries
}

// expectSandboxes checks that c.Sandboxes returns exactly want, which must be sorted by pod UID.
func expectSandboxes(t *testing.T, c *Client, want ...sandboxSummary) {
	t.Helper()
	got := listSandboxes(t, c)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got sandboxes %+v, want %+v", got, want)
	}
}

const (
	ready       = cri.PodSandboxState_SANDBOX_READY
	notReady    = cri.PodSandboxState_SANDBOX_NOTREADY
	podNetwork  = cri.NamespaceMode_POD
	nodeNetwork = cri.NamespaceMode_NODE
	running     = cri.ContainerState_CONTAINER_RUNNING
	exited      = cri.ContainerState_CONTAINER_EXITED
)

// TestCRISandboxes verifies that Sandboxes returns the sandboxes that are ready or hold IPs. The IPs must be
// normalized. A host-network sandbox must have no IPs.
func TestCRISandboxes(t *testing.T) {
	f, c := newFakeCRI(t)
	expectSandboxes(t, c)

	// Sandboxes 1 to 6 belong to pods A to F.
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1", "fd00::1")
	f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2") // still reports its IP
	f.setSandbox("3", "C", notReady, podNetwork)             // no longer reports its IP
	f.setSandbox("4", "D", ready, nodeNetwork, "192.168.0.1")
	f.setSandbox("5", "E", ready, podNetwork, "::ffff:10.0.0.5")
	f.setSandbox("6", "F", ready, podNetwork) // IP not yet reported
	f.setContainers("2", running)
	f.setContainers("3", running)
	f.withLock(func() { f.sandboxes["7"] = &cri.PodSandboxStatus{Id: "7"} })
	want := []sandboxSummary{
		{uid: ""}, // sandbox 7, which has no metadata
		{uid: "A", ips: []string{"10.0.0.1", "fd00::1"}},
		{uid: "B", stopped: true, ips: []string{"10.0.0.2"}},
		{uid: "D"},
		{uid: "E", ips: []string{"10.0.0.5"}},
		{uid: "F"},
	}
	expectSandboxes(t, c, want...)

	// The second call, which uses the cache, returns the same.
	expectSandboxes(t, c, want...)
}

// TestCRIStoppedSandbox verifies that a stopped sandbox holds the IP that it reports only while it has a container that has not
// exited, and that a ready sandbox needs no container.
func TestCRIStoppedSandbox(t *testing.T) {
	for name, test := range map[string]struct {
		containers []cri.ContainerState
		holdsIP    bool
	}{
		"no container":       {},
		"exited":             {containers: []cri.ContainerState{exited, exited}},
		"created":            {containers: []cri.ContainerState{cri.ContainerState_CONTAINER_CREATED}, holdsIP: true},
		"running":            {containers: []cri.ContainerState{running}, holdsIP: true},
		"unknown":            {containers: []cri.ContainerState{cri.ContainerState_CONTAINER_UNKNOWN}, holdsIP: true},
		"state of a new CRI": {containers: []cri.ContainerState{99}, holdsIP: true},
		"one of three runs":  {containers: []cri.ContainerState{exited, running, exited}, holdsIP: true},
	} {
		t.Run(name, func(t *testing.T) {
			f, c := newFakeCRI(t)
			f.setSandbox("ready", "A", ready, podNetwork, "10.0.0.1")
			f.setContainers("ready", test.containers...)
			f.setSandbox("stopped", "B", notReady, podNetwork, "10.0.0.2")
			f.setContainers("stopped", test.containers...)

			want := []sandboxSummary{{uid: "A", ips: []string{"10.0.0.1"}}}
			if test.holdsIP {
				want = append(want, sandboxSummary{uid: "B", stopped: true, ips: []string{"10.0.0.2"}})
			}
			expectSandboxes(t, c, want...)

			// The runtime may yet release the IP reservation of a sandbox that holds no IP.
			framework.Equal(t, len(testutil.Must(c.AllSandboxes(t.Context()))), 2)
		})
	}
}

// TestCRIFollowsContainers verifies that each call sees the current containers of a stopped sandbox.
func TestCRIFollowsContainers(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("old", "A", notReady, podNetwork, "10.0.0.1")
	f.setSandbox("new", "B", ready, podNetwork, "10.0.0.2")
	wantB := sandboxSummary{uid: "B", ips: []string{"10.0.0.2"}}
	expectSandboxes(t, c, wantB)

	// CRI-O was still creating this container when the sandbox stopped.
	f.setContainers("old", running)
	expectSandboxes(t, c, sandboxSummary{uid: "A", stopped: true, ips: []string{"10.0.0.1"}}, wantB)

	f.setContainers("old", exited)
	expectSandboxes(t, c, wantB)
}

// TestCRIReplacedSandbox verifies that the containers in a pod's new sandbox do not make the old one hold its IP.
func TestCRIReplacedSandbox(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("old", "A", ready, podNetwork, "10.0.0.1")
	f.setContainers("old", running)
	expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})

	f.setSandbox("old", "A", notReady, podNetwork, "10.0.0.1")
	f.setContainers("old", exited)
	f.setSandbox("new", "A", ready, podNetwork, "10.0.0.2")
	f.setContainers("new", running)
	expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.2"}})
}

// TestCRIRequestCount verifies that stopped sandboxes without a live container cost one request in all.
func TestCRIRequestCount(t *testing.T) {
	f, c := newFakeCRI(t)
	expectRequests := func(want int64) {
		t.Helper()
		expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})
		framework.Equal(t, f.requests.Swap(0), want)
	}

	f.setSandbox("ready", "A", ready, podNetwork, "10.0.0.1")
	expectRequests(2) // the list of sandboxes, and the status of the ready one
	expectRequests(1) // that status is cached

	for i := range 800 {
		id := fmt.Sprint("job-", i)
		f.setSandbox(id, id, notReady, podNetwork, fmt.Sprintf("10.1.%d.%d", i/256, i%256))
		f.setContainers(id, exited)
	}
	for range 2 {
		expectRequests(2) // the lists of sandboxes and of containers
	}
}

// TestCRICachesStatus checks that a status is only fetched again if it can have changed.
func TestCRICachesStatus(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")     // sandbox 1 of pod A, running normally
	f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2")  // still reports its IP
	f.setSandbox("3", "C", notReady, podNetwork)              // no longer reports its IP
	f.setSandbox("4", "D", ready, nodeNetwork, "192.168.0.1") // host network
	f.setSandbox("6", "F", ready, podNetwork)                 // IP not yet reported
	for _, id := range []string{"1", "2", "3"} {
		f.setContainers(id, running) // so that these sandboxes are in use even when they are stopped
	}

	// The first list fetches every status.
	listSandboxes(t, c)
	f.expectStatusRequests(t, "1", "2", "3", "4", "6")

	// After the first list, only sandboxes 2 (stopped with an IP) and 6 (ready without one) are fetched again.
	for range 2 {
		listSandboxes(t, c)
		f.expectStatusRequests(t, "2", "6")
	}

	// Sandbox 1 stops, 2 releases its IP, 6 gets one, and 4 is removed.
	f.setSandbox("1", "A", notReady, podNetwork, "10.0.0.1")
	f.setSandbox("2", "B", notReady, podNetwork)
	f.setSandbox("6", "F", ready, podNetwork, "10.0.0.6")
	f.withLock(func() { delete(f.sandboxes, "4") })
	wantF := sandboxSummary{uid: "F", ips: []string{"10.0.0.6"}}
	expectSandboxes(t, c, sandboxSummary{uid: "A", stopped: true, ips: []string{"10.0.0.1"}}, wantF)
	f.expectStatusRequests(t, "1", "2", "6")

	// The stopped sandbox 1 releases its IP without a change of state.
	f.setSandbox("1", "A", notReady, podNetwork)
	expectSandboxes(t, c, wantF)

	// A new sandbox reuses ID 4, and must not get the cached status of the old one.
	f.setSandbox("4", "D", ready, podNetwork, "10.0.0.4")
	expectSandboxes(t, c, sandboxSummary{uid: "D", ips: []string{"10.0.0.4"}}, wantF)

	// All five sandboxes have now settled, and are cached.
	if len(c.cache) != 5 {
		t.Errorf("cache size = %d, want 5", len(c.cache))
	}
}

// TestCRIKeepsProgress interrupts every call during its second status request, as the timeout does on a slow runtime. Each call must
// fetch only what the earlier ones have not, so that one finally succeeds.
func TestCRIKeepsProgress(t *testing.T) {
	f, c := newFakeCRI(t)
	var want []sandboxSummary
	for i := range 4 {
		id, ip := fmt.Sprint(i), fmt.Sprint("10.0.0.", i+1)
		f.setSandbox(id, id, ready, podNetwork, ip)
		want = append(want, sandboxSummary{uid: id, ips: []string{ip}})
	}

	for i := range 3 {
		ctx, cancel := context.WithCancel(t.Context())
		returned := make(chan struct{})
		f.withLock(func() {
			f.onStatus = func(string) {
				if len(f.requested) == 2 {
					cancel()
					<-returned
				}
			}
		})
		sandboxes, err := c.Sandboxes(ctx)
		close(returned)
		cancel()
		if err == nil || sandboxes != nil {
			t.Fatalf("Sandboxes() = %v, %v, want nil and an error", sandboxes, err)
		}
		f.expectStatusRequests(t, fmt.Sprint(i), fmt.Sprint(i+1))
	}
	f.withLock(func() { f.onStatus = nil })
	expectSandboxes(t, c, want...)
	f.expectStatusRequests(t, "3")
}

// TestCRIFailedCallDropsOldStatus verifies that a sandbox that stops or goes leaves the cache, even if the call fails before it gets to
// that sandbox.
func TestCRIFailedCallDropsOldStatus(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("2", "B", ready, podNetwork, "10.0.0.2")
	f.setSandbox("3", "C", ready, podNetwork, "10.0.0.3")
	f.setContainers("2", running)
	listSandboxes(t, c)

	f.setSandbox("1", "A", ready, podNetwork, "invalid")
	f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2")
	f.withLock(func() { delete(f.sandboxes, "3") })
	if _, err := c.Sandboxes(t.Context()); err == nil {
		t.Fatal("expected an error for the invalid IP")
	}

	f.withLock(func() { delete(f.sandboxes, "1") })
	f.setSandbox("2", "B", ready, podNetwork, "10.0.1.2")
	f.setSandbox("3", "C", ready, podNetwork, "10.0.1.3")
	expectSandboxes(t, c, sandboxSummary{uid: "B", ips: []string{"10.0.1.2"}}, sandboxSummary{uid: "C", ips: []string{"10.0.1.3"}})
}

// TestCRISandboxChangesAfterList removes or stops a sandbox between ListPodSandbox and PodSandboxStatus. Sandboxes must
// omit that sandbox unless it still reports an IP, and must return a later sandbox with the same ID.
func TestCRISandboxChangesAfterList(t *testing.T) {
	f, c := newFakeCRI(t)
	removeSandbox := func(id string) { delete(f.sandboxes, id) }
	stopSandbox := func(id string) {
		f.sandboxes[id] = &cri.PodSandboxStatus{Id: id, State: notReady, Metadata: f.sandboxes[id].Metadata}
	}

	// The sandbox is removed after it was listed.
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.withLock(func() { f.onStatus = removeSandbox })
	expectSandboxes(t, c)

	// The sandbox is stopped and loses its IP after it was listed.
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.withLock(func() { f.onStatus = stopSandbox })
	expectSandboxes(t, c)

	// The sandbox is stopped but still reports its IP. It holds that IP until a call has listed its containers.
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.withLock(func() { f.onStatus = func(id string) { f.sandboxes[id].State = notReady } })
	expectSandboxes(t, c, sandboxSummary{uid: "A", stopped: true, ips: []string{"10.0.0.1"}})
	expectSandboxes(t, c)

	// The sandbox stays ready.
	f.withLock(func() { f.onStatus = nil })
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})
}

// expectQueryError checks that c.Sandboxes returns no sandboxes, and an error that contains the endpoint and all substrings.
func expectQueryError(t *testing.T, c *Client, substrings ...string) {
	t.Helper()
	sandboxes, err := c.Sandboxes(t.Context())
	if err == nil || sandboxes != nil {
		t.Errorf("Sandboxes() = %v, %v, want nil and an error", sandboxes, err)
		return
	}
	for _, substring := range append(substrings, "query container runtime at "+c.endpoint) {
		if !strings.Contains(err.Error(), substring) {
			t.Errorf("error %q does not contain %q", err, substring)
		}
	}
}

// TestCRIErrors checks that errors include the endpoint, cause and hint, and come without partial results.
func TestCRIErrors(t *testing.T) {
	t.Run("gRPC errors", func(t *testing.T) {
		f, c := newFakeCRI(t)
		f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")

		f.withLock(func() { f.err = status.Error(codes.Internal, "injected error") })
		expectQueryError(t, c, "injected error")

		f.withLock(func() { f.err = status.Error(codes.Unimplemented, "unknown service") })
		expectQueryError(t, c, "CRI v1 is not supported", "unknown service")

		f.withLock(func() { f.err = status.Error(codes.DeadlineExceeded, "slow") })
		expectQueryError(t, c, "timed out after 5s") // requestTimeout

		// The client recovers when the runtime does.
		f.withLock(func() { f.err = nil })
		expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})
	})

	t.Run("containers cannot be listed", func(t *testing.T) {
		f, c := newFakeCRI(t)
		f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
		f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2")
		listSandboxes(t, c) // an earlier answer is no fallback

		f.withLock(func() { f.containersErr = status.Error(codes.Internal, "injected error") })
		expectQueryError(t, c, "injected error")
	})

	t.Run("invalid IP", func(t *testing.T) {
		f, c := newFakeCRI(t)
		f.setSandbox("1", "A", ready, podNetwork, "x", "y") // two invalid IPs, of which the first is reported
		_, err := c.Sandboxes(t.Context())
		if err == nil || !strings.Contains(err.Error(), `reported pod ns/a with invalid IP "x"`) {
			t.Errorf("got %v, want an invalid IP error", err)
		}

		// The invalid status was not cached.
		f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
		expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})
	})

	t.Run("missing socket", func(t *testing.T) {
		socket := newSocketPath(t)
		expectQueryError(t, newTestClient(t, socket), "cannot connect to socket", "mounted into the agent's container")
	})

	t.Run("canceled context", func(t *testing.T) {
		f, c := newFakeCRI(t)
		expectSandboxes(t, c) // establish the connection
		f.withLock(func() { f.hang = true })
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := c.Sandboxes(ctx); err == nil {
			t.Error("expected an error for a canceled context")
		}
	})
}

// TestCRIReconnects checks that the client recovers from a runtime restart.
func TestCRIReconnects(t *testing.T) {
	f := &fakeCRI{sandboxes: map[string]*cri.PodSandboxStatus{}}
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	socket := newSocketPath(t)
	stop := f.serve(t, socket)
	c := newTestClient(t, socket)
	expectSandboxes(t, c, sandboxSummary{uid: "A", ips: []string{"10.0.0.1"}})

	stop()
	if _, err := c.Sandboxes(t.Context()); err == nil {
		t.Error("expected an error while the runtime is down")
	}

	// Restart the runtime, and retry until the client has reconnected.
	f.serve(t, socket)
	ctx, cancel := context.WithTimeout(t.Context(), framework.Timeout)
	defer cancel()
	for {
		_, err := c.Sandboxes(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("client did not reconnect: %v", err)
		}
		c.conn.ResetConnectBackoff() // do not wait for gRPC's next connection attempt
	}
}

// TestNewRejectsInvalidEndpoint verifies that New accepts only the absolute path of a Unix socket.
func TestNewRejectsInvalidEndpoint(t *testing.T) {
	for _, endpoint := range []string{"", "tcp://127.0.0.1:1", "unix://relative", "relative", "npipe:////./pipe/x"} {
		if c, err := New(endpoint); err == nil {
			t.Errorf("New(%q) succeeded, want an error", endpoint)
			testutil.NoError(t, c.Close())
		}
	}
}

func TestSandboxCreationTime(t *testing.T) {
	for createdAt, want := range map[int64]time.Time{0: {}, testutil.Epoch.UnixNano(): testutil.Epoch} {
		f, c := newFakeCRI(t)
		f.withLock(func() { f.sandboxes["a"] = &cri.PodSandboxStatus{CreatedAt: createdAt} })
		if got, err := c.Sandboxes(t.Context()); err != nil || len(got) != 1 || !got[0].Created.Equal(want) {
			t.Errorf("got sandboxes %v and error %v, want one that was created at %v", got, err, want)
		}
	}
}
