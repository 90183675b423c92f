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
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// restoringAnnotation marks an object until its status is restored, so that an interrupted restoration can be told
// apart from an object that a new node created. Its value is the UID of the deleted object.
const restoringAnnotation = "unstale.dev/restoring"

const noteUnconfirmed = "unconfirmed: an agent was about to delete it, but has not recorded that it did"

var (
	errObjectConflict = errors.New("an object with this name exists, and has different content")
	errStatusConflict = errors.New("the object was created, but a controller has already written a new status")
)

var jobKind = schema.GroupKind{Group: "batch", Kind: "Job"}

var generatedMetadata = []string{
	"uid", "resourceVersion", "creationTimestamp", "generation", "managedFields", "selfLink",
	"deletionTimestamp", "deletionGracePeriodSeconds",
}

// removeGeneratedFields removes the fields that are specific to the deleted object.
func removeGeneratedFields(obj *unstructured.Unstructured) {
	for _, field := range generatedMetadata {
		unstructured.RemoveNestedField(obj.Object, "metadata", field)
	}

	switch obj.GroupVersionKind().GroupKind() {
	case schema.GroupKind{Group: "apps", Kind: "Deployment"}:
		// The status and the revision refer to ReplicaSets that were deleted with the Deployment.
		unstructured.RemoveNestedField(obj.Object, "status")
		unstructured.RemoveNestedField(obj.Object, "metadata", "annotations", "deployment.kubernetes.io/revision")
		if len(obj.GetAnnotations()) == 0 {
			obj.SetAnnotations(nil) // an empty map would not compare equal to a missing one
		}

	case jobKind:
		unstructured.RemoveNestedField(obj.Object, "status") // refers to pods that were deleted with the Job
		if manualSelector, _, _ := unstructured.NestedBool(obj.Object, "spec", "manualSelector"); manualSelector {
			break
		}
		// These hold the old UID. See generateSelector in k8s.io/kubernetes/pkg/registry/batch/job.
		unstructured.RemoveNestedField(obj.Object, "spec", "selector")
		for _, label := range []string{"controller-uid", "batch.kubernetes.io/controller-uid"} {
			unstructured.RemoveNestedField(obj.Object, "metadata", "labels", label)
			unstructured.RemoveNestedField(obj.Object, "spec", "template", "metadata", "labels", label)
		}
	}
}

// isIncomplete reports whether undo created obj for the change, but has not finished restoring obj.
func isIncomplete(c *restoration, obj *unstructured.Unstructured) bool {
	return obj.GetAnnotations()[restoringAnnotation] == string(c.Object.UID)
}

func hasContent(obj, manifest *unstructured.Unstructured) bool {
	got := obj.DeepCopy()
	removeGeneratedFields(got)
	if isFinishedJob(manifest) {
		keepFromRunning(got, manifest.Object["status"])
	}
	return equality.Semantic.DeepEqual(got.Object, manifest.Object)
}

// isFinishedJob also covers a Job whose result is decided, but whose pods are still terminating.
func isFinishedJob(obj *unstructured.Unstructured) bool {
	conditions, _, _ := unstructured.NestedSlice(obj.Object, "status", "conditions")
	return obj.GroupVersionKind().GroupKind() == jobKind && slices.ContainsFunc(conditions, func(item any) bool {
		condition, _ := item.(map[string]any)
		kind, _ := condition["type"].(string)
		return condition["status"] == "True" && slices.Contains([]string{"Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"}, kind)
	})
}

// keepFromRunning gives a Job its status, and hides it from its controller, which would start it before that is restored. Before 1.32,
// Kubernetes drops managedBy, so the Job is also suspended.
func keepFromRunning(job *unstructured.Unstructured, status any) {
	job.Object["status"] = status
	if spec, ok := job.Object["spec"].(map[string]any); ok {
		spec["suspend"], spec["managedBy"] = true, "unstale.dev/finished"
	}
}

// newManifest returns the object to create for the latest record.
func (c *restoration) newManifest() *unstructured.Unstructured {
	obj, _ := decodeObject(c.sources[0].Manifest) // the record was validated
	isFinished, savedStatus := isFinishedJob(obj), obj.Object["status"]
	removeGeneratedFields(obj)
	if isFinished {
		keepFromRunning(obj, savedStatus)
	}
	return obj
}

// planObject compares a deleted object with the cluster, and marks the change as Unchanged if it is there.
func planObject(ctx context.Context, client *kube.Client, c *restoration) error {
	current := &unstructured.Unstructured{}
	err := client.Get(ctx, c.Object.Ref(), current)
	switch {
	case kube.IsNotFound(err):
	case err != nil:
		return err
	case isIncomplete(c, current):
		c.addNote("an interrupted restoration is completed")
	case current.GetUID() == c.Object.UID, hasContent(current, c.newManifest()):
		c.State = Unchanged
	default:
		return errObjectConflict
	}
	return nil
}

