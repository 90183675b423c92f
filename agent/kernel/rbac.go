package kernel

import "github.com/unstale/unstale/status/kubeapi"

// Rules returns the RBAC rules required to watch the node's pods, look up pods by IP and read the Node's pod CIDRs.
// They are cluster-wide because RBAC cannot restrict access to the pods of one node.
func Rules() []kubeapi.Rule {
	return []kubeapi.Rule{kubeapi.Allow("", "", "pods", "get", "list", "watch"), kubeapi.Allow("", "", "nodes", "get")}
}

// PolicyRules returns the additional RBAC rules for Windows nodes, where the agent lists NetworkPolicies to determine
// which ACLs on an HNS endpoint apply to its pod.
func PolicyRules() []kubeapi.Rule {
	return []kubeapi.Rule{kubeapi.Allow("", "networking.k8s.io", "networkpolicies", "list")}
}
