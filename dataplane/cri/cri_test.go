package cri

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/unstale/unstale/dataplane/internal/testutil"
)

// fakeCRI is an in-memory CRI runtime service.
type fakeCRI struct {
	cri.UnimplementedRuntimeServiceServer
	mu        sync.Mutex
	sandboxes map[string]*cri.PodSandboxStatus // keyed by ID
	err       error
	hang      bool
	requested []string // IDs passed to PodSandboxStatus
	onStatus  func(id string)
}

func (f *fakeCRI) ListPodSandbox(ctx context.Context, _ *cri.ListPodSandboxRequest) (*cri.ListPodSandboxResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hang {
		f.mu.Unlock()
		<-ctx.Done()
		f.mu.Lock()
	}
	list := &cri.ListPodSandboxResponse{}
	for id, s := range f.sandboxes {
		list.Items = append(list.Items, &cri.PodSandbox{Id: id, Metadata: s.Metadata, State: s.State})
	}
	return list, f.err
}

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

// setSandbox creates or replaces a sandbox. An empty uid deletes it.
func (f *fakeCRI) setSandbox(id, uid string, state cri.PodSandboxState, network cri.NamespaceMode, ips ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if uid == "" {
		delete(f.sandboxes, id)
		return
	}
	s := &cri.PodSandboxStatus{
		Id: id, State: state, Metadata: &cri.PodSandboxMetadata{Namespace: "ns", Name: strings.ToLower(uid), Uid: uid},
		Linux: &cri.LinuxPodSandboxStatus{Namespaces: &cri.Namespace{Options: &cri.NamespaceOption{Network: network}}},
	}
	if len(ips) > 0 {
		s.Network = &cri.PodSandboxNetworkStatus{Ip: ips[0]}
		for _, ip := range ips[1:] {
			s.Network.AdditionalIps = append(s.Network.AdditionalIps, &cri.PodIP{Ip: ip})
		}
	}
	f.sandboxes[id] = s
}

func (f *fakeCRI) withLock(fn func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn()
}

// drainRequests returns the sorted IDs passed to PodSandboxStatus since the previous call.
func (f *fakeCRI) drainRequests() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	requested := f.requested
	f.requested = nil
	slices.Sort(requested)
	return strings.Join(requested, " ")
}

// serve listens on socket until stop is called or the test ends.
func (f *fakeCRI) serve(t *testing.T, socket string) (stop func()) {
	t.Helper()
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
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

func newFakeCRI(t *testing.T) (*fakeCRI, *Client) {
	t.Helper()
	f := &fakeCRI{sandboxes: map[string]*cri.PodSandboxStatus{}}
	socket := filepath.Join(t.TempDir(), "cri.sock")
	f.serve(t, socket)
	return f, newTestClient(t, "unix://"+socket)
}

func newTestClient(t *testing.T, endpoint string) *Client {
	t.Helper()
	c, err := New(endpoint)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { testutil.NoError(t, c.Close()) })
	return c
}

// listSandboxes formats the result of c.Sandboxes, for example "A 10.0.0.1 fd00::1".
func listSandboxes(t *testing.T, c *Client) string {
	t.Helper()
	sandboxes, err := c.Sandboxes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var texts []string
	for _, s := range sandboxes {
		text := s.Pod.UID
		if !s.Ready {
			text += " (stopped)"
		}
		for _, ip := range s.IPs {
			text += " " + ip.String()
		}
		texts = append(texts, text)
	}
	slices.Sort(texts)
	return strings.Join(texts, ", ")
}

const (
	ready       = cri.PodSandboxState_SANDBOX_READY
	notReady    = cri.PodSandboxState_SANDBOX_NOTREADY
	podNetwork  = cri.NamespaceMode_POD
	nodeNetwork = cri.NamespaceMode_NODE
)

