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
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// describeKernelTargets returns one line per kernel target, with its name, scope, effective mode and options.
func describeKernelTargets(cfg *Config, goos string) []string {
	var lines []string
	for _, target := range cfg.Kernel.Targets(cfg.Mode, goos) {
		mode := status.Report
		if target.Enforce {
			mode = status.Enforce
		}
		line := fmt.Sprintf("%s %s %s", target.Name, target.Scope, mode)
		if target.ScrubOnSandboxLoss {
			line += " onSandboxLoss=Scrub"
		}
		if acls, ok := target.Table.(*hns.ACLTable); ok {
			line += " prefix=" + acls.Prefix
		}
		lines = append(lines, line)
	}
	return lines
}

func TestKernelTargetsOnLinux(t *testing.T) {
	const customTables = `
  ipsets: [{name: sets, namePattern: x, types: ["hash:ip"], scope: Node, writer: PerSandbox, onSandboxLoss: Scrub}]
  bpfMaps: [{name: maps, pinPath: /x, ipFields: [{size: 4}], scope: Cluster, writer: PerSandbox, mode: Report}]
`
	allReport := []string{"sets Node Report onSandboxLoss=Scrub", "maps Cluster Report", "conntrack Cluster Report", "neighbors Cluster Report"}
	for _, test := range []struct {
		name, body string
		want       []string
	}{{
		name: "defaults",
		body: "kernel: {}",
		want: []string{"conntrack Cluster Report", "neighbors Cluster Report"},
	}, {
		name: "built-in tables disabled",
		body: "kernel: {mode: Enforce, conntrack: {enabled: false}, neighbors: {enabled: false}}",
	}, {
		name: "Report on a built-in table",
		body: "kernel: {mode: Enforce, conntrack: {mode: Report}}",
		want: []string{"conntrack Cluster Report", "neighbors Cluster Enforce"},
	}, {
		name: "Report on a custom table",
		body: "kernel:\n  mode: Enforce" + customTables,
		want: []string{"sets Node Enforce onSandboxLoss=Scrub", "maps Cluster Report", "conntrack Cluster Enforce", "neighbors Cluster Enforce"},
	}, {
		name: "top-level Report overrides kernel mode",
		body: "mode: Report\nkernel:\n  mode: Enforce" + customTables,
		want: allReport,
	}, {
		name: "default kernel mode overrides table mode",
		body: "kernel:\n  neighbors: {mode: Enforce}" + customTables,
		want: allReport,
	}} {
		t.Run(test.name, func(t *testing.T) {
			framework.Equal(t, describeKernelTargets(mustParse(t, test.body), "linux"), test.want)
		})
	}
}

func TestKernelTargetsOnWindows(t *testing.T) {
	const reportACLs, enforceACLs = "hns Node Report prefix=azure-acl-", "hns Node Enforce prefix=azure-acl-"
	for _, test := range []struct {
		kernel string
		want   []string
	}{
		{"{}", []string{reportACLs}},
		{"{mode: Enforce}", []string{enforceACLs}},
		{"{hns: {mode: Enforce}}", []string{reportACLs}},
		{"{mode: Enforce, hns: {mode: Enforce}}", []string{enforceACLs}},
		{"{mode: Enforce, hns: {mode: Report}}", []string{reportACLs}},
		{"{hns: {aclPrefix: x-}}", []string{"hns Node Report prefix=x-"}},
		{"{mode: Enforce, hns: {deleteOrphanEndpoints: true, mode: Enforce}}", []string{enforceACLs, "hnsOrphans Node Enforce"}},
		{"{mode: Enforce, hns: {deleteOrphanEndpoints: true, mode: Report}}", []string{reportACLs, "hnsOrphans Node Report"}},
		{"{hns: {enabled: false}}", nil},
		{"{hns: {enabled: false, deleteOrphanEndpoints: true}}", nil},
	} {
		t.Run(test.kernel, func(t *testing.T) {
			framework.Equal(t, describeKernelTargets(mustParse(t, "kernel: "+test.kernel), "windows"), test.want)
		})
	}
}

