package scan

import (
	"context"
	"sync"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/objects"
)

// lazyStorageOwners searches on the first call. It covers the whole cluster, as a generated target does, but settles for the
// namespace if the user may list only that.
func lazyStorageOwners(ctx context.Context, client *kube.Client, namespace string) func() *objects.StorageOwners {
	return sync.OnceValue(func() *objects.StorageOwners {
		return objects.FindStorageOwners(ctx, client, objects.StorageSearch{FallbackNamespace: namespace})
	})
}

// storageRisk returns a Location's StorageRisk and StorageCheckFailed. If the clause is to follow the names of some objects, pass
// them as preferred, so that it is about their own storage if they have any. Like the rest of a scan, it skips what the user may not list.
func storageRisk(owners *objects.StorageOwners, resource kube.APIResource, preferred ...Object) (clause string, checkFailed bool) {
	for _, object := range preferred {
		switch storage := owners.StorageOf(resource.GroupResource(), object.Namespace, object.Name); {
		case storage != "" && len(preferred) == 1:
			return "it owns " + storage, false
		case storage != "":
			return object.String() + " owns " + storage, false
		}
	}
	if example := owners.Example(resource.GroupResource()); example != "" {
		return "objects of this kind can own storage (" + example + ")", false
	}
	if owners.Err != nil {
		return "it could not be checked whether objects of this kind own storage (" + owners.Err.Error() + ")", true
	}
	return "", false
}
