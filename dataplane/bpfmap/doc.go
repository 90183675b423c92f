// Package bpfmap implements dataplane.Table for pinned BPF hash maps whose keys contain pod IPs.
//
// A [Layout] locates the IPs in the key, and states the type and sizes that a map must have. A map that matches no layout
// is never modified, because a different version of the network plugin may use a different format.
//
// Maps are read with batch lookups, which require Linux 5.6. An entry is deleted only if its value has not changed since
// it was read.
package bpfmap