func TestKernelTablesReceiveAllFields(t *testing.T) {
	cfg := mustParse(t, `kernel:
  ipsets: [{name: sets, namePattern: "^x", types: ["hash:ip", "hash:net"], scope: Node, excludeMaxElem: 7}]
  bpfMaps:
  - name: maps
    pinPath: /x/*
    expect: {type: LPMTrie, keySize: 24, valueSize: 12, name: trie}
    ipFields: [{offset: 8, size: 16, family: {offset: 7, ipv4: 1, ipv6: 2}, role: Owner}]
    prefixLength: {offset: 0, baseBits: 32}
    keepIf: [{in: Value, offset: 8, size: 4, mask: 0x1, equals: 0x1}, {in: Key, offset: 4, size: 2, equals: 0x3}]
    ownerInterface: {offset: 4}
    scope: Node
`)
	sets := cfg.Kernel.IPSets[0].newTable().(*ipset.Table)
	framework.Equal(t, fmt.Sprint(sets.NamePattern, sets.Types, sets.ExcludeMaxElem), "^x [hash:ip hash:net] 7")
	maps := cfg.Kernel.BPFMaps[0].newTable().(*bpfmap.Table)
	framework.Equal(t, maps.Layout, bpfmap.Layout{
		Expect:       bpfmap.Expect{Type: bpfmap.MapLPMTrie, KeySize: 24, ValueSize: 12, Name: "trie"},
		IPFields:     []bpfmap.IPField{{Offset: 8, Size: 16, Family: &bpfmap.FamilyField{Offset: 7, IPv4: 1, IPv6: 2}, Role: bpfmap.RoleOwner}},
		PrefixLength: &bpfmap.PrefixLengthField{Offset: 0, BaseBits: 32},
		KeepIf: []bpfmap.KeepBits{
			{In: bpfmap.InValue, Offset: 8, Size: 4, Mask: 1, Equals: 1},
			{In: bpfmap.InKey, Offset: 4, Size: 2, Mask: 0xffff, Equals: 3},
		},
		OwnerInterface: &bpfmap.InterfaceField{Offset: 4},
	})
	framework.Equal(t, maps.PinPath, "/x/*")
}

func TestKernelPresetsEnforceOnlySafeTables(t *testing.T) {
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
		copied, err := Parse([]byte(strings.Replace(preset.YAML, "\nkernel:\n", "\nkernel:\n  mode: Enforce\n", 1)))
		if err != nil {
			t.Fatal(err)
		}
		for _, cfg := range []*Config{copied, mustParse(t, "presets: ["+preset.Name+"]\nkernel: {mode: Enforce}")} {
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

func TestReportOnlyTablesRejectEnforce(t *testing.T) {
	// Each table is left unclosed, so that the cases can append fields.
	const (
		sets = `ipsets: [{name: a, namePattern: x, types: ["hash:ip"], scope: Node`
		maps = `bpfMaps: [{name: a, pinPath: /x, ipFields: [{size: 4}], scope: Node`
	)
	for table, enforceable := range map[string]bool{
		sets:                          false,
		sets + ", writer: PerSandbox": true,
		sets + ", writer: PerSandbox, contents: CIDRs":      false,
		sets + ", writer: Resyncing":                        false,
		sets + ", writer: Resyncing, contents: AllowedPods": true,
		sets + ", writer: Caching, contents: AllowedPods":   false,
		sets + ", writer: Caching, membership: AzureNPM":    true,
		maps:                                   false,
		maps + ", writer: PerSandbox":          true,
		maps + ", ownerInterface: {offset: 0}": true,
		maps + ", ownerInterface: {offset: 0}, writer: Caching": false,
		maps + ", writer: Resyncing, contents: AllowedPods":     false,
	} {
		inherited := mustParse(t, "kernel: {mode: Enforce, "+table+"}]}")
		if got := inherited.Kernel.Targets("", "linux")[0].Enforce; got != enforceable {
			t.Errorf("%s: Enforce = %v, want %v", table, got, enforceable)
		}
		_, err := Parse([]byte(header + "kernel: {" + table + ", mode: Enforce}]}"))
		if (err == nil) != enforceable || err != nil && !strings.Contains(err.Error(), `[0].mode: Invalid value: "Enforce": the table is report-only`) {
			t.Errorf("%s with explicit Enforce: error = %v, want accepted = %v", table, err, enforceable)
		}
	}
}

func TestEffectiveMode(t *testing.T) {
	for text, want := range map[string]status.Mode{
		"kernel: {}":                            status.Report,
		"kernel: {mode: Enforce}":               status.Enforce,
		"mode: Enforce":                         status.Enforce,
		"mode: Report\nkernel: {mode: Enforce}": status.Report,
		"kernel: {mode: Enforce, conntrack: {mode: Report}, neighbors: {enabled: false}}": status.Report,
	} {
		if got := mustParse(t, text).EffectiveMode("linux"); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
}
