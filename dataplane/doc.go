// Package dataplane defines the interface to kernel tables that hold pod IPs.
//
// Packages ipset, bpfmap, conntrack, neighbor and hns implement [Table]. Package podip tracks the IPs that the node's
// pods hold and release, and package cri lists their sandboxes. Package scrub combines them to remove stale entries.
package dataplane
