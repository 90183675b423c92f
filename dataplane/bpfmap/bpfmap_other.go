//go:build !linux

package bpfmap

import (
	"context"

	"github.com/unstale/unstale/dataplane"
)

// Read tells that there are no BPF maps here.
func (b *Table) Read(context.Context, *dataplane.IPFilter, func(dataplane.Entry)) error {
	return dataplane.ErrUnsupported
}

// Remove removes nothing.
func (b *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	return dataplane.UnsupportedOutcomes(entries)
}

// Restore restores nothing.
func (b *Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrUnsupported }
