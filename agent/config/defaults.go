package config

import (
	"fmt"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status"
)

// RemovableLabel is the default key of the label that opts a Node in to recovery. Its value must be "true".
const RemovableLabel = "unstale.dev/removable"

// DefaultPodIPAnnotations is the default for Kernel.PodIPAnnotations. Calico and the Amazon VPC CNI set these
// annotations before the IPs appear in the pod's status.
var DefaultPodIPAnnotations = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"}

// These ports avoid those from 9808 upward, which CSI drivers take on the host network, and leave room to move the gossip port up.
const (
	defaultDebugPort   = 7950
	defaultMetricsPort = 7951
)

func defaultConfig() *Config {
	return &Config{
		SweepInterval: duration.Duration{Duration: 5 * time.Minute},
		GracePeriod:   duration.Duration{Duration: status.DefaultGracePeriod},
		MaxStale:      status.DefaultMaxStale,
		MaxRemovals:   status.DefaultMaxRemovals,
		Report:        SweepReportReference{Name: v1alpha1.DefaultReportName},
		Gossip:        Gossip{Port: 7947}, // memberlist's default, 7946, conflicts with Docker Swarm
		HTTP:          HTTP{DebugAddress: fmt.Sprint("127.0.0.1:", defaultDebugPort), MetricsAddress: fmt.Sprint("127.0.0.1:", defaultMetricsPort)},
	}
}

func defaultKernel() *Kernel {
	return &Kernel{
		GracePeriod: duration.Duration{Duration: 10 * time.Second},
		StateDir:    "/var/lib/unstale",
		Conntrack:   Conntrack{Enabled: true},
		HNS:         HNS{Enabled: true, ACLPrefix: "azure-acl-"},
	}
}

func defaultNodeRecovery() *NodeRecovery {
	return &NodeRecovery{
		Confirm:      ConfirmInfrastructure,
		Label:        RemovableLabel,
		MaxUnhealthy: 40,
		Prune:        PrunePolicy{MinReadyEtcdMembers: 3},
	}
}

// setRemainingDefaults sets the defaults that cannot be set before decoding: those of lists and maps.
func setRemainingDefaults(cfg *Config) {
	if cfg.Kernel != nil && cfg.Kernel.PodIPAnnotations == nil {
		cfg.Kernel.PodIPAnnotations = slices.Clone(DefaultPodIPAnnotations)
	}

	// An explicitly empty selector is kept, and selects all Nodes.
	if recovery := cfg.NodeRecovery; recovery != nil && recovery.Taint.NodeSelector == nil {
		recovery.Taint.NodeSelector = map[string]string{recovery.Label: "true"}
	}
}
