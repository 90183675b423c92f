package config

import (
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/status"
)

// Targets returns the targets of a validated configuration for the given GOOS: the ipsets, the BPF maps, and the
// enabled built-in tables of that OS. modes is the result of Config.Modes.
func (c *Kernel) Targets(modes map[string]status.Mode, goos string, cluster npm.Cluster) []scrub.Target {
	var targets []scrub.Target
	add := func(name string, table dataplane.Table, scope scrub.Scope, strategy writer.Strategy) {
		targets = append(targets, scrub.Target{Name: name, Table: table, Scope: scope, Enforce: modes[name] == status.Enforce, Strategy: strategy})
	}

	for _, set := range c.IPSets {
		var strategy writer.Strategy
		if set.Writer == AzureNPM {
			strategy = npm.SetStrategy{Cluster: cluster}
		}
		add(set.Name, ipset.NewTable(set.Selector), set.Scope, strategy)
	}
	for _, m := range c.BPFMaps {
		add(m.Name, &m.Table, m.Scope, nil)
	}

	if goos == "windows" {
		if c.HNS.Enabled {
			acls := &hns.ACLTable{Prefix: c.HNS.ACLPrefix, Client: hns.DefaultClient}
			add(hns.ACLTargetName, acls, scrub.ScopeNode, npm.ACLStrategy{Cluster: cluster})
			add(hns.SetTargetName, &hns.SetTable{Client: hns.DefaultClient}, scrub.ScopeCluster, npm.SetStrategy{Cluster: cluster})
		}
		return targets
	}
	if c.Conntrack.Enabled { // the table also holds the IPs of pods on other nodes
		add(conntrack.TargetName, &conntrack.Table{}, scrub.ScopeCluster, nil)
	}
	return targets
}

// IPSetAndMapNames returns the names of the configured ipsets and BPF maps. c may be nil.
func (c *Kernel) IPSetAndMapNames() (names []string) {
	if c == nil {
		return nil
	}
	for _, set := range c.IPSets {
		names = append(names, set.Name)
	}
	for _, bpfMap := range c.BPFMaps {
		names = append(names, bpfMap.Name)
	}
	return names
}

// TargetNames returns the names of all kernel targets that report on the given GOOS: those of Targets, and those of the
// collectors that run beside the Scrubber. c may be nil or invalid.
func (c *Kernel) TargetNames(goos string) []string {
	if c == nil {
		return nil
	}
	names := c.IPSetAndMapNames()
	linux := goos != "windows"
	if linux && c.Conntrack.Enabled {
		names = append(names, conntrack.TargetName, backend.TargetName)
	}
	if linux && len(c.HostLocalNetworks) > 0 {
		names = append(names, hostlocal.TargetName)
	}
	if !linux && c.HNS.Enabled {
		names = append(names, hns.ACLTargetName, hns.SetTargetName)
	}
	return names
}

// RuntimeEndpointFor returns the CRI socket to use on the given GOOS, or "" if there is none. Agents on Windows share the
// configuration of those on Linux, but not their socket.
func (c *Kernel) RuntimeEndpointFor(goos string) string {
	if goos == "windows" {
		return ""
	}
	return c.RuntimeEndpoint
}
