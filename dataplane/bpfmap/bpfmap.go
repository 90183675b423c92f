// Package bpfmap implements dataplane.Table for pinned BPF maps whose keys contain pod IPs. A Layout describes the key
// and value format. Maps that do not match it are never modified.
package bpfmap

// Table selects pinned BPF maps that share a layout. It is safe for concurrent use.
type Table struct {
	Pin    string // absolute pin path or filepath.Glob pattern
	Layout Layout
}
