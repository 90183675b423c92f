// Package neighbor (unstable) implements dataplane.Table for the Linux neighbor (ARP and NDP) tables.
//
// A stale neighbor sends the traffic of the next pod with the same IP to the old pod's MAC address. Only entries that the
// kernel learned dynamically are removed, and it resolves them again on demand.
package neighbor
