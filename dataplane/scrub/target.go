package scrub

import (
	"context"
	"net/netip"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Target is a table and its configuration.
type Target struct {
	Name    string
	Table   dataplane.Table
	Writer  Writer
	Scope   Scope
	Enforce bool // false in Report mode
}

// Writer says how the component that fills a table treats an entry that was removed without its knowledge.
type Writer string

// Valid writers.
const (
	// PerSandbox means that the kernel or the writer recreates the entries for every new sandbox.
	PerSandbox Writer = "PerSandbox"
	// AzureNPM is Azure Network Policy Manager v2. It compares against its own cache, and so never recreates an entry on Linux,
	// and on Windows only when the set next changes. The Scrubber must restore it for the next pod that needs it.
	AzureNPM Writer = "AzureNPM"
)

func (t *Target) needsTombstones() bool { return t.Writer != PerSandbox }

// needsLocalIP reports whether e may be removed only if its IP never moves to another node, where the agent would miss the
// next pod. Connections are exempt, because their start time tells whose they are.
func (t *Target) needsLocalIP(e *dataplane.Entry) bool {
	return t.needsTombstones() || t.Scope == ScopeCluster && e.Connection == nil
}

// needsEndpoints reports whether e may be in use by a pod on another node, which only an EndpointSlice would show.
func (t *Target) needsEndpoints(e *dataplane.Entry) bool { return t.Scope == ScopeCluster || e.Peer }

// Cluster queries the API server. Except for EndpointPods, implementations used by a Scrubber must not read from a cache.
type Cluster interface {
	// ListNodePods returns the pods on this node.
	ListNodePods(context.Context) ([]podip.Pod, error)
	// EndpointPods returns the pods under which any EndpointSlice lists the IP, with a zero PodRef for an endpoint without
	// a pod. It returns an error while the slices are unknown.
	EndpointPods(context.Context, netip.Addr) ([]podip.PodRef, error)
	// ListPoliciesForPod returns the names of the NetworkPolicies that select the pod. It returns an error if the pod
	// no longer exists.
	ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error)
	// PodCIDRs returns the ranges whose IPs are assigned only to pods on this node.
	PodCIDRs(context.Context) ([]netip.Prefix, error)
}

// sources holds the clients for live ownership queries.
type sources struct {
	cluster Cluster
	host    func() (dataplane.HostState, error)
	runtime Runtime                                                // optional
	getPod  func(context.Context, podip.PodRef) (podip.Pod, error) // see Options.GetPod
}

// Runtime queries the node's container runtime.
type Runtime interface {
	// Sandboxes returns the sandboxes that are ready or still hold IPs. A stopped sandbox gives up its IPs once all of its
	// containers have exited.
	Sandboxes(context.Context) ([]podip.Sandbox, error)
}
