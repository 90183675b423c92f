package kernel

import "github.com/unstale/unstale/status/kubeapi"

// Rules are what an agent with kernel tables needs, and the commands that look at them: to see the node's pods, and to
// ask whether any pod has an address. RBAC has no word for a node's pods only.
func Rules() []kubeapi.Rule {
	return []kubeapi.Rule{kubeapi.Allow("", "", "pods", "get", "list", "watch"), kubeapi.Allow("", "", "nodes", "get")}
}

// PolicyRules are the rules that agents on Windows nodes need beside Rules: whose rules are on an endpoint, the network
// policies of its pod's namespace tell.
func PolicyRules() []kubeapi.Rule {
	return []kubeapi.Rule{kubeapi.Allow("", "networking.k8s.io", "networkpolicies", "list")}
}
