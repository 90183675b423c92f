package podip

import "net/netip"

// A Journal is what one agent leaves to the next on the same node: which pod has which address, or had it and may have
// left entries.
type Checkpoint struct {
	// Boot is the kernel's boot id. After another boot the kernel tables are new, and what was written before says
	// nothing about them.
	BootID string      `json:"boot"`
	Pods   []PodRecord `json:"pods"`
}

// A JournalPod is what the journal says of one pod.
type PodRecord struct {
	PodRef
	PrimaryIPs   []netip.Addr `json:"addresses,omitempty"` // the first ones, which the API server can be asked for
	SecondaryIPs []netip.Addr `json:"others,omitempty"`
	GraceSeconds int64        `json:"graceSeconds"` // its terminationGracePeriodSeconds
	Stopped      bool         `json:"stopped"`      // its containers were seen ended
}
