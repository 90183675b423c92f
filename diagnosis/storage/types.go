package storage

import (
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status/kube"
)

// troubleshootingURL is the page with the manual steps. It has a heading for each reason.
const troubleshootingURL = "https://github.com/unstale/unstale/blob/main/docs/troubleshooting/dead-nodes.md"

// Finding is a storage object that needs an operator's attention. Its JSON format is stable.
type Finding struct {
	Kind      string         `json:"kind"`
	Namespace string         `json:"namespace,omitempty"`
	Name      string         `json:"name"`
	Reason    verdict.Reason `json:"reason"`
	// Message describes the state of the object.
	Message string `json:"message"`
	// Nodes lists the nodes that the object depends on. A volume may identify a deleted node by its hostname label.
	Nodes []string `json:"nodes"`
	// Claim is the affected PersistentVolumeClaim, as NAMESPACE/NAME.
	Claim string `json:"claim,omitempty"`
	// PendingPods lists the Pending pods that use Claim, as NAMESPACE/NAME.
	PendingPods []string `json:"pendingPods,omitempty"`
	// HelpURL links to the manual steps and their risks.
	HelpURL string `json:"helpURL"`
	// Kept is true if the object or its claim has the annotation unstale.dev/keep.
	Kept bool `json:"kept,omitempty"`
	// Attachment is set if the object is a VolumeAttachment.
	Attachment *Attachment `json:"-"`
	// Volume is set if the reason is PinnedToDeletedNode.
	Volume *LocalVolume `json:"-"`
}

// NodesDeleted reports whether f.Nodes lists deleted nodes. The only exception is the reason NodeAffinityMismatch,
// where f.Nodes lists existing Nodes whose labels do not match.
func (f *Finding) NodesDeleted() bool { return f.Reason != verdict.NodeAffinityMismatch }

// Attachment is a VolumeAttachment. Its JSON format is stable.
type Attachment struct {
	Name string `json:"name"`
	// Message describes the volume and the state of the attachment.
	Message string `json:"message"`
	// DetachError is the CSI driver's message if its last attempt to detach the volume failed.
	DetachError string `json:"detachError,omitempty"`
	// Claim is the PersistentVolumeClaim that is bound to the volume, as NAMESPACE/NAME.
	Claim string `json:"claim,omitempty"`
	// Exclusive is true if the volume is attached, and its access modes allow only one node at a time.
	Exclusive bool `json:"-"`
	// Terminating is true if a detach was requested.
	Terminating bool `json:"terminating,omitempty"`
	// DeletionTime is when it was. Package stuck sets Overdue if a CSI driver would have finished since.
	DeletionTime time.Time `json:"-"`
	Overdue      bool      `json:"-"`
	// Orphaned is true if its PersistentVolume is known to be gone. Kubernetes then never detaches it.
	Orphaned bool `json:"-"`
	// Kept is true if the attachment or its claim has the annotation unstale.dev/keep.
	Kept bool `json:"-"`
	// InScope is true if the attachment belongs to the scope that was passed to Read.
	InScope bool `json:"-"`
}

// LocalVolume is a PersistentVolume whose node affinity names individual Nodes. Its JSON format is stable.
type LocalVolume struct {
	Name string `json:"name"`
	// Claim is the PersistentVolumeClaim that is bound to the volume, as NAMESPACE/NAME.
	Claim string `json:"claim"`
	// Kept is true if the volume or its claim has the annotation unstale.dev/keep.
	Kept bool `json:"kept,omitempty"`
	// Finalizers and ClaimFinalizers list the first few finalizers of the volume and of its claim. Each is empty unless that
	// object is terminating.
	Finalizers      []string `json:"-"`
	ClaimFinalizers []string `json:"-"`
	// Erasable is true unless the reclaim policy is Retain. The driver then erases the data once the claim or the volume is deleted.
	Erasable bool `json:"-"`
	// Replicated is true if several existing Nodes can use the volume, whether or not they are Ready.
	Replicated bool `json:"-"`
	// ClaimListed is false if the claim was not read, or if the one that was read is a later claim of the same name.
	ClaimListed bool `json:"-"`

	// Package stuck sets the remaining fields.

	// Awaited is true if a Pending pod uses the claim.
	Awaited bool `json:"-"`
	// ClaimHolder describes a pod that keeps the terminating claim from being deleted, as "Pod NAMESPACE/NAME on node NODE".
	ClaimHolder string `json:"-"`
}

