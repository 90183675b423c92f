package status

import (
	"context"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

// A Target is one kind of resource that has entries of nodes, or of which each node has an object.
// It is complete and valid when it reaches this package: whoever makes one has checked it.
type Target struct {
	// Name is what the operator calls it. Unique among all targets.
	Name string
	// Resource is what to look at, by its plural name.
	Resource schema.GroupVersionResource
	// Namespace limits the target to one namespace; empty means all, and is right for a cluster-scoped resource.
	Namespace string
	// Names limits the target to resources of these names; empty means all.
	Names []string
	// Paths are the places with entries of nodes: all below status, or all in the metadata. One write removes a
	// node's entries from all of them.
	Paths []document.EntryPath
	// Objects is set where each node has an object of its own instead; then there are no Names and no Paths.
	Objects *Objects
	// LivesWith says with which pods a key or object lives; nil: with its Node.
	LivesWith *PodSelector
	// Trusted says that every name at these places is a node's. Otherwise only names go that this process once saw as
	// a Node.
	Trusted bool
	// Mode Report decides everything and writes nothing.
	Mode Mode
	// Grace is how long an entry must have been stale before it may be removed.
	GracePeriod time.Duration
	// MaxStale is the percentage of entries that may be stale at once; more of them wait for staleMany. 0: any share.
	MaxStale int
	// MaxRemovals is how many nodes' entries one write may remove, 1 to MaxRemovalsLimit.
	MaxRemovals int
}

// Kind is entries or objects.
func (t *Target) Kind() string {
	if t.Objects != nil {
		return objectsKind
	}
	return "entries"
}

const objectsKind = "objects"

// subresource is what the target's paths are written through: "status", or "" for the resource itself.
func (t *Target) Subresource() string {
	if len(t.Paths) > 0 && t.Paths[0].Path[0] != "status" {
		return ""
	}
	return "status"
}

// gone is why a key or object goes.
func (t *Target) gone() Reason {
	if t.LivesWith != nil {
		return PodGone
	}
	return NodeGone
}

// namesAll reports whether the target says which resources it is about, so that none need be listed to be known: all of
// them are meant otherwise, or they may lie in any namespace.
func (t *Target) namesAll() bool { return len(t.Names) > 0 && t.Namespace != "" }

// MaxRemovalsLimit is the most keys one JSON Patch may carry: each takes two operations, the server takes 10,000
// (maxJSONPatchOperations in k8s.io/apiserver/pkg/endpoints/handlers/patch.go), and the guards need a few.
const MaxRemovalsLimit = 4500

// Mode says whether a target is written to.
type Mode string

// The modes.
const (
	Enforce Mode = "Enforce"
	Report  Mode = "Report"
)

// resources are the resources that the target is about: as it names them, whether or not they exist, or listed.
func (t *Target) resources(ctx context.Context, c *kubeapi.Client) ([]types.NamespacedName, error) {
	var found []types.NamespacedName
	if t.namesAll() {
		for _, name := range t.Names {
			found = append(found, types.NamespacedName{Namespace: t.Namespace, Name: name})
		}
		return found, nil
	}
	objects, err := c.Names(ctx, t.Resource, t.Namespace)
	if err != nil {
		return nil, err
	}
	for _, o := range objects {
		if len(t.Names) == 0 || slices.Contains(t.Names, o.Name) {
			found = append(found, types.NamespacedName{Namespace: o.Namespace, Name: o.Name})
		}
	}
	return found, nil
}
