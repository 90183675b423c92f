package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// ListResult is the outcome of listing one resource.
type ListResult struct {
	Resource kube.APIResource
	// Err is set if the list is incomplete.
	Err error
}

// Inventory holds the storage objects that refer to nodes. It is not safe for concurrent use.
type Inventory struct {
	// Lists has an item for each resource that Read tried to list.
	Lists []ListResult
	// TerminatingClaims holds the claims whose deletion waits until no pod uses them, as NAMESPACE/NAME.
	TerminatingClaims sets.Set[string]

	attachments   []*attachment
	volumes       []*volume
	unboundClaims []*claim
	nodes         *nodeIndex
}

// Read lists the storage objects that match a label selector. If namespace is set, it lists only the claims in that
// namespace. Errors are recorded in Inventory.Lists.
func Read(ctx context.Context, client *kube.Client, namespace, labelSelector string) *Inventory {
	inv := &Inventory{TerminatingClaims: sets.New[string](), nodes: newNodeIndex()}
	opts := metav1.ListOptions{LabelSelector: labelSelector, Limit: 1000} // storage objects are small
	if namespace == "" {
		err := kube.Each(ctx, client, kube.Ref{Resource: status.VolumeAttachments.GroupVersionResource}, opts, func(a *attachment) error {
			inv.attachments = append(inv.attachments, a)
			return nil
		})
		inv.Lists = append(inv.Lists, ListResult{Resource: status.VolumeAttachments, Err: err})

		err = kube.Each(ctx, client, kube.Ref{Resource: status.PersistentVolumes.GroupVersionResource}, opts, func(v *volume) error {
			if required := v.Spec.NodeAffinity.Required; required != nil {
				inv.nodes.trackKeys(required)
			}
			inv.volumes = append(inv.volumes, v)
			return nil
		})
		inv.Lists = append(inv.Lists, ListResult{Resource: status.PersistentVolumes, Err: err})
	}

	claims := kube.Ref{Resource: status.PersistentVolumeClaims.GroupVersionResource, Namespace: namespace}
	err := kube.Each(ctx, client, claims, opts, func(c *claim) error {
		if c.Metadata.DeletionTimestamp != nil && slices.Contains(c.Metadata.Finalizers, "kubernetes.io/pvc-protection") {
			inv.TerminatingClaims.Insert(c.Metadata.Namespace + "/" + c.Metadata.Name)
		}
		// A bound claim keeps the annotation, but the scheduler ignores it. A tenant can set it to anything.
		if c.Spec.VolumeName == "" && len(validation.IsDNS1123Subdomain(c.Metadata.Annotations.SelectedNode)) == 0 {
			inv.unboundClaims = append(inv.unboundClaims, c)
		}
		return nil
	})
	inv.Lists = append(inv.Lists, ListResult{Resource: status.PersistentVolumeClaims, Err: err})
	return inv
}

// AddNode records an existing Node.
func (inv *Inventory) AddNode(node *metav1.PartialObjectMetadata) {
	inv.nodes.add(node.Name, node.Labels)
}

// Attachments returns all VolumeAttachments by node, sorted by name.
func (inv *Inventory) Attachments() map[string][]Attachment {
	volumes := make(map[string]*volume, len(inv.volumes))
	for _, v := range inv.volumes {
		volumes[v.Metadata.Name] = v
	}
	byNode := map[string][]Attachment{}
	for _, a := range inv.attachments {
		out := Attachment{Name: a.Metadata.Name, Message: a.describe(), Terminating: a.Metadata.DeletionTimestamp != nil}
		if v := volumes[a.Spec.Source.PersistentVolumeName]; v != nil {
			modes := v.Spec.AccessModes
			out.Claim = v.boundClaim()
			out.Exclusive = a.Status.Attached && !slices.Contains(modes, corev1.ReadWriteMany) && !slices.Contains(modes, corev1.ReadOnlyMany)
		}
		byNode[a.Spec.NodeName] = append(byNode[a.Spec.NodeName], out)
	}
	return byNode
}

// Evaluate returns a finding for each storage object that needs attention, sorted by reason, namespace and name. All
// Nodes must have been added. It does not set Finding.PendingPods; package stuck does.
func (inv *Inventory) Evaluate() []Finding {
	findings := []Finding{} // encoded as [] rather than null

	claimByVolume := make(map[string]string, len(inv.volumes))
	for _, v := range inv.volumes {
		claimByVolume[v.Metadata.Name] = v.boundClaim()
		if decision, nodes := decideVolume(v, inv.nodes); decision.Reason != "" {
			findings = append(findings, Finding{
				Kind:    status.PersistentVolumes.Kind,
				Name:    v.Metadata.Name,
				Reason:  decision.Reason,
				Message: decision.Message,
				Nodes:   nodes,
				Claim:   claimByVolume[v.Metadata.Name],
			})
		}
	}
	for _, a := range inv.attachments {
		if !inv.nodes.exists(a.Spec.NodeName) {
			findings = append(findings, Finding{
				Kind:    status.VolumeAttachments.Kind,
				Name:    a.Metadata.Name,
				Reason:  verdict.AttachedToDeletedNode,
				Message: a.describe(),
				Nodes:   []string{a.Spec.NodeName},
				Claim:   claimByVolume[a.Spec.Source.PersistentVolumeName],
			})
		}
	}
	for _, c := range inv.unboundClaims {
		if node := c.Metadata.Annotations.SelectedNode; !inv.nodes.exists(node) {
			findings = append(findings, Finding{
				Kind:      status.PersistentVolumeClaims.Kind,
				Namespace: c.Metadata.Namespace,
				Name:      c.Metadata.Name,
				Reason:    verdict.SelectedNodeDeleted,
				Message:   "the claim is unbound",
				Nodes:     []string{node},
				Claim:     c.Metadata.Namespace + "/" + c.Metadata.Name,
			})
		}
	}

	for i := range findings {
		findings[i].HelpURL = troubleshootingURL + "#" + strings.ToLower(string(findings[i].Reason))
	}
	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return findings
}
