package config

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
)

// EntryTarget selects resources that hold per-node entries in maps or lists.
type EntryTarget struct {
	// Name identifies the target in logs, metrics and reports. Must be a DNS label and unique among all targets.
	// Required.
	Name string `json:"name"`
	// Resource is the API resource that holds the entries. Required.
	Resource Resource `json:"resource"`
	// Namespace limits the target to one namespace. Leave it empty for a cluster-scoped resource. Defaults to all
	// namespaces.
	Namespace string `json:"namespace"`
	// Names limits the target to the resources with these names. Must not be an empty list. Defaults to all names.
	Names []string `json:"names,omitempty"`
	// Paths locates the maps and lists that hold the entries. A node's entries are removed from all paths in one
	// write, so the paths must not overlap, and must be either all in the status or all in the metadata. Required.
	Paths []EntryPath `json:"paths,omitempty"`
	// Trusted declares that every name at these paths is a node name. If false, only names that an agent has observed
	// as Nodes are removed. Defaults to false.
	Trusted bool `json:"trusted"`
	// ClearOnStop removes a node's entries whenever the unstale agent on that node stops, including for a restart. Use
	// it only if their writer refreshes them periodically. Requires paths in the status. Defaults to false.
	ClearOnStop bool `json:"clearOnStop"`
	// GracePeriod overrides the top-level GracePeriod for this target. Must be between 1s and 1h.
	GracePeriod *metav1.Duration `json:"gracePeriod,omitempty"`
	// Mode is Enforce or Report. Report disables removals for this target. Enforce leaves the decision to the
	// top-level mode. Must be Report for the finalizers of PersistentVolumes, PersistentVolumeClaims and
	// VolumeAttachments. Defaults to Enforce.
	Mode status.Mode `json:"mode"`
}

// EntryPath locates a map or a list of per-node entries.
type EntryPath struct {
	// Path is a field path under status, such as status.nodes, or else metadata.annotations, metadata.labels or
	// metadata.finalizers. Required.
	Path string `json:"path"`
	// NodeField is the path of the node name within each entry, such as nodeRef.name. Use "." for the value of the
	// entry itself. Defaults to the key in a map, and to the item in a list of strings.
	NodeField string `json:"nodeField"`
	// Pattern is an RE2 regular expression whose only capture group extracts the node name from the key or field.
	// Entries that do not match are kept. If unset, the whole string is the node name. Required for finalizers, and for
	// labels and annotations without nodeField. It must then consist of ^, literal text around the capture group, and $,
	// and must not match names that belong to Kubernetes.
	Pattern string `json:"pattern"`
	// Keys lists the labels or annotations whose value holds a node name. Required for labels and annotations with
	// nodeField, and not allowed otherwise.
	Keys []string `json:"keys,omitempty"`
}

// nodeFieldSelf is the EntryPath.NodeField that refers to the value of the entry itself.
const nodeFieldSelf = "."

// ObjectTarget selects objects that each belong to one node.
type ObjectTarget struct {
	// Name identifies the target in logs, metrics and reports. Must be a DNS label and unique among all targets.
	// Required.
	Name string `json:"name"`
	// Resource is the API resource of the objects. Must not be the core nodes resource. Required.
	Resource Resource `json:"resource"`
	// Namespace limits the target to one namespace. Leave it empty for a cluster-scoped resource. Defaults to all
	// namespaces.
	Namespace string `json:"namespace"`
	// NodeName locates the node name in an object. Required.
	NodeName NodeNameSource `json:"nodeName"`
	// LabelSelector limits the target to matching objects, in the syntax of `kubectl --selector`. Defaults to all
	// objects.
	LabelSelector string `json:"labelSelector"`
	// Trusted declares that NodeName always yields the name of a node. If false, an object is deleted only if an agent
	// has observed a Node of that name. Defaults to false.
	Trusted bool `json:"trusted"`
	// KeepIf protects annotated objects from deletion.
	KeepIf KeepAnnotation `json:"keepIf"`
	// IgnoreOwnerKinds lists kinds of owners that outlive nodes, such as the cluster resource of an operator. An owner
	// of these kinds does not protect an object from deletion, but any other owner still does. Requires labelSelector.
	IgnoreOwnerKinds []OwnerKind `json:"ignoreOwnerKinds,omitempty"`
	// DeleteManaged allows deleting objects that Argo CD, Flux or Helm manages. If false, they are reported and kept.
	// Defaults to false.
	DeleteManaged bool `json:"deleteManaged,omitempty"`
	// DeletesPerSecond limits the rate of deletions for this target. Must be between 1 and 1000. Defaults to 20.
	DeletesPerSecond int `json:"deletesPerSecond"`
	// GracePeriod overrides the top-level GracePeriod for this target. Must be between 1s and 1h.
	GracePeriod *metav1.Duration `json:"gracePeriod,omitempty"`
	// Mode is Enforce or Report. Report disables deletions for this target. Enforce leaves the decision to the
	// top-level mode. Must be Report for PersistentVolumes, PersistentVolumeClaims and VolumeAttachments. Defaults to
	// Enforce.
	Mode status.Mode `json:"mode"`
}

// OwnerKind matches owner references by group and kind, in any version.
type OwnerKind struct {
	// Group is the API group of the owner, without a version. Leave it empty for the core group.
	Group string `json:"group"`
	// Kind is the kind of the owner, such as CephCluster. It is case-sensitive, and must not be Node in the core group.
	// Required.
	Kind string `json:"kind"`
}

// NodeNameSource locates the node name in an object. Exactly one of label, name and field must be set.
type NodeNameSource struct {
	// Label is the key of the label that holds the node name.
	Label string `json:"label"`
	// Name takes the node name from metadata.name.
	Name *struct{} `json:"name,omitempty"`
	// Field is the path of the field that holds the node name, such as spec.nodeName. In the metadata, only the name,
	// the namespace, labels and annotations are supported, and metadata.ownerReferences.Node refers to the name of the
	// owning Node.
	Field string `json:"field"`
	// Pattern is an RE2 regular expression whose only capture group extracts the node name from the label, name or
	// field. Objects that do not match are kept. If unset, the whole string is the node name.
	Pattern string `json:"pattern"`
}

// KeepAnnotation protects objects that have an annotation.
type KeepAnnotation struct {
	// Annotation is the key of the annotation. Required if value is set.
	Annotation string `json:"annotation"`
	// Value is the value that the annotation must have. If empty, any value protects the object.
	Value string `json:"value"`
}
