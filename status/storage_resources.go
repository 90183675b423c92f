package status

import (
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

var statefulSets = schema.GroupResource{Group: "apps", Resource: "statefulsets"}

// StorageCheckResources returns the resources that must be listable in order to tell whether an object owns storage. Pass the
// namespace of the objects, or "" if they can be anywhere.
func StorageCheckResources(namespace string) []schema.GroupResource {
	resources := []schema.GroupResource{PersistentVolumeClaims.GroupResource(), statefulSets}
	if namespace == "" {
		resources = append(resources, PersistentVolumes.GroupResource(), kube.Namespaces.GroupResource())
	}
	return resources
}

// deletionRisks has the resources that no target may delete.
var deletionRisks = map[schema.GroupResource]string{
	VolumeAttachments.GroupResource():      "deleting volumeattachments can corrupt or destroy data",
	PersistentVolumes.GroupResource():      "deleting persistentvolumes can corrupt or destroy data",
	PersistentVolumeClaims.GroupResource(): "deleting persistentvolumeclaims can corrupt or destroy data",
	kube.Pods.GroupResource():              "a deleted Node does not prove that its pods have stopped",
	kube.Namespaces.GroupResource():        "deleting a Namespace also deletes the claims in it",
	statefulSets:                           "deleting a StatefulSet can also delete its claims",
}

// DeletionRisk returns why no target may delete the objects of a resource, as a clause that follows "because". It returns ""
// if one may.
func DeletionRisk(resource schema.GroupResource) string { return deletionRisks[resource] }
