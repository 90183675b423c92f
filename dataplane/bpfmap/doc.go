// Package bpfmap (unstable) implements dataplane.Table for pinned BPF maps whose keys contain pod IPs.
//
// A [Layout] locates the IPs in the key, and states the type and sizes that a map must have. A map that does not match is
// never modified, because a different version of the network plugin may use a different format. Hash, LRU hash and LPM
// trie maps are supported. In a trie, only host entries match.
//
// Maps whose key is just an IP are read with direct lookups, and all others with a batched scan. An entry is deleted only
// if its value has not changed since it was read.
package bpfmap
