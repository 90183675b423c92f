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

// nodePageSize keeps pages small. A full Node with its image list takes 10 to 30 kB.
const nodePageSize = 100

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
	Unhealthy                  Condition // matching condition of the policy, if any
	UnhealthySince             time.Time // lastTransitionTime of Unhealthy
	UnhealthyHeartbeat         time.Time // lastHeartbeatTime of Unhealthy; may be zero
}

// hasFinalizerOf reports whether the Node has a finalizer in the API group, a parent domain or a subdomain. For
// example, karpenter.sh matches karpenter.sh/termination.
func (n *NodeView) hasFinalizerOf(group string) bool {
	return group != "" && slices.ContainsFunc(n.Finalizers, func(finalizer string) bool {
		domain, _, _ := strings.Cut(finalizer, "/")
		return domain == group || strings.HasSuffix(group, "."+domain) || strings.HasSuffix(domain, "."+group)
	})
}

// optOutMarkers holds the labels and annotations that exclude a Node from remediation by medik8s, Karpenter and
// NVSentinel.
var optOutMarkers = map[string]string{
	"remediation.medik8s.io/exclude-from-remediation": "true",
	"karpenter.sh/do-not-repair":                      "true",
	"k8saas.nvidia.com/ManagedByNVSentinel":           "false",
	"nvsentinel.dgxc.nvidia.com/managed":              "false",
}

// optOutMarker returns the annotation or label that opts the Node out of recovery as `key: "value"`, or "" if there is
// none.
func (n *NodeView) optOutMarker() string {
	if n.Annotations[document.KeepAnnotation] == "true" {
		return document.KeepAnnotation + `: "true"`
	}
	for _, key := range slices.Sorted(maps.Keys(optOutMarkers)) {
		if value := optOutMarkers[key]; n.Annotations[key] == value || n.Labels[key] == value {
			return fmt.Sprintf("%s: %q", key, value)
		}
	}
	return ""
}

// ownTaintIndex returns the index of unstale's taint, or -1.
func (n *NodeView) ownTaintIndex() int {
	return slices.IndexFunc(n.Taints, func(t corev1.Taint) bool {
		return t.Key == corev1.TaintNodeOutOfService && t.Value == taintValue
	})
}

// controlPlaneRoles lists the labels that exempt a Node. kubespray and RKE use the last one.
var controlPlaneRoles = []string{
	"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master", etcdRole,
	"node-role.kubernetes.io/controlplane",
}

// controlPlaneRole returns the Node's control-plane label, or "".
func (n *NodeView) controlPlaneRole() string {
	for _, role := range controlPlaneRoles {
		if _, ok := n.Labels[role]; ok {
			return role
		}
	}
	return ""
}

// isEtcdMember reports whether the Node has the etcd role.
func (n *NodeView) isEtcdMember() bool {
	value, ok := n.Labels[etcdRole]
	return ok && value != "false"
}

// newNodeView converts a Node. If the Node matches several of the unhealthy conditions, the view holds the one that
// reaches its threshold first.
func newNodeView(node *corev1.Node, unhealthy []Condition) (NodeView, error) {
	if node.Name == "" || node.UID == "" || node.ResourceVersion == "" {
		return NodeView{}, errors.New("a Node has no name, UID or resourceVersion")
	}
	n := NodeView{
		Name: node.Name, UID: string(node.UID), ResourceVersion: node.ResourceVersion,
		Labels: node.Labels, Annotations: node.Annotations, Finalizers: node.Finalizers,
		ProviderID: node.Spec.ProviderID, Taints: node.Spec.Taints, Terminating: node.DeletionTimestamp != nil,
	}
	for _, c := range node.Status.Conditions {
		if c.Type == corev1.NodeReady {
			n.Ready, n.ReadySince = c.Status, c.LastTransitionTime.Time
		}
		for _, configured := range unhealthy {
			if configured.Type != c.Type || configured.Status != c.Status {
				continue
			}
			isFirstMatch := n.Unhealthy == Condition{}
			deadline := c.LastTransitionTime.Add(configured.After)
			if isFirstMatch || deadline.Before(n.UnhealthySince.Add(n.Unhealthy.After)) {
				n.Unhealthy = configured
				n.UnhealthySince = c.LastTransitionTime.Time
				n.UnhealthyHeartbeat = c.LastHeartbeatTime.Time
			}
		}
	}
	return n, nil
}

// getNode reads a Node from the API server.
func getNode(ctx context.Context, c *kube.Client, name string, unhealthy []Condition) (NodeView, error) {
	var node corev1.Node
	if err := getObject(ctx, c, nodeRef(name), &node); err != nil {
		return NodeView{}, err
	}
	return newNodeView(&node, unhealthy)
}

// listNodes returns all Nodes. It never returns a partial list.
func listNodes(ctx context.Context, c *kube.Client, unhealthy []Condition) ([]NodeView, error) {
	var nodes []NodeView
	err := retryRead(ctx, func() error {
		nodes = nil
		return kube.Each(ctx, c, nodeRef(""), metav1.ListOptions{Limit: nodePageSize}, func(node *corev1.Node) error {
			n, err := newNodeView(node, unhealthy)
			nodes = append(nodes, n)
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
