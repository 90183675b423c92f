package scan

import (
	"cmp"
	"slices"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// Result describes a cluster, or one node of it. Its JSON format is stable.
type Result struct {
	// ExistingNodes is the number of Nodes in the cluster.
	ExistingNodes int `json:"existingNodes"`
	// ReadyNodes is the number of those that are Ready.
	ReadyNodes int `json:"readyNodes"`
	// BrieflyNotReady is stuck.Result.BrieflyNotReady. It is empty with Options.Node.
	BrieflyNotReady []string `json:"brieflyNotReady,omitempty"`
	// UnsuitedClaims lists the claims of unschedulable pods whose volume suits no Node. It is empty with Options.Node.
	UnsuitedClaims []stuck.UnsuitedClaim `json:"unsuitedClaims,omitempty"`
	// Nodes lists the nodes that need attention, worst first, and then the deleted nodes that are only mentioned. With
	// Options.Node, it has exactly that node.
	Nodes []*Node `json:"nodes"`
	// Counts adds up Targets.
	v1alpha1.Counts
	// Targets lists the targets in the order of Options.Targets.
	Targets []Target `json:"targets"`
	// Storage lists the storage objects of the nodes above. No target may remove them.
	Storage []storage.Finding `json:"storage"`
	// PossiblyStale lists what discovery has found, and the unverified items of targets other than locks, sorted by resource.
	PossiblyStale []Guess `json:"possiblyStale"`
	// HungDeletions lists those that Nodes does not explain, oldest first. With Options.Node, it has those of the objects that
	// mention the name, if no Node has it. Otherwise, it omits the resources in which a target has attributed
	// every object to a node.
	HungDeletions []HungDeletion `json:"hungDeletions,omitempty"`
	// Checked lists the resources that were read without errors. If it is empty, an empty result proves nothing.
	Checked    []string     `json:"checked"`
	NotChecked []NotChecked `json:"notChecked"`
	// Complete is true if all pods and storage objects of the cluster were read.
	Complete bool `json:"-"`
}

// NeedsAttention reports whether any node does.
func (r *Result) NeedsAttention() bool { return slices.ContainsFunc(r.Nodes, (*Node).NeedsAttention) }

// Target is the outcome of one target.
type Target struct {
	Name    string         `json:"name"`
	Mode    v1alpha1.Mode  `json:"mode"`
	State   v1alpha1.State `json:"state"`
	Message string         `json:"message,omitempty"`
	v1alpha1.Counts
}

// Node is everything that is known about one node.
type Node struct {
	stuck.Node
	// Aliases lists the node's other names, such as its hostname label.
	Aliases []string `json:"aliases,omitempty"`
	// AddressOf names an existing Node whose kubelet does not report, if this name is one of its addresses.
	AddressOf string `json:"addressOf,omitempty"`
	// Created is zero unless the Node exists.
	Created time.Time `json:"created,omitzero"`
	// Items lists the items of targets. It has live ones only with Options.Node.
	Items    []Item    `json:"items,omitempty"`
	Mentions []Mention `json:"mentions,omitempty"`
	// Storage is the node's part of Result.Storage.
	Storage []storage.Finding `json:"-"`
	// MachineTerminating is true if the object in Machine is known to be terminating.
	MachineTerminating bool `json:"-"`
	// NextStep is nil if there is nothing to do about the Node, its pods and its storage. Package advice sets it.
	NextStep *stuck.Step `json:"nextStep,omitempty"`
}

// NeedsAttention is false for a deleted node that is only mentioned, in objects that do not wait for anything.
func (n *Node) NeedsAttention() bool {
	return n.isUnhealthy() || len(n.Blocks)+len(n.Pods)+len(n.Storage)+len(n.Items) > 0
}

// BlocksWorkload reports whether a pod cannot run because of the node.
func (n *Node) BlocksWorkload() bool {
	return slices.ContainsFunc(n.Blocks, func(b stuck.Blocked) bool { return !b.Deletion && !b.Lock })
}

func (n *Node) isUnhealthy() bool {
	return slices.Contains([]stuck.State{stuck.Unknown, stuck.NotReady, stuck.OutOfService, stuck.Terminating}, n.State)
}

func compareNodes(a, b *Node) int {
	severity := func(n *Node) []int {
		blocks, unhealthy, entries := 0, 0, 0
		if len(n.Blocks) > 0 && n.State != stuck.NotFound { // a mistyped name must not push a dead Node off the screen
			blocks = 1
		}
		if n.isUnhealthy() {
			unhealthy = 1
		}
		for _, item := range n.Items {
			entries += item.Entries
		}
		return []int{blocks, unhealthy, len(n.Blocks), len(n.Pods) + len(n.Attachments) + len(n.LocalVolumes) + len(n.Storage), entries}
	}
	return cmp.Or(slices.Compare(severity(b), severity(a)), cmp.Compare(a.Name, b.Name))
}

// Object identifies an object.
type Object struct {
	// Resource is the plural name and the API group.
	Resource  string `json:"resource"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	// Terminating is true if the object waits for its finalizers.
	Terminating bool `json:"terminating,omitempty"`
}

// newObject ignores the namespace for a cluster-scoped resource.
func newObject(resource kube.APIResource, namespace, name string) Object {
	if !resource.Namespaced {
		namespace = ""
	}
	return Object{Resource: resource.String(), Kind: resource.Kind, Namespace: namespace, Name: name}
}

// String returns, for example, "Rulesfile falco/base".
func (o Object) String() string {
	return o.Kind + " " + cache.NewObjectName(o.Namespace, o.Name).String()
}

// Kubectl returns the arguments of a kubectl command for the object.
func (o Object) Kubectl(verb string) []string {
	args := []string{verb, o.Resource + "/" + o.Name}
	if o.Namespace != "" {
		args = append(args, "--namespace="+o.Namespace)
	}
	return args
}

// Item is a target's finding for a node's entries at one path of an object, or for the whole object.
type Item struct {
	Target string `json:"target"`
	Object
	verdict.Finding
	// NeedsNodeFlag is true if the finding applies only to a sweep with --node. The target does not know the name, but
	// other evidence shows that a deleted Node had exactly that name. Counts has the item as unverified, as agents do.
	NeedsNodeFlag bool `json:"needsNodeFlag,omitempty"`
	// NodeName is the exact name of the deleted Node, if that is known. Key may be an alias of it.
	NodeName string `json:"nodeName,omitempty"`
	// IfNode is set for an unverified item with the name in Options.Node. It is what a sweep with --node would decide.
	IfNode verdict.Decision `json:"-"`
	// Advice says what to do about an item that is kept. Package advice sets it.
	Advice string `json:"advice,omitempty"`
	// RequiredArgument is set if a sweep skips the target unless the user passes this name. Package advice sets it.
	RequiredArgument string `json:"-"`
	// IsLock is true if the target is a lock.
	IsLock bool `json:"-"`
	// Kept is true if an annotation protects the item, even while its Node exists.
	Kept bool `json:"-"`
}

// blocksDeletion reports whether the item is a terminating object, or one of its finalizers.
func (i *Item) blocksDeletion() bool {
	return i.Terminating && (i.Path == "" || i.Path == document.FinalizersPath)
}

// isLockWithoutNode is false for an unconfirmed item, because its Node could not be looked up and may exist.
func (i *Item) isLockWithoutNode() bool {
	return i.IsLock && i.Class != v1alpha1.Live && i.Reason != verdict.Unconfirmed
}

// Lock returns the item as it appears in Node.Blocks, if it is a lock.
func (i *Item) Lock() stuck.Blocked {
	return stuck.Blocked{Kind: i.Kind, Namespace: i.Namespace, Name: i.Name, Lock: true}
}

// Mention is an object that contains a node's name in fields that no Item covers.
type Mention struct {
	Object
	// Fields lists the paths of the first keys and values that contain the name. A very long path ends with "…".
	Fields []string `json:"fields"`
	// Finalizer is the first finalizer that contains the name, if any does, and FinalizerIndex is its position.
	Finalizer      string `json:"-"`
	FinalizerIndex int    `json:"-"`
	// HeldBy lists the first few finalizers of a terminating object.
	HeldBy []string `json:"-"`
	// InUse describes the first existing Node or API server that a terminating object also names, or is empty.
	InUse string `json:"-"`
	// InStatus is true if a field can be changed only through the status subresource, and is not inside nested lists.
	InStatus bool `json:"-"`
}

// Guess lists the names without a Node at a discovered location, or the unverified names of a target.
type Guess struct {
	// Resource is the plural name and the API group.
	Resource string `json:"resource"`
	// Target is empty for a discovered location.
	Target string `json:"target,omitempty"`
	// Object names the object if a target has all of the names in one, for example "GPUPool default/main".
	Object string `json:"object,omitempty"`
	// Location describes the objects and the path for display.
	Location string   `json:"location"`
	Names    []string `json:"names"`
	// Entries is the number of entries or objects with these names.
	Entries int `json:"entries"`
	// Objects is set only with Options.Node. It lists the first five objects that have the name.
	Objects []Object `json:"-"`
	// IsWholeObject is set only with Options.Node. It is true if removing the name means deleting those objects.
	IsWholeObject bool `json:"-"`
	// MayLoseData is true if that could delete a claim, a volume or a storage driver's data. Manual then warns against it, and
	// states its own conditions.
	MayLoseData bool `json:"-"`
	// OtherNames is set only with Options.Node. It is the number of other names without a Node that the targets which init generates
	// for the resource would cover.
	OtherNames int `json:"otherNames,omitempty"`
	// Manual is set only with Options.Node, if the targets that init generates are no way to remove the name.
	Manual *ManualStep `json:"manual,omitempty"`
}

// ManualStep says how to remove a name from a discovered location by hand.
type ManualStep struct {
	// Instruction names the objects and the field, and says why no target is generated for them.
	Instruction string `json:"instruction"`
	// Commands has the arguments of a kubectl command for each of the first objects. It is empty if none is safe.
	Commands [][]string `json:"-"`
}

// NotChecked identifies a resource or an API group that could not be read completely.
type NotChecked struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// ReasonForbidden is the NotChecked reason for a lack of RBAC permissions.
const ReasonForbidden = "forbidden"
