package config

import (
	"testing"

	"github.com/unstale/unstale/dataplane/bpfmap"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/test/framework"
)

// kernelTargetSummary holds the parts of a scrub.Target that the tests compare.
type kernelTargetSummary struct {
	Name      string
	Scope     scrub.Scope
	Enforce   bool
	Strategy  writer.Strategy
	ACLPrefix string // set only for the table of HNS ACLs
}

// summarizeKernelTargets returns a summary of each kernel target that cfg yields on the given GOOS.
func summarizeKernelTargets(cfg *Config, goos string) []kernelTargetSummary {
	var summaries []kernelTargetSummary
	for _, target := range cfg.Kernel.Targets(cfg.Modes(), goos, nil) {
		summary := kernelTargetSummary{
			Name:     target.Name,
			Scope:    target.Scope,
			Enforce:  target.Enforce,
			Strategy: target.Strategy,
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

// TestKernelTargetsOnLinux verifies which tables become targets on Linux, and in which mode.
func TestKernelTargetsOnLinux(t *testing.T) {
	const customTables = `
  runtimeEndpoint: /run/cri.sock
  ipsets: [{name: sets, namePattern: x, types: ["hash:ip"], scope: Node, writer: PerSandbox}]
  bpfMaps: [{name: maps, pinPath: /x, ipFields: [{size: 4}], scope: Cluster, writer: PerSandbox}]
`
	// The expected targets in Report mode.
	var (
		sets        = kernelTargetSummary{Name: "sets", Scope: scrub.ScopeNode}
		maps        = kernelTargetSummary{Name: "maps", Scope: scrub.ScopeCluster}
		connections = kernelTargetSummary{Name: "conntrack", Scope: scrub.ScopeCluster}
	)

	for _, test := range []struct {
		name, body string
		want       []kernelTargetSummary
	}{{
		name: "defaults",
		body: "kernel: {}",
		want: []kernelTargetSummary{connections},
	}, {
		name: "built-in tables disabled",
		body: "kernel: {conntrack: {enabled: false}}",
	}, {
		name: "custom tables",
		body: "enforce: ['*']\nkernel:" + customTables,
		want: []kernelTargetSummary{sets.enforced(), maps.enforced(), connections.enforced()},
	}, {
		name: "one table",
		body: "enforce: [maps, service-backends]\nkernel:" + customTables,
		want: []kernelTargetSummary{sets, maps.enforced(), connections},
	}} {
		t.Run(test.name, func(t *testing.T) {
			framework.Equal(t, summarizeKernelTargets(mustParse(t, test.body), "linux"), test.want)
		})
	}
}

// TestKernelTargetsOnWindows verifies when HNS becomes a target on Windows, and in which mode.
func TestKernelTargetsOnWindows(t *testing.T) {
	// The expected targets in Report mode.
	acls := kernelTargetSummary{Name: "hns", Scope: scrub.ScopeNode, Strategy: npm.ACLStrategy{}, ACLPrefix: "azure-acl-"}
	sets := kernelTargetSummary{Name: "hns-sets", Scope: scrub.ScopeCluster, Strategy: npm.SetStrategy{}}

	for _, test := range []struct {
		kernel, enforce string
		want            []kernelTargetSummary
	}{
		{kernel: "{}", want: []kernelTargetSummary{acls, sets}},
		{kernel: "{}", enforce: "'*'", want: []kernelTargetSummary{acls.enforced(), sets}},
		{kernel: "{}", enforce: "hns-sets", want: []kernelTargetSummary{acls, sets.enforced()}},
		{kernel: "{}", enforce: "hns, hns-sets", want: []kernelTargetSummary{acls.enforced(), sets.enforced()}},
		{
			kernel: "{hns: {aclPrefix: x-}}",
			want:   []kernelTargetSummary{{Name: "hns", Scope: scrub.ScopeNode, Strategy: npm.ACLStrategy{}, ACLPrefix: "x-"}, sets},
		},
		{kernel: "{hns: {enabled: false}}", want: nil},
	} {
		t.Run(test.kernel+test.enforce, func(t *testing.T) {
			framework.Equal(t, summarizeKernelTargets(mustParse(t, "enforce: ["+test.enforce+"]\nkernel: "+test.kernel), "windows"), test.want)
		})
	}
}

// TestKernelTablesReceiveAllFields verifies that the fields that select and describe ipsets and BPF maps are passed to
// their tables.
func TestKernelTablesReceiveAllFields(t *testing.T) {
	cfg := mustParse(t, `kernel:
  ipsets: [{name: sets, namePattern: "^x", types: ["hash:ip", "hash:net"], writer: AzureNPM, scope: Node, excludeMaxElem: 7}]
  bpfMaps:
  - name: maps
    pinPath: /x/*
    expect: {type: Hash, keySize: 24, valueSize: 12, name: pods}
    ipFields: [{offset: 8, size: 16, peer: true}]
    writer: PerSandbox
    scope: Node
`)
	targets := cfg.Kernel.Targets(cfg.Modes(), "linux", nil)
	framework.Equal[writer.Strategy](t, targets[0].Strategy, npm.SetStrategy{})
	sets := targets[0].Table.(*ipset.Table)
	framework.Equal(t, sets.NamePattern, "^x")
	framework.Equal(t, sets.Types, []string{"hash:ip", "hash:net"})
	framework.Equal(t, sets.ExcludeMaxElem, 7)

	maps := targets[1].Table.(*bpfmap.Table)
	framework.Equal(t, maps.Layout, bpfmap.Layout{
		Expect: bpfmap.MapProperties{Type: bpfmap.MapHash, KeySize: 24, ValueSize: 12, Name: "pods"},
		IPFields: []bpfmap.IPField{
			{Offset: 8, Size: 16, Peer: true},
		},
	})
	framework.Equal(t, maps.PinPath, "/x/*")
}
