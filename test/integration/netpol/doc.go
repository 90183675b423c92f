// Package netpol verifies with real packets that scrubbing kernel tables does not break NetworkPolicies.
//
// Each test runs an agent process with a shipped preset against a real API server. The node and its pods are network
// namespaces, and iptables filters their traffic with real ipsets. The kubelet, the container runtime and the policy
// controller (the writer) are simulated. Unless a test states otherwise, the policy allows only app=web to reach app=db.
//
// The tests require root, iptables and ipset. Run them with "make test-kernel".
package netpol
