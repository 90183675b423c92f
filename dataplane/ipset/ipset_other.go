//go:build !linux

package ipset

import (
	"context"

	"github.com/unstale/unstale/dataplane"
)

// Read tells that there are no ipsets here.
func (s *Table) Read(context.Context, *dataplane.IPFilter, func(dataplane.Entry)) error {
	return dataplane.ErrUnsupported
}

// Remove removes nothing.
func (s *Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	return dataplane.UnsupportedOutcomes(entries)
}

// Restore restores nothing.
func (s *Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrUnsupported }
