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
		inv.Lists = append(inv.Lists, listResource(ctx, client, status.VolumeAttachments, metav1.NamespaceNone, opts, inv.addAttachment))
		inv.Lists = append(inv.Lists, listResource(ctx, client, status.PersistentVolumes, metav1.NamespaceNone, opts, inv.addVolume))
	}
	inv.Lists = append(inv.Lists, listResource(ctx, client, status.PersistentVolumeClaims, namespace, opts, inv.addClaim))
	return inv
}

// listResource calls add for each object of a resource, and returns the outcome of the list.
func listResource[T any](ctx context.Context, client *kube.Client, resource kube.APIResource, namespace string,
	opts metav1.ListOptions, add func(*T) error) ListResult {
	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: namespace}
	err := kube.Each(ctx, client, collection, opts, add)
	return ListResult{Resource: resource, Err: err}
}

// addAttachment records a VolumeAttachment. It never fails, and returns an error only to fit listResource.
func (inv *Inventory) addAttachment(a *attachment) error {
	inv.attachments = append(inv.attachments, a)
	return nil
}

// addVolume records a volume. It never fails, and returns an error only to fit listResource.
func (inv *Inventory) addVolume(v *volume) error {
	if required := v.Spec.NodeAffinity.Required; required != nil {
		// The index keeps only the Node labels with tracked keys, and the volume's affinity must be matched later.
		inv.nodes.trackKeys(required)
	}
	inv.volumes = append(inv.volumes, v)
	return nil
}

// addClaim records a claim if the claim waits for a volume on a selected node. No other claim can be reported. addClaim
// never fails, and returns an error only to fit listResource.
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

// Evaluate returns a finding for each storage object that needs attention, sorted by reason, namespace and name. All
// Nodes must have been added. It does not set Finding.PendingPods; use AddPendingPods for that.
func (inv *Inventory) Evaluate() []Finding {
	findings := []Finding{} // encoded as [] rather than null

	claimByVolume := make(map[string]string, len(inv.volumes))
	for _, v := range inv.volumes {
		claimByVolume[v.Metadata.Name] = v.boundClaim()
		decision, nodes := decideVolume(v, inv.nodes)
		findings = appendFinding(findings, decision, Finding{
			Kind:  status.PersistentVolumes.Kind,
			Name:  v.Metadata.Name,
			Nodes: nodes,
			Claim: claimByVolume[v.Metadata.Name],
		})
	}
	for _, a := range inv.attachments {
		findings = appendFinding(findings, decideAttachment(a, inv.nodes), Finding{
			Kind:  status.VolumeAttachments.Kind,
			Name:  a.Metadata.Name,
			Nodes: []string{a.Spec.NodeName},
			Claim: claimByVolume[a.Spec.Source.PersistentVolumeName],
		})
	}
	for _, c := range inv.claims {
		findings = appendFinding(findings, decideClaim(c, inv.nodes), Finding{
			Kind:      status.PersistentVolumeClaims.Kind,
			Namespace: c.Metadata.Namespace,
			Name:      c.Metadata.Name,
			Nodes:     []string{c.selectedNode()},
			Claim:     c.Metadata.Namespace + "/" + c.Metadata.Name,
		})
	}

	slices.SortFunc(findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(a.Reason, b.Reason), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return findings
}

// appendFinding appends a finding to the slice, after setting its Reason, Message and HelpURL from the decision. If the
// decision is noFinding, appendFinding returns the slice unchanged.
func appendFinding(findings []Finding, decision verdict.Decision, finding Finding) []Finding {
	if decision == noFinding {
		return findings
	}
	finding.Reason = decision.Reason
	finding.Message = decision.Message
	finding.HelpURL = troubleshootingURL + "#" + strings.ToLower(string(decision.Reason))
	return append(findings, finding)
}

// AddPendingPods sets the PendingPods of each finding to the Pending pods that use the finding's claim. It lists the
// pods in the given namespace, or in all namespaces if the namespace is empty. It sends no request unless a finding has
// a claim.
func AddPendingPods(ctx context.Context, client *kube.Client, namespace string, findings []Finding) error {
	byClaim := map[string][]*Finding{}
	for i := range findings {
		f := &findings[i]
		if f.Claim != "" {
			byClaim[f.Claim] = append(byClaim[f.Claim], f)
		}
	}
	if len(byClaim) == 0 {
		return nil
	}

	pods := kube.Ref{Resource: corev1.SchemeGroupVersion.WithResource("pods"), Namespace: namespace}
	return kube.Each(ctx, client, pods, metav1.ListOptions{FieldSelector: "status.phase=Pending"}, func(p *pendingPod) error {
		pod := &corev1.Pod{
			ObjectMeta: metav1.ObjectMeta{Namespace: p.Metadata.Namespace, Name: p.Metadata.Name},
			Spec:       corev1.PodSpec{Volumes: p.Spec.Volumes},
		}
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
		v := &pod.Spec.Volumes[i]
		if v.PersistentVolumeClaim != nil {
			names = append(names, v.PersistentVolumeClaim.ClaimName)
		} else if v.Ephemeral != nil {
			names = append(names, ephemeral.VolumeClaimName(pod, v))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
