package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// NodeView holds the fields of a Node that affect decisions.
type NodeView struct {
	Name, UID, ResourceVersion string
	Labels                     map[string]string
	Annotations                map[string]string
	ProviderID                 string
	Ready                      corev1.ConditionStatus // empty if the condition is missing
	ReadySince                 time.Time              // lastTransitionTime of Ready
	Taints                     []corev1.Taint
	Terminating                bool // deletionTimestamp is set
	Finalizers                 []string
}

// hasFinalizerOf reports whether the domain of one of the Node's finalizers is the API group, or a parent domain or
// subdomain of it. For example, the group karpenter.sh matches the finalizer karpenter.sh/termination.
func (n *NodeView) hasFinalizerOf(group string) bool {
	if group == "" {
		return false
	}
	for _, finalizer := range n.Finalizers {
		domain, _, _ := strings.Cut(finalizer, "/")
		if domain == group || strings.HasSuffix(group, "."+domain) || strings.HasSuffix(domain, "."+group) {
			return true
		}
	}
	return false
}

// optOutMarkers holds the labels and annotations that exclude a Node from remediation by medik8s, Karpenter and
// NVSentinel.
var optOutMarkers = map[string]string{
	"remediation.medik8s.io/exclude-from-remediation": "true",
	"karpenter.sh/do-not-repair":                      "true",
	"k8saas.nvidia.com/ManagedByNVSentinel":           "false",
	"nvsentinel.dgxc.nvidia.com/managed":              "false",
}

// optOutMarker returns the annotation or label that opts the Node out of recovery, or "" if there is none. Another tool's marker
// has the form `key: "value"`.
func (n *NodeView) optOutMarker() string {
	if document.IsKept(n.Annotations) {
		return document.KeepAnnotation
	}
	for _, key := range slices.Sorted(maps.Keys(optOutMarkers)) {
		if value := optOutMarkers[key]; n.Annotations[key] == value || n.Labels[key] == value {
			return fmt.Sprintf("%s: %q", key, value)
		}
	}
	return ""
}

func (n *NodeView) hasTaint(key string) bool {
	return slices.ContainsFunc(n.Taints, func(t corev1.Taint) bool { return t.Key == key })
}

func (n *NodeView) hasOwnTaint() bool { return n.ownTaintIndex() >= 0 }

func (n *NodeView) ownTaintIndex() int {
	return slices.IndexFunc(n.Taints, func(t corev1.Taint) bool {
		return t.Key == corev1.TaintNodeOutOfService && t.Value == kube.RecoveryTaintValue
	})
}

func (n *NodeView) controlPlaneRole() string { return kube.ControlPlaneRole(n.Labels) }

// newNodeView fails if the Node lacks a name, UID or resourceVersion, because writes need them.
func newNodeView(node *corev1.Node) (NodeView, error) {
	if node.Name == "" || node.UID == "" || node.ResourceVersion == "" {
		return NodeView{}, errors.New("a Node has no name, UID or resourceVersion")
	}
	view := NodeView{
		Name:            node.Name,
		UID:             string(node.UID),
		ResourceVersion: node.ResourceVersion,
		Labels:          node.Labels,
		Annotations:     node.Annotations,
		Finalizers:      node.Finalizers,
		ProviderID:      node.Spec.ProviderID,
		Taints:          node.Spec.Taints,
		Terminating:     node.DeletionTimestamp != nil,
	}

	for _, actual := range node.Status.Conditions {
		if actual.Type == corev1.NodeReady {
			view.Ready = actual.Status
			view.ReadySince = actual.LastTransitionTime.Time
		}
	}
	return view, nil
}

func getNode(ctx context.Context, c *kube.Client, name string) (NodeView, error) {
	var node corev1.Node
	if err := getObject(ctx, c, nodeRef(name), &node); err != nil {
		return NodeView{}, err
	}
	return newNodeView(&node)
}

// listNodes never returns a partial list.
func listNodes(ctx context.Context, c *kube.Client) ([]NodeView, error) {
	var nodes []NodeView
	err := retryRead(ctx, func() error {
		nodes = nil // discard the pages of a failed attempt
		return kube.Each(ctx, c, kube.Ref{Resource: kube.Nodes}, metav1.ListOptions{Limit: pageSize}, func(node *corev1.Node) error {
			view, err := newNodeView(node)
			nodes = append(nodes, view)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return nodes, nil
}

// zone returns "region/zone", or "" if the Node has no zone label.
func (n *NodeView) zone() string {
	zone := n.Labels[corev1.LabelTopologyZone]
	if zone == "" {
		return ""
	}
	return n.Labels[corev1.LabelTopologyRegion] + "/" + zone
}
