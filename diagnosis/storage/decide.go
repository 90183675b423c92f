package storage

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/component-helpers/scheduling/corev1/nodeaffinity"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// decideVolume returns the decision to report a volume whose node affinity names individual nodes but matches no Node.
// It returns the zero Decision for any other volume. A volume of a zone or node pool is never reported, because a zone or pool
// can be scaled to zero.
//
// The returned node names depend on the reason:
//   - NodeAffinityMismatch: some of the named nodes exist, but have other labels. The result lists those Nodes.
//   - PinnedToDeletedNode: none of the named nodes exists. The result lists the deleted nodes.
func decideVolume(v *volume, nodes *status.NodeIndex) (verdict.Decision, []string) {
	required := v.Spec.NodeAffinity.Required
	if required == nil || len(required.NodeSelectorTerms) == 0 {
		return verdict.Decision{}, nil
	}

	// The terms are alternatives, so the volume is reported only if every term is certain to match no Node.
	deleted, mismatched := sets.New[string](), sets.New[string]()
	for _, term := range required.NodeSelectorTerms {
		key, values := nodes.PinnedNodes(&term)
		selector, err := nodeaffinity.NewNodeSelector(&corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{term}})
		if len(values) == 0 || slices.Contains(values, "") || err != nil {
			return verdict.Decision{}, nil
		}
		for _, value := range values {
			existing := nodes.Lookup(key, value)
			if len(existing) == 0 {
				deleted.Insert(value)
			}
			for _, n := range existing {
				// The scheduler matches only the labels and not the name, in CheckNodeAffinity of
				// k8s.io/component-helpers/storage/volume. Importing that package would link every built-in API group.
				if selector.Match(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Labels: n.Labels}}) {
					return verdict.Decision{}, nil
				}
				mismatched.Insert(n.Name)
			}
		}
	}

	message := "phase " + string(v.Status.Phase) + ", reclaim policy " + string(v.Spec.ReclaimPolicy)
	if len(mismatched) > 0 {
		return verdict.Keep.Because(verdict.NodeAffinityMismatch, message), sets.List(mismatched)
	}
	return verdict.Keep.Because(verdict.PinnedToDeletedNode, message), sets.List(deleted)
}

// unsuitedLabels returns what a node affinity requires, as label selectors, if it is certain to match none of the Nodes.
func unsuitedLabels(required *corev1.NodeSelector, nodes []*status.IndexedNode) string {
	if required == nil {
		return ""
	}
	selector, err := nodeaffinity.NewNodeSelector(required)
	suits := func(n *status.IndexedNode) bool {
		return selector.Match(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Labels: n.Labels}})
	}
	if err != nil || slices.ContainsFunc(nodes, suits) {
		return ""
	}
	var terms []string
	for _, term := range required.NodeSelectorTerms {
		var parts []string
		for _, r := range term.MatchExpressions {
			parts = append(parts, fmt.Sprintf("%s %s (%s)", r.Key, strings.ToLower(string(r.Operator)), strings.Join(r.Values, ",")))
		}
		terms = append(terms, strings.Join(parts, " and "))
	}
	return strings.Join(terms, ", or ")
}
