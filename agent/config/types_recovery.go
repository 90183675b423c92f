package config

import (
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status/document"
)

// NodeRecovery configures tainting and deleting failed Nodes. Both actions are off by default.
type NodeRecovery struct {
	// Confirm is the proof that a machine is gone, for both actions. Infrastructure, the default, requires that the Node's
	// infrastructure object was deleted. Label also accepts the opt-in label on a Node without a known object, whose machine
	// may still run. The cloud provider's shutdown taint always suffices for the taint, but never for the deletion.
	// With Label and prune.after, `enforce` cannot cover both node recovery and a target with `lock: true`.
	Confirm Confirmation `json:"confirm"`
	// Label is the key of the label that opts a Node in if its value is "true". Defaults to unstale.dev/removable.
	Label string `json:"label"`
	// MaxUnhealthy is the share of unhealthy Nodes above which no Node is tainted or deleted, from 1% to 100%. Defaults
	// to 40%.
	MaxUnhealthy Percent `json:"maxUnhealthy"`
	// Taint determines when a Node gets the node.kubernetes.io/out-of-service taint.
	Taint TaintPolicy `json:"taint"`
	// Prune determines when a Node is deleted.
	Prune PrunePolicy `json:"prune"`
	// ClusterAPI locates the Cluster API management cluster.
	ClusterAPI ClusterAPI `json:"clusterAPI"`
	// Infrastructure lists additional resources that show whether a Node's machine still exists.
	Infrastructure []InfrastructureSource `json:"infrastructure,omitempty"`
}

// TaintPolicy determines when a Node gets the out-of-service taint.
type TaintPolicy struct {
	// After is how long the Node's Ready condition must be Unknown. Its Lease must also be idle for a minute, so any
	// shorter value acts as 1m. If unset, no Node is tainted.
	After *duration.Duration `json:"after,omitempty"`
	// NodeSelector limits tainting to Nodes with these labels, and `{}` selects all Nodes. Defaults to the opt-in
	// label.
	NodeSelector map[string]string `json:"nodeSelector,omitzero"`
}

// Confirmation is the evidence that a Node's machine is no longer running.
type Confirmation string

// Valid values of Confirmation.
const (
	// ConfirmInfrastructure requires that the Node's infrastructure object was deleted. For the taint, the cloud provider's shutdown
	// taint also suffices.
	ConfirmInfrastructure Confirmation = "Infrastructure"
	// ConfirmLabel also accepts the opt-in label, if the Node has no known infrastructure object.
	ConfirmLabel Confirmation = "Label"
)

// PrunePolicy determines when a Node is deleted.
type PrunePolicy struct {
	// After is how long the Node's Ready condition must be Unknown, longer than taint.after. Any value below a minute
	// acts as 1m. If unset, no Node is deleted.
	After *duration.Duration `json:"after,omitempty"`
	// MinReadyEtcdMembers is how many Nodes with the etcd role must be Ready before any Node is deleted. It
	// defaults to 3, so set 0 if no Node has that role.
	MinReadyEtcdMembers int `json:"minReadyEtcdMembers"`
}

// ClusterAPI locates the management cluster, which holds the Cluster API Machines.
type ClusterAPI struct {
	// Kubeconfig is the path of that cluster's kubeconfig. Defaults to the agent's own cluster.
	Kubeconfig string `json:"kubeconfig"`
}

// InfrastructureSource is a resource whose objects represent the machines of Nodes.
type InfrastructureSource struct {
	// Resource is the API resource of the objects. Required.
	Resource Resource `json:"resource"`
	// Namespace limits the source to one namespace. Defaults to all namespaces.
	Namespace string `json:"namespace"`
	// Match associates a Node with its object. Required.
	Match InfrastructureMatch `json:"match"`
	// Kubeconfig is the path of a kubeconfig for the objects' cluster. Defaults to the agent's own cluster.
	Kubeconfig string `json:"kubeconfig"`
}

// InfrastructureMatch associates a Node with its infrastructure object.
type InfrastructureMatch struct {
	// ProviderID is the path of the object's field that equals the Node's spec.providerID. Required.
	ProviderID document.FieldPath `json:"providerID,omitzero"`
}
