package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// untrustedPresets lists the presets whose resources also contain names that are not node names.
var untrustedPresets = []string{"calico-ipam", "ovn-kubernetes"}

func TestPresetsAreValid(t *testing.T) {
	presets := Presets()
	framework.Equal(t, len(presets), len(mustGlob(t, "presets/*.yaml")))
	for _, preset := range presets {
		t.Run(preset.Name, func(t *testing.T) {
			if len(preset.Summary) < 20 || !strings.HasSuffix(preset.Summary, ".") || strings.ContainsAny(preset.Summary, "#\n") {
				t.Errorf("Summary = %q, want complete sentences on one line", preset.Summary)
			}
			if !strings.HasPrefix(preset.Origin, "Written by ") || !strings.Contains(strings.ToLower(preset.Origin), "cleaned up") {
				t.Errorf(`Origin = %q, want "Written by ..." followed by how the state is cleaned up`, preset.Origin)
			}
			if strings.Contains(preset.Origin, "#\n") || strings.Contains(preset.Origin, "Checked against") {
				t.Errorf(`Origin = %q, want one paragraph, and "Checked against ..." in a paragraph of its own`, preset.Origin)
			}
			hasKernelTables := preset.Kernel != nil && len(preset.Kernel.IPSets)+len(preset.Kernel.BPFMaps) > 0
			if preset.Kernel != nil && !hasKernelTables {
				t.Error("preset has a kernel section without tables")
			}
			if len(preset.Entries)+len(preset.Objects) == 0 && !hasKernelTables {
				t.Error("preset has no targets")
			}
			// An untrusted target cannot clean up after nodes that were deleted before unstale was installed.
			for _, target := range mustParse(t, "presets: ["+preset.Name+"]").StatusTargets() {
				if !target.Trusted && !slices.Contains(untrustedPresets, preset.Name) {
					t.Errorf("target %s is not trusted", target.Name)
				}
			}
		})
	}
}

// TestPresetsSetOnlyTargets checks that enabling a preset by name is equivalent to using a copy of its file.
func TestPresetsSetOnlyTargets(t *testing.T) {
	for _, preset := range Presets() {
		t.Run(preset.Name, func(t *testing.T) {
			copied, err := Parse([]byte(preset.YAML))
			if err != nil {
				t.Fatal(err)
			}
			copied.Presets = []string{preset.Name}
			body := "presets: [" + preset.Name + "]"
			framework.Equal(t, mustParse(t, body), copied)
			if preset.Kernel != nil {
				// With an explicit kernel section, the kernel settings come from the defaults instead of the preset.
				framework.Equal(t, mustParse(t, body+"\nkernel: {}"), copied)
			}
		})
	}
}

func TestKuredPresetMatchesOnlySingleLocks(t *testing.T) {
	pattern := mustParse(t, "presets: [kured]").StatusTargets()[0].Paths[0].Pattern
	for _, test := range []struct{ name, lock, wantNode string }{
		{"single lock", `{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":0}`, "worker-10"},
		{"manual lock", `{"nodeID":"manual"}`, ""},
		{"list of locks", `{"maxOwners":2,"locks":[{"nodeID":"worker-10","metadata":{},"created":"2026-07-01T12:00:00Z","TTL":0}]}`, ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			framework.Equal(t, document.FirstGroup(pattern, test.lock), test.wantNode)
		})
	}
}

// A shortened name could belong to a live node, but identifies none.
func TestSecurityProfilesPresetSkipsShortenedNames(t *testing.T) {
	const longName = "worker-1.general-purpose.europe-west4-a.c.example-project.internal"
	for _, target := range mustParse(t, "presets: [security-profiles-operator]").StatusTargets() {
		for _, test := range []struct{ name, finalizer, wantNode string }{
			{"longest complete name", longName[:54] + "-deleted", longName[:54]},
			{"truncated", longName[:55] + "-deleted", ""},
			{"hashed", "worker-1.general-7f61bed0abcde8536de44207c204d3aad405b7-deleted", ""},
		} {
			t.Run(target.Name+"/"+test.name, func(t *testing.T) {
				framework.Equal(t, document.FirstGroup(target.Paths[0].Pattern, test.finalizer), test.wantNode)
			})
		}
	}
}

func entryTargetNames(cfg *Config) []string {
	var names []string
	for _, target := range cfg.Entries {
		names = append(names, target.Name)
	}
	return names
}

func TestPresetTargetsPrecedeCustomTargets(t *testing.T) {
	cfg := mustParse(t, "presets: [nri-plugins, nfd]"+minimalEntryTarget)
	framework.Equal(t, entryTargetNames(cfg), []string{"nri-topology-aware", "nri-balloons", "nri-template", "nfd-feature-groups", "a"})
}

func TestCustomTargetOverridesPreset(t *testing.T) {
	t.Run("same kind", func(t *testing.T) {
		cfg := mustParse(t, "presets: [nfd]\n"+entryTargetConfig("name: nfd-feature-groups, paths: [{path: status.nodes}]"))
		if len(cfg.Entries) != 1 || cfg.Entries[0].Resource.Resource != "things" {
			t.Errorf("Entries = %+v, want only the custom target", cfg.Entries)
		}
	})
	t.Run("different kind", func(t *testing.T) {
		cfg := mustParse(t, `
presets: [nfd]
objects: [{name: nfd-feature-groups, resource: {version: v1, resource: things}, nodeName: {name: {}}}]
`)
		if len(cfg.Entries) != 0 {
			t.Errorf("Entries = %+v, want none", cfg.Entries)
		}
	})
	t.Run("kernel table", func(t *testing.T) {
		kernel := mustParse(t, `
presets: [calico]
kernel: {ipsets: [{name: calico-pods, namePattern: custom, types: ["hash:ip"], scope: Node}]}
`).Kernel
		if len(kernel.IPSets) != 1 || kernel.IPSets[0].NamePattern != "custom" || len(kernel.BPFMaps) != 3 {
			t.Errorf("Kernel = %+v, want the custom ipset and the preset's three BPF maps", kernel)
		}
	})
}

