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

// Targets returns the targets of a validated configuration for the given GOOS: the ipsets, the BPF maps, and the
// enabled built-in tables of that OS. topLevelMode is Config.Mode.
//
// A target is enforced only if all of the following hold:
//   - kernel.mode and topLevelMode are Enforce.
//   - The target's own mode is not Report.
//   - The target can be scrubbed safely.
func (c *Kernel) Targets(topLevelMode status.Mode, goos string) []scrub.Target {
	kernelEnforced := c.Mode == status.Enforce && topLevelMode == status.Enforce

	var targets []scrub.Target
	for _, table := range slices.Concat(c.customTables(), c.builtinTables(goos)) {
		target := table.target
		target.Enforce = kernelEnforced && table.mode != status.Report && target.ReportOnlyReason() == ""
		targets = append(targets, target)
	}
	return targets
}

// configuredTable is a kernel target whose Enforce field is not set yet, and the mode that the file gives for it.
type configuredTable struct {
	target scrub.Target
	mode   status.Mode
}

// customTables returns the ipsets and BPF maps that the file or its presets define.
func (c *Kernel) customTables() []configuredTable {
	var tables []configuredTable
	for _, set := range c.IPSets {
		tables = append(tables, newCustomTable(set.Name, set.newTable(), set.writer(), set.Scope, set.OnSandboxLoss, set.Mode))
	}
	for _, m := range c.BPFMaps {
		tables = append(tables, newCustomTable(m.Name, m.newTable(), m.writer(), m.Scope, m.OnSandboxLoss, m.Mode))
	}
	return tables
}

func newCustomTable(name string, table dataplane.Table, writer scrub.Writer, scope scrub.Scope,
	onLoss OnSandboxLoss, mode status.Mode) configuredTable {
	target := scrub.Target{Name: name, Table: table, Writer: writer, Scope: scope, ScrubOnSandboxLoss: onLoss == SandboxLossScrub}
	return configuredTable{target: target, mode: mode}
}

// builtinTables returns the enabled built-in tables: HNS on Windows, and the conntrack and neighbor tables elsewhere.
func (c *Kernel) builtinTables(goos string) []configuredTable {
	var tables []configuredTable
	if goos == "windows" {
		if !c.HNS.Enabled {
			return nil
		}
		tables = append(tables, newBuiltinTable(hns.ACLTargetName, hns.NewACLTable(c.HNS.ACLPrefix), scrub.ScopeNode, c.HNS.Mode))
		if c.HNS.DeleteOrphanEndpoints {
			tables = append(tables, newBuiltinTable(hns.OrphanTargetName, hns.NewOrphanTable(), scrub.ScopeNode, c.HNS.Mode))
		}
		return tables
	}

	// These tables are cluster-scoped because they also hold the IPs of pods on other nodes.
	if c.Conntrack.Enabled {
		tables = append(tables, newBuiltinTable(conntrack.TargetName, conntrack.Table{}, scrub.ScopeCluster, c.Conntrack.Mode))
	}
	if c.Neighbors.Enabled {
		tables = append(tables, newBuiltinTable(neighbor.TargetName, neighbor.Table{}, scrub.ScopeCluster, c.Neighbors.Mode))
	}
	return tables
}

// newBuiltinTable returns a built-in table with the writer behavior PerSandbox. Such a writer creates new entries for
// each new pod, so removed entries never have to be restored.
func newBuiltinTable(name string, table dataplane.Table, scope scrub.Scope, mode status.Mode) configuredTable {
	target := scrub.Target{Name: name, Table: table, Scope: scope, Writer: scrub.Writer{Behavior: scrub.PerSandbox}}
	return configuredTable{target: target, mode: mode}
}

// KernelMode returns Enforce if agents on the given GOOS enforce any kernel table, and otherwise Report. It returns ""
// if there is no kernel section.
func (c *Config) KernelMode(goos string) status.Mode {
	if c.Kernel == nil {
		return ""
	}
	for _, target := range c.Kernel.Targets(c.Mode, goos) {
		if target.Enforce {
			return status.Enforce
		}
	}
	return status.Report
}

