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

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

// maxListedFinalizers limits the finalizers named in a message.
const maxListedFinalizers = 5

// checkProtection returns a decision to keep the object regardless of its node, or the zero value.
func checkProtection(obj *metav1.ObjectMeta, settings *status.Objects) verdict.Decision {
	finalizers := strings.Join(obj.Finalizers[:min(len(obj.Finalizers), maxListedFinalizers)], ", ")
	value, annotated := obj.Annotations[settings.KeepAnnotation]
	switch tool := deploymentTool(obj); {
	case obj.Annotations[document.KeepAnnotation] == "true":
		return verdict.Keep.Because(verdict.KeptByAnnotation, "the object has the annotation "+document.KeepAnnotation)
	case obj.DeletionTimestamp != nil:
		return verdict.Keep.Because(verdict.DeletionInProgress, fmt.Sprintf("the object has been terminating since %s; finalizers: %s",
			obj.DeletionTimestamp.UTC().Format(time.RFC3339), cmp.Or(finalizers, "none")))
	case finalizers != "" && !settings.ReportOnly:
		return verdict.Keep.Because(verdict.HasFinalizers, "the object has finalizers: "+finalizers)
	case annotated && (settings.KeepValue == "" || value == settings.KeepValue):
		return verdict.Keep.Because(verdict.KeepIfMatched, fmt.Sprintf("the annotation %s: %.100q matches keepIf", settings.KeepAnnotation, value))
	case tool != "" && !settings.DeleteManaged && !settings.ReportOnly:
		return verdict.Keep.Because(verdict.ExternallyManaged, "the object is managed by "+tool+"; remove it there, or set deleteManaged: true")
	}
	return verdict.Decision{}
}

// deploymentTool returns the name of the tool that manages the object, or "". Flux precedes Helm because it uses Helm.
func deploymentTool(obj *metav1.ObjectMeta) string {
	// Argo CD can also track objects by app.kubernetes.io/instance. Many operators set that label too, so those objects
	// are recognized by their field manager instead.
	isArgoCD := func(entry metav1.ManagedFieldsEntry) bool {
		return entry.Manager == "argocd-controller" || entry.Manager == "argocd-application-controller"
	}
	switch {
	case obj.Annotations["argocd.argoproj.io/tracking-id"] != "", obj.Labels["argocd.argoproj.io/instance"] != "", slices.ContainsFunc(obj.ManagedFields, isArgoCD):
		return "Argo CD"
	case obj.Labels["kustomize.toolkit.fluxcd.io/name"] != "", obj.Labels["helm.toolkit.fluxcd.io/name"] != "":
		return "Flux"
	case obj.Annotations["meta.helm.sh/release-name"] != "", obj.Labels["app.kubernetes.io/managed-by"] == "Helm":
		return "Helm"
	}
	return ""
}

// mayHoldNodeLeases reports whether the target covers the kube-node-lease namespace, which other components use too.
func mayHoldNodeLeases(t *status.Target) bool {
	return t.Resource.GroupResource() == coordinationv1.Resource("leases") && (t.Namespace == "" || t.Namespace == corev1.NamespaceNodeLease)
}

// checkNodeLease returns when a Lease expires, or a decision to keep it if no kubelet wrote it. A kubelet uses its node
// name both as the name and as the holder. A Lease that was never renewed has already expired.
func checkNodeLease(raw json.RawMessage) (expiry time.Time, _ verdict.Decision) {
	var lease coordinationv1.Lease
	if err := json.Unmarshal(raw, &lease); err != nil || lease.Spec.HolderIdentity == nil || *lease.Spec.HolderIdentity != lease.Name {
		return time.Time{}, verdict.Keep.Because(verdict.NotNodeLease, "the holder of the Lease differs from its name, so it is not a kubelet's")
	}
	if spec := lease.Spec; spec.RenewTime != nil && spec.LeaseDurationSeconds == nil {
		return time.Time{}, verdict.Keep.Because(verdict.NotNodeLease, "the Lease has no duration, so it is not a kubelet's")
	} else if spec.RenewTime != nil {
		expiry = spec.RenewTime.Add(time.Duration(*spec.LeaseDurationSeconds) * time.Second)
	}
	return expiry, verdict.Decision{}
}
