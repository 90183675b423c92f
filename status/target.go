package status

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
)

// Mode determines whether stale state is removed. The zero value never writes.
type Mode = v1alpha1.Mode

// Valid modes.
const (
	Enforce = v1alpha1.Enforce
	Report  = v1alpha1.Report
)

// Kinds of targets.
const (
	KindEntries = "entries"
	KindObjects = "objects"
)

// Defaults and limits of a Target.
const (
	DefaultGracePeriod = time.Minute
	DefaultMaxStale    = 50
	DefaultMaxRemovals = 50
	// MaxRemovalsLimit is the maximum number of entries in one JSON Patch. Each takes two operations, and the API server
	// accepts 10,000 (maxJSONPatchOperations in k8s.io/apiserver/pkg/endpoints/handlers).
	MaxRemovalsLimit = 4500
)

// Target describes a resource that holds per-node state. A target of entries sets paths, and a target of objects sets
// nodeName.
type Target struct {
	// Name is a unique DNS label for logs, metrics and reports. A file requires it, and in Go it defaults to the
	// resource's name.
	Name string `json:"name"`
	// Resource is the API resource that holds the state. Required.
	Resource schema.GroupVersionResource `json:"resource"`
	// Namespace limits the target to one namespace. Leave it empty for all namespaces, or for a cluster-scoped
	// resource.
	Namespace string `json:"namespace,omitempty"`
	// Trusted declares that every name that the target finds is a node name. Otherwise, only names that were observed
	// as Nodes are removed.
	Trusted bool `json:"trusted,omitempty"`
	// ReportOnly marks a target that is never enforced or swept with this configuration, so the state of deleted nodes counts
	// as blocked. ReportOnly is required for the objects and finalizers of Pods, StatefulSets, Namespaces, PersistentVolumes,
	// PersistentVolumeClaims and VolumeAttachments.
	ReportOnly bool `json:"reportOnly,omitempty"`
	// GracePeriod is how long an entry or object must be stale before it is removed, from 1s to 1h. Defaults to the file's
	// top-level value, or in Go to 1m.
	GracePeriod time.Duration `json:"gracePeriod,omitempty"`

	// Paths locates the maps and lists that hold the entries. They must not overlap, and must be all in the status or
	// all in the metadata.
	Paths []document.EntryPath `json:"paths,omitempty"`
	// Names limits a target of entries to the resources with these names. Omit it for all names, because an empty list
	// is invalid.
	Names []string `json:"names,omitempty"`
	// ClearOnStop removes a node's entries from the status whenever its unstale agent stops, even for a restart. Use it
	// only if their writer refreshes them periodically, which NRI plugins, for example, do not.
	ClearOnStop bool `json:"clearOnStop,omitempty"`

	// Lock declares that each entry or object is a lock, which other nodes wait for. A scan then reports it as blocked if
	// its node is down, or if no Node has the name of its holder. If a Node was seen to be deleted with a control
	// plane role, only a sweep that names the node removes its lock. `enforce` cannot cover both a lock and node
	// recovery that has `confirm: Label` and `prune.after`.
	Lock bool `json:"lock,omitempty"`

	// Objects is nil for a target of entries.
	*Objects
	// LabelSelector limits the target to matching objects, as in `kubectl --selector`. In a file, only a target of
	// objects can set it.
	LabelSelector string `json:"labelSelector,omitempty"`

	// Mode defaults to Report. In a file, the top-level fields enforce and paused decide it.
	Mode Mode `json:"-"`
	// Nodes, unless empty, limits a plan to the items of these nodes, their aliases and their truncated names. An
	// untrusted target loses only items with exactly these names. MaxStale still applies to the items of all nodes. It also allows
	// the release of a lock that one of them holds as a deleted control plane Node.
	Nodes []string `json:"-"`
	// FromPreset marks a built-in target. If its paths match nothing, the product has written nothing yet. Its objects are
	// known to own no storage, so they are deleted without that check. Do not set it for a target of your own.
	FromPreset bool `json:"-"`
	// MaxStale is the percentage of stale items, or of the drop in Nodes within an hour, above which removals are held for
	// an hour. Must be between 1 and 100. Defaults to 50.
	MaxStale int `json:"-"`
	// MaxRemovals is the number of items that one resource may lose in 10 seconds, up to MaxRemovalsLimit. Defaults to 50.
	MaxRemovals int `json:"-"`
}

// Objects holds the settings of a target of per-node objects.
type Objects struct {
	// NodeName locates the node name in an object, which must not be a Node.
	NodeName NodeNameSource `json:"nodeName"`
	// MatchAnnotations limits the target to the objects that have all of these annotations and values.
	MatchAnnotations map[string]string `json:"matchAnnotations,omitempty"`
	// KeepIfAnnotated names an annotation that protects an object, whatever its value.
	KeepIfAnnotated string `json:"keepIfAnnotated,omitempty"`
	// IgnoreOwnerKinds lists the owners, such as {group: ceph.rook.io, kind: CephCluster}, that outlive nodes and do
	// not protect an object. It requires a labelSelector with = or in, to exclude their other dependents.
	IgnoreOwnerKinds []metav1.GroupKind `json:"ignoreOwnerKinds,omitempty"`
}

