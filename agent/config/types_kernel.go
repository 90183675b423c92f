package config

import (
	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/duration"
)

// Kernel configures the cleanup of kernel tables that hold pod IPs.
type Kernel struct {
	// GracePeriod is the time from the release of an IP to the removal of its entries, from 1s to 1h. Defaults to 10s.
	GracePeriod duration.Duration `json:"gracePeriod"`
	// StateDir is the absolute path of the directory that keeps the journal across restarts. Defaults to
	// /var/lib/unstale.
	StateDir string `json:"stateDir"`
	// RuntimeEndpoint is the CRI socket, such as unix:///run/containerd/containerd.sock, that verifies that no sandbox
	// holds a released IP. Required if enforce covers an ipset or a BPF map. If empty, the check is skipped, and a pod that
	// loses its sandbox can keep its connections. It is ignored on Windows.
	RuntimeEndpoint string `json:"runtimeEndpoint"`
	// PodIPAnnotations lists the pod annotations that hold pod IPs. Defaults to cni.projectcalico.org/podIP and
	// vpc.amazonaws.com/pod-ips.
	PodIPAnnotations []string `json:"podIPAnnotations,omitempty"`
	// NodeLocalIPs declares that a pod IP is never reused on another node. Otherwise, the sets of Azure NPM and
	// targets with scope Cluster are cleaned only for IPs in the Node's spec.podCIDRs.
	NodeLocalIPs bool `json:"nodeLocalIPs,omitempty"`
	// IPSets holds the targets that select ipsets.
	IPSets []IPSet `json:"ipsets,omitempty"`
	// BPFMaps holds the targets that select pinned BPF maps.
	BPFMaps []BPFMap `json:"bpfMaps,omitempty"`
	// Conntrack configures the cleanup of the connection tracking table on Linux.
	Conntrack Conntrack `json:"conntrack"`
	// HostLocalNetworks lists the directories, such as /var/lib/cni/networks/cbr0, from which leaked IP reservations of the
	// host-local IPAM plugin are removed on Linux. Requires runtimeEndpoint, and no other runtime may use these networks.
	HostLocalNetworks []string `json:"hostLocalNetworks,omitempty"`
	// HNS configures the cleanup of the Host Networking Service on Windows.
	HNS HNS `json:"hns"`
}

// KernelTarget holds the fields that ipsets and BPF maps have in common.
type KernelTarget struct {
	// Name is a unique DNS label for logs, metrics and reports. Required.
	Name string `json:"name"`
	// Writer is PerSandbox if the component that fills the table recreates the entries for each new pod sandbox, or AzureNPM
	// for the ipsets of Azure Network Policy Manager, whose entries the agent restores itself. Required.
	Writer Writer `json:"writer"`
	// Scope is Node if the table holds only the IPs of local pods, and Cluster otherwise. Required.
	Scope scrub.Scope `json:"scope"`
}

// Writer says how the component that fills a table treats an entry that was removed without its knowledge.
type Writer string

// Valid writers.
const (
	PerSandbox Writer = "PerSandbox"
	AzureNPM   Writer = "AzureNPM"
)

// IPSet selects a group of ipsets.
type IPSet struct {
	KernelTarget   `json:",inline"`
	ipset.Selector `json:",inline"`
}

// BPFMap selects one or more pinned BPF maps with the same layout.
type BPFMap struct {
	KernelTarget `json:",inline"`
	bpfmap.Table `json:",inline"`
}

// Conntrack configures the cleanup of the connection tracking table. If either of its targets is enforced, the agent
// enables conntrack timestamps to tell which connections began before the release of an IP.
type Conntrack struct {
	// Enabled covers two targets: `conntrack` for the IPs that local pods release, and `service-backends` for connections
	// to dead Service backends on any node. Defaults to true.
	Enabled bool `json:"enabled"`
}

// HNS configures the cleanup of the Windows Host Networking Service.
type HNS struct {
	// Enabled covers two targets: `hns` for the ACLs of endpoints, and `hns-sets` for the SetPolicies of Azure NPM. Defaults
	// to true. A write of `hns-sets` can overwrite a simultaneous change by NPM, and has not run on a real Windows node.
	Enabled bool `json:"enabled"`
	// ACLPrefix limits the cleanup to ACLs whose names have this prefix, which must not be empty. Defaults to
	// "azure-acl-".
	ACLPrefix string `json:"aclPrefix"`
}
