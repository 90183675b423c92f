package scan

import (
	"cmp"
	"context"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// storageOwners holds the objects whose deletion would make Kubernetes delete a claim or a volume.
type storageOwners struct {
	// owned has one such claim or volume for each owner, direct or not.
	owned map[Object]Object
	// examples has one of the owners of each resource.
	examples map[string]Object
	// err is set if owners may be missing, for any other reason than that the user may not list something.
	err error
}

// findStorageOwners walks up the owner references from the claims and volumes, with one list of metadata for each resource on
// the way. It covers the whole cluster, as a generated target does, but settles for the namespace if the user may list only that.
func findStorageOwners(
	ctx context.Context, client *kube.Client, served []kube.APIResource, failedGroups map[string]error, namespace string,
) *storageOwners {
	graph := &ownerGraph{
		client: client, served: served, failedGroups: failedGroups, namespace: namespace,
		owners: map[Object][]Object{}, ownerErrs: map[Object]error{},
	}
	found := &storageOwners{owned: map[Object]Object{}, examples: map[string]Object{}}
	var queue []Object
	for _, resource := range []kube.APIResource{status.PersistentVolumeClaims, status.PersistentVolumes} {
		for _, storage := range graph.load(ctx, resource.String()) {
			found.owned[storage], queue = storage, append(queue, storage)
		}
	}

	for ; len(queue) > 0; queue = queue[1:] {
		dependent := queue[0]
		graph.load(ctx, dependent.Resource)
		found.err = cmp.Or(found.err, graph.ownerErrs[dependent])
		owners := graph.owners[dependent]
		if dependent.Namespace != "" { // whoever owns a Namespace takes its contents along
			owners = append(owners, Object{Resource: "namespaces", Kind: "Namespace", Name: dependent.Namespace})
		}
		for _, owner := range owners {
			if _, isKnown := found.owned[owner]; !isKnown {
				found.owned[owner], found.examples[owner.Resource] = found.owned[dependent], owner
				queue = append(queue, owner)
			}
		}
	}
	found.err = cmp.Or(found.err, graph.err)
	return found
}

// risk returns a Location's StorageRisk and StorageCheckFailed. If the clause is to follow the names of some objects, pass them
// as preferred, so that it is about their own storage if they have any.
func (o *storageOwners) risk(resource kube.APIResource, preferred ...Object) (clause string, checkFailed bool) {
	for _, object := range preferred {
		switch storage, isOwner := o.owned[object]; {
		case isOwner && len(preferred) == 1:
			return "it owns " + storage.String(), false
		case isOwner:
			return object.String() + " owns " + storage.String(), false
		}
	}
	if example, hasOwners := o.examples[resource.String()]; hasOwners {
		return "objects of this kind can own storage (" + example.String() + " owns " + o.owned[example].String() + ")", false
	}
	if o.err != nil {
		return "it could not be checked whether objects of this kind own storage (" + o.err.Error() + ")", true
	}
	return "", false
}

// ownerGraph holds the owner references of the resources that it has loaded.
type ownerGraph struct {
	client       *kube.Client
	served       []kube.APIResource
	failedGroups map[string]error
	namespace    string

	loaded    []string
	owners    map[Object][]Object
	ownerErrs map[Object]error // for each object that has an owner in one of failedGroups
	err       error
}

// load lists a resource and returns its objects, unless it has done so before. It skips Secrets, because a tenant can name any
// kind as an owner, and even the metadata of a Secret can hold a copy of its data.
func (g *ownerGraph) load(ctx context.Context, name string) (objects []Object) {
	if slices.Contains(g.loaded, name) {
		return nil
	}
	g.loaded = append(g.loaded, name)
	i := slices.IndexFunc(g.served, func(r kube.APIResource) bool { return r.String() == name })
	if i < 0 || name == "secrets" {
		return nil
	}

	resource := g.served[i]
	add := func(meta *metav1.PartialObjectMetadata) error {
		object := newObject(resource, meta.Namespace, meta.Name)
		objects = append(objects, object)
		for _, ref := range meta.OwnerReferences {
			kind := schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind)
			if j := slices.IndexFunc(g.served, func(r kube.APIResource) bool { return r.Kind == kind.Kind && r.Group == kind.Group }); j >= 0 {
				g.owners[object] = append(g.owners[object], newObject(g.served[j], meta.Namespace, ref.Name))
			} else if err := g.failedGroups[kind.Group]; err != nil { // unlike an uninstalled kind, it may have objects
				g.ownerErrs[object] = err
			}
		}
		return nil
	}
	collection, opts := kube.Ref{Resource: resource.GroupVersionResource}, metav1.ListOptions{Limit: pageSize}
	err := kube.EachMetadata(ctx, g.client, collection, opts, add)
	if apierrors.IsForbidden(err) && resource.Namespaced && g.namespace != "" {
		collection.Namespace = g.namespace
		err = kube.EachMetadata(ctx, g.client, collection, opts, add)
	}
	if err != nil && !apierrors.IsForbidden(err) {
		g.err = err
	}
	return objects
}
