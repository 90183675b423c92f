package objects

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// StorageSearch says where FindStorageOwners looks. The zero value covers the whole cluster.
type StorageSearch struct {
	// Namespace limits the search to one namespace. That finds every owner in it, because a namespaced object can own
	// nothing outside of its namespace.
	Namespace string
	// FallbackNamespace is listed instead, for each resource that the user may not list in the whole cluster.
	FallbackNamespace string
	// MaxBytes is roughly how much memory the owner references may take before the search fails. Zero means no limit.
	MaxBytes int
}

// StorageOwners holds the objects whose deletion would make Kubernetes delete a claim or a volume.
type StorageOwners struct {
	// Denied is set if the user may not list claims, volumes, StatefulSets or Namespaces, so that owners may be missing.
	Denied error
	// Err is set if owners may be missing for any other reason than that the user may not list something.
	Err error

	owned    map[objectID]string
	examples map[string]string // by resource
	// hidden has the owners of storage whose own owners are unknown, and forbidden has the error for each of their resources.
	hidden    []owner
	forbidden map[string]error
}

// StorageOf returns a claim or volume that an object owns, directly or not, such as "PersistentVolumeClaim shop/data". It
// returns "" if none was found.
func (o *StorageOwners) StorageOf(resource schema.GroupResource, namespace, name string) string {
	return o.owned[objectID{resource.String(), namespace, truncateName(name)}]
}

// findHidden returns a hidden owner that an object may own. Operators name what they create after its owner or its node, and
// without that test, any one database would stop a target.
func (o *StorageOwners) findHidden(namespace, name, node string) *owner {
	for i, h := range o.hidden {
		if (namespace == "" || namespace == h.namespace) && (strings.Contains(h.name, name) || strings.Contains(h.name, node)) {
			return &o.hidden[i]
		}
	}
	return nil
}

// Example returns a clause such as "Widget a owns PersistentVolume b" for one object of a resource, or "" if none owns storage.
func (o *StorageOwners) Example(resource schema.GroupResource) string {
	return o.examples[resource.String()]
}

// objectID has no UID, so an outdated reference also counts. That errs on the side of keeping an object.
type objectID struct{ resource, namespace, name string }

type owner struct {
	objectID
	served *kube.APIResource
}

// size estimates the memory for an entry of a map or a list that holds the ID.
func (id objectID) size() int { return 150 + len(id.resource) + len(id.namespace) + len(id.name) }

var errTooManyOwners = errors.New("there are more owner references than an agent holds in memory; " +
	`set the target's namespace, or run "unstale sweep"`)

var namespaces = kube.APIResource{GroupVersionResource: kube.Namespaces, Kind: "Namespace"}

// FindStorageOwners walks up the owner references from the claims and volumes, with one list of metadata for each resource on
// the way. A branch ends at an owner that the user may not list, because any one operator's claim would otherwise fail the search.
// It also ends at a Secret, and before a pod, because what lives only as long as a pod is scratch space.
func FindStorageOwners(ctx context.Context, client *kube.Client, search StorageSearch) *StorageOwners {
	w := &ownerWalk{
		StorageSearch: search,
		client:        client,
		found:         &StorageOwners{owned: map[objectID]string{}, examples: map[string]string{}, forbidden: map[string]error{}},
		owners:        map[objectID][]owner{},
		ownerErrs:     map[objectID]error{},
		// A tenant can name any kind as an owner, and even the metadata of a Secret can hold a copy of its data.
		done: []string{"secrets"},
	}
	for _, resource := range []*kube.APIResource{&status.PersistentVolumeClaims, &status.PersistentVolumes} {
		w.list(ctx, resource, func(meta *metav1.PartialObjectMetadata) {
			storage := resource.Kind + " " + cache.MetaObjectToName(meta).String()
			owners, err := w.resolve(ctx, meta)
			w.found.Err = cmp.Or(w.found.Err, err)
			if resource.Namespaced && !isScratch(meta) { // whoever owns a Namespace takes its contents along
				owners = append(owners, owner{objectID{namespaces.Resource, "", meta.Namespace}, &namespaces})
			}
			w.reach(owners, storage)
		})
	}

	for ; len(w.queue) > 0; w.queue = w.queue[1:] {
		next := w.queue[0]
		w.list(ctx, next.served, func(meta *metav1.PartialObjectMetadata) {
			id := objectID{next.resource, meta.Namespace, truncateName(meta.Name)}
			owners, err := w.resolve(ctx, meta)
			if err != nil {
				w.ownerErrs[id] = err
				w.bytes += id.size()
			}
			for _, o := range owners {
				w.owners[id] = append(w.owners[id], o)
				w.bytes += id.size() + o.size()
			}
		})
		if w.found.forbidden[next.resource] != nil {
			w.found.hidden = append(w.found.hidden, next)
		}
		w.found.Err = cmp.Or(w.found.Err, w.ownerErrs[next.objectID])
		w.reach(w.owners[next.objectID], w.found.owned[next.objectID])
	}
	return w.found
}