func TestCRISandboxes(t *testing.T) {
	f, c := newFakeCRI(t)
	if got := listSandboxes(t, c); got != "" {
		t.Errorf("got %q, want none", got)
	}
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1", "fd00::1")
	f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2") // network not yet torn down
	f.setSandbox("3", "C", notReady, podNetwork)             // network torn down
	f.setSandbox("4", "D", ready, nodeNetwork, "192.168.0.1")
	f.setSandbox("5", "E", ready, podNetwork, "::ffff:10.0.0.5")
	f.setSandbox("6", "F", ready, podNetwork) // IP not yet reported
	f.withLock(func() { f.sandboxes["7"] = &cri.PodSandboxStatus{Id: "7"} })
	if got, want := listSandboxes(t, c), ", A 10.0.0.1 fd00::1, B (stopped) 10.0.0.2, D, E 10.0.0.5, F"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := listSandboxes(t, c), ", A 10.0.0.1 fd00::1, B (stopped) 10.0.0.2, D, E 10.0.0.5, F"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestCRICachesStatus checks that a status is only fetched again if it can have changed.
func TestCRICachesStatus(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.setSandbox("2", "B", notReady, podNetwork, "10.0.0.2")
	f.setSandbox("3", "C", notReady, podNetwork)
	f.setSandbox("4", "D", ready, nodeNetwork, "192.168.0.1")
	f.setSandbox("6", "F", ready, podNetwork)

	// After the first list, only sandboxes 2 (stopped with an IP) and 6 (ready without one) are fetched again.
	for _, want := range []string{"1 2 3 4 6", "2 6", "2 6"} {
		listSandboxes(t, c)
		if got := f.drainRequests(); got != want {
			t.Errorf("got status requests for %s, want %s", got, want)
		}
	}

	// Sandbox 1 stops, 2 releases its IP, 6 gets one, and 4 is removed.
	f.setSandbox("1", "A", notReady, podNetwork, "10.0.0.1")
	f.setSandbox("2", "B", notReady, podNetwork)
	f.setSandbox("6", "F", ready, podNetwork, "10.0.0.6")
	f.setSandbox("4", "", notReady, nodeNetwork)
	if got, want := listSandboxes(t, c), "A (stopped) 10.0.0.1, F 10.0.0.6"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := f.drainRequests(), "1 2 6"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	// The stopped sandbox 1 releases its IP without a change of state.
	f.setSandbox("1", "A", notReady, podNetwork)
	if got, want := listSandboxes(t, c), "F 10.0.0.6"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	f.setSandbox("4", "D", ready, podNetwork, "10.0.0.4") // reused ID
	if got, want := listSandboxes(t, c), "D 10.0.0.4, F 10.0.0.6"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if len(c.cache) != 5 {
		t.Errorf("cache size = %d, want 5", len(c.cache))
	}
}

// TestCRISandboxChangesAfterList removes or stops a sandbox between ListPodSandbox and PodSandboxStatus.
func TestCRISandboxChangesAfterList(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.withLock(func() { f.onStatus = func(id string) { delete(f.sandboxes, id) } })
	if got := listSandboxes(t, c); got != "" {
		t.Errorf("got %q, want none", got)
	}
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	f.withLock(func() {
		f.onStatus = func(id string) {
			f.sandboxes[id] = &cri.PodSandboxStatus{Id: id, State: notReady, Metadata: f.sandboxes[id].Metadata}
		}
	})
	if got := listSandboxes(t, c); got != "" {
		t.Errorf("got %q, want none", got)
	}
	f.withLock(func() { f.onStatus = nil })
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	if got, want := listSandboxes(t, c), "A 10.0.0.1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestCRIErrors checks that errors include the endpoint, cause and hint, and come without partial results.
func TestCRIErrors(t *testing.T) {
	f, c := newFakeCRI(t)
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	expectError := func(c *Client, substrings ...string) {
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

	// The runtime returns gRPC errors.
	f.withLock(func() { f.err = status.Error(codes.Internal, "injected error") })
	expectError(c, "injected error")
	f.withLock(func() { f.err = status.Error(codes.Unimplemented, "unknown service") })
	expectError(c, "CRI v1 is not supported", "unknown service")
	f.withLock(func() { f.err = status.Error(codes.DeadlineExceeded, "slow") })
	expectError(c, "timed out after 5s")

	// The runtime reports an invalid IP, and then a valid one.
	f.withLock(func() { f.err = nil })
	f.setSandbox("1", "A", ready, podNetwork, "x", "y")
	if _, err := c.Sandboxes(t.Context()); err == nil ||
		!strings.Contains(err.Error(), `reported pod ns/a with invalid IP "x"`) {
		t.Errorf("got %v, want an invalid IP error", err)
	}
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	if got, want := listSandboxes(t, c), "A 10.0.0.1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	// The socket does not exist.
	missingSocket := filepath.Join(t.TempDir(), "missing.sock")
	expectError(newTestClient(t, missingSocket), "cannot connect to socket", "mounted into the agent's container")
	if _, err := newTestClient(t, missingSocket).Version(t.Context()); err == nil ||
		!strings.Contains(err.Error(), "cannot connect to socket") {
		t.Errorf("got %v, want a connection error", err)
	}

	// The runtime hangs, and the context is canceled.
	f.withLock(func() { f.hang = true })
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Sandboxes(ctx); err == nil {
		t.Error("expected an error for a canceled context")
	}
}

// TestCRIReconnects checks that the client recovers from a runtime restart.
func TestCRIReconnects(t *testing.T) {
	f := &fakeCRI{sandboxes: map[string]*cri.PodSandboxStatus{}}
	f.setSandbox("1", "A", ready, podNetwork, "10.0.0.1")
	socket := filepath.Join(t.TempDir(), "cri.sock")
	stop := f.serve(t, socket)
	c := newTestClient(t, socket)
	if got, want := listSandboxes(t, c), "A 10.0.0.1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	stop()
	if _, err := c.Sandboxes(t.Context()); err == nil {
		t.Error("expected an error while the runtime is down")
	}
	f.serve(t, socket)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for {
		_, err := c.Sandboxes(ctx)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("client did not reconnect: %v", err)
		}
		c.conn.ResetConnectBackoff()
	}
}

func TestNewRejectsInvalidEndpoint(t *testing.T) {
	for _, endpoint := range []string{"", "tcp://127.0.0.1:1", "unix://relative", "relative", "npipe:////./pipe/x"} {
		if c, err := New(endpoint); err == nil {
			t.Errorf("New(%q) succeeded, want an error", endpoint)
			testutil.NoError(t, c.Close())
		}
	}
}
