package storage

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"

	"github.com/unstale/unstale/status/verdict"
)

// noFinding is the decision for an object that needs no attention. All other decisions in this package have the verdict
// Keep, because storage objects are reported but never removed.
var noFinding = verdict.Decision{}

// decideAttachment returns the decision to report a VolumeAttachment if its Node does not exist, and noFinding
// otherwise. The message names the volume and the driver, and shows the progress of the detachment.
func decideAttachment(a *attachment, nodes *nodeIndex) verdict.Decision {
	if nodes.exists(a.Spec.NodeName) {
		return noFinding
	}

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
	return verdict.Keep.Because(verdict.AttachedToDeletedNode, message)
}

// decideClaim returns the decision to report an unbound claim if the node that the scheduler selected for it does not
// exist, and noFinding otherwise.
func decideClaim(c *claim, nodes *nodeIndex) verdict.Decision {
	if !c.awaitsProvisioning() || nodes.exists(c.selectedNode()) {
		return noFinding
	}
	return verdict.Keep.Because(verdict.SelectedNodeDeleted, "the claim is unbound")
}

// decideVolume returns the decision to report a volume whose node affinity names individual nodes but matches no Node.
// It returns noFinding for any other volume. A volume of a zone or node pool is never reported, because a zone or pool
// can be scaled to zero.
//
// The returned node names depend on the reason:
//   - NodeAffinityMismatch: some of the named nodes exist, but have other labels. The result lists those Nodes.
//   - PinnedToDeletedNode: none of the named nodes exists. The result lists the deleted nodes.
func decideVolume(v *volume, nodes *nodeIndex) (verdict.Decision, []string) {
	required := v.Spec.NodeAffinity.Required
	if required == nil || len(required.NodeSelectorTerms) == 0 {
		return noFinding, nil
	}

	// The terms are alternatives, so the volume is reported only if every term is certain to match no Node.
	deleted, mismatched := sets.New[string](), sets.New[string]()
	for _, term := range required.NodeSelectorTerms {
		pins := pinnedNodes(&term, nodes)
		selector, err := nodeaffinity.NewNodeSelector(&corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{term}})
		if len(pins) == 0 || err != nil {
			return noFinding, nil
		}
		for _, pin := range pins {
			existing := nodes.lookup(pin)
			if len(existing) == 0 {
				deleted.Insert(pin.value)
			}
			for _, n := range existing {
				if n.matches(selector) {
					return noFinding, nil
				}
				mismatched.Insert(n.name)
			}
		}
	}

	message := "phase " + string(v.Status.Phase) + ", reclaim policy " + string(v.Spec.ReclaimPolicy)
	if len(mismatched) > 0 {
		return verdict.Keep.Because(verdict.NodeAffinityMismatch, message), sets.List(mismatched)
	}
	return verdict.Keep.Because(verdict.PinnedToDeletedNode, message), sets.List(deleted)
}

// matches reports whether the Node satisfies a volume's node affinity. It considers only the Node's labels and not the
// Node's name, as the scheduler does in CheckNodeAffinity of k8s.io/component-helpers/storage/volume. Importing that
// package would link every built-in API group.
func (n *node) matches(selector *nodeaffinity.NodeSelector) bool {
	return selector.Match(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Labels: n.labels}})
}

// pinnedNodes returns the individual nodes that a term is limited to. Each result is the label or name that identifies
// one node. pinnedNodes uses the first In requirement on a label that identifies a node, such as the hostname. It falls
// back to the first In requirement on metadata.name, and returns nil if the term has neither.
func pinnedNodes(term *corev1.NodeSelectorTerm, nodes *nodeIndex) []label {
	for _, requirement := range term.MatchExpressions {
		if requirement.Operator == corev1.NodeSelectorOpIn && nodes.identifiesNode(requirement.Key) {
			return newLabels(requirement.Key, requirement.Values)
		}
	}
	for _, requirement := range term.MatchFields {
		if requirement.Operator == corev1.NodeSelectorOpIn && requirement.Key == metav1.ObjectNameField {
			return newLabels(nameKey, requirement.Values)
		}
	}
	return nil
}

// newLabels returns a label with the given key for each value.
func newLabels(key string, values []string) []label {
	var labels []label
	for _, value := range values {
		labels = append(labels, label{key: key, value: value})
	}
	return labels
}
