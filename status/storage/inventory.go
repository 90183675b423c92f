package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/component-helpers/storage/ephemeral"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

// pageSize is the page size of lists. Storage objects are small.
const pageSize = 1000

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

	attachments []*attachment
	volumes     []*volume
	claims      []*claim
	nodes       *nodeIndex
}

// Read lists the storage objects that match a label selector. If namespace is set, it lists only the claims in that
// namespace. Errors are recorded in Inventory.Lists.
func Read(ctx context.Context, client *kube.Client, namespace, labelSelector string) *Inventory {
	inv := &Inventory{nodes: newNodeIndex()}
	opts := metav1.ListOptions{LabelSelector: labelSelector, Limit: pageSize}
	if namespace == "" {
		err := kube.Each(ctx, client, kube.Ref{Resource: status.VolumeAttachments.GroupVersionResource}, opts, inv.addAttachment)
		inv.Lists = append(inv.Lists, ListResult{status.VolumeAttachments, err})
		err = kube.Each(ctx, client, kube.Ref{Resource: status.PersistentVolumes.GroupVersionResource}, opts, inv.addVolume)
		inv.Lists = append(inv.Lists, ListResult{status.PersistentVolumes, err})
	}
	err := kube.Each(ctx, client, kube.Ref{Resource: status.PersistentVolumeClaims.GroupVersionResource, Namespace: namespace}, opts, inv.addClaim)
	inv.Lists = append(inv.Lists, ListResult{status.PersistentVolumeClaims, err})
	return inv
}

func (inv *Inventory) addAttachment(a *attachment) error {
	inv.attachments = append(inv.attachments, a)
	return nil
}

func (inv *Inventory) addVolume(v *volume) error {
	if required := v.Spec.NodeAffinity.Required; required != nil {
		inv.nodes.trackKeys(required)
	}
	inv.volumes = append(inv.volumes, v)
	return nil
}

func (inv *Inventory) addClaim(c *claim) error {
	if c.awaitsProvisioning() {
		inv.claims = append(inv.claims, c)
	}
	return nil
}

// AddNode records an existing Node.
func (inv *Inventory) AddNode(node *metav1.PartialObjectMetadata) {
	inv.nodes.add(node.Name, node.Labels)
}

// Evaluate returns the findings, sorted by reason and name and without their pods. All Nodes must have been added.
func (inv *Inventory) Evaluate() []Finding {
	findings := []Finding{}
	report := func(d verdict.Decision, f Finding) {
		if d.Reason != "" {
			f.Reason, f.Message, f.HelpURL = d.Reason, d.Message, troubleshootingURL+"#"+strings.ToLower(string(d.Reason))
			findings = append(findings, f)
		}
	}
	claimByVolume := make(map[string]string, len(inv.volumes))
	for _, v := range inv.volumes {
		claimByVolume[v.Metadata.Name] = v.boundClaim()
		decision, nodes := decideVolume(v, inv.nodes)
		report(decision, Finding{Kind: status.PersistentVolumes.Kind, Name: v.Metadata.Name, Nodes: nodes, Claim: claimByVolume[v.Metadata.Name]})
	}
	for _, a := range inv.attachments {
		report(decideAttachment(a, inv.nodes), Finding{
			Kind: status.VolumeAttachments.Kind, Name: a.Metadata.Name, Nodes: []string{a.Spec.NodeName}, Claim: claimByVolume[a.Spec.Source.PersistentVolumeName],
		})
	}
	for _, c := range inv.claims {
		namespace, name := c.Metadata.Namespace, c.Metadata.Name
		report(decideClaim(c, inv.nodes), Finding{
			Kind: status.PersistentVolumeClaims.Kind, Namespace: namespace, Name: name, Nodes: []string{c.selectedNode()}, Claim: namespace + "/" + name,
		})
	}
	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return findings
}

// AddPendingPods sets the PendingPods of the findings from the pods in a namespace, or in all namespaces if it is empty.
// It sends no request unless a finding has a claim.
func AddPendingPods(ctx context.Context, client *kube.Client, namespace string, findings []Finding) error {
	byClaim := map[string][]*Finding{}
	for i := range findings {
		if f := &findings[i]; f.Claim != "" {
			byClaim[f.Claim] = append(byClaim[f.Claim], f)
		}
	}
	if len(byClaim) == 0 {
		return nil
	}
	pods := kube.Ref{Resource: corev1.SchemeGroupVersion.WithResource("pods"), Namespace: namespace}
	return kube.Each(ctx, client, pods, metav1.ListOptions{FieldSelector: "status.phase=Pending"}, func(pod *corev1.Pod) error {
		for _, name := range claimNames(pod) {
			for _, f := range byClaim[pod.Namespace+"/"+name] {
				f.PendingPods = append(f.PendingPods, pod.Namespace+"/"+pod.Name)
			}
		}
		return nil
	})
}

// claimNames returns the distinct names of the claims that a pod uses, including those of generic ephemeral volumes.
func claimNames(pod *corev1.Pod) []string {
	var names []string
	for i := range pod.Spec.Volumes {
		if v := &pod.Spec.Volumes[i]; v.PersistentVolumeClaim != nil {
			names = append(names, v.PersistentVolumeClaim.ClaimName)
		} else if v.Ephemeral != nil {
			names = append(names, ephemeral.VolumeClaimName(pod, v))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
