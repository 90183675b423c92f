package config

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Kernel configures the cleanup of kernel tables that hold pod IPs.
type Kernel struct {
	// Mode is Enforce, which removes stale entries if the top-level mode is also Enforce, or Report, which only
	// logs them. Defaults to Report.
	Mode status.Mode `json:"mode"`
	// GracePeriod is the time between the release of an IP and the removal of its entries. Must be between 1s and 1h.
	// Defaults to 10s.
	GracePeriod metav1.Duration `json:"gracePeriod"`
	// StateDir is the absolute path of the directory in which the agent keeps its journal across restarts. Defaults to
	// /var/lib/unstale.
	StateDir string `json:"stateDir"`
	// RuntimeEndpoint is the CRI socket used to verify that no sandbox holds a released IP, such as
	// unix:///run/containerd/containerd.sock. If empty, the check is skipped.
	RuntimeEndpoint string `json:"runtimeEndpoint"`
	// PodIPAnnotations lists the pod annotations that hold pod IPs. Defaults to cni.projectcalico.org/podIP and
	// vpc.amazonaws.com/pod-ips.
	PodIPAnnotations []string `json:"podIPAnnotations,omitempty"`
	// NodeLocalIPs declares that a pod IP is never reused on another node. If false, tables whose entries must be
	// restored when an IP is reused are cleaned only for IPs in the Node's spec.podCIDRs. Defaults to false.
	NodeLocalIPs bool `json:"nodeLocalIPs,omitempty"`
	// MaxRemovals is the maximum number of IPs whose entries are removed in one sweep. Must be between 1 and 4096.
	// Defaults to 64.
	MaxRemovals int `json:"maxRemovals"`
	// IPSets lists the targets that select ipsets.
	IPSets []IPSet `json:"ipsets,omitempty"`
	// BPFMaps lists the targets that select pinned BPF maps.
	BPFMaps []BPFMap `json:"bpfMaps,omitempty"`
	// Conntrack configures the cleanup of the connection tracking table on Linux.
	Conntrack Conntrack `json:"conntrack"`
	// Neighbors configures the cleanup of the ARP and NDP tables on Linux.
	Neighbors Neighbors `json:"neighbors"`
	// HNS configures the cleanup of the Host Networking Service on Windows.
	HNS HNS `json:"hns"`
}

// OnSandboxLoss specifies how to handle an IP that remains in a pod's status after its sandbox is lost.
type OnSandboxLoss string

// Valid values of OnSandboxLoss.
const (
	// SandboxLossReport reports the entries and keeps them.
	SandboxLossReport OnSandboxLoss = "Report"
	// SandboxLossScrub removes the entries. Use it if the writer recreates them for each sandbox.
	SandboxLossScrub OnSandboxLoss = "Scrub"
)

// IPSet selects a group of ipsets.
type IPSet struct {
	// Name identifies the target in logs, metrics and reports. Must be a DNS label and unique among all targets.
	// Required.
	Name string `json:"name"`
	// NamePattern is an unanchored RE2 regular expression that selects sets by name. Required.
	NamePattern string `json:"namePattern"`
	// Types selects sets by type. The supported types are `hash:ip`, `hash:net`, `hash:ip,port`, `hash:ip,port,ip` and
	// `hash:net,port`. Required.
	Types []string `json:"types,omitempty"`
	// ExcludeMaxElem excludes the sets whose maxelem option has this value. Defaults to 0, which excludes none.
	ExcludeMaxElem uint32 `json:"excludeMaxElem"`
	// Writer describes when the component that owns the sets recreates a removed entry: for each new pod sandbox
	// (PerSandbox), periodically (Resyncing), or not while the entry is in its cache (Caching). If unset, the target is
	// report-only.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents describes the entries: IPs of pods (Pods), IPs of pods that are used only to allow traffic
	// (AllowedPods), or IPs that can also come from user-defined CIDRs (CIDRs). CIDRs makes the target report-only.
	// Defaults to Pods.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Membership names the rule that computes the sets to which a pod belongs, so that removed entries can be restored
	// when an IP is reused. The only rule is AzureNPM. Must not be set if writer is PerSandbox.
	Membership scrub.Membership `json:"membership,omitempty"`
	// Scope is Node if the sets hold only the IPs of local pods, and Cluster otherwise. Required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss applies to an IP that remains in a pod's status after its sandbox is lost. Report keeps the
	// entries, and Scrub removes them. Defaults to Report.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode is Enforce or Report. Entries are removed only if kernel.mode is also Enforce. Defaults to kernel.mode.
	Mode status.Mode `json:"mode,omitempty"`
}

// BPFMap selects one or more pinned BPF maps with the same layout.
type BPFMap struct {
	// Name identifies the target in logs, metrics and reports. Must be a DNS label and unique among all targets.
	// Required.
	Name string `json:"name"`
	// PinPath is the absolute path of the pinned map. It may be a glob pattern. Required.
	PinPath string `json:"pinPath"`
	// Expect lists the properties that a map must have to be scanned.
	Expect MapProperties `json:"expect"`
	// IPFields locates the pod IPs in the key. Required.
	IPFields []IPField `json:"ipFields,omitempty"`
	// PrefixLength locates the prefix length in the key. Required if expect.type is LPMTrie, and forbidden otherwise.
	PrefixLength *PrefixLengthField `json:"prefixLength,omitempty"`
	// KeepIf lists conditions that protect an entry. The entry is kept if any of them matches.
	KeepIf []KeepBits `json:"keepIf,omitempty"`
	// OwnerInterface locates the index of the pod's host interface in the value.
	OwnerInterface *InterfaceField `json:"ownerInterface,omitempty"`
	// Writer describes when the component that owns the maps recreates a removed entry: for each new pod sandbox
	// (PerSandbox), periodically (Resyncing), or not while the entry is in its cache (Caching). The target is
	// report-only unless this is PerSandbox. Defaults to PerSandbox if OwnerInterface is set.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents describes the entries: IPs of pods (Pods), IPs of pods that are used only to allow traffic
	// (AllowedPods), or IPs that can also come from user-defined CIDRs (CIDRs). CIDRs makes the target report-only.
	// Defaults to Pods.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Scope is Node if the maps hold only the IPs of local pods, and Cluster otherwise. Required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss applies to an IP that remains in a pod's status after its sandbox is lost. Report keeps the
	// entries, and Scrub removes them. Defaults to Report.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode is Enforce or Report. Entries are removed only if kernel.mode is also Enforce. Defaults to kernel.mode.
	Mode status.Mode `json:"mode,omitempty"`
}

// MapProperties lists the properties that a BPF map must have to be scanned. Unset fields match any map.
type MapProperties struct {
	// Type is Hash, LRUHash or LPMTrie.
	Type bpfmap.MapType `json:"type"`
	// KeySize is the size of a key, in bytes.
	KeySize int `json:"keySize"`
	// ValueSize is the size of a value, in bytes.
	ValueSize int `json:"valueSize"`
	// Name is the map's name in the kernel. Must be at most 15 characters long.
	Name string `json:"name"`
}

// IPField locates an IP, in network byte order, in the key of a BPF map.
type IPField struct {
	// Offset is the position in the key, in bytes. Defaults to 0.
	Offset int `json:"offset"`
	// Size is the length of the field in bytes: 4 or 16. Required.
	Size int `json:"size"`
	// Family locates the IP family, for a 16-byte field that can hold either an IPv4 or an IPv6 address.
	Family *IPFamilyField `json:"family,omitempty"`
	// Role is Owner, Source or Destination. An entry is removed only if the released IP is in an Owner field. Defaults
	// to Owner.
	Role bpfmap.Role `json:"role"`
}

// IPFamilyField describes the byte of a key that identifies the IP family.
type IPFamilyField struct {
	// Offset is the position in the key, in bytes. Must be outside the IP. Defaults to 0.
	Offset int `json:"offset"`
	// IPv4 is the value that marks a 32-bit address. Must be between 0 and 255. Defaults to 0.
	IPv4 uint8 `json:"ipv4"`
	// IPv6 is the value that marks a 128-bit address. Must be between 0 and 255, and differ from IPv4. Defaults to 0.
	IPv6 uint8 `json:"ipv6"`
}

// PrefixLengthField locates the prefix length, a 32-bit integer in host byte order, in the key of an LPM trie.
type PrefixLengthField struct {
	// Offset is the position in the key, in bytes. Must be 0.
	Offset int `json:"offset"`
	// BaseBits is the number of prefix bits that are not part of the IP. The prefix length of a single IP is BaseBits
	// plus 32 for IPv4, or plus 128 for IPv6. Must be a multiple of 8. Defaults to 0.
	BaseBits int `json:"baseBits"`
}

// KeepBits protects an entry if a masked integer in its key or value, in host byte order, equals a given number.
type KeepBits struct {
	// In is the part of the entry that holds the integer: Key or Value. Required.
	In bpfmap.EntryPart `json:"in"`
	// Offset is the position of the integer, in bytes. Defaults to 0.
	Offset int `json:"offset"`
	// Size is the length of the integer in bytes: 1, 2, 4 or 8. Required.
	Size int `json:"size"`
	// Mask selects the bits to compare. Must not be 0. Defaults to all bits.
	Mask *uint64 `json:"mask,omitempty"`
	// Equals is the number that the masked integer must equal. Must have no bits outside the mask. Defaults to 0.
	Equals uint64 `json:"equals"`
}

// InterfaceField locates an interface index, a 32-bit integer in host byte order, in the value of a BPF map.
type InterfaceField struct {
	// Offset is the position in the value, in bytes. Defaults to 0.
	Offset int `json:"offset"`
}

// Conntrack configures the cleanup of the connection tracking table.
type Conntrack struct {
	// Enabled determines whether the table is scanned. Defaults to true.
	Enabled bool `json:"enabled"`
	// Mode is Enforce or Report. Entries are removed only if kernel.mode is also Enforce. When enforcing, the agent
	// enables conntrack timestamps to detect connections that predate the current owner of an IP. Defaults to
	// kernel.mode.
	Mode status.Mode `json:"mode,omitempty"`
}

// Neighbors configures the cleanup of the neighbor (ARP and NDP) tables.
type Neighbors struct {
	// Enabled determines whether the tables are scanned. Defaults to true.
	Enabled bool `json:"enabled"`
	// Mode is Enforce or Report. Entries are removed only if kernel.mode is also Enforce. Defaults to kernel.mode.
	Mode status.Mode `json:"mode,omitempty"`
}

// HNS configures the cleanup of the Windows Host Networking Service. It is ignored on other platforms.
type HNS struct {
	// Enabled determines whether HNS endpoints are scanned. Defaults to true.
	Enabled bool `json:"enabled"`
	// ACLPrefix limits the cleanup to ACLs whose names have this prefix. Must not be empty. Defaults to "azure-acl-".
	ACLPrefix string `json:"aclPrefix"`
	// DeleteOrphanEndpoints allows deleting endpoints that have a released IP and no attached container. Defaults to
	// false.
	DeleteOrphanEndpoints bool `json:"deleteOrphanEndpoints"`
	// Mode is Enforce or Report. Entries are removed only if kernel.mode is also Enforce. Defaults to kernel.mode.
	Mode status.Mode `json:"mode,omitempty"`
}
