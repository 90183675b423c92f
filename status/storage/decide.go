package storage

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"

	"github.com/unstale/unstale/status/verdict"
)

// The functions in this file return Keep for an object to report, and the zero value for any other object.

// decideAttachment reports a VolumeAttachment whose Node does not exist.
func decideAttachment(a *attachment, nodes *nodeIndex) verdict.Decision {
	if nodes.exists(a.Spec.NodeName) {
		return verdict.Decision{}
	}
	message := "driver " + a.Spec.Attacher
	if volume := a.Spec.Source.PersistentVolumeName; volume != "" {
		message = "volume " + volume + ", " + message
	}
	if a.Metadata.DeletionTimestamp != nil {
		message += ", terminating"
	}
	if a.Status.DetachError.Message != "" {
		message += ", detach failed: " + a.Status.DetachError.Message
	}
	return verdict.Keep.Because(verdict.AttachedToDeletedNode, message)
}

// decideClaim reports an unbound claim whose selected node does not exist.
func decideClaim(c *claim, nodes *nodeIndex) verdict.Decision {
	if !c.awaitsProvisioning() || nodes.exists(c.selectedNode()) {
		return verdict.Decision{}
	}
	return verdict.Keep.Because(verdict.SelectedNodeDeleted, "the claim is unbound")
}

// decideVolume reports a volume whose affinity names individual nodes and matches no Node. It also returns the nodes
// that the decision is about. A volume of a zone or node pool is never reported, because those can be scaled to zero.
func decideVolume(v *volume, nodes *nodeIndex) (verdict.Decision, []string) {
	required := v.Spec.NodeAffinity.Required
	if required == nil || len(required.NodeSelectorTerms) == 0 {
		return verdict.Decision{}, nil
	}
	deleted, mismatched := sets.New[string](), sets.New[string]()
	for _, term := range required.NodeSelectorTerms {
		pins := pinnedNodes(&term, nodes)
		selector, err := nodeaffinity.NewNodeSelector(&corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{term}})
		if len(pins) == 0 || err != nil {
			return verdict.Decision{}, nil
		}
		for _, pin := range pins {
			candidates := nodes.lookup(pin)
			if len(candidates) == 0 {
				deleted.Insert(pin.value)
			}
			for _, n := range candidates {
				// Omit the name, like CheckNodeAffinity in k8s.io/component-helpers/storage/volume, which the scheduler
				// calls. That package links every built-in API group.
				if selector.Match(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Labels: n.labels}}) {
					return verdict.Decision{}, nil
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

// pinnedNodes returns the labels or names of which a Node needs one to match a term. It returns nil if the term does not
// name individual nodes.
func pinnedNodes(term *corev1.NodeSelectorTerm, nodes *nodeIndex) []label {
	toLabels := func(key string, values []string) (labels []label) {
		for _, value := range values {
			labels = append(labels, label{key, value})
		}
		return labels
	}
	for _, r := range term.MatchExpressions {
		if r.Operator == corev1.NodeSelectorOpIn && nodes.identifiesNode(r.Key) {
			return toLabels(r.Key, r.Values)
		}
	}
	for _, r := range term.MatchFields {
		if r.Operator == corev1.NodeSelectorOpIn && r.Key == metav1.ObjectNameField {
			return toLabels("", r.Values)
		}
	}
	return nil
}
