// Package ipset implements dataplane.Table for Linux ipsets, using netlink.
//
// A [Table] selects sets by name and type. Only members that stand for a single IP are read: subnets and nomatch entries
// are skipped. Members are deleted in batches, and restored with their extensions, such as timeouts and comments. Table
// also implements npm.SetStore, so a removed member can be restored for a later pod.
//
// The package encodes its own messages, because github.com/vishvananda/netlink deletes one member per request and loads
// an entire set into memory to list it.
package ipset
