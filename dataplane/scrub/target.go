package scrub

import (
	"context"
	"net/netip"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// A Target is a table with what its configuration says of it.
type Target struct {
	Name               string
	Table              dataplane.Table
	Scope              Scope
	ScrubOnSandboxLoss bool // onSandboxLoss is Scrub
	Enforce            bool // false: mode is Report
}

// A Cluster is the API server, asked at the moment of acting.
type Cluster interface {
	// ListNodePods are the pods of this node.
	ListNodePods(context.Context) ([]podip.Pod, error)
	// ListPodsByIP are the pods of any node whose first address is that.
	ListPodsByIP(context.Context, netip.Addr) ([]podip.Pod, error)
	// ListPoliciesForPod are the names of the network policies that select that pod. It is an error if the pod is no longer
	// there.
	ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error)
}

// sources are who can tell of addresses at the moment of acting.
type sources struct {
	cluster Cluster
	host    func() (dataplane.HostState, error)
	runtime Runtime // nil: not asked
}

// A Recorder tells of a removal whether what is logged of it is safely written: it is called before, what it returns
// after the logging. What is not written is not removed.
type Recorder func() (written func() error, err error)

// A Runtime is the node's container runtime, asked at the moment of acting.
type Runtime interface {
	// Sandboxes are those that live: they are ready, or still have addresses.
	// Until the network of one that has ended is taken down, its address is nobody else's.
	Sandboxes(context.Context) ([]podip.Sandbox, error)
}
