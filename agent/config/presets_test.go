package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// alsoOthers are the presets of places where other names than nodes' stand too.
var alsoOthers = []string{"calico-ipam", "ovn-kubernetes"}

// TestPresetsAreValid: a preset is embedded, so an agent has no way to say that one is wrong but to stop.
func TestPresetsAreValid(t *testing.T) {
	presets := Presets()
	if len(presets) < 25 {
		t.Errorf("got the presets %v", presetNames(presets))
	}
	for _, preset := range presets {
		if len(preset.Summary) < 20 || !strings.HasSuffix(preset.Summary, ".") ||
			strings.ContainsAny(preset.Summary, "#\n") {
			t.Errorf("%s: the summary is %q", preset.Name, preset.Summary)
		}
		if !strings.HasPrefix(preset.YAML, "# ") {
			t.Errorf("%s: the YAML is not the file: %q", preset.Name, preset.YAML)
		}
		c, err := Parse([]byte(preset.YAML))
		if err != nil {
			t.Errorf("%s is not valid:\n%v", preset.Name, err)
			continue
		}
		if len(preset.Entries)+len(preset.Objects) == 0 && preset.Kernel == nil ||
			!reflect.DeepEqual(preset.Entries, c.Entries) ||
			!reflect.DeepEqual(preset.Objects, c.Objects) {
			t.Errorf("%s has the targets %+v %+v, its file has %+v %+v", preset.Name, preset.Entries, preset.Objects,
				c.Entries, c.Objects)
		}
		if !strings.HasPrefix(preset.Origin, "Written by ") || !strings.Contains(preset.Origin, "Cleaned today by ") {
			t.Errorf("%s: who writes it and who cleans it today is %q", preset.Name, preset.Origin)
		}
		for _, target := range c.StatusTargets() {
			if !target.Trusted && !slices.Contains(alsoOthers, preset.Name) {
				t.Errorf("%s: %s keeps names that no agent saw as a Node, which is what one finds that starts late",
					preset.Name, target.Name)
			}
		}
		// Only targets are taken from a preset; whatever else it said would be lost.
		c.Entries, c.Objects = nil, nil
		if c.Kernel != nil {
			if len(c.Kernel.IPSets)+len(c.Kernel.BPFMaps) == 0 {
				t.Errorf("%s has a kernel section without tables", preset.Name)
			}
			c.Kernel.IPSets, c.Kernel.BPFMaps = nil, nil
			framework.Equal(t, c, mustParse(t, "kernel: {}"))
			c.Kernel = nil
		}
		framework.Equal(t, c, mustParse(t, ""))
	}
}

// A lock of kured's goes only if kured wrote it, and if it is the only one.
func TestLocksOfKured(t *testing.T) {
	target := mustParse(t, "presets: [kured]").StatusTargets()[0]
	for lock, node := range map[string]string{
		`{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":0}`: "worker-10",
		`{"nodeID":"manual"}`: "",
		`{"maxOwners":2,"locks":[{"nodeID":"worker-10","metadata":{},"created":"2026-07-01T12:00:00Z","TTL":0}]}`: "",
	} {
		if got := document.FirstGroup(target.Paths[0].Pattern, lock); got != node {
			t.Errorf("%s names %q, want %q", lock, got, node)
		}
	}
}

func targetNamesOf(c *Config) string {
	var names []string
	for _, target := range c.Entries {
		names = append(names, target.Name)
	}
	return strings.Join(names, " ")
}

func TestPresetsAreAdded(t *testing.T) {
	c := mustParse(t, "presets: [nri-plugins, nfd]\nentries: [{name: own, resource: {version: v1, resource: "+
		"things}, paths: [{path: status.nodes}]}]")
	if got, want := targetNamesOf(c),
		"nri-topology-aware nri-balloons nri-template nfd-feature-groups own"; got != want {
		t.Errorf("got the targets %s, want %s", got, want)
	}
	if again := targetNamesOf(mustParse(t, "presets: [nfd]")); again != "nfd-feature-groups" {
		t.Errorf("got %s, want nfd-feature-groups", again)
	}
}

func TestTargetOfTheSameNameOverrides(t *testing.T) {
	c := mustParse(t, "presets: [nfd]\nentries: [{name: nfd-feature-groups, resource: {version: v1, resource: "+
		"things}, paths: [{path: status.nodes}]}]")
	if len(c.Entries) != 1 || c.Entries[0].Resource.Resource != "things" {
		t.Errorf("got %+v, want the file's target only", c.Entries)
	}
	c = mustParse(t, "presets: [nfd]\nobjects: [{name: nfd-feature-groups, resource: {version: v1, resource: "+
		"things}, nodeName: {name: {}}}]")
	if len(c.Entries) != 0 {
		t.Errorf("got %+v, want none: the file's target of another kind has the name", c.Entries)
	}
}

