// Package dataplane and its subpackages remove the entries that pods leave behind in the kernel tables of a node. This package
// defines [Table], the interface to those tables.
//
// When a pod releases its IP, the network plugin or the kernel may leave entries for it behind, and the next pod to get
// that IP inherits them. The subpackages find and remove such entries:
//
//   - ipset, bpfmap, conntrack and hns implement Table, one for each kind of table.
//   - podip tracks the IPs that the node's pods hold and release.
//   - cri lists the pod sandboxes in the container runtime.
//   - scrub decides which entries are stale, and removes them.
//   - journal saves what scrubbing needs after an agent restart.
//   - writer defines how scrub adapts to the component that fills a table, and npm implements that for Azure NPM.
//   - hostlocal removes the leaked IP reservations of the host-local IPAM plugin.
//   - backend removes the connections to dead Service backends, on any node.
//
// A Table only reads, removes and restores entries. It has no knowledge of pods.
package dataplane
