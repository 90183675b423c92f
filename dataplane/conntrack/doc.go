// Package conntrack implements dataplane.Table for the netfilter connection tracking table, using netlink.
//
// A stale entry can let the next pod with the same IP bypass a network policy, or send its traffic to an old Service
// endpoint. To tell the old pod's connections from the new pod's, entries carry their start time if the kernel records it;
// see [Table.EnableTimestamps]. Removed entries cannot be restored, but the kernel recreates them from traffic.
package conntrack
