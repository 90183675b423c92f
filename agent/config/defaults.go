package config

import (
	"reflect"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// RemovableLabel is the default key of the label that opts a Node in to recovery. Its value must be "true".
const RemovableLabel = "unstale.dev/removable"

// DefaultPodIPAnnotations is the default for Kernel.PodIPAnnotations. Calico and the Amazon VPC CNI set these
// annotations before the IPs appear in the pod's status.
var DefaultPodIPAnnotations = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"}

// fieldDefaults holds the defaults of each struct type, by JSON field name. As for custom resources, they replace
// fields that are absent or null before the document is decoded. An explicit zero value is kept, so that an empty mode
// fails validation instead of becoming Enforce.
var fieldDefaults = map[reflect.Type]map[string]any{
	reflect.TypeFor[Config](): {
		"sweepInterval": "5m",
		"gracePeriod":   status.DefaultGracePeriod.String(),
		"maxStale":      Percent(status.DefaultMaxStale),
		"maxRemovals":   status.DefaultMaxRemovals,
		"activeAgents":  5,
	},
	reflect.TypeFor[SweepReportReference](): {"name": v1alpha1.DefaultReportName},
	reflect.TypeFor[Gossip]():               {"port": 7947}, // memberlist's default, 7946, conflicts with Docker Swarm
	reflect.TypeFor[HTTP]():                 {"debugAddress": "127.0.0.1:9810", "metricsAddress": "127.0.0.1:9811"},

	reflect.TypeFor[EntryTarget]():  {"mode": status.Enforce},
	reflect.TypeFor[ObjectTarget](): {"mode": status.Enforce, "deletesPerSecond": status.DefaultDeletesPerSecond},

	reflect.TypeFor[Kernel](): {
		"mode":             status.Report,
		"gracePeriod":      "10s",
		"stateDir":         "/var/lib/unstale",
		"podIPAnnotations": DefaultPodIPAnnotations,
		"maxRemovals":      64,
	},
	reflect.TypeFor[IPSet]():     {"onSandboxLoss": SandboxLossReport},
	reflect.TypeFor[BPFMap]():    {"onSandboxLoss": SandboxLossReport},
	reflect.TypeFor[IPField]():   {"role": bpfmap.RoleOwner},
	reflect.TypeFor[Conntrack](): {"enabled": true},
	reflect.TypeFor[Neighbors](): {"enabled": true},
	reflect.TypeFor[HNS]():       {"enabled": true, "aclPrefix": "azure-acl-"},

	reflect.TypeFor[TaintPolicy](): {"confirm": ConfirmInfrastructure},
	reflect.TypeFor[PrunePolicy](): {
		"label":               RemovableLabel,
		"minReadyEtcdMembers": 3,
		"maxUnhealthy":        "40%",
	},
}

// setDependentDefaults sets the defaults that depend on other fields.
func setDependentDefaults(cfg *Config) {
	// By default, only Nodes with the prune label are tainted. An explicitly empty selector is kept, and selects all Nodes.
	recovery := cfg.NodeRecovery
	if recovery != nil && recovery.Taint.NodeSelector == nil {
		recovery.Taint.NodeSelector = map[string]string{recovery.Prune.Label: "true"}
	}
}
