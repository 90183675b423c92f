package objects

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// checkProtection returns a decision to keep the object regardless of its node, or the zero Decision.
func checkProtection(obj *metav1.ObjectMeta, settings *status.Objects) verdict.Decision {
	const maxListed = 5
	finalizers := strings.Join(obj.Finalizers[:min(len(obj.Finalizers), maxListed)], ", ")
	if obj.DeletionTimestamp != nil {
		since := obj.DeletionTimestamp.UTC().Format(time.RFC3339)
		message := fmt.Sprintf("the object has been terminating since %s; finalizers: %s", since, cmp.Or(finalizers, "none"))
		return verdict.Keep.Because(verdict.DeletionInProgress, message)
	}
	if document.IsKept(obj.Annotations) {
		return verdict.Keep.Because(verdict.KeptByAnnotation, "the object has the annotation "+document.KeepAnnotation)
	}
	if finalizers != "" {
		return verdict.Keep.Because(verdict.HasFinalizers, "the object has finalizers: "+finalizers)
	}

	if _, ok := obj.Annotations[settings.KeepIfAnnotated]; ok {
		message := "the object has the annotation " + settings.KeepIfAnnotated
		return verdict.Keep.Because(verdict.KeptByAnnotation, message)
	}

	if tool := deploymentTool(obj); tool != "" {
		message := "the object is managed by " + tool + "; remove it there"
		return verdict.Keep.Because(verdict.ExternallyManaged, message)
	}
	return verdict.Decision{}
}

// CheckHolds returns the decision with which any target without special settings keeps an object of the given node, although
// that node is gone. It returns the zero Decision if such a target would delete the object.
func CheckHolds(obj *metav1.ObjectMeta, node string) verdict.Decision {
	return cmp.Or(checkProtection(obj, &status.Objects{}), checkOwners(obj, node, nil))
}

// IsOtherOwner reports whether an owner is none of those that per-node objects usually have: a Node, a DaemonSet or a Namespace.
func IsOtherOwner(ref metav1.OwnerReference) bool {
	return !isNode(ref) && !hasKind(ref, sharedOwnerKinds)
}

// sharedOwnerKinds own the objects of all nodes, and so protect none of them. For example, Node Feature Discovery makes
// a Namespace the owner of its topology objects.
var sharedOwnerKinds = []metav1.GroupKind{{Group: "apps", Kind: "DaemonSet"}, {Kind: "Namespace"}}

// checkOwners returns a decision to keep an object of the given node because of an owner reference, or the zero Decision.
// The owner is not read. The garbage collector removes the reference, or the whole object, once that owner is deleted.
func checkOwners(obj *metav1.ObjectMeta, node string, ignoredKinds []metav1.GroupKind) verdict.Decision {
	for _, ref := range obj.OwnerReferences {
		isOwnNode := isNode(ref) && ref.Name == node // the sweep checks that Node anyway
		if !isOwnNode && !hasKind(ref, sharedOwnerKinds) && !hasKind(ref, ignoredKinds) {
			message := fmt.Sprintf("the object has an owner reference to %s %s", truncateName(ref.Kind), truncateName(ref.Name))
			return verdict.Keep.Because(verdict.OwnerExists, message)
		}
	}
	return verdict.Decision{}
}

func isNode(ref metav1.OwnerReference) bool { return ref.APIVersion == "v1" && ref.Kind == "Node" }

func hasKind(ref metav1.OwnerReference, kinds []metav1.GroupKind) bool {
	gv, err := schema.ParseGroupVersion(ref.APIVersion)
	return err == nil && slices.Contains(kinds, metav1.GroupKind{Group: gv.Group, Kind: ref.Kind})
}

// deploymentTool returns the name of the tool that manages the object, or "". It checks for Flux before Helm, because
// an object that Flux installs from a chart also has Helm's annotations.
func deploymentTool(obj *metav1.ObjectMeta) string {
	// Argo CD can also track objects by app.kubernetes.io/instance. Many operators set that label too, so those objects
	// are recognized by their field manager instead.
	isArgoCD := func(entry metav1.ManagedFieldsEntry) bool {
		return entry.Manager == "argocd-controller" || entry.Manager == "argocd-application-controller"
	}
	switch {
	case obj.Annotations["argocd.argoproj.io/tracking-id"] != "",
		obj.Labels["argocd.argoproj.io/instance"] != "",
		slices.ContainsFunc(obj.ManagedFields, isArgoCD):
		return "Argo CD"
	case obj.Labels["kustomize.toolkit.fluxcd.io/name"] != "", obj.Labels["helm.toolkit.fluxcd.io/name"] != "":
		return "Flux"
	case obj.Annotations["meta.helm.sh/release-name"] != "", obj.Labels["app.kubernetes.io/managed-by"] == "Helm":
		return "Helm"
	}
	return ""
}

// mayHoldNodeLeases reports whether the target can include the heartbeats of kubelets.
func mayHoldNodeLeases(t *status.Target) bool {
	isLeases := t.Resource.GroupResource() == coordinationv1.Resource("leases")
	coversNamespace := t.Namespace == metav1.NamespaceAll || t.Namespace == corev1.NamespaceNodeLease
	return isLeases && coversNamespace
}

// checkNodeLease returns when a Lease in kube-node-lease expires, or the zero time if it was never renewed. Other
// components use that namespace too, so it returns a decision to keep any Lease that no kubelet wrote.
func checkNodeLease(raw json.RawMessage) (expiry time.Time, keep verdict.Decision) {
	var lease coordinationv1.Lease
	err := json.Unmarshal(raw, &lease)
	spec := lease.Spec
	switch {
	case err != nil || spec.HolderIdentity == nil || *spec.HolderIdentity != lease.Name:
		const message = "the holder of the Lease differs from its name, so it is not a kubelet's"
		return time.Time{}, verdict.Keep.Because(verdict.NotNodeLease, message)
	case spec.RenewTime == nil:
		return time.Time{}, verdict.Decision{}
	case spec.LeaseDurationSeconds == nil:
		return time.Time{}, verdict.Keep.Because(verdict.NotNodeLease, "the Lease has no duration, so it is not a kubelet's")
	}
	duration := time.Duration(*spec.LeaseDurationSeconds) * time.Second
	return spec.RenewTime.Add(duration), verdict.Decision{}
}
