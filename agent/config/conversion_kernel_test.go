package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/neighbor"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// kernelTargetSummary holds the parts of a scrub.Target that the tests compare.
type kernelTargetSummary struct {
	Name               string
	Scope              scrub.Scope
	Enforce            bool
	ScrubOnSandboxLoss bool
	ACLPrefix          string // set only for the table of HNS ACLs
}

// summarizeKernelTargets returns a summary of each kernel target that cfg yields on the given GOOS.
func summarizeKernelTargets(cfg *Config, goos string) []kernelTargetSummary {
	var summaries []kernelTargetSummary
	for _, target := range cfg.Kernel.Targets(cfg.Mode, goos) {
		summary := kernelTargetSummary{
			Name:               target.Name,
			Scope:              target.Scope,
			Enforce:            target.Enforce,
			ScrubOnSandboxLoss: target.ScrubOnSandboxLoss,
		}
		if acls, ok := target.Table.(*hns.ACLTable); ok {
			summary.ACLPrefix = acls.Prefix
		}
		summaries = append(summaries, summary)
	}
	return summaries
}

// enforced returns a copy of s with Enforce set.
func (s kernelTargetSummary) enforced() kernelTargetSummary {
	s.Enforce = true
	return s
}

// TestKernelTargetsOnLinux verifies which tables become targets on Linux, and in which mode. Enforcement requires
// kernel.mode to be Enforce; the default is Report. Report as the top-level mode turns enforcement off.
func TestKernelTargetsOnLinux(t *testing.T) {
	const customTables = `
  ipsets: [{name: sets, namePattern: x, types: ["hash:ip"], scope: Node, writer: PerSandbox, onSandboxLoss: Scrub}]
  bpfMaps: [{name: maps, pinPath: /x, ipFields: [{size: 4}], scope: Cluster, writer: Caching}]
`
	// The expected targets in Report mode.
	var (
		sets        = kernelTargetSummary{Name: "sets", Scope: scrub.ScopeNode, ScrubOnSandboxLoss: true}
		maps        = kernelTargetSummary{Name: "maps", Scope: scrub.ScopeCluster}
		connections = kernelTargetSummary{Name: "conntrack", Scope: scrub.ScopeCluster}
		neighbors   = kernelTargetSummary{Name: "neighbors", Scope: scrub.ScopeCluster}
	)
	allReport := []kernelTargetSummary{sets, maps, connections, neighbors}

	for _, test := range []struct {
		name, body string
		want       []kernelTargetSummary
	}{{
		name: "defaults",
		body: "kernel: {}",
		want: []kernelTargetSummary{connections, neighbors},
	}, {
		name: "built-in tables disabled",
		body: "kernel: {mode: Enforce, conntrack: {enabled: false}, neighbors: {enabled: false}}",
	}, {
		name: "report-only custom table",
		body: "mode: Enforce\nkernel:\n  mode: Enforce" + customTables,
		want: []kernelTargetSummary{sets.enforced(), maps, connections.enforced(), neighbors.enforced()},
	}, {
		name: "top-level Report overrides kernel mode",
		body: "mode: Report\nkernel:\n  mode: Enforce" + customTables,
		want: allReport,
	}, {
		name: "default kernel mode",
		body: "mode: Enforce\nkernel:" + customTables,
		want: allReport,
	}} {
		t.Run(test.name, func(t *testing.T) {
			framework.Equal(t, summarizeKernelTargets(mustParse(t, test.body), "linux"), test.want)
		})
	}
}

