package config

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/document"
)

// NodeRecovery configures tainting and deleting failed Nodes. The two actions are independent, and both are disabled by
// default.
type NodeRecovery struct {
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
	// After is how long the Node's Ready condition must be Unknown. Must be at least 1s.
	// If unset, no Node is tainted.
	After *metav1.Duration `json:"after,omitempty"`
	// Confirm is the required evidence that the machine is no longer running. Infrastructure requires that its
	// infrastructure object was deleted. Label also accepts the opt-in label, for Nodes without a known infrastructure
	// object. Defaults to Infrastructure.
	Confirm Confirmation `json:"confirm"`
	// NodeSelector limits tainting to Nodes with these labels. An empty map (`{}`) selects all Nodes. Control plane
	// Nodes and the agent's own Node are never tainted. Defaults to prune.label with the value "true".
	NodeSelector map[string]string `json:"nodeSelector,omitzero"`
}

// Confirmation is the evidence that a Node's machine is no longer running.
type Confirmation string

// Valid values of Confirmation.
const (
	// ConfirmInfrastructure requires that the Node's infrastructure object was deleted.
	ConfirmInfrastructure Confirmation = "Infrastructure"
	// ConfirmLabel also accepts the opt-in label, if the Node has no known infrastructure object.
	ConfirmLabel Confirmation = "Label"
)

// PrunePolicy determines when a Node is deleted.
type PrunePolicy struct {
	// After is how long the Node's Ready condition must be Unknown. Must be at least 1s, and
	// longer than taint.after. If unset, no Node is deleted.
	After *metav1.Duration `json:"after,omitempty"`
	// Label is the key of the opt-in label. Only Nodes on which it is "true" are deleted. Defaults to
	// unstale.dev/removable.
	Label string `json:"label"`
	// MinReadyEtcdMembers is the number of Nodes with the etcd role that must be Ready before any Node is tainted or
	// deleted. Set it to 0 if no Node has that role. Defaults to 3, the smallest etcd cluster that tolerates a failure.
	MinReadyEtcdMembers int `json:"minReadyEtcdMembers"`
	// MaxUnhealthy is the percentage of unhealthy Nodes above which no Node is tainted or deleted. Must be between 1%
	// and 100%. Defaults to 40%.
	MaxUnhealthy Percent `json:"maxUnhealthy"`
}

// ClusterAPI locates the management cluster, which holds the Cluster API Machines.
type ClusterAPI struct {
	// Kubeconfig is the path of a kubeconfig file for the management cluster. Defaults to the agent's own cluster.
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
	// Kubeconfig is the path of a kubeconfig file for the cluster that holds the objects. Defaults to the agent's own
	// cluster.
	Kubeconfig string `json:"kubeconfig"`
}

// InfrastructureMatch associates a Node with its infrastructure object. Exactly one field must be set.
type InfrastructureMatch struct {
	// ProviderID is the path of the object's field that equals the Node's spec.providerID.
	ProviderID document.FieldPath `json:"providerID,omitzero"`
	// Annotation is the key of the Node annotation that holds the object's namespace/name.
	Annotation string `json:"annotation"`
}
