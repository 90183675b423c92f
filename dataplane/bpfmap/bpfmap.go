package bpfmap

// Table selects pinned BPF maps that share a layout. It is safe for concurrent use.
type Table struct {
	PinPath string // absolute path or filepath.Glob pattern
	Layout  Layout
}