// writer describes the component, such as a network policy agent, that writes the entries of the sets.
func (c *IPSet) writer() scrub.Writer {
	return scrub.Writer{Behavior: c.Writer, Contents: c.Contents, Membership: c.Membership}
}

// writer describes the component, such as a CNI plugin, that writes the entries of the maps. The behavior defaults to
// PerSandbox if OwnerInterface is set, which means that each entry names its pod's interface.
func (c *BPFMap) writer() scrub.Writer {
	w := scrub.Writer{Behavior: c.Writer, Contents: c.Contents}
	if w.Behavior == "" && c.OwnerInterface != nil {
		w.Behavior = scrub.PerSandbox // each sandbox has its own interface, so the writer must rewrite the entry
	}
	return w
}

// ReportOnlyReason explains why the sets cannot be scrubbed safely. It returns "" if they can.
func (c *IPSet) ReportOnlyReason() string {
	const restorable = true // a removed member can be added to its set again
	return c.writer().ReportOnlyReason(restorable)
}

// ReportOnlyReason explains why the maps cannot be scrubbed safely. It returns "" if they can.
func (c *BPFMap) ReportOnlyReason() string {
	// unstale never adds a removed entry back to a BPF map, because the entry's saved value may be outdated by then.
	const restorable = false
	return c.writer().ReportOnlyReason(restorable)
}

// newTable returns the table for the selected ipsets. c must have been validated: an invalid NamePattern panics.
func (c *IPSet) newTable() dataplane.Table {
	return &ipset.Table{NamePattern: regexp.MustCompile(c.NamePattern), Types: c.Types, ExcludeMaxElem: c.ExcludeMaxElem}
}

// newTable returns the table for the selected BPF maps, with the layout of their keys and values. c must have been
// validated.
func (c *BPFMap) newTable() dataplane.Table {
	layout := bpfmap.Layout{
		Expect: bpfmap.Expect{Type: c.Expect.Type, KeySize: c.Expect.KeySize, ValueSize: c.Expect.ValueSize, Name: c.Expect.Name},
	}
	for _, ip := range c.IPFields {
		converted := bpfmap.IPField{Offset: ip.Offset, Size: ip.Size, Role: ip.Role}
		if ip.Family != nil {
			converted.Family = &bpfmap.FamilyField{Offset: ip.Family.Offset, IPv4: ip.Family.IPv4, IPv6: ip.Family.IPv6}
		}
		layout.IPFields = append(layout.IPFields, converted)
	}
	if c.PrefixLength != nil {
		layout.PrefixLength = &bpfmap.PrefixLengthField{Offset: c.PrefixLength.Offset, BaseBits: c.PrefixLength.BaseBits}
	}
	for _, keep := range c.KeepIf {
		layout.KeepIf = append(layout.KeepIf, bpfmap.KeepBits{
			In:     keep.In,
			Offset: keep.Offset,
			Size:   keep.Size,
			Mask:   keep.effectiveMask(),
			Equals: keep.Equals,
		})
	}
	if c.OwnerInterface != nil {
		layout.OwnerInterface = &bpfmap.InterfaceField{Offset: c.OwnerInterface.Offset}
	}
	return &bpfmap.Table{PinPath: c.PinPath, Layout: layout}
}

// effectiveMask returns k.Mask or, if that is unset, a mask that covers all k.Size bytes. k.Size must be valid.
func (k *KeepBits) effectiveMask() uint64 {
	if k.Mask != nil {
		return *k.Mask
	}
	return maxUint(8 * k.Size)
}

// maxUint returns the largest unsigned integer of the given width, which must be between 1 and 64 bits.
func maxUint(bits int) uint64 {
	return ^uint64(0) >> (64 - bits)
}
