package scrub

import (
	"context"
	"net/netip"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// Target is a table and its configuration.
type Target struct {
	Name    string
	Table   dataplane.Table
	Scope   Scope
	Enforce bool // false in Report mode
	// Strategy is nil if an entry serves whichever pod has its IP, and is created anew for every sandbox.
	Strategy writer.Strategy
}

// Scope indicates which pods' IPs a table holds.
type Scope string

// Valid scopes.
const (
	ScopeNode    Scope = "Node"    // pods on this node
	ScopeCluster Scope = "Cluster" // pods on any node
)

func (t *Target) needsRestorer() bool { return t.Strategy != nil && t.Strategy.NeedsRestorer() }

// needsLocalIP reports whether e may be removed only if its IP never moves to another node, where the agent would miss the
// next pod. Connections are exempt, because their start time tells whose they are.
func (t *Target) needsLocalIP(e *dataplane.Entry) bool {
	return t.needsRestorer() || t.Scope == ScopeCluster && e.Connection == nil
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
	// PodCIDRs returns the ranges whose IPs are assigned only to pods on this node.
	PodCIDRs(context.Context) ([]netip.Prefix, error)
}

// sources holds the clients for live ownership queries.
type sources struct {
	cluster Cluster
	host    func() (dataplane.HostState, error)
	runtime Runtime // optional
}

// Runtime queries the node's container runtime.
type Runtime interface {
	// Sandboxes returns the sandboxes that are ready or still hold IPs. A stopped sandbox gives up its IPs once all of its
	// containers have exited.
	Sandboxes(context.Context) ([]podip.Sandbox, error)
}
