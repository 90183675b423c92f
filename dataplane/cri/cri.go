package cri

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/internal/deadline"
)

const (
	// requestTimeout bounds one Client call, including all its RPCs. An unresponsive runtime blocks removals.
	requestTimeout = 5 * time.Second
	// maxMessageBytes limits the response size. It matches maxMsgSize in k8s.io/cri-client.
	maxMessageBytes = 16 << 20
)

// Client is a client for CRI v1, which requires containerd 1.6 or CRI-O 1.23 or later. It is safe for concurrent use.
type Client struct {
	endpoint string
	conn     *grpc.ClientConn
	client   cri.RuntimeServiceClient

	mu    sync.Mutex
	cache map[string]cachedSandbox // keyed by sandbox ID; guarded by mu
}

// cachedSandbox is a sandbox status that remains valid until the sandbox changes state.
type cachedSandbox struct {
	podip.Sandbox
	state cri.PodSandboxState
}

// New returns a Client for endpoint, which must be a unix:// URL or an absolute socket path. The client connects lazily
// and reconnects automatically. The caller must call Close.
func New(endpoint string) (*Client, error) {
	path := strings.TrimPrefix(endpoint, "unix://")
	if !strings.HasPrefix(path, "/") {
		return nil, fmt.Errorf(
			"invalid container runtime endpoint %q: must be a socket such as unix:///run/containerd/containerd.sock", endpoint)
	}

	backoffConfig := backoff.DefaultConfig
	backoffConfig.MaxDelay = requestTimeout
	conn, err := grpc.NewClient("unix:"+path,
		grpc.WithTransportCredentials(insecure.NewCredentials()), // local Unix socket
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoffConfig, MinConnectTimeout: deadline.Of(requestTimeout)}),
	)
	if err != nil {
		return nil, fmt.Errorf("create client for container runtime at %s: %w", endpoint, err)
	}

	return &Client{
		endpoint: endpoint,
		conn:     conn,
		client:   cri.NewRuntimeServiceClient(conn),
		cache:    map[string]cachedSandbox{},
	}, nil
}

// Close closes the connection.
func (c *Client) Close() error { return c.conn.Close() }

// AllSandboxes returns every sandbox by ID, including stopped ones, but without IPs.
func (c *Client) AllSandboxes(ctx context.Context) (map[string]podip.Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(requestTimeout))
	defer cancel()
	list, err := c.client.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{})
	if err != nil {
		return nil, c.describeError(err)
	}
	sandboxes := make(map[string]podip.Sandbox, len(list.Items))
	for _, item := range list.Items {
		sandboxes[item.Id] = podip.Sandbox{Pod: podOf(item), Ready: item.State == cri.PodSandboxState_SANDBOX_READY}
	}
	return sandboxes, nil
}

func podOf(item *cri.PodSandbox) podip.PodRef {
	metadata := item.GetMetadata()
	return podip.PodRef{Namespace: metadata.GetNamespace(), Name: metadata.GetName(), UID: metadata.GetUid()}
}

// Sandboxes returns the sandboxes that are ready, and the stopped ones that still have IPs and a container that has not exited.
// A sandbox that stops during the call may be returned without such a container. There are no partial results on error.
//
// Fetching a sandbox's IPs takes an extra RPC, so the result is cached until the sandbox changes state. A call that fails keeps what it has
// cached, so that on a slow runtime, a retry has less to fetch.
func (c *Client) Sandboxes(ctx context.Context) ([]podip.Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(requestTimeout))
	defer cancel()
	items, err := c.listSandboxesInUse(ctx)
	if err != nil {
		return nil, c.describeError(err)
	}

	c.mu.Lock()
	defer c.mu.Unlock() // held across RPCs so that concurrent callers reuse the results

	states := make(map[string]cri.PodSandboxState, len(items))
	for _, item := range items {
		states[item.Id] = item.State
	}
	maps.DeleteFunc(c.cache, func(id string, sandbox cachedSandbox) bool {
		state, inUse := states[id]
		return !inUse || state != sandbox.state
	})

	var live []podip.Sandbox
	for _, item := range items {
		sandbox, cacheable := c.cache[item.Id]
		if !cacheable {
			sandbox, cacheable, err = c.fetchSandbox(ctx, item)
			if err != nil {
				return nil, err
			}
		}
		if cacheable {
			c.cache[item.Id] = sandbox
		}
		if sandbox.Ready || len(sandbox.IPs) > 0 {
			live = append(live, sandbox.Sandbox)
		}
	}
	return live, nil
}

