package stuck

import (
	"net/netip"
	"path"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/diagnosis/storage"
)

// HelpURL is the page with the manual steps and their risks.
const HelpURL = "https://github.com/unstale/unstale/blob/main/docs/troubleshooting/dead-nodes.md"

// KarpenterFinalizer is on each Node whose instance Karpenter terminates when the Node is deleted.
const KarpenterFinalizer = "karpenter.sh/termination"

// The controllers whose behavior is known. Another product can have a kind of the same name.
var (
	ReplicaSetKind = schema.GroupKind{Group: "apps", Kind: "ReplicaSet"}
	JobKind        = schema.GroupKind{Group: "batch", Kind: "Job"}

	statefulSetKind = schema.GroupKind{Group: "apps", Kind: "StatefulSet"}
	nodeKind        = schema.GroupKind{Kind: "Node"} // of a mirror pod
	replicatedKinds = []schema.GroupKind{ReplicaSetKind, statefulSetKind, {Kind: "ReplicationController"}}
	perNodeKinds    = []schema.GroupKind{nodeKind, {Group: "apps", Kind: "DaemonSet"}, {Group: "apps.kruise.io", Kind: "DaemonSet"}}
)

// State is the most important fact about a node.
type State string

// Valid states, of which the first that applies wins. The Node exists in all of them except Deleted and NotFound.
const (
	// Deleted means that pods are bound to a Node that no longer exists.
	Deleted State = "Deleted"
	// NotFound means that no Node has the name, and that no pod proves that one had.
	NotFound State = "NotFound"
	// Unknown means that the kubelet does not report.
	Unknown State = "Unknown"
	// NotReady means that the kubelet reports Ready=False.
	NotReady State = "NotReady"
	// OutOfService means that the Node is Ready, but has the out-of-service taint.
	OutOfService State = "OutOfService"
	// Terminating means that finalizers hold the deletion of the Node.
	Terminating State = "Terminating"
	// Replaced means that the Node is alive, but has pods whose addresses suggest an earlier Node of the same name.
	Replaced State = "Replaced"
	// Exists is the state of any other Node.
	Exists State = "Exists"
)

// IsGone reports whether no Node has the name.
func (s State) IsGone() bool { return s == Deleted || s == NotFound }

// IsDown reports whether the Node exists, and its Ready condition is Unknown or False.
func (s State) IsDown() bool { return s == Unknown || s == NotReady }

func (s State) takesNoPods() bool { return s.IsDown() || s == OutOfService }

// Result is the result of Find.
type Result struct {
	// Nodes lists the nodes that need an operator's attention, sorted by name.
	Nodes []Node
	// Others holds all other existing Nodes by name.
	Others map[string]*Node
	// Absent holds the other names that pods are bound to, and that no Node has. Such a Node may be about to register, or it was
	// deleted, and has left only per-node and finished pods.
	Absent map[string]*Node
	// BrieflyNotReady names those of Others that hold up no pod, and became Unknown or NotReady recently, as Nodes do when they
	// join or are scaled down. None has the out-of-service taint. It is sorted.
	BrieflyNotReady []string
	// ReadyNodes is the number of Ready Nodes in the cluster.
	ReadyNodes int
	// ByAddress names a Node for each address of the existing Nodes. It prefers one whose kubelet reports.
	ByAddress map[netip.Addr]string
	// APIServers holds the addresses in APIServerSlice. Their machines may have no Node.
	APIServers []netip.Addr
	// ByHostname names a Node for each hostname label of the existing Nodes.
	ByHostname map[string]string
	// ByMissingHostname holds the unscheduled pods that select a hostname that no Node has. That is no evidence that one had.
	ByMissingHostname map[string][]Pod
	// Storage lists the storage objects that depend on deleted nodes, with their Pending pods.
	Storage []storage.Finding
	// UnsuitedClaims lists the claims that keep a pod from being scheduled, and that Storage does not explain. It is sorted.
	UnsuitedClaims []UnsuitedClaim
	// Lists has an item for each resource that Find tried to list, including Pods and Nodes. The caller must report those
	// with an error as not checked. If the Nodes cannot be listed, nothing was checked, and theirs is the only item.
	Lists []storage.ListResult
	// Complete is true if all pods and storage objects of the cluster were read.
	Complete bool
}

// Node describes a node, and what is stuck on it. Its JSON format is stable.
type Node struct {
	Name  string `json:"name"`
	State State  `json:"state"`
	// Ready is the Node's Ready condition. It is zero if there is none.
	Ready Condition `json:"ready,omitzero"`
	// Taints lists the out-of-service taint and the cloud provider's shutdown taint, as KEY=VALUE:EFFECT.
	Taints []string `json:"taints,omitempty"`
	// DeletionTime is when the deletion of an existing Node was requested, and Finalizers lists what holds it.
	DeletionTime time.Time `json:"deletionTime,omitzero"`
	Finalizers   []string  `json:"finalizers,omitempty"`
	// Outage is set if the Node became Unknown together with many others. It is a sentence without a period.
	Outage string `json:"outage,omitempty"`
	// RenamedTo names a Node whose kubelet reports, and that seems to be the same machine. It has an address and the system
	// UUID of this Unknown Node. If no Node has this name, it has the name as an alias or address, and package scan sets the field.
	RenamedTo string `json:"renamedTo,omitempty"`
	// AgentRuns is true if the kubelet does not report, but the node's unstale agent is running. Package scan sets it.
	AgentRuns bool `json:"agentRuns,omitempty"`
	// Pods is sorted by namespace and name.
	Pods []Pod `json:"pods,omitempty"`
	// Attachments lists the VolumeAttachments of a Node that is not Ready, and those that a Terminating one fails to detach.
	// Those of a deleted node are in Result.Storage.
	Attachments []storage.Attachment `json:"attachments,omitempty"`
	// LocalVolumes lists those of OnlyCopies that have a claim, if the Node is Unknown, NotReady, OutOfService or Terminating.
	LocalVolumes []storage.LocalVolume `json:"localVolumes,omitempty"`
	// Blocks lists what waits for the above: first StatefulSets, then pods, then deletions and locks.
	Blocks []Blocked `json:"blocks,omitempty"`

	Facts `json:"-"`
}

