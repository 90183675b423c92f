// Package cri lists pod sandboxes and their IPs through the Container Runtime Interface (CRI).
//
// The container runtime knows which IPs are in use on the node even when the API server does not, for example after a
// force deletion or while the kubelet is down. The [Client] makes only read requests.
package cri
