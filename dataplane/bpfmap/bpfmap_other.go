//go:build !linux

package bpfmap

import (
	"context"

	"github.com/unstale/unstale/dataplane"
)

// Read returns dataplane.ErrUnsupported on this platform.
func (t *Table) Read(context.Context, *dataplane.IPFilter, func(dataplane.Entry)) error {
	return dataplane.ErrUnsupported
}

// Remove reports every entry as unsupported on this platform.
func (t *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	return dataplane.FailAll(len(entries), dataplane.ErrUnsupported)
}

// Restore returns dataplane.ErrUnsupported on this platform.
func (t *Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrUnsupported }
