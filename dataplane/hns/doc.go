// Package hns implements dataplane.Table for the Windows Host Networking Service (HNS).
//
// [ACLTable] covers the network policy ACLs on pod endpoints, and [SetTable] the sets of pod IPs that they refer to. HNS calls
// can block indefinitely, so they go through a [Client], which adds a timeout and allows one call at a time.
//
// Only the implementation of [Service] is specific to Windows. The tables are tested on every platform with a fake.
package hns
