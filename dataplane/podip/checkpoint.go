package podip

import (
	"net/netip"
	"time"
)

// Checkpoint is the Tracker state that persists across agent restarts: the IPs that pods hold, and released IPs that
// may still have entries.
type Checkpoint struct {
	// BootID is the kernel's boot ID. A reboot resets the kernel tables and invalidates the checkpoint.
	BootID string      `json:"boot"`
	Pods   []PodRecord `json:"pods"`
}

// PodRecord is the checkpointed state of one pod.
type PodRecord struct {
	PodRef
	// IPs maps each IP to the last time at which the pod is known to have held it.
	IPs          map[netip.Addr]time.Time `json:"ips"`
	GraceSeconds int64                    `json:"graceSeconds"` // terminationGracePeriodSeconds
	Stopped      bool                     `json:"stopped"`      // all containers were observed terminated
	Identity     *Identity                `json:"identity,omitempty"`
}
