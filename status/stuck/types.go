package stuck

import (
	"path"
	"time"

	"github.com/unstale/unstale/status/storage"
)

// HelpURL is the page with the manual steps and their risks.
const HelpURL = "https://github.com/unstale/unstale/blob/main/docs/troubleshooting/dead-nodes.md"

// State is the reason why a node is reported.
type State string

// Valid states. The Node exists in all of them except Deleted and NotFound.
const (
	// Unknown means that the kubelet has not reported for a long time. It wins over Terminating.
	Unknown State = "Unknown"
	// Terminating means that finalizers have held the deletion of the Node for a long time.
	Terminating State = "Terminating"
	// Deleted means that pods are bound to a Node that no longer exists.
	Deleted State = "Deleted"
	// NotFound means that no Node has the name, and that nothing shows that one ever had.
	NotFound State = "NotFound"
	// Replaced means that the Node is alive, but has pods whose addresses suggest an earlier Node of the same name.
	Replaced State = "Replaced"
)

// Result is the result of Find.
type Result struct {
	// Nodes is sorted by name.
	Nodes []Node
	// Storage lists the storage objects that depend on deleted nodes, with their Pending pods.
	Storage []storage.Finding
	// Lists has an item for each resource that Find tried to list, including Pods and Nodes. The caller must report those
	// with an error as not checked. If the Nodes cannot be listed, nothing was checked, and theirs is the only item.
	Lists []storage.ListResult
}

// Node is a node that needs an operator's attention. Its JSON format is stable.
type Node struct {
	Name  string `json:"name"`
	State State  `json:"state"`
	// Since is when the Node became Unknown or Terminating. It is zero in the other states.
	Since time.Time `json:"since,omitzero"`
	// Finalizers lists what holds the Node, if its deletion was requested.
	Finalizers []string `json:"finalizers,omitempty"`
	// Pods is sorted by namespace and name.
	Pods []Pod `json:"pods,omitempty"`
	// Attachments lists the VolumeAttachments of an Unknown or Terminating Node. Those of a deleted node are in
	// Result.Storage.
	Attachments []storage.Attachment `json:"attachments,omitempty"`
	// Blocks lists what waits for Pods and Attachments: first StatefulSets, then Pending pods, then deletions.
	Blocks []Blocked `json:"blocks,omitempty"`
}

// Pod is a pod that is stuck on a node.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Message describes the state of the pod, such as "terminating" or "IP 10.0.1.7 is outside the Node's podCIDRs".
	Message string `json:"message"`
	// Finalizers lists the first few finalizers of a terminating pod.
	Finalizers []string `json:"finalizers,omitempty"`
}

// Blocked is an object that cannot make progress.
type Blocked struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Deletion is true if it is the deletion of the object that waits.
	Deletion bool `json:"deletion,omitempty"`
	// Possibly is true if the object waits and refers to the node, but nothing shows that it waits for the node.
	Possibly bool `json:"possibly,omitempty"`
}

// String returns, for example, "StatefulSet shop/db" or "deletion of PersistentVolumeClaim shop/data".
func (b Blocked) String() string {
	s := b.Kind + " " + path.Join(b.Namespace, b.Name)
	if b.Deletion {
		s = "deletion of " + s
	}
	if b.Possibly {
		s = "maybe " + s
	}
	return s
}
