package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// InfrastructureSource is a resource with one object per machine.
type InfrastructureSource struct {
	Resource  schema.GroupVersionResource
	Namespace string // empty for all namespaces
	// ProviderID is the field that equals the Node's spec.providerID.
	ProviderID document.FieldPath
	// Open returns a client for the cluster with the objects. It is called for each Node list, to pick up kubeconfig
	// changes. Defaults to the local cluster.
	Open func() (*kube.Client, error)
}

// InfrastructureState describes whether a Node's machine exists.
type InfrastructureState int

// Valid infrastructure states, from the least to the most cautious. If several objects disagree, the last state wins.
const (
	InfrastructureNone    InfrastructureState = iota // no object represents the Node's machine
	InfrastructureDeleted                            // the machine is confirmed deleted
	InfrastructureUnknown                            // the check is inconclusive
	InfrastructureExists                             // the machine exists
)

// machineStatus is the result of an infrastructure check.
type machineStatus struct {
	state   InfrastructureState
	message string
	err     error // why the check is inconclusive
}

func cannotConfirm(format string, args ...any) machineStatus {
	err := kube.Explain(fmt.Errorf(format, args...))
	return machineStatus{state: InfrastructureUnknown, message: err.Error(), err: err}
}

// connection is a client that is created anew for each Node list. Once the cluster is unreachable, err stays set until
// then, so that timeouts do not delay other Nodes.
type connection struct {
	open   func() (*kube.Client, error)
	client *kube.Client
	err    error
}

func (c *connection) reconnect() { c.client, c.err = c.open() }

// recordError returns err, and sets c.err if the cluster is unreachable. Client-side errors, such as a malformed
// reference in one object, say nothing about the cluster.
func (c *connection) recordError(err error) error {
	var netErr net.Error
	var apiStatus apierrors.APIStatus
	if kube.IsTransient(err) && (errors.As(err, &netErr) || errors.As(err, &apiStatus)) {
		c.err = err
	}
	return err
}

// infrastructure tracks the objects that represent machines. It is not safe for concurrent use.
type infrastructure struct {
	machines    connection // Cluster API management cluster
	remote      bool       // Machines are in another cluster
	known       map[types.NamespacedName]knownMachine
	inventories map[string]*inventory // by namespace of Machines; listed on demand, at most once per Node list
	hasListed   bool                  // checkListable has succeeded
	sources     []*source
}

// newInfrastructure uses the local client if openManagement is nil, and for each source whose Open is nil.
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
		known:    map[types.NamespacedName]knownMachine{},
	}
	for _, s := range sources {
		i.sources = append(i.sources, &source{
			InfrastructureSource: s,
			name:                 s.Resource.GroupResource().String(),
			connection:           newConnection(s.Open),
			seen:                 map[types.NamespacedName]sourceObject{},
		})
	}
	return i
}

// refresh prepares for a Node list, and returns a message for each cluster or source that cannot be read.
func (i *infrastructure) refresh(ctx context.Context) (problems []string) {
	i.machines.reconnect()
	i.inventories = map[string]*inventory{}
	if i.remote {
		if _, err := i.machinesResource(ctx); err != nil {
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

// matchNodes forgets the objects that no longer have a Node, and matches the listed ones with the Nodes.
func (i *infrastructure) matchNodes(nodes []NodeView) {
	machines := map[types.NamespacedName]bool{}
	for k := range nodes {
		if key, err := machineKey(&nodes[k]); err == nil {
			machines[key] = true
		}
	}
	maps.DeleteFunc(i.known, func(key types.NamespacedName, _ knownMachine) bool { return !machines[key] })
	for _, s := range i.sources {
		s.matchNodes(nodes)
	}
}

// checkNode asks Cluster API and every source whether the Node's machine exists, and returns the most cautious answer.
func (i *infrastructure) checkNode(ctx context.Context, n *NodeView, allNodes []NodeView) machineStatus {
	var combined machineStatus
	switch {
	case n.hasMachine():
		combined = i.checkMachine(ctx, n, allNodes)
	case n.isInMachinePool():
		combined = cannotConfirm("Cluster API manages the Node without a Machine, so its MachinePool deletes it")
	}
	for _, s := range i.sources {
		result := s.checkNode(ctx, n)
		// A provider that has a finalizer on the Node terminates the machine when the Node is deleted, as Karpenter does.
		// If its object is missing before then, it was force-deleted, and the machine may be running.
		if result.state < InfrastructureUnknown && n.hasFinalizerOf(s.Resource.Group) {
			result = cannotConfirm("%s: its object is missing, but the Node still has a finalizer of %s", s.name, s.Resource.Group)
		}
		if result.state > combined.state {
			combined = result
		}
	}
	if combined.state == InfrastructureNone && len(i.sources) > 0 && n.ProviderID != "" {
		combined.message = unseenObjectMessage
	}
	return combined
}
