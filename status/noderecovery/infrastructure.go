package noderecovery

import (
	"context"
	"fmt"
	"maps"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// InfrastructureSource is a resource with one object per machine.
type InfrastructureSource struct {
	Resource  schema.GroupVersionResource
	Namespace string // empty for all namespaces
	// ProviderID is the field that equals the Node's spec.providerID. It is used if Annotation is empty.
	ProviderID document.FieldPath
	// Annotation is the Node annotation that holds the object's namespace/name.
	Annotation string
	// Open returns a client for the cluster with the objects. It is called for each Node list, to pick up kubeconfig
	// changes. Defaults to the local cluster.
	Open func() (*kube.Client, error)
}

// InfrastructureState describes whether a Node's machine exists.
type InfrastructureState int

// Valid infrastructure states.
const (
	InfrastructureNone    InfrastructureState = iota // no object represents the Node's machine
	InfrastructureExists                             // the machine exists
	InfrastructureDeleted                            // the machine is confirmed deleted
	InfrastructureUnknown                            // the check is inconclusive
)

// maxClusterProbes limits the objects that are read to rule out that a NotFound came from the wrong cluster.
const maxClusterProbes = 3

// machineStatus is the result of an infrastructure check.
type machineStatus struct {
	state   InfrastructureState
	message string
}

// noMachineObject is the result of a check that found no object for the Node's machine, and no sign that one is missing.
var noMachineObject = machineStatus{state: InfrastructureNone}

// cannotConfirm returns an inconclusive result with the given message.
func cannotConfirm(format string, args ...any) machineStatus {
	return machineStatus{state: InfrastructureUnknown, message: fmt.Sprintf(format, args...)}
}

// connection is a lazily created client. Once the cluster is unreachable, it fails fast until reset, so that timeouts
// do not delay other Nodes.
type connection struct {
	open   func() (*kube.Client, error)
	client *kube.Client
	err    error
}

// reset discards the client and any recorded error, so that the next getClient creates a new client.
func (c *connection) reset() {
	c.client = nil
	c.err = nil
}

// getClient returns the client, and creates the client on first use. If the creation fails, or if recordError finds the
// cluster unreachable, getClient keeps returning that error until the next reset.
func (c *connection) getClient() (*kube.Client, error) {
	if c.client == nil && c.err == nil {
		c.client, c.err = c.open()
	}
	return c.client, c.err
}

// recordError returns err unchanged. If err indicates an unreachable cluster, getClient also returns it until the next reset.
func (c *connection) recordError(err error) error {
	if isUnreachable(err) {
		c.err = err
	}
	return err
}

// infrastructure tracks the objects that represent machines. It is not safe for concurrent use.
type infrastructure struct {
	machines connection                                 // Cluster API management cluster
	remote   bool                                       // Machines are in another cluster
	refs     map[types.NamespacedName]infrastructureRef // by Machine
	sources  []*source
}

// newInfrastructure returns a tracker that has observed no objects yet. openManagement returns a client for the Cluster API
// management cluster. The local client is used if openManagement is nil, and for each source whose Open is nil.
func newInfrastructure(local *kube.Client, openManagement func() (*kube.Client, error),
	sources []InfrastructureSource) *infrastructure {
	newConnection := func(open func() (*kube.Client, error)) connection {
		if open == nil {
			open = func() (*kube.Client, error) { return local, nil }
		}
		return connection{open: open}
	}

	i := &infrastructure{
		machines: newConnection(openManagement),
		remote:   openManagement != nil,
		refs:     map[types.NamespacedName]infrastructureRef{},
	}
	for _, s := range sources {
		i.sources = append(i.sources, &source{
			InfrastructureSource: s,
			name:                 s.Resource.GroupResource().String(),
			connection:           newConnection(s.Open),
			seen:                 map[types.NamespacedName]seenObject{},
		})
	}
	return i
}

// refresh prepares for a Node list, and returns a message for each step that fails:
//   - It resets the connections.
//   - If the management cluster is remote, it verifies that the cluster serves Machines.
//   - It lists the objects of each source, so that the source can later detect their deletion.
func (i *infrastructure) refresh(ctx context.Context) (problems []string) {
	i.machines.reset()
	if i.remote {
		if _, _, err := i.machinesResource(ctx); err != nil {
			problems = append(problems, fmt.Sprintf("clusterAPI: %v", err))
		}
	}
	for _, s := range i.sources {
		s.refresh(ctx)
		if s.listErr != nil {
			problems = append(problems, fmt.Sprintf("infrastructure %s: %v", s.name, s.listErr))
		}
	}
	return problems
}

// matchNodes updates the tracked objects after a Node list. It drops the cached infrastructureRef of each Machine that
// no longer has a Node. It then passes the Nodes to each source, and the source matches its listed objects with them.
func (i *infrastructure) matchNodes(nodes []NodeView) {
	machines := map[types.NamespacedName]bool{}
	for k := range nodes {
		if key, err := machineKey(&nodes[k]); err == nil {
			machines[key] = true
		}
	}
	maps.DeleteFunc(i.refs, func(key types.NamespacedName, _ infrastructureRef) bool { return !machines[key] })
	for _, s := range i.sources {
		s.matchNodes(nodes)
	}
}

// statesByCaution lists the results of an infrastructure check, starting with the one that allows the least.
var statesByCaution = []InfrastructureState{
	InfrastructureExists,
	InfrastructureUnknown,
	InfrastructureDeleted,
}

// checkNode determines whether the Node's machine exists. It asks Cluster API and every source, and returns the most
// cautious answer. The state is InfrastructureNone if neither Cluster API nor any source has an object for the Node.
//
// If the Node's Machine is missing, checkNode reads the Machines of other Nodes in allNodes to verify that it is asking
// the right management cluster.
func (i *infrastructure) checkNode(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	var results []machineStatus
	if n.Annotations[machineAnnotation] != "" {
		results = append(results, i.checkMachine(ctx, n, allNodes))
	}
	for _, s := range i.sources {
		result := s.checkNode(ctx, n)
		// A provider that has a finalizer on the Node terminates the machine when the Node is deleted, as Karpenter does.
		// If its object is missing before then, it was force-deleted, and the machine may be running.
		missing := result.state == InfrastructureDeleted || result.state == InfrastructureNone
		if missing && n.hasFinalizerOf(s.Resource.Group) {
			result = cannotConfirm("%s: its object is missing, but the Node still has a finalizer of %s", s.name, s.Resource.Group)
		}
		results = append(results, result)
	}

	for _, state := range statesByCaution {
		for _, result := range results {
			if result.state == state {
				return result
			}
		}
	}
	return noMachineObject
}
