package config

import (
	"time"

	corev1 "k8s.io/api/core/v1"
)

// RemovableLabel is the label by which a Node is opted in to being tainted and deleted, with the value "true".
const RemovableLabel = "unstale.dev/removable"

// NodeRecovery is about Nodes that stay Unknown. Tainting and deleting are two switches, both off by default.
type NodeRecovery struct {
	// Taint adds node.kubernetes.io/out-of-service.
	Taint Taint `json:"taint"`
	// Prune deletes the Node.
	Prune Prune `json:"prune"`
	// ClusterAPI is where Machines are found.
	ClusterAPI ClusterAPI `json:"clusterAPI"`
	// Infrastructure are other resources that say whether a Node's machine still exists.
	Infrastructure []Infrastructure `json:"infrastructure,omitempty"`
}

func (c *NodeRecovery) complete() {
	if c.Taint.NodeSelector == nil {
		c.Taint.NodeSelector = map[string]string{c.Prune.Label: "true"}
	}
}

// Taint says when a Node gets the out-of-service taint.
type Taint struct {
	// After is how long Ready must have been Unknown, in whole seconds. Absent: no Node is tainted.
	After *Duration `json:"after,omitempty"`
	// Confirm says what proves that the machine is gone. Default Infrastructure.
	Confirm Confirmation `json:"confirm"`
	// NodeSelector are labels that a Node must have. Absent: the label of Prune. Empty ({}): every Node but the
	// agent's own.
	NodeSelector map[string]string `json:"nodeSelector,omitzero"`
}

func (c *Taint) setDefaults() { c.Confirm = ConfirmInfrastructure }

// Confirmation says what proves that a Node's machine is gone.
type Confirmation string

// The proofs.
const (
	// ConfirmInfrastructure: its infrastructure object is confirmed gone.
	ConfirmInfrastructure Confirmation = "Infrastructure"
	// ConfirmLabel: the operator vouches for it with the label.
	ConfirmLabel Confirmation = "Label"
)

// Prune says when a Node is deleted.
type Prune struct {
	// After is how long Ready must have been Unknown, in whole seconds and longer than Taint.After. Absent: no Node
	// is deleted.
	After *Duration `json:"after,omitempty"`
	// Label is the key of the label, with the value "true", that opts a Node in. Default RemovableLabel.
	Label string `json:"label"`
	// MinReadyEtcdMembers is how many Ready Nodes with the etcd role must remain. Default 3, the smallest etcd cluster
	// that survives a loss. 0 is for clusters whose Nodes do not carry that role.
	MinReadyEtcdMembers int `json:"minReadyEtcdMembers"`
	// MaxUnhealthy is the share of unhealthy Nodes beyond which nothing is deleted. 1% to 100%, default 40%.
	MaxUnhealthy Percent `json:"maxUnhealthy"`
	// Interval is the least time between two deletions. 1s to 24h, default 1m.
	Interval Duration `json:"interval"`
	// UnhealthyConditions are for what Nodes are deleted too that run, where their machines end with them. Of others it
	// is only told. Default none.
	UnhealthyConditions []Condition `json:"unhealthyConditions,omitempty"`
}

// Condition is a condition of a Node.
type Condition struct {
	// Type and Status are what the Node's status has, such as KernelDeadlock and "True".
	Type   string                 `json:"type"`
	Status corev1.ConditionStatus `json:"status"`
	// After is for how long the Node must have it, in whole seconds.
	After *Duration `json:"after,omitempty"`
}

func (c *Prune) setDefaults() {
	c.Label = RemovableLabel
	c.MinReadyEtcdMembers = 3
	c.MaxUnhealthy = 40
	c.Interval = Duration(time.Minute)
}

// ClusterAPI is where the Machines of Cluster API are found.
type ClusterAPI struct {
	// Kubeconfig of the management cluster, a file. Empty: this cluster.
	Kubeconfig string `json:"kubeconfig"`
}

// Infrastructure is a resource that stands for the machine of a Node.
type Infrastructure struct {
	// Name is what messages call it. Unique in its list.
	Name string `json:"name"`
	// Resource to look at.
	Resource Resource `json:"resource"`
	// Namespace to look in. Empty: all.
	Namespace string `json:"namespace"`
	// Match says which object is a Node's.
	Match Match `json:"match"`
	// DeletedWithNode says that the object goes after its Node, whose deletion ends the machine, as Karpenter's NodeClaims
	// do.
	DeletedWithNode bool `json:"deletedWithNode"`
	// Kubeconfig of the cluster that has it, a file. Empty: this cluster.
	Kubeconfig string `json:"kubeconfig"`
}

// Match says which object stands for a Node: exactly one of the fields.
type Match struct {
	// ProviderID is the path of the object's field that equals the Node's spec.providerID.
	ProviderID string `json:"providerID"`
	// Annotation is the key of the Node's annotation that holds namespace/name of the object.
	Annotation string `json:"annotation"`
}
