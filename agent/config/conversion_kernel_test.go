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

// The tables that a configuration has, each as cautious as the most cautious word about it.
func TestKernelTargets(t *testing.T) {
	const tables = "ipsets: [{name: sets, namePattern: x, types: [\"hash:ip\"], scope: Node, writer: PerSandbox, onSandboxLoss: Scrub}], " +
		"bpfMaps: [{name: maps, pinPath: /x, ipFields: [{offset: 0, size: 4}], scope: Cluster, writer: PerSandbox, mode: Report}]"
	for _, test := range []struct{ text, want string }{
		{"kernel: {}", "conntrack cluster report, neighbors cluster report"},
		{"kernel: {mode: Enforce, conntrack: {enabled: false}, neighbors: {enabled: false}}", ""},
		{"kernel: {mode: Enforce, conntrack: {mode: Report}}", "conntrack cluster report, neighbors cluster"},
		{"kernel: {mode: Enforce, " + tables + "}",
			"sets node scrub, maps cluster report, conntrack cluster, neighbors cluster"},
		{"mode: Report\nkernel: {mode: Enforce, " + tables + "}",
			"sets node scrub report, maps cluster report, conntrack cluster report, neighbors cluster report"},
		{"kernel: {" + tables + ", neighbors: {mode: Enforce}}",
			"sets node scrub report, maps cluster report, conntrack cluster report, neighbors cluster report"},
	} {
		c := mustParse(t, test.text)
		var got []string
		for _, target := range c.Kernel.Targets(c.Mode, "linux") {
			line := fmt.Sprint(target.Name, " ", target.Scope)
			if target.ScrubOnSandboxLoss {
				line += " scrub"
			}
			if !target.Enforce {
				line += " report"
			}
			got = append(got, line)
		}
		if strings.Join(got, ", ") != test.want {
			t.Errorf("%s\ngot  %s\nwant %s", test.text, strings.Join(got, ", "), test.want)
		}
	}
}

// On Windows there are pods' endpoints instead of connections and neighbours.
func TestKernelTargetsOnWindows(t *testing.T) {
	for text, want := range map[string]string{
		"kernel: {}":                                    "hns node report [azure-acl-]",
		"kernel: {mode: Enforce}":                       "hns node enforce [azure-acl-]",
		"kernel: {hns: {mode: Enforce}}":                "hns node report [azure-acl-]",
		"kernel: {mode: Enforce, hns: {mode: Enforce}}": "hns node enforce [azure-acl-]",
		"kernel: {hns: {enabled: false}}":               "",
		"kernel: {hns: {aclPrefix: x-}}":                "hns node report [x-]",
		"kernel: {mode: Enforce, hns: {mode: Report}}":  "hns node report [azure-acl-]",
		"kernel: {mode: Enforce, hns: {deleteOrphanEndpoints: true, mode: Enforce}}": "hns node enforce " +
			"[azure-acl-]hnsOrphans node enforce []",
		"kernel: {mode: Enforce, hns: {deleteOrphanEndpoints: true, mode: Report}}": "hns node report " +
			"[azure-acl-]hnsOrphans node report []",
		"kernel: {hns: {enabled: false, deleteOrphanEndpoints: true}}": "",
	} {
		c, got := mustParse(t, text), ""
		for _, target := range c.Kernel.Targets(c.Mode, "windows") {
			prefix := ""
			if acls, are := target.Table.(*hns.ACLTable); are {
				prefix = acls.Prefix
			}
			got += fmt.Sprint(target.Name, " ", target.Scope, " ",
				map[bool]string{true: "enforce", false: "report"}[target.Enforce], " [", prefix, "]")
		}
		framework.Equal(t, got, want)
	}
}

// What the configuration says of a table reaches the table.
func TestKernelTables(t *testing.T) {
	c := mustParse(t, `kernel:
  ipsets: [{name: sets, namePattern: "^x", types: ["hash:ip", "hash:net"], scope: Node, excludeMaxElem: 7}]
  bpfMaps:
  - name: maps
    pinPath: /x/*
    expect: {type: LPMTrie, keySize: 24, valueSize: 12, name: n}
    ipFields: [{offset: 8, size: 16, family: {offset: 7, ipv4: 1, ipv6: 2}, role: Owner}]
    prefixLength: {offset: 0, baseBits: 32}
    keepIf: [{in: Value, offset: 8, size: 4, mask: 0x1, equals: 0x1}, {in: Key, offset: 4, size: 2, equals: 0x3}]
    ownerInterface: {offset: 4}
    scope: Node
`)
	sets := c.Kernel.IPSets[0].newTable().(*ipset.Table)
	framework.Equal(t, fmt.Sprint(sets.NamePattern, sets.Types, sets.ExcludeMaxElem), "^x [hash:ip hash:net] 7")
	maps := c.Kernel.BPFMaps[0].newTable().(*bpfmap.Table)
	framework.Equal(t, maps.Layout, bpfmap.Layout{
		Expect: bpfmap.Expect{Type: bpfmap.MapLPMTrie, KeySize: 24, ValueSize: 12, Name: "n"},
		IPFields: []bpfmap.IPField{{Offset: 8, Size: 16, Family: &bpfmap.FamilyField{Offset: 7, IPv4: 1,
			IPv6: 2}, Role: bpfmap.RoleOwner}},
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
		_, err := Parse([]byte("apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\nkernel: {" + table + ", mode: Enforce}]}"))
		if (err == nil) != enforceable || err != nil && !strings.Contains(err.Error(), "[0].mode: must not be Enforce") {
			t.Errorf("%s with explicit Enforce: unexpected result %v", table, err)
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
