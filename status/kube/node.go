package kube

const (
	// ShutdownTaint is TaintNodeShutdown of k8s.io/cloud-provider. The cloud controller manager adds it to an unready Node
	// whose instance is stopped, and removes it once the Node is Ready.
	ShutdownTaint = "node.cloudprovider.kubernetes.io/shutdown"
	// RecoveryTaintValue distinguishes the out-of-service taint of unstale's node recovery from one that an operator added. The
	// taint makes Kubernetes force-delete the Node's pods and detach its volumes.
	RecoveryTaintValue = "unstale"
	// EtcdRole is the label of a Node that runs an etcd member.
	EtcdRole = "node-role.kubernetes.io/etcd"
)

// ControlPlaneRole returns the key of a label that marks a control plane or etcd Node, or "" if there is none. It
// returns EtcdRole only for a Node that has no other of these roles.
func ControlPlaneRole(labels map[string]string) string {
	for _, role := range []string{
		"node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master",
		"node-role.kubernetes.io/controlplane",     // kubespray and RKE
		"node.kubernetes.io/microk8s-controlplane", // MicroK8s sets no role, and a spare has the same label as a voter
		EtcdRole,
	} {
		if _, ok := labels[role]; ok {
			return role
		}
	}
	return ""
}