// Facts is what package advice needs to know about a node besides the printed fields. It is zero unless the Node exists, except
// that package scan knows SelectedBy for any name, and the role of a deleted Node that the agents have recorded.
type Facts struct {
	Recent        bool   // Ready changed less than five minutes ago
	JustDeleted   bool   // its deletion was requested less than five minutes ago
	Tainted       bool   // it has the out-of-service taint
	TaintedByHand bool   // that taint is not node recovery's
	ShutDown      bool   // it has the cloud provider's shutdown taint
	Parked        bool   // it has the keep annotation
	ControlPlane  bool   // its machine has the role of a control plane or etcd node, or the address of an API server
	Karpenter     bool   // it has KarpenterFinalizer
	Machine       string // its Machine, as NAMESPACE/NAME
	OpenShift     bool   // that Machine belongs to OpenShift, and not to Cluster API
	// Created is when the Node last registered.
	Created time.Time
	// HasControlPlaneRole is true if a role label shows ControlPlane. Agents recognize a member in no other way.
	HasControlPlaneRole bool
	// MayServeAPI is true for a control plane Node that is down or terminating, unless the other working machines are a majority.
	MayServeAPI bool
	// UnprovenServers names the Ready control plane Nodes that do not count toward that majority, because APIServerSlice does not
	// show that their API servers work. It is sorted.
	UnprovenServers []string
	// OnlyCopies lists the volumes with data that no other existing Node can use. A released one has no claim.
	OnlyCopies []storage.LocalVolume
	// SelectedBy lists the unscheduled pods that select the node's hostname, and so wait for it. They are also in Blocks.
	SelectedBy []Pod
	// Undrained lists the workload pods that a Terminating Node still runs, as "Pod NAMESPACE/NAME". It is sorted.
	Undrained []string
	// OlderPods lists the pods that started before the Node was created and use its pod network, in the same format.
	OlderPods []string
}

// UnsuitedClaim is a claim whose volume requires Labels that no Node has. Claim and Pod are NAMESPACE/NAME.
type UnsuitedClaim struct {
	Claim  string `json:"claim"`
	Pod    string `json:"pod"`
	Labels string `json:"labels"`
}

// Condition is a condition of a Node.
type Condition struct {
	// Status is True, False or Unknown.
	Status corev1.ConditionStatus `json:"status"`
	// Since is the time of the last transition, or else that of the Node's creation.
	Since   time.Time `json:"since"`
	Message string    `json:"message,omitempty"`
}

// Reports is true for the Ready condition of a Node whose kubelet reports, so that its machine is on.
func (c Condition) Reports() bool {
	return c.Status == corev1.ConditionTrue || c.Status == corev1.ConditionFalse
}

// Pod is a pod that is stuck on a node.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Message describes the state of the pod, such as "terminating" or "IP 10.0.1.7 is outside the Node's podCIDRs".
	Message string `json:"message"`
	// Finalizers lists the first few finalizers of a terminating pod.
	Finalizers []string `json:"finalizers,omitempty"`

	// The remaining fields are for package advice.

	Started     bool `json:"-"` // a kubelet has accepted it
	Finished    bool `json:"-"` // it has succeeded or failed
	Terminating bool `json:"-"`
	Held        bool `json:"-"` // only finalizers keep it
	Overdue     bool `json:"-"` // a Ready kubelet has had the time to stop it
	Evicted     bool `json:"-"` // the Node's out-of-service taint makes Kubernetes delete it at once
	Attracted   bool `json:"-"` // its replacement can be scheduled onto the Unknown Node
	Pinned      bool `json:"-"` // its controller has created it with spec.nodeName, and it has not started
	// Controller is empty if the pod has none.
	Controller schema.GroupKind `json:"-"`
}

// String returns, for example, "Pod shop/db-0".
func (p *Pod) String() string { return "Pod " + p.Namespace + "/" + p.Name }

// Blocked is an object that cannot make progress.
type Blocked struct {
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Deletion is true if it is the deletion of the object that waits.
	Deletion bool `json:"deletion,omitempty"`
	// Possibly is true if the object waits and refers to the node, but nothing shows that it waits for the node.
	Possibly bool `json:"possibly,omitempty"`
	// Lock is true if the object has a lock that the node holds, so that other nodes cannot take it.
	Lock bool `json:"lock,omitempty"`
	// Impact says in one sentence what the lock stops, if a preset knows that. Package advice sets it.
	Impact string `json:"impact,omitempty"`
}

// BlockedPod returns a pod that cannot make progress.
func BlockedPod(namespace, name string) Blocked {
	return Blocked{Kind: "Pod", Namespace: namespace, Name: name}
}

// String returns, for example, "StatefulSet shop/db" or "deletion of PersistentVolumeClaim shop/data".
func (b Blocked) String() string {
	s := b.Kind + " " + path.Join(b.Namespace, b.Name)
	if b.Deletion {
		s = "deletion of " + s
	}
	if b.Lock {
		s = "lock of " + s
	}
	if b.Possibly {
		s = "maybe " + s
	}
	return s
}