// listSandboxesInUse lists the sandboxes that are ready or have a container that has not exited. The status of a stopped sandbox
// cannot show whether it is in use, because CRI-O reports its IPs until it is removed, even after other pods have taken them.
func (c *Client) listSandboxesInUse(ctx context.Context) ([]*cri.PodSandbox, error) {
	sandboxes, err := c.client.ListPodSandbox(ctx, &cri.ListPodSandboxRequest{})
	if err != nil {
		return nil, err
	}
	isStopped := func(item *cri.PodSandbox) bool { return item.State != cri.PodSandboxState_SANDBOX_READY }
	if !slices.ContainsFunc(sandboxes.Items, isStopped) {
		return sandboxes.Items, nil
	}

	// A node can have hundreds of stopped sandboxes, so one request covers them all. The answer must not be cached: CRI-O does
	// not list a container while it creates it, and starts it even if the sandbox has stopped in the meantime.
	containers, err := c.client.ListContainers(ctx, &cri.ListContainersRequest{})
	if err != nil {
		return nil, err
	}
	hasLiveContainer := map[string]bool{} // by sandbox ID
	for _, container := range containers.Containers {
		if container.State != cri.ContainerState_CONTAINER_EXITED {
			hasLiveContainer[container.PodSandboxId] = true
		}
	}
	isUnused := func(item *cri.PodSandbox) bool { return isStopped(item) && !hasLiveContainer[item.Id] }
	return slices.DeleteFunc(sandboxes.Items, isUnused), nil
}

// fetchSandbox reports a sandbox that no longer exists as stopped and without IPs. cacheable is true only if the IPs will
// stay the same until the sandbox changes state.
func (c *Client) fetchSandbox(ctx context.Context, item *cri.PodSandbox) (sandbox cachedSandbox, cacheable bool, err error) {
	sandbox.Pod = podOf(item)
	if item.CreatedAt > 0 {
		sandbox.Created = time.Unix(0, item.CreatedAt)
	}

	response, err := c.client.PodSandboxStatus(ctx, &cri.PodSandboxStatusRequest{PodSandboxId: item.Id})
	if status.Code(err) == codes.NotFound {
		sandbox.state = cri.PodSandboxState_SANDBOX_NOTREADY
		return sandbox, false, nil
	}
	if err != nil {
		return sandbox, false, c.describeError(err)
	}

	sandboxStatus := response.GetStatus()
	sandbox.state = sandboxStatus.GetState()
	sandbox.Ready = sandbox.state == cri.PodSandboxState_SANDBOX_READY
	networkMode := sandboxStatus.GetLinux().GetNamespaces().GetOptions().GetNetwork()
	if networkMode == cri.NamespaceMode_NODE {
		return sandbox, true, nil // a host-network sandbox never has IPs of its own
	}

	texts := []string{sandboxStatus.GetNetwork().GetIp()}
	for _, additional := range sandboxStatus.GetNetwork().GetAdditionalIps() {
		texts = append(texts, additional.GetIp())
	}
	for _, text := range texts {
		if text == "" {
			continue
		}
		ip, err := netip.ParseAddr(text)
		if err != nil {
			return sandbox, false, fmt.Errorf("container runtime at %s reported pod %s with invalid IP %q", c.endpoint, sandbox.Pod, text)
		}
		sandbox.IPs = append(sandbox.IPs, ip.Unmap().WithZone(""))
	}
	awaitsSetup := sandbox.Ready && len(sandbox.IPs) == 0
	awaitsTeardown := !sandbox.Ready && len(sandbox.IPs) > 0
	return sandbox, !awaitsSetup && !awaitsTeardown, nil
}

func (c *Client) describeError(err error) error {
	st := status.Convert(err)
	text := st.Message()
	switch {
	case st.Code() == codes.DeadlineExceeded:
		text = fmt.Sprintf("timed out after %s (%s)", requestTimeout, text)
	case st.Code() == codes.Unimplemented:
		text = fmt.Sprintf("CRI v1 is not supported (%s); use the same socket as the kubelet", text)
	case strings.Contains(text, "no such file"), strings.Contains(text, "connection refused"):
		const hint = "check that kernel.runtimeEndpoint is correct and the socket is mounted into the agent's container"
		text = fmt.Sprintf("cannot connect to socket (%s); %s", text, hint)
	case strings.Contains(text, "permission denied"):
		text = "access denied (" + text + "); run the agent as root"
	}
	return fmt.Errorf("query container runtime at %s: %s", c.endpoint, text)
}