// restoreObject creates the object with a new UID, and then restores its status, which a create request ignores. An object with a
// status carries restoringAnnotation until the last step, so that another run can resume after a failure.
func restoreObject(ctx context.Context, client *kube.Client, c *restoration) error {
	obj := c.newManifest()
	savedStatus := obj.Object["status"]
	if savedStatus != nil {
		obj.SetAnnotations(labels.Merge(obj.GetAnnotations(), labels.Set{restoringAnnotation: string(c.Object.UID)}))
	}

	collection := kube.Ref{Resource: c.Object.Ref().Resource, Namespace: c.Object.Namespace}
	created, createErr := client.CreateRaw(ctx, collection, mustMarshal(obj.Object))
	var current *unstructured.Unstructured
	switch {
	case createErr == nil && savedStatus == nil:
		return nil
	case createErr == nil:
		var err error
		if current, err = decodeObject(created); err != nil {
			return fmt.Errorf("the object was created, but its status was not restored: %w", err)
		}
	case kube.IsAmbiguous(createErr), apierrors.IsAlreadyExists(createErr):
		current = &unstructured.Unstructured{}
		if client.Get(ctx, c.Object.Ref(), current) != nil {
			return createErr
		}
		if savedStatus == nil && !isIncomplete(c, current) && hasContent(current, obj) {
			return nil // only the response was lost
		}
	default:
		return createErr
	}

	// If a controller has written a status, another run could not do better, so the restoration is finished anyway.
	var statusConflict error
	err := patchIncomplete(ctx, client, c, current, "status", func(current *unstructured.Unstructured) []document.Operation {
		if savedStatus == nil || equality.Semantic.DeepEqual(savedStatus, current.Object["status"]) {
			return nil
		}
		// The current status may be only a default, so check managedFields for a real writer.
		wroteStatus := func(e metav1.ManagedFieldsEntry) bool { return e.Subresource == "status" && e.Manager != fieldManager }
		if slices.ContainsFunc(current.GetManagedFields(), wroteStatus) {
			statusConflict = errStatusConflict
			return nil
		}
		return []document.Operation{document.Add("/status", mustMarshal(savedStatus))}
	})
	if errors.Is(err, errObjectConflict) {
		return err
	}
	if err != nil {
		return fmt.Errorf("the object was created, but its status was not restored: %w", err)
	}

	err = patchIncomplete(ctx, client, c, current, "", func(*unstructured.Unstructured) []document.Operation {
		return []document.Operation{document.Remove(document.Pointer(document.FieldPath{"metadata", "annotations", restoringAnnotation}))}
	})
	if err != nil {
		return fmt.Errorf("the object was created, but still has the annotation %s: %w", restoringAnnotation, err)
	}
	return statusConflict
}

// mustMarshal encodes a value that was decoded from JSON, and that therefore cannot fail to encode.
func mustMarshal(value any) json.RawMessage {
	text, err := json.Marshal(value)
	if err != nil {
		panic("marshal decoded value: " + err.Error())
	}
	return text
}

// patchIncomplete sends the operations that build returns for the object, if any, and retries on conflict. It starts from current,
// whose metadata it keeps up to date. It returns errObjectConflict if the object was not created for this change.
func patchIncomplete(
	ctx context.Context, client *kube.Client, c *restoration, current *unstructured.Unstructured, subresource string,
	build func(*unstructured.Unstructured) []document.Operation,
) error {
	isOutdated := false
	return retry.OnError(retry.DefaultBackoff, isTestFailure, func() error {
		if isOutdated {
			*current = unstructured.Unstructured{}
			if err := client.Get(ctx, c.Object.Ref(), current); err != nil {
				return err
			}
		}
		isOutdated = true
		if !isIncomplete(c, current) {
			return errObjectConflict
		}

		operations := build(current)
		if len(operations) == 0 {
			return nil
		}
		precondition := document.TestResourceVersion(current.GetResourceVersion())
		patch := document.Encode(append([]document.Operation{precondition}, operations...))
		version, err := client.PatchVersion(ctx, c.Object.Ref(), subresource, types.JSONPatchType, patch)
		if err == nil {
			current.SetResourceVersion(version)
		}
		if after := (&unstructured.Unstructured{}); kube.IsAmbiguous(err) && client.Get(ctx, c.Object.Ref(), after) == nil {
			isDone := !isIncomplete(c, after) || len(build(after)) == 0
			if isDone && after.GetUID() == current.GetUID() {
				*current = *after
				return nil // only the response was lost
			}
		}
		return err
	})
}