type ownerWalk struct {
	StorageSearch
	client *kube.Client
	found  *StorageOwners
	queue  []owner // the owners of storage whose own owners are not yet known
	bytes  int     // counts toward MaxBytes

	done      []string             // the resources that need no list, or no further one
	owners    map[objectID][]owner // of the listed objects, other than claims and volumes
	ownerErrs map[objectID]error   // for each of those objects that has an owner of an unknown kind

	// These are nil until the first owner reference needs them.
	kinds        map[schema.GroupKind]*kube.APIResource // by the kind in lower case, which the garbage collector also accepts
	failedGroups map[string]error
	discoveryErr error
}

// reach records that the owners take the storage along. It visits each owner once, so that a cycle ends.
func (w *ownerWalk) reach(owners []owner, storage string) {
	for _, o := range owners {
		if w.found.owned[o.objectID] != "" {
			continue
		}
		w.found.owned[o.objectID] = storage
		w.queue = append(w.queue, o)
		w.bytes += 2*o.size() + len(storage)
		if w.found.examples[o.resource] == "" {
			w.found.examples[o.resource] = o.served.Kind + " " + cache.NewObjectName(o.namespace, o.name).String() + " owns " + storage
		}
	}
}

// resolve returns the owners of an object whose kinds are installed. The error is set if that is unknown for one of them.
func (w *ownerWalk) resolve(ctx context.Context, meta *metav1.PartialObjectMetadata) (owners []owner, err error) {
	if len(meta.OwnerReferences) > 0 && w.kinds == nil {
		w.discover(ctx)
	}
	for _, ref := range meta.OwnerReferences {
		if isPod(ref) {
			continue
		}
		kind := schema.FromAPIVersionAndKind(ref.APIVersion, strings.ToLower(ref.Kind)).GroupKind()
		served := w.kinds[kind]
		if served == nil {
			err = cmp.Or(err, w.discoveryErr, w.failedGroups[kind.Group])
			continue
		}
		id := objectID{resource: served.String(), name: truncateName(ref.Name)}
		if served.Namespaced {
			id.namespace = meta.Namespace
		}
		owners = append(owners, owner{id, served})
	}
	return owners, err
}

func isPod(ref metav1.OwnerReference) bool { return ref.APIVersion == "v1" && ref.Kind == "Pod" }

// isScratch reports whether a claim belongs only to pods, as that of an ephemeral volume does.
func isScratch(claim *metav1.PartialObjectMetadata) bool {
	outlivesPod := func(ref metav1.OwnerReference) bool { return !isPod(ref) }
	return len(claim.OwnerReferences) > 0 && !slices.ContainsFunc(claim.OwnerReferences, outlivesPod)
}

func (w *ownerWalk) discover(ctx context.Context) {
	var served []kube.APIResource
	served, w.failedGroups, w.discoveryErr = w.client.PreferredResources(ctx)
	w.kinds = map[schema.GroupKind]*kube.APIResource{}
	for i, resource := range slices.Backward(served) { // so that the first resource of a kind wins
		w.kinds[schema.GroupKind{Group: resource.Group, Kind: strings.ToLower(resource.Kind)}] = &served[i]
	}
}

// list visits the objects of a resource, unless it has done so before or they are outside of the search.
func (w *ownerWalk) list(ctx context.Context, resource *kube.APIResource, visit func(*metav1.PartialObjectMetadata)) {
	isOutside := w.Namespace != "" && !resource.Namespaced
	if isOutside || slices.Contains(w.done, resource.String()) {
		return
	}
	w.done = append(w.done, resource.String())

	listIn := func(namespace string) error {
		collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: namespace}
		opts := metav1.ListOptions{Limit: 500} // metadata is small, and fewer pages take the API server less time
		return kube.EachMetadata(ctx, w.client, collection, opts, func(meta *metav1.PartialObjectMetadata) error {
			if w.MaxBytes > 0 && w.bytes > w.MaxBytes {
				return errTooManyOwners
			}
			visit(meta)
			return nil
		})
	}
	err := listIn(w.Namespace)
	if apierrors.IsForbidden(err) && resource.Namespaced && w.FallbackNamespace != "" {
		err = listIn(w.FallbackNamespace)
	}
	switch {
	case !apierrors.IsForbidden(err):
		w.found.Err = cmp.Or(w.found.Err, err)
	case slices.Contains(status.StorageCheckResources(w.Namespace), resource.GroupResource()):
		w.found.Denied = cmp.Or(w.found.Denied, err)
	default:
		w.found.forbidden[resource.String()] = err
	}
}