// TestKernelTargetsOnWindows verifies which HNS tables become targets on Windows, and in which mode.
// Enforcement requires kernel.mode to be Enforce.
func TestKernelTargetsOnWindows(t *testing.T) {
	// The expected targets in Report mode.
	var (
		acls    = kernelTargetSummary{Name: "hns", Scope: scrub.ScopeNode, ACLPrefix: "azure-acl-"}
		orphans = kernelTargetSummary{Name: "hnsOrphans", Scope: scrub.ScopeNode}
	)

	for _, test := range []struct {
		kernel string
		want   []kernelTargetSummary
	}{
		{kernel: "{}", want: []kernelTargetSummary{acls}},
		{kernel: "{mode: Enforce}", want: []kernelTargetSummary{acls.enforced()}},
		{
			kernel: "{hns: {aclPrefix: x-}}",
			want:   []kernelTargetSummary{{Name: "hns", Scope: scrub.ScopeNode, ACLPrefix: "x-"}},
		},
		{
			kernel: "{mode: Enforce, hns: {deleteOrphanEndpoints: true}}",
			want:   []kernelTargetSummary{acls.enforced(), orphans.enforced()},
		},
		{
			kernel: "{hns: {deleteOrphanEndpoints: true}}",
			want:   []kernelTargetSummary{acls, orphans},
		},
		{kernel: "{hns: {enabled: false}}", want: nil},
		{kernel: "{hns: {enabled: false, deleteOrphanEndpoints: true}}", want: nil},
	} {
		t.Run(test.kernel, func(t *testing.T) {
			framework.Equal(t, summarizeKernelTargets(mustParse(t, "mode: Enforce\nkernel: "+test.kernel), "windows"), test.want)
		})
	}
}

// TestKernelTablesReceiveAllFields verifies that the fields that select and describe ipsets and BPF maps are passed to
// their tables.
func TestKernelTablesReceiveAllFields(t *testing.T) {
	cfg := mustParse(t, `kernel:
  ipsets: [{name: sets, namePattern: "^x", types: ["hash:ip", "hash:net"], scope: Node, excludeMaxElem: 7}]
  bpfMaps:
  - name: maps
    pinPath: /x/*
    expect: {type: LPMTrie, keySize: 24, valueSize: 12, name: trie}
    ipFields: [{offset: 8, size: 16, family: {offset: 7, ipv4: 1, ipv6: 2}, peer: true}]
    prefixBaseBits: 32
    keepIf: [{in: Value, offset: 8, size: 4, mask: 0x1, equals: 0x1}, {in: Key, offset: 4, size: 2, equals: 0x3}]
    interfaceOffset: 4
    scope: Node
`)
	targets := cfg.Kernel.Targets(cfg.Mode, "linux")
	sets := targets[0].Table.(*ipset.Table)
	framework.Equal(t, sets.NamePattern, "^x")
	framework.Equal(t, sets.Types, []string{"hash:ip", "hash:net"})
	framework.Equal(t, sets.ExcludeMaxElem, 7)

	maps := targets[1].Table.(*bpfmap.Table)
	framework.Equal(t, maps.Layout, bpfmap.Layout{
		Expect: bpfmap.MapProperties{Type: bpfmap.MapLPMTrie, KeySize: 24, ValueSize: 12, Name: "trie"},
		IPFields: []bpfmap.IPField{
			{Offset: 8, Size: 16, Family: &bpfmap.FamilyField{Offset: 7, IPv4: 1, IPv6: 2}, Peer: true},
		},
		PrefixBaseBits: new(32),
		KeepIf: []bpfmap.KeepBits{
			{In: bpfmap.InValue, Offset: 8, Size: 4, Mask: 1, Equals: 1},
			{In: bpfmap.InKey, Offset: 4, Size: 2, Equals: 3},
		},
		InterfaceOffset: new(4),
	})
	framework.Equal(t, maps.PinPath, "/x/*")
}

