package status

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/status/api/v1alpha1"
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
	DefaultGracePeriod      = time.Minute
	DefaultMaxStale         = 50
	DefaultMaxRemovals      = 50
	DefaultDeletesPerSecond = 20
	// MaxRemovalsLimit is the maximum number of entries in one JSON Patch. Each takes two operations, and the API server
	// accepts 10,000 (maxJSONPatchOperations in k8s.io/apiserver/pkg/endpoints/handlers).
	MaxRemovalsLimit = 4500
)

// Target describes a resource that holds per-node state. Resource and either Paths or Objects are required.
type Target struct {
	// Name is unique among all targets. Defaults to the name of the resource.
	Name     string
	Resource schema.GroupVersionResource
	// Namespace limits the target to one namespace. It must be empty for a cluster-scoped resource.
	Namespace string
	// Names limits a target with Paths to the resources with these names.
	Names []string
	// LabelSelector limits the target to the resources or objects with matching labels.
	LabelSelector string
	// Paths locates the maps and lists with per-node entries. Either all or none must be under status.
	Paths []document.EntryPath
	// Objects is set if each object of the resource belongs to one node.
	Objects *Objects
	// Trusted declares that every name in the target is a node name. Otherwise, only names that were observed as Nodes
	// are removed.
	Trusted bool
	// Mode defaults to Report.
	Mode Mode
	// ReportOnly marks a target that is never enforced. The items of deleted nodes are Blocked instead of Stale.
	ReportOnly bool
	// GracePeriod is how long an entry must be stale before it is removed. Defaults to one minute.
	GracePeriod time.Duration
	// MaxStale is the percentage of stale items, or of Nodes deleted within an hour, above which removals are held for an
	// hour. Defaults to 50.
	MaxStale int
	// MaxRemovals is the maximum number of items in one batch. Defaults to 50.
	MaxRemovals int
}

// Objects holds the settings of a target of per-node objects.
type Objects struct {
	NodeName NodeNameSource
	// KeepAnnotation protects objects that have this annotation. If KeepValue is set, the value must also match.
	KeepAnnotation, KeepValue string
	// DeletesPerSecond limits the delete rate. Defaults to 20.
	DeletesPerSecond int
	// DeleteManaged allows the deletion of objects that Argo CD, Flux or Helm manages.
	DeleteManaged bool
	// IgnoreOwnerKinds lists kinds of owners that outlive nodes, and so do not protect an object. Such an owner usually
	// has other dependents too, so the target's LabelSelector must have an = or in requirement.
	IgnoreOwnerKinds []schema.GroupKind
}

// NodeNameSource locates the node name in an object. Exactly one of Name, Label and Field must be set.
type NodeNameSource struct {
	Name  bool               // use metadata.name
	Label string             // use the value of this label
	Field document.FieldPath // use this field; see CanNameNode
	// Pattern, if set, extracts the node name from the value with its first group.
	Pattern *regexp.Regexp
}

// Path returns the field that holds the node name.
func (s *NodeNameSource) Path() document.FieldPath {
	switch {
	case s.Name:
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
	t.Name = cmp.Or(t.Name, t.Resource.GroupResource().String())
	t.GracePeriod = cmp.Or(t.GracePeriod, DefaultGracePeriod)
	t.MaxStale = cmp.Or(t.MaxStale, DefaultMaxStale)
	t.MaxRemovals = cmp.Or(t.MaxRemovals, DefaultMaxRemovals)
	if t.Mode != Enforce || t.ReportOnly {
		t.Mode = Report
	}

	var pathErrs field.ErrorList
	for i := range t.Paths {
		pathErrs = append(pathErrs, t.Paths[i].Validate(field.NewPath("Paths").Index(i))...)
	}
	deletionErrs := t.ValidateDeletion(nil)
	// One patch removes the entries at all paths, so the paths cannot mix, for example, status and metadata.
	hasMixedPaths := slices.ContainsFunc(t.Paths, func(p document.EntryPath) bool {
		return len(p.Path) == 0 || p.Path[0] != t.Paths[0].Path[0]
	})
	hasNegativeDeleteRate := t.Objects != nil && t.Objects.DeletesPerSecond < 0

	var problem string
	switch {
	case t.Resource.Version == "" || t.Resource.Resource == "":
		problem = "Resource needs a version and a resource name"
	case (len(t.Paths) == 0) == (t.Objects == nil):
		problem = "exactly one of Paths and Objects must be set"
	case hasMixedPaths:
		problem = "all Paths must start with the same field"
	case len(pathErrs) > 0:
		problem = pathErrs.ToAggregate().Error()
	case len(deletionErrs) > 0:
		problem = deletionErrs.ToAggregate().Error()
	case t.Objects != nil && (!CanNameNode(t.Objects.NodeName.Path()) || len(t.Names) > 0):
		problem = "Objects needs a valid NodeName and does not support Names"
	case t.GracePeriod < 0 || t.MaxStale < 0 || t.MaxRemovals < 0 || hasNegativeDeleteRate:
		problem = "durations and limits must not be negative"
	default:
		return nil
	}
	return fmt.Errorf("invalid target %q: %s", t.Name, problem)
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

// RemovesFinalizers reports whether one of the target's paths is metadata.finalizers.
func (t *Target) RemovesFinalizers() bool {
	return slices.ContainsFunc(t.Paths, func(p document.EntryPath) bool { return p.IsFinalizers() })
}

// Subresource returns "status" if the target's paths are under status, and "" otherwise.
func (t *Target) Subresource() string {
	if len(t.Paths) > 0 && t.Paths[0].Path[0] == "status" {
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
