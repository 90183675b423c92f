// Package netpol verifies with real packets that scrubbing kernel tables does not break NetworkPolicies.
//
// Each test runs the unstale binary with a shipped preset against a real API server. The node and its pods are network
// namespaces, and iptables filters their traffic with real ipsets and BPF maps. The kubelet and the policy controller
// (the writer) are simulated. Unless a test states otherwise, the policy allows only app=web to reach app=db.
//
// The tests require root, iptables and ipset:
//
//	go test -tags=grpcnotrace,kernel ./test/integration/netpol
//
// They build the binary from source. To test another build, append -unstale=PATH.
package netpol