// TestKernelPresetsEnforceOnlySafeTables verifies which tables are enforced if kernel.mode is Enforce: the built-in
// tables, and the one table of each preset that is safe to scrub.
func TestKernelPresetsEnforceOnlySafeTables(t *testing.T) {
	// The only table of each preset that can be scrubbed safely.
	enforceable := map[string]string{
		"aws-network-policy": "aws-policy-connections",
		"azure-npm":          "npm-pods",
		"calico":             "calico-routes",
		"cilium":             "cilium-lxc",
		"kube-router":        "kube-router-pods",
	}
	for _, preset := range Presets() {
		if preset.Kernel == nil {
			continue
		}

		// A preset can be used by name or by copying its file. Both must give the same result.
		enforcedYAML := strings.Replace(preset.YAML, "\nkernel:\n", "\nkernel:\n  mode: Enforce\n", 1)
		copied, err := Parse([]byte(enforcedYAML))
		if err != nil {
			t.Fatal(err)
		}
		byName := mustParse(t, "presets: ["+preset.Name+"]\nkernel: {mode: Enforce}")

		for _, cfg := range []*Config{copied, byName} {
			var enforced []string
			for _, target := range cfg.Kernel.Targets(status.Enforce, "linux") {
				if target.Enforce {
					enforced = append(enforced, target.Name)
				}
			}
			framework.Equal(t, enforced, []string{enforceable[preset.Name], conntrack.TargetName, neighbor.TargetName})
		}
	}
}

// TestReportOnlyTables verifies which writer settings allow a table to be enforced. With any other
// settings, the table stays in Report mode.
func TestReportOnlyTables(t *testing.T) {
	// These are formats for a list with one table. Their argument holds additional fields of the table.
	const (
		sets = `ipsets: [{name: a, namePattern: x, types: ["hash:ip"], scope: Node, %s}]`
		maps = `bpfMaps: [{name: a, pinPath: /x, ipFields: [{size: 4}], scope: Node, %s}]`
	)

	for _, test := range []struct {
		format, fields string
		enforceable    bool
	}{
		// An ipset is enforceable if its writer recreates the entries for each sandbox, unless the entries may be CIDR
		// rules.
		{format: sets}, // no writer is declared
		{format: sets, fields: "writer: PerSandbox", enforceable: true},
		{format: sets, fields: "writer: PerSandbox, contents: CIDRs"},
		// A writer that resyncs periodically is enough if a missing entry can only block traffic.
		{format: sets, fields: "writer: Resyncing"},
		{format: sets, fields: "writer: Resyncing, contents: AllowedPods", enforceable: true},
		// A caching writer never recreates an entry, so unstale needs a membership rule to restore it.
		{format: sets, fields: "writer: Caching, contents: AllowedPods"},
		{format: sets, fields: "writer: Caching, membership: AzureNPM", enforceable: true},
		// unstale cannot restore the entries of a BPF map, so the writer must be PerSandbox.
		{format: maps},
		{format: maps, fields: "writer: PerSandbox", enforceable: true},
		{format: maps, fields: "interfaceOffset: 0"},
		{format: maps, fields: "writer: Caching"},
		{format: maps, fields: "writer: Resyncing, contents: AllowedPods"},
	} {
		table := fmt.Sprintf(test.format, test.fields)
		cfg := mustParse(t, "mode: Enforce\nkernel: {mode: Enforce, "+table+"}")
		target := cfg.Kernel.Targets(cfg.Mode, "linux")[0]
		if target.Enforce != test.enforceable {
			t.Errorf("%s: Enforce = %v, want %v", table, target.Enforce, test.enforceable)
		}
	}
}

// TestTableModeIsRejected verifies that a file that tries to exempt one table from Enforce mode is invalid. Ignoring the
// field would enforce the table.
func TestTableModeIsRejected(t *testing.T) {
	for path, table := range map[string]string{
		"ipsets[0]":  `ipsets: [{name: a, namePattern: x, types: ["hash:ip"], scope: Node, mode: Report}]`,
		"bpfMaps[0]": "bpfMaps: [{name: a, pinPath: /x, ipFields: [{size: 4}], scope: Node, mode: Report}]",
		"conntrack":  "conntrack: {mode: Report}",
		"neighbors":  "neighbors: {mode: Report}",
		"hns":        "hns: {mode: Report}",
	} {
		assertSingleError(t, "kernel: {mode: Enforce, "+table+"}", "kernel."+path+".mode: ")
	}
}
