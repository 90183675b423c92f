package config

import (
	"regexp"
	"slices"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/neighbor"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
)

// Targets returns the tables of a valid configuration on an operating system, as GOOS names it. mode is that of the
// whole configuration: the more cautious one counts.
func (c *Kernel) Targets(mode status.Mode, system string) []scrub.Target {
	enforce := func(target status.Mode) bool {
		return !slices.Contains([]status.Mode{mode, c.Mode, target}, status.Report)
	}
	var targets []scrub.Target
	for _, s := range c.IPSets {
		targets = append(targets, scrub.Target{
			Name: s.Name, Table: s.table(), Scope: s.Scope, ScrubOnSandboxLoss: s.OnSandboxLoss == SandboxLossScrub,
			Enforce: enforce(s.Mode),
		})
	}
	for _, m := range c.BPFMaps {
		targets = append(targets, scrub.Target{
			Name: m.Name, Table: m.table(), Scope: m.Scope, ScrubOnSandboxLoss: m.OnSandboxLoss == SandboxLossScrub,
			Enforce: enforce(m.Mode),
		})
	}
	if system == "windows" { // connections and neighbours are Linux's, as HNS is its own
		if c.HNS.Enabled {
			targets = append(targets, scrub.Target{
				Name: hns.ACLTargetName, Table: hns.NewACLTable(c.HNS.ACLPrefix), Scope: scrub.ScopeNode,
				Enforce: enforce(c.HNS.Mode),
			})
		}
		if c.HNS.Enabled && c.HNS.DeleteOrphanEndpoints {
			targets = append(targets, scrub.Target{
				Name: hns.OrphanTargetName, Table: hns.NewOrphanTable(), Scope: scrub.ScopeNode,
				Enforce: enforce(c.HNS.Mode),
			})
		}
		return targets
	}
	// Their addresses are those of the whole cluster: a connection through this node may be of another node's pod that
	// has the address by now.
	if c.Conntrack.Enabled {
		targets = append(targets, scrub.Target{
			Name: conntrack.TargetName, Table: conntrack.Table{}, Scope: scrub.ScopeCluster,
			Enforce: enforce(c.Conntrack.Mode),
		})
	}
	if c.Neighbors.Enabled {
		targets = append(targets, scrub.Target{
			Name: neighbor.TargetName, Table: neighbor.Table{}, Scope: scrub.ScopeCluster,
			Enforce: enforce(c.Neighbors.Mode),
		})
	}
	return targets
}

// table is the ipsets of a configuration that was validated.
func (c *IPSet) table() dataplane.Table {
	return &ipset.Table{Match: regexp.MustCompile(c.Match), Types: c.Types, MaxElemNot: c.MaxElemNot}
}

// table is the BPF maps of a configuration that was validated.
func (c *BPFMap) table() dataplane.Table {
	l := bpfmap.Layout{
		Expect: bpfmap.Expect{Type: c.Expect.Type, KeySize: c.Expect.KeySize, ValueSize: c.Expect.ValueSize,
			Name: c.Expect.Name},
	}
	for _, a := range c.Addresses {
		field := bpfmap.AddressField{Offset: a.Offset, Size: a.Size, Role: a.Role}
		if a.Family != nil {
			field.Family = &bpfmap.FamilyField{Offset: a.Family.Offset, IPv4: a.Family.IPv4, IPv6: a.Family.IPv6}
		}
		l.Addresses = append(l.Addresses, field)
	}
	if c.PrefixLength != nil {
		l.PrefixLength = &bpfmap.PrefixLengthField{Offset: c.PrefixLength.Offset, BaseBits: c.PrefixLength.BaseBits}
	}
	for _, k := range c.KeepIf {
		bits := bpfmap.KeepBits{In: k.In, Offset: k.Offset, Size: k.Size, Mask: ^uint64(0) >> (64 - 8*k.Size),
			Equals: k.Equals}
		if k.Mask != nil {
			bits.Mask = *k.Mask
		}
		l.KeepIf = append(l.KeepIf, bits)
	}
	if c.OwnerInterface != nil {
		l.OwnerInterface = &bpfmap.InterfaceField{Offset: c.OwnerInterface.Offset}
	}
	return &bpfmap.Table{Pin: c.Pin, Layout: l}
}
