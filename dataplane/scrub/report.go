package scrub

import (
	"net/netip"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// A TargetReport is what was found in one configured table, and what was done about it.
type TargetReport struct {
	Target   string
	State    dataplane.TableState
	Message  string
	Findings []Finding
	// Looked are the addresses that this look was for; an entry that it did not find is gone.
	SweptIPs map[netip.Addr]bool
}

// A Finding is what was decided on one entry.
type Finding struct {
	dataplane.Entry
	Decision
	Since         time.Time        // since when the address counts as lost; zero if it does not
	Pod           podip.PodRef     // which lost it, or has it; zero if nobody is known
	ReleaseReason dataplane.Reason // how the pod lost it; empty if it did not
	Removed       bool             // by this look
}
