//go:build !linux

package conntrack

import (
	"context"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
)

// Table is the conntrack table, which exists only on Linux.
type Table struct{}

// Read returns dataplane.ErrUnsupported on this platform.
func (*Table) Read(context.Context, *dataplane.IPFilter, func(dataplane.Entry)) error {
	return dataplane.ErrUnsupported
}

// ReadDNAT returns dataplane.ErrUnsupported on this platform.
func (*Table) ReadDNAT(context.Context, *dataplane.IPFilter, func(dataplane.Entry, uint8, uint16)) error {
	return dataplane.ErrUnsupported
}

// CountDNAT returns dataplane.ErrUnsupported on this platform.
func (*Table) CountDNAT(context.Context) (forwardings []verdict.Forwarding, total int, err error) {
	return nil, 0, dataplane.ErrUnsupported
}

// Remove reports every entry as unsupported on this platform.
func (*Table) Remove(_ context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	return dataplane.FailAll(len(entries), dataplane.ErrUnsupported)
}

// Restore returns dataplane.ErrUnsupported on this platform.
func (*Table) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrUnsupported }

// EnableTimestamps returns dataplane.ErrUnsupported on this platform.
func (*Table) EnableTimestamps() (changed bool, err error) { return false, dataplane.ErrUnsupported }

// EnableCounters returns dataplane.ErrUnsupported on this platform.
func (*Table) EnableCounters() (changed bool, err error) { return false, dataplane.ErrUnsupported }

// CheckResets reports dataplane.ErrUnsupported on this platform.
func (*Table) CheckResets() v1alpha1.Result {
	state, message := dataplane.StateOf(dataplane.ErrUnsupported)
	return v1alpha1.Result{State: state, Message: message}
}
