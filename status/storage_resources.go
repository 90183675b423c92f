package status

import (
	"slices"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kube"
)

// The storage resources. Their objects are reported, but no target may delete them, because a deleted Node does not
// prove that its machine is off or that its disks are lost.
var (
	VolumeAttachments = kube.APIResource{
		GroupVersionResource: schema.GroupVersionResource{Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments"},
		Kind:                 "VolumeAttachment",
	}
	PersistentVolumes = kube.APIResource{
		GroupVersionResource: schema.GroupVersionResource{Version: "v1", Resource: "persistentvolumes"},
		Kind:                 "PersistentVolume",
	}
	PersistentVolumeClaims = kube.APIResource{
		GroupVersionResource: schema.GroupVersionResource{Version: "v1", Resource: "persistentvolumeclaims"},
		Kind:                 "PersistentVolumeClaim",
		Namespaced:           true,
	}
)

// StorageResources returns all storage resources.
func StorageResources() []kube.APIResource {
	return []kube.APIResource{VolumeAttachments, PersistentVolumes, PersistentVolumeClaims}
}

// IsStorage reports whether resource is one of StorageResources.
func IsStorage(resource schema.GroupResource) bool {
	return slices.ContainsFunc(StorageResources(), func(storage kube.APIResource) bool {
		return storage.GroupResource().String() == resource.String()
	})
}
