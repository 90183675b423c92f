package bpfmap

// BPFMaps are the pinned BPF maps of one layout.
type Table struct {
	Pin    string // the absolute path of the pin, or a glob as path/filepath has them
	Layout Layout
}
