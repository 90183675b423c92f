package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// restoringAnnotation marks an object until its status is restored, so that an interrupted restoration can be told
// apart from an object that a new node created. Its value is the UID of the deleted object.
const restoringAnnotation = "unstale.dev/restoring"

var (
	errObjectConflict = errors.New("an object with this name exists, and has different content")
	errStatusConflict = errors.New("a controller has already written a new status")
)

// withoutGeneratedFields returns a copy of obj without the metadata that the API server generates. For a Deployment or
// Job, it also removes the status and the other fields that are specific to the deleted object.
func withoutGeneratedFields(obj *unstructured.Unstructured) *unstructured.Unstructured {
	obj = obj.DeepCopy()
	for _, field := range []string{"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields", "selfLink", "deletionTimestamp", "deletionGracePeriodSeconds"} {
		unstructured.RemoveNestedField(obj.Object, "metadata", field)
	}
	if obj.GroupVersionKind().GroupKind() == (schema.GroupKind{Group: "apps", Kind: "Deployment"}) {
		// The status and revision of a Deployment refer to ReplicaSets that were deleted with it.
		unstructured.RemoveNestedField(obj.Object, "status")
		unstructured.RemoveNestedField(obj.Object, "metadata", "annotations", "deployment.kubernetes.io/revision")
		if len(obj.GetAnnotations()) == 0 {
			obj.SetAnnotations(nil)
		}
	}
	if obj.GroupVersionKind().GroupKind() != (schema.GroupKind{Group: "batch", Kind: "Job"}) {
		return obj
	}
	// The status of a Job refers to pods that were deleted with it, and its selector contains its UID. See
	// generateSelector in k8s.io/kubernetes/pkg/registry/batch/job.
	unstructured.RemoveNestedField(obj.Object, "status")
	if manual, _, _ := unstructured.NestedBool(obj.Object, "spec", "manualSelector"); !manual {
		unstructured.RemoveNestedField(obj.Object, "spec", "selector")
		for _, label := range []string{"controller-uid", "batch.kubernetes.io/controller-uid"} {
			unstructured.RemoveNestedField(obj.Object, "metadata", "labels", label)
			unstructured.RemoveNestedField(obj.Object, "spec", "template", "metadata", "labels", label)
		}
	}
	return obj
}

// isIncomplete reports whether obj was created for the change, and its restoration has not finished.
func isIncomplete(c *Change, obj *unstructured.Unstructured) bool {
	return obj.GetAnnotations()[restoringAnnotation] == string(c.Object.UID)
}

// savedObject decodes the manifest of the latest record. That cannot fail, because the record was validated.
func (c *Change) savedObject() *unstructured.Unstructured {
	obj, _ := decodeObject(c.sources[0].Manifest)
	return obj
}

// evaluateObject records in a change what Apply would write, given the result of reading the object.
func evaluateObject(c *Change, raw []byte, readErr error) {
	saved := c.savedObject()
	want := withoutGeneratedFields(saved)
	switch current, err := decodeObject(raw); {
	case kube.IsNotFound(readErr): // the change stays pending
	case readErr != nil || err != nil:
		c.fail(cmp.Or(readErr, err))
	case isIncomplete(c, current):
		c.addNote("an interrupted restoration is completed")
	case current.GetUID() == c.Object.UID || equality.Semantic.DeepEqual(withoutGeneratedFields(current).Object, want.Object):
		c.State = Unchanged
	default:
		c.fail(errObjectConflict)
	}
	if c.State == Pending {
		c.Manifest = want.Object
		for _, entry := range saved.GetManagedFields() {
			c.addNote(fmt.Sprintf("the field manager %q is restored", entry.Manager))
		}
	}
	if slices.ContainsFunc(c.sources, func(s source) bool { return s.Object.UID != c.Object.UID }) {
		c.addNote(noteSuperseded)
	}
}

// restoreObject creates the object with a new UID, and then restores its status and field managers.
func restoreObject(ctx context.Context, client *kube.Client, c *Change) error {
	ref := c.Object.Ref()
	obj := (&unstructured.Unstructured{Object: c.Manifest}).DeepCopy()
	metadata := metav1.ObjectMeta{Annotations: obj.GetAnnotations()}
	metav1.SetMetaDataAnnotation(&metadata, restoringAnnotation, string(c.Object.UID))
	obj.SetAnnotations(metadata.Annotations)
	_, err := client.CreateRaw(ctx, kube.Ref{Resource: ref.Resource, Namespace: ref.Namespace}, mustMarshal(obj.Object))
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return err
	}

	// Create ignores the status if it is a subresource, and may set a default instead.
	statusErr := patchIncomplete(ctx, client, c, "status", func(current *unstructured.Unstructured) ([]document.Operation, error) {
		switch status := c.Manifest["status"]; {
		case status == nil || equality.Semantic.DeepEqual(status, current.Object["status"]):
			return nil, nil
		case slices.ContainsFunc(otherManagers(current), func(e metav1.ManagedFieldsEntry) bool { return e.Subresource == "status" }):
			return nil, errStatusConflict
		default:
			return []document.Operation{document.Add("/status", mustMarshal(status))}, nil
		}
	})
	if errors.Is(statusErr, errObjectConflict) {
		return statusErr
	}
	if statusErr != nil {
		statusErr = fmt.Errorf("the object was created, but its status was not restored: %w", statusErr)
		if !errors.Is(statusErr, errStatusConflict) {
			return statusErr // the annotation remains, so that another run can retry
		}
	}
	err = patchIncomplete(ctx, client, c, "", func(current *unstructured.Unstructured) ([]document.Operation, error) {
		operations := []document.Operation{document.Remove(document.Pointer(document.FieldPath{"metadata", "annotations", restoringAnnotation}))}
		if saved := c.savedObject().GetManagedFields(); len(saved) > 0 && len(otherManagers(current)) == 0 {
			operations = append(operations, document.Add("/metadata/managedFields", mustMarshal(saved)))
		}
		return operations, nil
	})
	if err != nil {
		return fmt.Errorf("the object was created, but its metadata was not restored: %w", err)
	}
	return statusErr
}

// otherManagers returns the managedFields entries of all managers except undo.
func otherManagers(obj *unstructured.Unstructured) []metav1.ManagedFieldsEntry {
	return slices.DeleteFunc(obj.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool { return e.Manager == fieldManager })
}

// patchIncomplete reads the object that is being restored, and applies the result of build with a resourceVersion
// precondition. It retries on conflict.
func patchIncomplete(ctx context.Context, client *kube.Client, c *Change, subresource string, build func(*unstructured.Unstructured) ([]document.Operation, error)) error {
	return retry.OnError(retry.DefaultBackoff, isTestFailure, func() error {
		current := &unstructured.Unstructured{}
		if err := client.Get(ctx, c.Object.Ref(), current); err != nil {
			return err
		}
		if !isIncomplete(c, current) {
			return errObjectConflict
		}
		operations, err := build(current)
		if len(operations) == 0 {
			return err
		}
		sameVersion := document.Test("/metadata/resourceVersion", document.Quote(current.GetResourceVersion()))
		return client.Patch(ctx, c.Object.Ref(), subresource, types.JSONPatchType, document.Encode(append([]document.Operation{sameVersion}, operations...)))
	})
}
