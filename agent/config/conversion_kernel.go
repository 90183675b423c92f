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

// Targets returns the targets of a validated configuration for the given GOOS. A target is enforced if kernel.mode is
// Enforce, it can be scrubbed safely, and neither its own mode nor globalMode is Report.
func (c *Kernel) Targets(globalMode status.Mode, goos string) []scrub.Target {
	var targets []scrub.Target
	add := func(t scrub.Target, mode status.Mode) {
		t.Enforce = c.Mode == status.Enforce && globalMode != status.Report && mode != status.Report &&
			t.ReportOnlyReason() == ""
		targets = append(targets, t)
	}
	addBuiltin := func(name string, table dataplane.Table, scope scrub.Scope, mode status.Mode) {
		add(scrub.Target{Name: name, Table: table, Scope: scope, Writer: scrub.Writer{Behavior: scrub.PerSandbox}}, mode)
	}
	for _, s := range c.IPSets {
		add(scrub.Target{
			Name: s.Name, Table: s.newTable(), Writer: s.writer(), Scope: s.Scope,
			ScrubOnSandboxLoss: s.OnSandboxLoss == SandboxLossScrub,
		}, s.Mode)
	}
	for _, m := range c.BPFMaps {
		add(scrub.Target{
			Name: m.Name, Table: m.newTable(), Writer: m.writer(), Scope: m.Scope,
			ScrubOnSandboxLoss: m.OnSandboxLoss == SandboxLossScrub,
		}, m.Mode)
	}
	if goos == "windows" {
		if c.HNS.Enabled {
			addBuiltin(hns.ACLTargetName, hns.NewACLTable(c.HNS.ACLPrefix), scrub.ScopeNode, c.HNS.Mode)
		}
		if c.HNS.Enabled && c.HNS.DeleteOrphanEndpoints {
			addBuiltin(hns.OrphanTargetName, hns.NewOrphanTable(), scrub.ScopeNode, c.HNS.Mode)
		}
		return targets
	}
	// These tables are cluster-scoped because they also hold the IPs of pods on other nodes.
	if c.Conntrack.Enabled {
		addBuiltin(conntrack.TargetName, conntrack.Table{}, scrub.ScopeCluster, c.Conntrack.Mode)
	}
	if c.Neighbors.Enabled {
		addBuiltin(neighbor.TargetName, neighbor.Table{}, scrub.ScopeCluster, c.Neighbors.Mode)
	}
	return targets
}

// KernelMode returns Enforce if agents on the given GOOS enforce any kernel table, and otherwise Report. It returns ""
// if there is no kernel section.
func (c *Config) KernelMode(goos string) status.Mode {
	switch {
	case c.Kernel == nil:
		return ""
	case slices.ContainsFunc(c.Kernel.Targets(c.Mode, goos), func(t scrub.Target) bool { return t.Enforce }):
		return status.Enforce
	}
	return status.Report
}

// EffectiveMode returns the mode to display for an agent on the given GOOS: Enforce if AgentMode or KernelMode is.
func (c *Config) EffectiveMode(goos string) status.Mode {
	if c.KernelMode(goos) == status.Enforce {
		return status.Enforce
	}
	return c.AgentMode()
}

// writer describes the component that owns the sets.
func (c *IPSet) writer() scrub.Writer {
	return scrub.Writer{Behavior: c.Writer, Contents: c.Contents, Membership: c.Membership}
}

// writer describes the component that owns the maps.
func (c *BPFMap) writer() scrub.Writer {
	w := scrub.Writer{Behavior: c.Writer, Contents: c.Contents}
	if w.Behavior == "" && c.OwnerInterface != nil {
		w.Behavior = scrub.PerSandbox // each sandbox has its own interface, so the writer must rewrite the entry
	}
	return w
}

// ReportOnlyReason explains why the sets cannot be scrubbed safely. It returns "" if they can.
func (c *IPSet) ReportOnlyReason() string { return c.writer().ReportOnlyReason(true) }

// ReportOnlyReason explains why the maps cannot be scrubbed safely. It returns "" if they can.
func (c *BPFMap) ReportOnlyReason() string { return c.writer().ReportOnlyReason(false) }

// newTable returns the table for the selected ipsets. c must have been validated: an invalid NamePattern panics.
func (c *IPSet) newTable() dataplane.Table {
	return &ipset.Table{NamePattern: regexp.MustCompile(c.NamePattern), Types: c.Types, ExcludeMaxElem: c.ExcludeMaxElem}
}

// newTable returns the table for the selected BPF maps. c must have been validated.
func (c *BPFMap) newTable() dataplane.Table {
	layout := bpfmap.Layout{
		Expect: bpfmap.Expect{Type: c.Expect.Type, KeySize: c.Expect.KeySize, ValueSize: c.Expect.ValueSize, Name: c.Expect.Name},
	}
	for _, a := range c.IPFields {
		field := bpfmap.IPField{Offset: a.Offset, Size: a.Size, Role: a.Role}
		if a.Family != nil {
			field.Family = &bpfmap.FamilyField{Offset: a.Family.Offset, IPv4: a.Family.IPv4, IPv6: a.Family.IPv6}
		}
		layout.IPFields = append(layout.IPFields, field)
	}
	if c.PrefixLength != nil {
		layout.PrefixLength = &bpfmap.PrefixLengthField{Offset: c.PrefixLength.Offset, BaseBits: c.PrefixLength.BaseBits}
	}
	for _, k := range c.KeepIf {
		layout.KeepIf = append(layout.KeepIf, bpfmap.KeepBits{In: k.In, Offset: k.Offset, Size: k.Size, Mask: k.effectiveMask(), Equals: k.Equals})
	}
	if c.OwnerInterface != nil {
		layout.OwnerInterface = &bpfmap.InterfaceField{Offset: c.OwnerInterface.Offset}
	}
	return &bpfmap.Table{PinPath: c.PinPath, Layout: layout}
}

// effectiveMask returns the mask, which defaults to all bits of the integer. k.Size must be valid.
func (k *KeepBits) effectiveMask() uint64 {
	if k.Mask != nil {
		return *k.Mask
	}
	return maxUint(8 * k.Size)
}
