package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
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
	// ClaimsInScope holds the claims that Read has listed, as NAMESPACE/NAME. The caller may add those that its pods use.
	ClaimsInScope sets.Set[string]
	// Selector matches the labels of the cluster-scoped objects that are in scope by themselves.
	Selector labels.Selector

	attachments   []*attachment
	volumes       []*volume
	hasAllVolumes bool
	unboundClaims []*claim
	claims        map[string]claimState // by NAMESPACE/NAME
	kept          map[[2]string]bool    // by kind and name; a claim's name is NAMESPACE/NAME
	nodes         *status.NodeIndex
}

type claimState struct {
	uid    string
	heldBy []string
}

// Read lists the claims in a namespace that match a label selector, either of which may be empty. It lists all volumes and
// attachments, because those have neither the namespace nor the labels of their claims, but reports only those that
// belong to ClaimsInScope or match Selector. Errors are recorded in Inventory.Lists.
func Read(ctx context.Context, client *kube.Client, namespace, labelSelector string) *Inventory {
	inv := &Inventory{TerminatingClaims: sets.New[string](), ClaimsInScope: sets.New[string](), nodes: status.NewNodeIndex()}
	inv.kept, inv.claims = map[[2]string]bool{}, map[string]claimState{}
	var err error
	if inv.Selector, err = labels.Parse(labelSelector); err != nil || namespace != "" {
		inv.Selector = labels.Nothing()
	}

	opts := metav1.ListOptions{Limit: 1000} // storage objects are small
	err = kube.Each(ctx, client, kube.Ref{Resource: status.VolumeAttachments.GroupVersionResource}, opts, func(a *attachment) error {
		inv.attachments = append(inv.attachments, a)
		inv.noteKept(status.VolumeAttachments, a.Metadata.Name, a.Metadata.Annotations)
		return nil
	})
	inv.Lists = append(inv.Lists, ListResult{Resource: status.VolumeAttachments, Err: err})

	err = kube.Each(ctx, client, kube.Ref{Resource: status.PersistentVolumes.GroupVersionResource}, opts, func(v *volume) error {
		if required := v.Spec.NodeAffinity.Required; required != nil {
			inv.nodes.TrackKeys(required)
		}
		inv.volumes = append(inv.volumes, v)
		inv.noteKept(status.PersistentVolumes, v.Metadata.Name, v.Metadata.Annotations)
		return nil
	})
	inv.Lists = append(inv.Lists, ListResult{Resource: status.PersistentVolumes, Err: err})
	inv.hasAllVolumes = err == nil

	opts.LabelSelector = labelSelector
	claims := kube.Ref{Resource: status.PersistentVolumeClaims.GroupVersionResource, Namespace: namespace}
	err = kube.Each(ctx, client, claims, opts, func(c *claim) error {
		name := c.Metadata.Namespace + "/" + c.Metadata.Name
		inv.ClaimsInScope.Insert(name)
		inv.claims[name] = claimState{c.Metadata.UID, c.Metadata.heldBy()}
		inv.noteKept(status.PersistentVolumeClaims, name, c.Metadata.Annotations)
		if c.Metadata.DeletionTimestamp != nil && slices.Contains(c.Metadata.Finalizers, "kubernetes.io/pvc-protection") {
			inv.TerminatingClaims.Insert(name)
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

func (inv *Inventory) noteKept(resource kube.APIResource, name string, a annotations) {
	if document.Keeps(a.Keep) {
		inv.kept[[2]string{resource.Kind, name}] = true
	}
}

func (inv *Inventory) isKept(kind, name, claim string) bool {
	return inv.kept[[2]string{kind, name}] || inv.kept[[2]string{status.PersistentVolumeClaims.Kind, claim}]
}

// AddNode records an existing Node.
func (inv *Inventory) AddNode(node *metav1.PartialObjectMetadata) {
	inv.nodes.Add(node.Name, node.Labels)
}

func (inv *Inventory) inScope(objectLabels labels.Set, claim string) bool {
	return inv.Selector.Matches(objectLabels) || inv.ClaimsInScope.Has(claim)
}

// Attachments returns all VolumeAttachments by node, sorted by name.
func (inv *Inventory) Attachments() map[string][]Attachment {
	volumes := make(map[string]*volume, len(inv.volumes))
	for _, v := range inv.volumes {
		volumes[v.Metadata.Name] = v
	}
	byNode := map[string][]Attachment{}
	for _, a := range inv.attachments {
		out := Attachment{Name: a.Metadata.Name, Message: a.describe(), DetachError: a.Status.DetachError.Message, Terminating: a.Metadata.DeletionTimestamp != nil}
		if out.Terminating {
			out.DeletionTime = a.Metadata.DeletionTimestamp.Time
		}
		if v := volumes[a.Spec.Source.PersistentVolumeName]; v != nil {
			modes := v.Spec.AccessModes
			out.Claim = v.boundClaim()
			out.Exclusive = a.Status.Attached && !slices.Contains(modes, corev1.ReadWriteMany) && !slices.Contains(modes, corev1.ReadOnlyMany)
		} else {
			// Read lists the volumes after the attachments, so it does not miss a new one. An inline volume has no name.
			out.Orphaned = inv.hasAllVolumes && a.Spec.Source.PersistentVolumeName != ""
		}
		out.InScope, out.Kept = inv.inScope(a.Metadata.Labels, out.Claim), inv.isKept(status.VolumeAttachments.Kind, out.Name, out.Claim)
		byNode[a.Spec.NodeName] = append(byNode[a.Spec.NodeName], out)
	}
	return byNode
}

// LocalVolumes returns, by existing Node, the volumes in scope whose node affinity names it, and that have or had a claim. They
// are sorted by name.
func (inv *Inventory) LocalVolumes() map[string][]LocalVolume {
	byNode := map[string][]LocalVolume{}
	for _, v := range inv.volumes {
		isReleased := v.Status.Phase == corev1.VolumeReleased || v.Status.Phase == corev1.VolumeFailed
		if claim := v.boundClaim(); (claim == "" && !isReleased) || !inv.inScope(v.Metadata.Labels, claim) {
			continue
		}
		names := inv.nodes.NodesOf(v.Spec.NodeAffinity.Required)
		for name := range names {
			out := inv.localVolume(v)
			out.Replicated = len(names) > 1
			byNode[name] = append(byNode[name], *out)
		}
	}
	return byNode
}

func (inv *Inventory) localVolume(v *volume) *LocalVolume {
	out := &LocalVolume{Name: v.Metadata.Name, Claim: v.boundClaim(), Finalizers: v.Metadata.heldBy()}
	out.Erasable = v.Spec.ReclaimPolicy != corev1.PersistentVolumeReclaimRetain
	out.Kept = inv.isKept(status.PersistentVolumes.Kind, out.Name, out.Claim)
	// A volume stays Bound for a moment after its claim is gone, by which time a StatefulSet may have created a new one.
	if c, listed := inv.claims[out.Claim]; listed && (v.Spec.ClaimRef.UID == "" || v.Spec.ClaimRef.UID == c.uid) {
		out.ClaimListed, out.ClaimFinalizers = true, c.heldBy
	}
	return out
}

// UnsuitedLabels returns, for each of the claims whose volume suits no Node, what its node affinity requires. It leaves out those
// that are kept, and those that Evaluate reports. All Nodes must have been added.
func (inv *Inventory) UnsuitedLabels(claims sets.Set[string]) map[string]string {
	byClaim := map[string]string{}
	for _, v := range inv.volumes {
		claim := v.boundClaim()
		if !claims.Has(claim) || inv.isKept(status.PersistentVolumes.Kind, v.Metadata.Name, claim) {
			continue
		}
		if decision, _ := decideVolume(v, inv.nodes); decision.Reason == "" {
			if labels := unsuitedLabels(v.Spec.NodeAffinity.Required, inv.nodes.All()); labels != "" {
				byClaim[claim] = labels
			}
		}
	}
	return byClaim
}

// Evaluate returns a finding for each storage object that needs attention, sorted by reason, namespace and name. All
// Nodes must have been added. It does not set Finding.PendingPods; package stuck does.
func (inv *Inventory) Evaluate() []Finding {
	findings := []Finding{} // encoded as [] rather than null

	for _, v := range inv.volumes {
		if !inv.inScope(v.Metadata.Labels, v.boundClaim()) {
			continue
		}
		if decision, nodes := decideVolume(v, inv.nodes); decision.Reason != "" {
			finding := Finding{
				Kind:    status.PersistentVolumes.Kind,
				Name:    v.Metadata.Name,
				Reason:  decision.Reason,
				Message: decision.Message,
				Nodes:   nodes,
				Claim:   v.boundClaim(),
			}
			if decision.Reason == verdict.PinnedToDeletedNode {
				finding.Volume = inv.localVolume(v)
			}
			findings = append(findings, finding)
		}
	}
	for node, attachments := range inv.Attachments() {
		for _, a := range attachments {
			if a.InScope && !inv.nodes.Exists(node) {
				findings = append(findings, Finding{
					Kind:       status.VolumeAttachments.Kind,
					Name:       a.Name,
					Reason:     verdict.AttachedToDeletedNode,
					Message:    a.Message,
					Nodes:      []string{node},
					Claim:      a.Claim,
					Attachment: &a,
				})
			}
		}
	}
	for _, c := range inv.unboundClaims {
		if node := c.Metadata.Annotations.SelectedNode; !inv.nodes.Exists(node) {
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

	for i, f := range findings {
		findings[i].Kept = inv.isKept(f.Kind, f.Name, f.Claim)
		findings[i].HelpURL = troubleshootingURL + "#" + strings.ToLower(string(findings[i].Reason))
	}
	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return findings
}
