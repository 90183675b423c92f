//go:build !linux

package neighbor

import (
	"context"

	"github.com/unstale/unstale/dataplane"
)

// Read tells that there are no neighbours to see here.
func (Table) Read(context.Context, *dataplane.IPFilter, func(dataplane.Entry)) error {
	return dataplane.ErrUnsupported
}

// Remove removes nothing.
func (Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	return dataplane.UnsupportedOutcomes(entries)
}

// Restore restores nothing.
func (Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrUnsupported }
