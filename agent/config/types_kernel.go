package config

import (
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Kernel configures the cleanup of kernel tables that hold pod IPs.
type Kernel struct {
	// Mode is Report, which only logs stale entries, or Enforce, which removes them. Defaults to Report, because safe
	// removal depends on the table's writer.
	Mode status.Mode `json:"mode"`
	// GracePeriod is the grace period between the release of an IP and the removal of its entries. Must be between 1s and 1h.
	// Defaults to 10s.
	GracePeriod Duration `json:"gracePeriod"`
	// StateDir is the directory that holds the journal. Defaults to /var/lib/unstale.
	StateDir string `json:"stateDir"`
	// RuntimeEndpoint is the CRI socket used to verify that no sandbox holds a released IP. If empty, the check is
	// skipped.
	RuntimeEndpoint string `json:"runtimeEndpoint"`
	// PodIPAnnotations lists the pod annotations that hold pod IPs. Defaults to the Calico and Amazon VPC CNI
	// annotations.
	PodIPAnnotations []string `json:"podIPAnnotations,omitempty"`
	// NodeLocalIPs declares that a pod IP is never reused on another node. By default, tables that need tombstones are
	// scrubbed only for IPs in the Node's spec.podCIDRs.
	NodeLocalIPs bool `json:"nodeLocalIPs,omitempty"`
	// MaxRemovals limits the IPs (not entries) scrubbed per sweep. Must be between 1 and 4096. Defaults to 64.
	MaxRemovals int `json:"maxRemovals"`
	// IPSets and BPFMaps configure tables with a user-defined layout.
	IPSets  []IPSet  `json:"ipsets,omitempty"`
	BPFMaps []BPFMap `json:"bpfMaps,omitempty"`
	// Conntrack, Neighbors and HNS configure the built-in tables.
	Conntrack Conntrack `json:"conntrack"`
	Neighbors Neighbors `json:"neighbors"`
	HNS       HNS       `json:"hns"`
}

// PodIPAnnotations is the default for Kernel.PodIPAnnotations. Calico and the Amazon VPC CNI set these
// annotations before the IPs appear in the pod's status.
var PodIPAnnotations = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"}

func (c *Kernel) setDefaults() {
	c.Mode = status.Report
	c.GracePeriod = Duration(10 * time.Second)
	c.StateDir = "/var/lib/unstale"
	c.PodIPAnnotations = slices.Clone(PodIPAnnotations)
	c.MaxRemovals = 64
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
	// Name identifies the target. Must be a DNS label and unique among all targets.
	Name string `json:"name"`
	// NamePattern is an unanchored RE2 regular expression that selects sets by name.
	NamePattern string `json:"namePattern"`
	// Types lists the set types to scan. Sets of other types are ignored. Required.
	Types []string `json:"types,omitempty"`
	// ExcludeMaxElem excludes sets with this maxelem. 0 disables the filter.
	ExcludeMaxElem uint32 `json:"excludeMaxElem"`
	// Writer specifies when the table's writer recreates a removed entry: PerSandbox, Resyncing or Caching. If unset,
	// the table is report-only.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents specifies what the entries stand for: Pods (the default), AllowedPods or CIDRs. CIDRs is report-only.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Membership names the rule that computes the sets of a pod. The only rule is AzureNPM.
	Membership scrub.Membership `json:"membership,omitempty"`
	// Scope is node if the table holds only the IPs of local pods, and otherwise cluster. Required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss specifies how to handle the entries of a lost sandbox: Report (the default) or Scrub.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode defaults to kernel.mode. If either is Report, no entries are removed.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *IPSet) setDefaults() { c.OnSandboxLoss = SandboxLossReport }

// BPFMap selects one or more pinned BPF maps with the same layout.
type BPFMap struct {
	// Name identifies the target. Must be a DNS label and unique among all targets.
	Name string `json:"name"`
	// PinPath is the absolute path of the pinned map. It may be a glob.
	PinPath string `json:"pinPath"`
	// Expect specifies the properties that a map must have to be scanned.
	Expect Expect `json:"expect"`
	// IPFields locates the pod IPs in the key. An entry belongs to a pod if any of them matches.
	IPFields []IPField `json:"ipFields,omitempty"`
	// PrefixLength is required for LPM tries and forbidden for other map types.
	PrefixLength *PrefixLength `json:"prefixLength,omitempty"`
	// KeepIf lists conditions that protect an entry. The entry is kept if any of them matches.
	KeepIf []KeepBits `json:"keepIf,omitempty"`
	// OwnerInterface locates the index of the pod's host interface in the value.
	OwnerInterface *OwnerInterface `json:"ownerInterface,omitempty"`
	// Writer specifies when the table's writer recreates a removed entry: PerSandbox, Resyncing or Caching. Only
	// PerSandbox maps can be enforced. Defaults to PerSandbox if ownerInterface is set.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents specifies what the entries stand for: Pods (the default), AllowedPods or CIDRs. CIDRs is report-only.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Scope is node if the table holds only the IPs of local pods, and otherwise cluster. Required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss specifies how to handle the entries of a lost sandbox: Report (the default) or Scrub.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode defaults to kernel.mode. If either is Report, no entries are removed.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *BPFMap) setDefaults() { c.OnSandboxLoss = SandboxLossReport }

// Expect specifies the properties that a map must have to be scanned. Unset fields match any map.
type Expect struct {
	Type bpfmap.MapType `json:"type"` // Hash, LRUHash or LPMTrie
	// KeySize and ValueSize are in bytes.
	KeySize   int `json:"keySize"`
	ValueSize int `json:"valueSize"`
	// Name is the map's name in the kernel, at most 15 characters.
	Name string `json:"name"`
}

// IPField locates an IP, in network byte order, in a map key. Offsets and sizes are in bytes.
type IPField struct {
	Offset int `json:"offset"` // in bytes
	// Size is 4 (IPv4) or 16.
	Size int `json:"size"`
	// Family locates the key byte that identifies the IP family of a 16-byte address.
	Family *Family `json:"family,omitempty"`
	// Role is owner (the default), source or destination.
	Role bpfmap.Role `json:"role"`
}

func (c *IPField) setDefaults() { c.Role = bpfmap.RoleOwner }

// Family describes the key byte that identifies the IP family.
type Family struct {
	Offset int   `json:"offset"` // offset in the key, in bytes
	IPv4   uint8 `json:"ipv4"`   // value that indicates IPv4
	IPv6   uint8 `json:"ipv6"`   // value that indicates IPv6
}

// PrefixLength locates the prefix length, a host-endian u32, in the key of an LPM trie.
type PrefixLength struct {
	Offset int `json:"offset"` // in bytes
	// BaseBits is the number of prefix bits that are not part of the IP. The prefix length of a host entry is BaseBits
	// plus the bit length of the IP.
	BaseBits int `json:"baseBits"`
}

// KeepBits protects an entry if a masked integer in its key or value has the given value.
type KeepBits struct {
	// In selects the part of the entry to test: key or value.
	In bpfmap.EntryPart `json:"in"`
	// Offset and Size locate a host-endian integer, in bytes. Size must be 1, 2, 4 or 8.
	Offset int `json:"offset"`
	Size   int `json:"size"`
	// Mask selects the bits to compare. Defaults to all bits.
	Mask   *uint64 `json:"mask,omitempty"`
	Equals uint64  `json:"equals"` // masked value for which the entry is kept
}

// OwnerInterface locates the index of the pod's host interface, a host-endian u32, in a map value.
type OwnerInterface struct {
	Offset int `json:"offset"` // offset in the value, in bytes
}

// Conntrack configures the cleanup of the connection tracking table.
type Conntrack struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// Mode defaults to kernel.mode. If either is Report, no entries are removed. When enforcing, the agent enables
	// conntrack timestamps to detect connections that predate the current owner of an IP.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *Conntrack) setDefaults() { c.Enabled = true }

// Neighbors configures the cleanup of the neighbor (ARP and NDP) tables.
type Neighbors struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// Mode defaults to kernel.mode. If either is Report, no entries are removed.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *Neighbors) setDefaults() { c.Enabled = true }

// HNS configures the cleanup of the Windows Host Networking Service. It is ignored on other platforms.
type HNS struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// ACLPrefix restricts cleanup to ACLs whose names have this prefix. Defaults to azure-acl-.
	ACLPrefix string `json:"aclPrefix"`
	// DeleteOrphanEndpoints enables deleting endpoints that have a released IP and no attached container. Defaults to
	// false.
	DeleteOrphanEndpoints bool `json:"deleteOrphanEndpoints"`
	// Mode defaults to kernel.mode. If either is Report, no entries are removed.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *HNS) setDefaults() {
	c.Enabled = true
	c.ACLPrefix = "azure-acl-"
}
