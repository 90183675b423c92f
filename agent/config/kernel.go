package config

import (
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Kernel is about kernel tables that hold pod addresses.
type Kernel struct {
	// Mode Report logs what would go. Default Report: what a kernel table means is known only to its writer.
	Mode status.Mode `json:"mode"`
	// Grace is how long an address that a pod has lost is left alone. 1s to 1h, default 10s.
	Grace Duration `json:"grace"`
	// StateDir holds the journal. Default /var/lib/unstale.
	StateDir string `json:"stateDir"`
	// RuntimeEndpoint is the socket of the container runtime, asked for a second opinion. Empty: not asked.
	RuntimeEndpoint string `json:"runtimeEndpoint"`
	// PodAddressAnnotations are annotations of pods that claim addresses. Default: those of Calico and of the VPC CNI.
	PodAddressAnnotations []string `json:"podAddressAnnotations,omitempty"`
	// NodeLocalIPs declares that a pod IP is never reused on another node. By default, tables that need tombstones are
	// scrubbed only for IPs in the Node's spec.podCIDRs.
	NodeLocalIPs bool `json:"nodeLocalIPs,omitempty"`
	// MaxRemovals is how many addresses (not entries) a pass scrubs at most. 1 to 4096, default 64.
	MaxRemovals int `json:"maxRemovals"`
	// IPSets and BPFMaps are tables whose layout the operator knows.
	IPSets  []IPSet  `json:"ipsets,omitempty"`
	BPFMaps []BPFMap `json:"bpfMaps,omitempty"`
	// Conntrack, Neighbors and HNS are tables whose layout the agent knows.
	Conntrack Conntrack `json:"conntrack"`
	Neighbors Neighbors `json:"neighbors"`
	HNS       HNS       `json:"hns"`
}

// PodAddressAnnotations are the defaults: where Calico and the VPC CNI write the addresses that a pod's status shows a
// little later.
var PodAddressAnnotations = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips"}

func (c *Kernel) setDefaults() {
	c.Mode = status.Report
	c.Grace = Duration(10 * time.Second)
	c.StateDir = "/var/lib/unstale"
	c.PodAddressAnnotations = slices.Clone(PodAddressAnnotations)
	c.MaxRemovals = 64
}

// OnSandboxLoss says what becomes of an address that is still in its pod's status while its sandbox is gone.
type OnSandboxLoss string

// What becomes of the address of a lost sandbox.
const (
	// SandboxLossReport only tells.
	SandboxLossReport OnSandboxLoss = "Report"
	// SandboxLossScrub is right for writers that add their entries again for every sandbox.
	SandboxLossScrub OnSandboxLoss = "Scrub"
)

// IPSet is a group of ipsets.
type IPSet struct {
	// Name of the target. A DNS label, unique among all targets.
	Name string `json:"name"`
	// Match is a regular expression (RE2, unanchored) for the names of the sets.
	Match string `json:"match"`
	// Types are the set types that are looked at; sets of others are left alone. Required.
	Types []string `json:"types,omitempty"`
	// MaxElemNot leaves sets with this maxelem alone. 0: none.
	MaxElemNot uint32 `json:"maxElemNot"`
	// Writer specifies when the table's writer recreates a removed entry: PerSandbox, Resyncing or Caching. If unset,
	// the table is report-only.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents specifies what the entries stand for: Pods (the default), AllowedPods or CIDRs. CIDRs is report-only.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Membership names the rule that computes the sets of a pod. The only rule is AzureNPM.
	Membership scrub.Membership `json:"membership,omitempty"`
	// Scope is required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss defaults to Report.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode defaults to Kernel.Mode; the more cautious of the two counts.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *IPSet) setDefaults() { c.OnSandboxLoss = SandboxLossReport }

// BPFMap is a pinned BPF map, or several of one layout.
type BPFMap struct {
	// Name of the target. A DNS label, unique among all targets.
	Name string `json:"name"`
	// Pin is the absolute path of the pin, or a glob.
	Pin string `json:"pin"`
	// Expect is what must be true of a map before it is touched.
	Expect Expect `json:"expect"`
	// Addresses are where a key holds pod addresses. An entry is a pod's when any of them is.
	Addresses []Address `json:"addresses,omitempty"`
	// PrefixLength is required for an LPM trie, and only there.
	PrefixLength *PrefixLength `json:"prefixLength,omitempty"`
	// KeepIf are conditions that protect an entry: any one does.
	KeepIf []KeepBits `json:"keepIf,omitempty"`
	// OwnerInterface is where the value holds the index of the pod's host interface.
	OwnerInterface *OwnerInterface `json:"ownerInterface,omitempty"`
	// Writer specifies when the table's writer recreates a removed entry: PerSandbox, Resyncing or Caching. Only
	// PerSandbox maps can be enforced. Defaults to PerSandbox if ownerInterface is set.
	Writer scrub.Behavior `json:"writer,omitempty"`
	// Contents specifies what the entries stand for: Pods (the default), AllowedPods or CIDRs. CIDRs is report-only.
	Contents scrub.Contents `json:"contents,omitempty"`
	// Scope is required.
	Scope scrub.Scope `json:"scope"`
	// OnSandboxLoss defaults to Report.
	OnSandboxLoss OnSandboxLoss `json:"onSandboxLoss"`
	// Mode defaults to Kernel.Mode; the more cautious of the two counts.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *BPFMap) setDefaults() { c.OnSandboxLoss = SandboxLossReport }

// Expect is what must be true of a map before it is touched. 0 and "" mean any.
type Expect struct {
	Type bpfmap.MapType `json:"type"` // such as Hash or LPMTrie
	// KeySize and ValueSize are in bytes.
	KeySize   int `json:"keySize"`
	ValueSize int `json:"valueSize"`
	// Name is the one that the kernel has for the map, of at most 15 characters.
	Name string `json:"name"`
}

// Address is where a key holds an address, in network order. Offsets and sizes are in bytes.
type Address struct {
	Offset int `json:"offset"` // in bytes
	// Size is 4 (IPv4) or 16.
	Size int `json:"size"`
	// Family is where a byte of the key tells what the 16 bytes hold.
	Family *Family `json:"family,omitempty"`
	// Role of the address in the entry. Default owner.
	Role bpfmap.Role `json:"role"`
}

func (c *Address) setDefaults() { c.Role = bpfmap.RoleOwner }

// Family is a byte of the key that tells the address family, and its two values.
type Family struct {
	Offset int   `json:"offset"` // of that byte
	IPv4   uint8 `json:"ipv4"`   // its value for IPv4
	IPv6   uint8 `json:"ipv6"`   // its value for IPv6
}

// PrefixLength is where the key of an LPM trie holds its prefix length: a host-endian u32.
type PrefixLength struct {
	Offset int `json:"offset"` // in bytes
	// BaseBits are the bits before the address: a host entry has BaseBits plus those of the address.
	BaseBits int `json:"baseBits"`
}

// KeepBits protects entries with certain bits: those whose number at Offset, masked, equals Equals.
type KeepBits struct {
	// In is the part of the entry.
	In bpfmap.EntryPart `json:"in"`
	// Offset and Size of the number in bytes; it is host-endian. Size is 1, 2, 4 or 8.
	Offset int `json:"offset"`
	Size   int `json:"size"`
	// Mask selects bits. Absent: all.
	Mask   *uint64 `json:"mask,omitempty"`
	Equals uint64  `json:"equals"` // what these bits are in entries that stay
}

// OwnerInterface is where the value holds the index of the pod's host interface: a host-endian u32.
type OwnerInterface struct {
	Offset int `json:"offset"` // in bytes, in the value
}

// Conntrack is about the kernel's table of connections.
type Conntrack struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// Mode defaults to Kernel.Mode; the more cautious of the two counts. With Enforce the agent has the kernel keep
	// when connections begin: those that are older than the pod with their address are another's.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *Conntrack) setDefaults() { c.Enabled = true }

// Neighbors is about the kernel's neighbour tables.
type Neighbors struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// Mode defaults to Kernel.Mode; the more cautious of the two counts.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *Neighbors) setDefaults() { c.Enabled = true }

// HNS is about the Host Networking Service of Windows. It means nothing elsewhere.
type HNS struct {
	// Enabled defaults to true.
	Enabled bool `json:"enabled"`
	// ACLPrefix is what the names of the ACLs begin with that may be touched. Default azure-acl-.
	ACLPrefix string `json:"aclPrefix"`
	// DeleteOrphanEndpoints allows deleting endpoints of pods that have lost their address, when no container has them.
	// Default false.
	DeleteOrphanEndpoints bool `json:"deleteOrphanEndpoints"`
	// Mode defaults to Kernel.Mode; the more cautious of the two counts.
	Mode status.Mode `json:"mode,omitempty"`
}

func (c *HNS) setDefaults() {
	c.Enabled = true
	c.ACLPrefix = "azure-acl-"
}