func TestPresetsThatShareATarget(t *testing.T) {
	presets := []Preset{
		{Name: "one", Entries: []EntryTarget{{Name: "shared"}, {Name: "first"}, {Name: "same"}}},
		{Name: "two", Entries: []EntryTarget{{Name: "shared", Trusted: true}, {Name: "second"}, {Name: "same"}}},
	}
	clash := Config{Presets: []string{"one", "two"}}
	want := Errors{{Path: "presets[1]",
		Message: "the presets one and two both have a target shared; remove one preset, or give a target of that " +
			"name in this file, which replaces both"}}
	framework.Equal(t, clash.addPresets(presets), want)

	overridden := Config{Presets: []string{"one", "two"}, Entries: []EntryTarget{{Name: "shared", Namespace: "own"}}}
	if errs := overridden.addPresets(presets); errs != nil {
		t.Errorf("the file replaces both targets, but got %v", errs)
	}
	if got, want := targetNamesOf(&overridden), "first same second shared"; got != want {
		t.Errorf("got the targets %s, want %s", got, want)
	}
}

func TestPresetsAreTheCallersOwn(t *testing.T) {
	preset := func(name string) Preset {
		return Presets()[slices.IndexFunc(Presets(), func(p Preset) bool { return p.Name == name })]
	}
	preset("nfd").Entries[0].Paths[0].Path = "status.changed"
	preset("calico").Kernel.IPSets[0].NamePattern = "changed"
	if path, match := preset("nfd").Entries[0].Paths[0].Path,
		preset("calico").Kernel.IPSets[0].NamePattern; path != "status.nodes" || match == "changed" {
		t.Errorf("a change by one caller reached the next: %s, %s", path, match)
	}
}

// TestKernelPresets pins the kernel tables that the presets select.
func TestKernelPresets(t *testing.T) {
	c := mustParse(t, "presets: [azure-npm, calico, cilium, kube-router, aws-network-policy]")
	var got []string
	for _, s := range c.Kernel.IPSets {
		got = append(got, fmt.Sprint(s.Name, " ", s.NamePattern, " ", s.Types, " ", s.ExcludeMaxElem, " ", s.Scope, " ",
			s.OnSandboxLoss))
	}
	for _, m := range c.Kernel.BPFMaps {
		a := m.IPFields[0]
		line := fmt.Sprint(m.Name, " ", m.PinPath, " ", m.Expect.Type, " ", m.Expect.KeySize, " address ", a.Offset, "+",
			a.Size, " ", m.Scope, " ", m.OnSandboxLoss)
		if m.PrefixLength != nil {
			line += fmt.Sprint(" prefix ", m.PrefixLength.BaseBits)
		}
		if m.OwnerInterface != nil {
			line += fmt.Sprint(" interface ", m.OwnerInterface.Offset)
		}
		got = append(got, fmt.Sprint(line, " keepIf ", len(m.KeepIf)))
	}
	framework.Equal(t, got, []string{
		"npm-pods ^azure-npm- [hash:net hash:ip,port] 4294967295 cluster Report",
		"calico-pods ^cali[46]0 [hash:net hash:ip,port] 0 cluster Report",
		"kube-router-pods ^(inet6:)?KUBE-(SRC|DST)- [hash:ip] 0 cluster Report",
		"calico-routes /sys/fs/bpf/tc/globals/cali_v4_routes* LPMTrie 8 address 4+4 node Report prefix 0 " +
			"interface 4 keepIf 3",
		"calico-ip-sets /sys/fs/bpf/tc/globals/cali_v4_ip_sets* LPMTrie 20 address 12+4 cluster Report " +
			"prefix 64 keepIf 0",
		"calico-named-ports /sys/fs/bpf/tc/globals/cali_v4_ip_sets* LPMTrie 20 address 12+4 cluster Report " +
			"prefix 88 keepIf 0",
		"cilium-lxc /sys/fs/bpf/tc/globals/cilium_lxc Hash 20 address 0+16 node Report interface 0 keepIf 1",
		"cilium-ipcache /sys/fs/bpf/tc/globals/cilium_ipcache* LPMTrie 24 address 8+16 cluster Report prefix " +
			"32 keepIf 0",
		"aws-policy-ingress /sys/fs/bpf/globals/aws/maps/*_ingress_map LPMTrie 8 address 4+4 cluster Report " +
			"prefix 0 keepIf 0",
		"aws-policy-egress /sys/fs/bpf/globals/aws/maps/*_egress_map LPMTrie 8 address 4+4 cluster Report " +
			"prefix 0 keepIf 0",
		"aws-policy-connections /sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map LRUHash 24 address 16+4 node " +
			"Report keepIf 0",
	})

	// A table in the file replaces the preset's table of the same name.
	c = mustParse(t, "presets: [calico]\nkernel: {mode: Enforce, ipsets: [{name: calico-pods, namePattern: own, types: "+
		"[hash:ip], scope: Node}]}")
	if len(c.Kernel.IPSets) != 1 || c.Kernel.IPSets[0].NamePattern != "own" || len(c.Kernel.BPFMaps) != 3 {
		t.Errorf("got %+v", c.Kernel)
	}
}