// Matches reports whether an object with these annotations satisfies MatchAnnotations.
func (o *Objects) Matches(annotations map[string]string) bool {
	return labels.ValidatedSetSelector(o.MatchAnnotations).Matches(labels.Set(annotations))
}

// NodeNameSource locates the node name in an object. Exactly one of name, label and field must be set.
type NodeNameSource struct {
	// Name takes the node name from metadata.name. In a file, its value is {}.
	Name Flag `json:"name,omitempty"`
	// Label is the key of the label that holds the node name.
	Label string `json:"label,omitempty"`
	// Field is the path of the node name, such as spec.nodeName. In the metadata, it can be the name, the namespace, a
	// label, an annotation, or metadata.ownerReferences.Node for the owning Node.
	Field document.FieldPath `json:"field,omitzero"`
	// Pattern is an RE2 expression whose only capture group extracts the node name, which is otherwise the whole
	// string. Objects that do not match are kept.
	Pattern *regexp.Regexp `json:"pattern,omitempty"`
}

// Path returns the field that holds the node name.
func (s *NodeNameSource) Path() document.FieldPath {
	switch {
	case bool(s.Name):
		return document.FieldPath{"metadata", "name"}
	case s.Label != "":
		return document.FieldPath{"metadata", "labels", s.Label}
	}
	return s.Field
}

// NodeKind is the group and kind of a Node.
var NodeKind = schema.GroupKind{Kind: "Node"}

// OwnerNode is a pseudo-field that holds the name of the Node in an object's owner references.
var OwnerNode = document.FieldPath{"metadata", "ownerReferences", "Node"}

// CanNameNode reports whether p is valid as NodeNameSource.Field: the name, the namespace, a label, an annotation,
// OwnerNode, or any field outside the metadata.
func CanNameNode(p document.FieldPath) bool {
	switch {
	case len(p) > 0 && p[0] != "metadata":
		return true
	case len(p) == 2: // metadata.FIELD
		return p[1] == "name" || p[1] == "namespace"
	case len(p) == 3: // metadata.FIELD.KEY
		return p[1] == "labels" || p[1] == "annotations" || slices.Equal(p, OwnerNode)
	}
	return false
}

// Complete sets the defaults of unset fields, and returns an error if the target is invalid.
func (t *Target) Complete() error {
	t.Name = cmp.Or(t.Name, t.Resource.Resource)
	t.Mode = cmp.Or(t.Mode, Report)
	t.GracePeriod = cmp.Or(t.GracePeriod, DefaultGracePeriod)
	t.MaxStale = cmp.Or(t.MaxStale, DefaultMaxStale)
	t.MaxRemovals = cmp.Or(t.MaxRemovals, DefaultMaxRemovals)
	if t.ReportOnly {
		t.Mode = Report
	}
	if errs := t.Validate(nil); len(errs) > 0 {
		return fmt.Errorf("invalid target %q: %w", t.Name, errs.ToAggregate())
	}
	return nil
}

// Restrict limits the target to a namespace and to a label selector, either of which may be empty. It returns false if
// the target is already limited to a different namespace. The resource must be namespaced unless namespace is empty.
func (t *Target) Restrict(namespace, labelSelector string) bool {
	if namespace != "" && t.Namespace != "" && t.Namespace != namespace {
		return false
	}
	t.Namespace = cmp.Or(t.Namespace, namespace)
	t.LabelSelector = strings.Trim(t.LabelSelector+","+labelSelector, ",")
	return true
}

// Kind returns KindEntries or KindObjects.
func (t *Target) Kind() string {
	if t.Objects != nil {
		return KindObjects
	}
	return KindEntries
}

// ChecksStorage reports whether a sweep looks for the claims and volumes that a stale object owns, and keeps it if there are
// any. It does so in every mode, so that Report mode shows what Enforce mode would do.
func (t *Target) ChecksStorage() bool { return t.Objects != nil && !t.FromPreset && !t.ReportOnly }

// RemovesFinalizers reports whether one of the target's paths is metadata.finalizers.
func (t *Target) RemovesFinalizers() bool {
	return slices.ContainsFunc(t.Paths, func(p document.EntryPath) bool { return p.IsFinalizers() })
}

// Subresource returns "status" if the target's paths are under status, and "" otherwise.
func (t *Target) Subresource() string {
	if len(t.Paths) > 0 && len(t.Paths[0].Path) > 0 && t.Paths[0].Path[0] == "status" {
		return "status"
	}
	return ""
}

// FixedKeys returns the namespace and name of each of the target's resources if the configuration alone determines
// them: the target has a namespace and names, but no label selector. Otherwise, it returns nil, and a list is needed.
func (t *Target) FixedKeys() []types.NamespacedName {
	if t.Namespace == "" || t.LabelSelector != "" {
		return nil
	}
	var keys []types.NamespacedName
	for _, name := range t.Names {
		keys = append(keys, types.NamespacedName{Namespace: t.Namespace, Name: name})
	}
	return keys
}
