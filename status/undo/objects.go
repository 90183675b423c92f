package undo

import (
	"context"
	"encoding/json"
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

// generatedMetadata lists the fields of an object's metadata that the API server sets.
var generatedMetadata = []string{
	"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields", "selfLink",
	"deletionTimestamp", "deletionGracePeriodSeconds",
}

// withoutGeneratedFields returns a copy of obj without the metadata that the API server generates. For a Deployment or
// Job, it also removes the status and the other fields that are specific to the deleted object.
func withoutGeneratedFields(obj *unstructured.Unstructured) *unstructured.Unstructured {
	obj = obj.DeepCopy()
	for _, field := range generatedMetadata {
		unstructured.RemoveNestedField(obj.Object, "metadata", field)
	}

	switch obj.GroupVersionKind().GroupKind() {
	case schema.GroupKind{Group: "apps", Kind: "Deployment"}:
		removeDeploymentState(obj)
	case schema.GroupKind{Group: "batch", Kind: "Job"}:
		removeJobState(obj)
	}
	return obj
}

// removeDeploymentState removes the status and the revision of a Deployment, which refer to ReplicaSets that were deleted
// with it.
func removeDeploymentState(deployment *unstructured.Unstructured) {
	unstructured.RemoveNestedField(deployment.Object, "status")
	unstructured.RemoveNestedField(deployment.Object, "metadata", "annotations", "deployment.kubernetes.io/revision")
	if len(deployment.GetAnnotations()) == 0 {
		deployment.SetAnnotations(nil) // an empty map would not compare equal to a missing one
	}
}

// removeJobState removes the status of a Job, which refers to pods that were deleted with it. Unless the Job has a manual
// selector, it also removes the selector and labels that the API server generated from the old UID. See generateSelector
// in k8s.io/kubernetes/pkg/registry/batch/job.
func removeJobState(job *unstructured.Unstructured) {
	unstructured.RemoveNestedField(job.Object, "status")
	if manualSelector, _, _ := unstructured.NestedBool(job.Object, "spec", "manualSelector"); manualSelector {
		return
	}

	unstructured.RemoveNestedField(job.Object, "spec", "selector")
	for _, label := range []string{"controller-uid", "batch.kubernetes.io/controller-uid"} {
		unstructured.RemoveNestedField(job.Object, "metadata", "labels", label)
		unstructured.RemoveNestedField(job.Object, "spec", "template", "metadata", "labels", label)
	}
}

// isIncomplete reports whether undo created obj for the change, but has not finished restoring obj.
func isIncomplete(c *Change, obj *unstructured.Unstructured) bool {
	return obj.GetAnnotations()[restoringAnnotation] == string(c.Object.UID)
}

// savedObject decodes the manifest of the latest record. That cannot fail, because the record was validated.
func (c *Change) savedObject() *unstructured.Unstructured {
	obj, _ := decodeObject(c.newestSource().Manifest)
	return obj
}

// evaluateObject compares a deleted object with the cluster, and records the result in the change for the user to
// review. The caller reads the object by name, and passes the JSON as raw and the error as readErr. If the change stays
// Pending, evaluateObject sets c.Manifest to the object that Apply would create.
func evaluateObject(c *Change, raw []byte, readErr error) {
	want := withoutGeneratedFields(c.savedObject())
	switch {
	case kube.IsNotFound(readErr):
		// The object must be created, so the change stays Pending.
	case readErr != nil:
		c.fail(readErr)
	default:
		evaluateExistingObject(c, raw, want)
	}

	if c.State == Pending {
		c.Manifest = want.Object
	}
	// If several objects with this name were deleted, undo restores only the last object. Tell the user about the older
	// objects.
	isOlderIncarnation := func(s source) bool { return s.Object.UID != c.Object.UID }
	if slices.ContainsFunc(c.sources, isOlderIncarnation) {
		c.addNote(noteSuperseded)
	}
}

// evaluateExistingObject sets the state of a change if an object with the same name already exists. The raw argument is
// the existing object's JSON, and want is the object that undo would create. The change ends in one of three states:
//   - Pending, if an earlier run created the object but did not finish restoring it.
//   - Unchanged, if the object was never deleted or already has the wanted content.
//   - Failed otherwise, because a different object has the name.
func evaluateExistingObject(c *Change, raw []byte, want *unstructured.Unstructured) {
	current, err := decodeObject(raw)
	switch {
	case err != nil:
		c.fail(err)
	case isIncomplete(c, current):
		c.addNote("an interrupted restoration is completed")
	case current.GetUID() == c.Object.UID:
		c.State = Unchanged
	case equality.Semantic.DeepEqual(withoutGeneratedFields(current).Object, want.Object):
		c.State = Unchanged
	default:
		c.fail(errObjectConflict)
	}
}

// restoreObject creates the object with a new UID, and then restores its status. The object carries
// restoringAnnotation until the last step, so that another run can resume after a failure.
func restoreObject(ctx context.Context, client *kube.Client, c *Change) error {
	if err := createIncomplete(ctx, client, c); err != nil {
		return err
	}

	statusErr := patchIncomplete(ctx, client, c, "status", statusOperations)
	if errors.Is(statusErr, errObjectConflict) {
		return statusErr // the existing object was not created by undo
	}
	if statusErr != nil {
		statusErr = fmt.Errorf("the object was created, but its status was not restored: %w", statusErr)
		// Return early and leave restoringAnnotation, so that another run can retry. The exception is
		// errStatusConflict: a controller has written a new status, so a retry is pointless. Finish the restoration in
		// that case, and report the error afterward.
		if !errors.Is(statusErr, errStatusConflict) {
			return statusErr
		}
	}

	if err := patchIncomplete(ctx, client, c, "", metadataOperations); err != nil {
		return fmt.Errorf("the object was created, but its metadata was not restored: %w", err)
	}
	return statusErr
}

// createIncomplete creates the change's object, and marks the object as incomplete with restoringAnnotation. An
// existing object is not an error, because an interrupted run may have created the object. patchIncomplete later checks
// the annotation to tell such an object from an unrelated one.
func createIncomplete(ctx context.Context, client *kube.Client, c *Change) error {
	obj := (&unstructured.Unstructured{Object: c.Manifest}).DeepCopy()
	annotations := obj.GetAnnotations()
	if annotations == nil {
		annotations = map[string]string{}
	}
	annotations[restoringAnnotation] = string(c.Object.UID)
	obj.SetAnnotations(annotations)

	ref := c.Object.Ref()
	collection := kube.Ref{Resource: ref.Resource, Namespace: ref.Namespace}
	_, err := client.CreateRaw(ctx, collection, mustMarshal(obj.Object))
	if apierrors.IsAlreadyExists(err) {
		return nil
	}
	return err
}

// operationsFunc returns the JSON Patch operations for one step of restoring an object, given its current content.
type operationsFunc func(c *Change, current *unstructured.Unstructured) ([]document.Operation, error)

// statusOperations returns the patch operations that restore the saved status. The status needs its own patch, because
// a create request ignores a status subresource. statusOperations returns no operations if the object already has the
// saved status. It fails if a controller has written a status since undo created the object.
func statusOperations(c *Change, current *unstructured.Unstructured) ([]document.Operation, error) {
	savedStatus := c.Manifest["status"]
	if savedStatus == nil || equality.Semantic.DeepEqual(savedStatus, current.Object["status"]) {
		return nil, nil
	}

	// The current status may be only a default, so check managedFields for a real writer.
	wroteStatus := func(e metav1.ManagedFieldsEntry) bool { return e.Subresource == "status" }
	if slices.ContainsFunc(otherManagers(current), wroteStatus) {
		return nil, errStatusConflict
	}
	return []document.Operation{document.Add("/status", mustMarshal(savedStatus))}, nil
}

// metadataOperations returns the patch operation that finishes a restoration.
func metadataOperations(*Change, *unstructured.Unstructured) ([]document.Operation, error) {
	annotation := document.Pointer(document.FieldPath{"metadata", "annotations", restoringAnnotation})
	return []document.Operation{document.Remove(annotation)}, nil
}

// mustMarshal encodes a value that was decoded from JSON, and that therefore cannot fail to encode.
func mustMarshal(value any) json.RawMessage {
	text, err := json.Marshal(value)
	if err != nil {
		panic("marshal decoded value: " + err.Error())
	}
	return text
}

// otherManagers returns the managedFields entries of all managers except undo.
func otherManagers(obj *unstructured.Unstructured) []metav1.ManagedFieldsEntry {
	return slices.DeleteFunc(obj.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool { return e.Manager == fieldManager })
}

// patchIncomplete patches the object that createIncomplete created for the change. It reads the object, and calls the
// build function to get the patch operations. It sends the operations, if any, with a resourceVersion precondition, and
// retries on conflict. It returns errObjectConflict if the existing object was not created for this change.
func patchIncomplete(ctx context.Context, client *kube.Client, c *Change, subresource string, build operationsFunc) error {
	return retry.OnError(retry.DefaultBackoff, isTestFailure, func() error {
		current := &unstructured.Unstructured{}
		if err := client.Get(ctx, c.Object.Ref(), current); err != nil {
			return err
		}
		if !isIncomplete(c, current) {
			return errObjectConflict
		}

		operations, err := build(c, current)
		if err != nil || len(operations) == 0 {
			return err
		}
		precondition := resourceVersionPrecondition(current.GetResourceVersion())
		patch := document.Encode(append([]document.Operation{precondition}, operations...))
		return client.Patch(ctx, c.Object.Ref(), subresource, types.JSONPatchType, patch)
	})
}