// The following types hold only the fields that decisions need, so that thousands of them fit in memory, and so that
// no other field can fail the decoding of a list.

type annotations struct {
	Keep         *string `json:"unstale.dev/keep"`
	SelectedNode string  `json:"volume.kubernetes.io/selected-node"`
}

type deletion struct {
	DeletionTimestamp *metav1.Time `json:"deletionTimestamp"`
	Finalizers        []string     `json:"finalizers"`
}

// heldBy returns the first finalizers of a terminating object.
func (d *deletion) heldBy() []string {
	if d.DeletionTimestamp == nil {
		return nil
	}
	return kube.FirstFinalizers(d.Finalizers)
}

type attachment struct {
	Metadata struct {
		Name              string       `json:"name"`
		Labels            labels.Set   `json:"labels"`
		Annotations       annotations  `json:"annotations"`
		DeletionTimestamp *metav1.Time `json:"deletionTimestamp"`
	} `json:"metadata"`
	Spec struct {
		Attacher string `json:"attacher"`
		NodeName string `json:"nodeName"`
		Source   struct {
			PersistentVolumeName string `json:"persistentVolumeName"`
		} `json:"source"`
	} `json:"spec"`
	Status struct {
		Attached    bool `json:"attached"`
		DetachError struct {
			Message string `json:"message"`
		} `json:"detachError"`
	} `json:"status"`
}

func (a *attachment) describe() string {
	message := "driver " + a.Spec.Attacher
	if volumeName := a.Spec.Source.PersistentVolumeName; volumeName != "" {
		message = "volume " + volumeName + ", " + message
	}
	if a.Metadata.DeletionTimestamp != nil {
		message += ", terminating"
	}
	if a.Status.DetachError.Message != "" {
		message += ", detach failed: " + a.Status.DetachError.Message
	}
	return message
}

type volume struct {
	Metadata struct {
		Name        string      `json:"name"`
		Labels      labels.Set  `json:"labels"`
		Annotations annotations `json:"annotations"`
		deletion
	} `json:"metadata"`
	Spec struct {
		ClaimRef struct {
			UID       string `json:"uid"`
			Namespace string `json:"namespace"`
			Name      string `json:"name"`
		} `json:"claimRef"`
		AccessModes   []corev1.PersistentVolumeAccessMode  `json:"accessModes"`
		NodeAffinity  corev1.VolumeNodeAffinity            `json:"nodeAffinity"`
		ReclaimPolicy corev1.PersistentVolumeReclaimPolicy `json:"persistentVolumeReclaimPolicy"`
	} `json:"spec"`
	Status struct {
		Phase corev1.PersistentVolumePhase `json:"phase"`
	} `json:"status"`
}

// boundClaim returns the claim of a Bound volume as NAMESPACE/NAME, and "" for any other volume. The phase matters
// because a Released volume still refers to its deleted claim, and a new claim may have the same name.
func (v *volume) boundClaim() string {
	if v.Status.Phase != corev1.VolumeBound || v.Spec.ClaimRef.Name == "" {
		return ""
	}
	return v.Spec.ClaimRef.Namespace + "/" + v.Spec.ClaimRef.Name
}

type claim struct {
	Metadata struct {
		Namespace   string      `json:"namespace"`
		Name        string      `json:"name"`
		UID         string      `json:"uid"`
		Annotations annotations `json:"annotations"`
		deletion
	} `json:"metadata"`
	Spec struct {
		VolumeName string `json:"volumeName"`
	} `json:"spec"`
}
