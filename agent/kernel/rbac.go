package kernel

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/kube"
)

// Rules returns the RBAC rules required to watch the node's pods and the EndpointSlices, and to read the Node's pod CIDRs.
// They are cluster-wide because RBAC cannot restrict access to the pods of one node.
func Rules() []kube.Rule {
	return []kube.Rule{
		kube.Allow(metav1.NamespaceAll, corev1.GroupName, "pods", "get", "list", "watch"),
		kube.Allow(metav1.NamespaceAll, corev1.GroupName, "nodes", "get"),
		kube.Allow(metav1.NamespaceAll, endpointSlices.Group, endpointSlices.Resource, "list", "watch"),
	}
}