func TestConflictingPresets(t *testing.T) {
	presets := map[string]Preset{
		"one": {Entries: []EntryTarget{{Name: "conflict"}, {Name: "first"}, {Name: "identical"}}},
		"two": {Entries: []EntryTarget{{Name: "conflict", Trusted: true}, {Name: "second"}, {Name: "identical"}}},
	}
	load := func(name string) (Preset, bool) { return presets[name], true }

	t.Run("rejected", func(t *testing.T) {
		const wantErr = `presets[1]: Invalid value: "two": target conflict conflicts with preset one`
		errs := addPresets(&Config{Presets: []string{"one", "two"}}, load)
		if len(errs) != 1 || !strings.HasPrefix(errs[0].Error(), wantErr) {
			t.Errorf("errors = %v, want a single error that starts with %q", errs, wantErr)
		}
	})
	t.Run("resolved by a custom target", func(t *testing.T) {
		cfg := &Config{Presets: []string{"one", "two"}, Entries: []EntryTarget{{Name: "conflict"}}}
		if errs := addPresets(cfg, load); len(errs) > 0 {
			t.Fatal(errs)
		}
		framework.Equal(t, entryTargetNames(cfg), []string{"first", "identical", "second", "conflict"})
	})
}

func TestPresetsReturnsIndependentCopies(t *testing.T) {
	getPreset := func(name string) Preset {
		presets := Presets()
		return presets[slices.IndexFunc(presets, func(p Preset) bool { return p.Name == name })]
	}
	getPreset("nfd").Entries[0].Paths[0].Path = "status.modified"
	getPreset("calico").Kernel.IPSets[0].NamePattern = "modified"
	framework.Equal(t, getPreset("nfd").Entries[0].Paths[0].Path, "status.nodes")
	framework.Equal(t, getPreset("calico").Kernel.IPSets[0].NamePattern, "^cali[46]0")
}

// TestKernelPresetTables guards against accidental changes to the tables that the presets select.
func TestKernelPresetTables(t *testing.T) {
	kernel := mustParse(t, "presets: [azure-npm, calico, cilium, kube-router, aws-network-policy]").Kernel
	var got []string
	for _, set := range kernel.IPSets {
		got = append(got, fmt.Sprintf("%s %s %v excludeMaxElem=%d %s %s", set.Name, set.NamePattern, set.Types, set.ExcludeMaxElem, set.Scope, set.OnSandboxLoss))
	}
	for _, m := range kernel.BPFMaps {
		ip := m.IPFields[0]
		line := fmt.Sprintf("%s %s %s keySize=%d ip=%d+%d %s %s keepIf=%d", m.Name, m.PinPath, m.Expect.Type, m.Expect.KeySize, ip.Offset, ip.Size, m.Scope, m.OnSandboxLoss, len(m.KeepIf))
		if m.PrefixLength != nil {
			line += fmt.Sprintf(" baseBits=%d", m.PrefixLength.BaseBits)
		}
		if m.OwnerInterface != nil {
			line += fmt.Sprintf(" interface=%d", m.OwnerInterface.Offset)
		}
		got = append(got, line)
	}
	framework.Equal(t, got, []string{
		"npm-pods ^azure-npm- [hash:net hash:ip,port] excludeMaxElem=4294967295 Cluster Report",
		"calico-pods ^cali[46]0 [hash:net hash:ip,port] excludeMaxElem=0 Cluster Report",
		"kube-router-pods ^(inet6:)?KUBE-(SRC|DST)- [hash:ip] excludeMaxElem=0 Cluster Report",
		"calico-routes /sys/fs/bpf/tc/globals/cali_v4_routes* LPMTrie keySize=8 ip=4+4 Node Report keepIf=3 baseBits=0 interface=4",
		"calico-ip-sets /sys/fs/bpf/tc/globals/cali_v4_ip_sets* LPMTrie keySize=20 ip=12+4 Cluster Report keepIf=0 baseBits=64",
		"calico-named-ports /sys/fs/bpf/tc/globals/cali_v4_ip_sets* LPMTrie keySize=20 ip=12+4 Cluster Report keepIf=0 baseBits=88",
		"cilium-lxc /sys/fs/bpf/tc/globals/cilium_lxc Hash keySize=20 ip=0+16 Node Report keepIf=1 interface=0",
		"cilium-ipcache /sys/fs/bpf/tc/globals/cilium_ipcache* LPMTrie keySize=24 ip=8+16 Cluster Report keepIf=0 baseBits=32",
		"aws-policy-ingress /sys/fs/bpf/globals/aws/maps/*_ingress_map LPMTrie keySize=8 ip=4+4 Cluster Report keepIf=0 baseBits=0",
		"aws-policy-egress /sys/fs/bpf/globals/aws/maps/*_egress_map LPMTrie keySize=8 ip=4+4 Cluster Report keepIf=0 baseBits=0",
		"aws-policy-connections /sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map LRUHash keySize=24 ip=16+4 Node Report keepIf=0",
	})
}
