package config

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework"
)

// untrustedPresets lists the presets whose resources also contain names that are not node names.
var untrustedPresets = []string{"calico-ipam", "kured", "ovn-kubernetes"}

// TestPresetsAreValid verifies that every preset file can be loaded, is documented and has targets. A preset's entry
// and object targets must be trusted, unless untrustedPresets lists the preset, and then they must not be.
func TestPresetsAreValid(t *testing.T) {
	presets := Presets()
	framework.Equal(t, len(presets), len(mustGlob(t, "presets/*.yaml")))
	for _, preset := range presets {
		t.Run(preset.Name, func(t *testing.T) {
			assertPresetIsDocumented(t, &preset)

			hasKernelTables := preset.Kernel != nil && len(preset.Kernel.IPSets)+len(preset.Kernel.BPFMaps) > 0
			if preset.Kernel != nil && !hasKernelTables {
				t.Error("preset has a kernel section without tables")
			}
			if len(preset.Entries)+len(preset.Objects) == 0 && !hasKernelTables {
				t.Error("preset has no targets")
			}

			// An untrusted target cannot clean up after nodes that were deleted before unstale was installed.
			for _, target := range mustParse(t, "presets: ["+preset.Name+"]").StatusTargets() {
				if target.Trusted == slices.Contains(untrustedPresets, preset.Name) {
					t.Errorf("target %s has trusted: %v", target.Name, target.Trusted)
				}
				if target.ReportOnly && preset.ManualStep == "" {
					t.Errorf("target %s only reports, but the preset has no manual step", target.Name)
				}
			}
		})
	}
}

func assertPresetIsDocumented(t *testing.T, preset *Preset) {
	t.Helper()
	const sentence = `[^.#\n]([^.#\n]|\.[^ ]|#\d){20,}\.`
	for _, paragraph := range []struct{ name, text, pattern, form string }{
		{"Summary", preset.Summary, `^[^#\n]{20,}\.$`, "one line of more than 20 characters that ends with a period"},
		{"Impact", preset.Impact, `^` + sentence + `$`, "one sentence of more than 20 characters"},
		{"Upstream", preset.Upstream, `^(Leaks|Leaks in some cases|Fixed|Cleans up|Not verified)\. ` + sentence + `$`,
			`"Leaks.", "Leaks in some cases.", "Fixed.", "Cleans up." or "Not verified.", and then one sentence`},
		{"YAML", preset.YAML, `^# Written by `, `a first line that starts with "# Written by"`},
		{"YAML", preset.YAML, `\n#\n# Checked against .*\w/[\w-]+(@[0-9a-f]{7}|[@ ]v\d)`,
			`the line "#", and below it "# Checked against owner/repo@sha"`},
	} {
		if !regexp.MustCompile(paragraph.pattern).MatchString(paragraph.text) {
			t.Errorf("%s needs %s; got:\n%s", paragraph.name, paragraph.form, paragraph.text)
		}
	}
}

// TestPresetsSetOnlyTargets checks that enabling a preset by name is equivalent to using a copy of its configuration.
func TestPresetsSetOnlyTargets(t *testing.T) {
	for _, preset := range Presets() {
		t.Run(preset.Name, func(t *testing.T) {
			copied, err := Parse([]byte(preset.YAML))
			if err != nil {
				t.Fatal(err)
			}
			copied.Presets, copied.hash = []string{preset.Name}, Hash{}
			copied.presetTargets[preset.Name] = copied.TargetNames()
			for _, targets := range [][]status.Target{copied.Entries, copied.Objects} {
				for i := range targets {
					targets[i].FromPreset = true
				}
			}
			body := "presets: [" + preset.Name + "]"
			framework.Equal(t, mustParse(t, body), copied)
			if preset.Kernel != nil {
				// With an explicit kernel section, the kernel settings come from the defaults instead of the preset.
				framework.Equal(t, mustParse(t, body+"\nkernel: {}"), copied)
			}
		})
	}
}

// TestKuredPresetMatchesOnlySingleLocks verifies that the pattern extracts a node name only from a single node's lock.
// A manual lock, one that expires and a list of locks must not match, so that they are never removed.
func TestKuredPresetMatchesOnlySingleLocks(t *testing.T) {
	target := mustParse(t, "presets: [kured]").StatusTargets()[0]
	pattern := target.Paths[0].Pattern
	for _, test := range []struct{ name, lock, wantNode string }{
		{
			name:     "single lock",
			lock:     `{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":0}`,
			wantNode: "worker-10",
		},
		{
			name:     "lock without a TTL",
			lock:     `{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z"}`,
			wantNode: "worker-10",
		},
		{
			name:     "lock that expires",
			lock:     `{"nodeID":"worker-10","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":1800000000000}`,
			wantNode: "",
		},
		{
			name:     "lock of kured 1.4.0",
			lock:     `{"nodeID":"worker-10","metadata":{"unschedulable":false}}`,
			wantNode: "worker-10",
		},
		{
			name:     "nested metadata",
			lock:     `{"nodeID":"worker-10","metadata":{"a":{"b":1}},"created":"2026-07-01T12:00:00Z","TTL":0}`,
			wantNode: "worker-10",
		},
		{
			name:     "lock that expires, with nested metadata",
			lock:     `{"nodeID":"worker-10","metadata":{"a":{"created":""}},"created":"2026-07-01T12:00:00Z","TTL":1800000000000}`,
			wantNode: "",
		},
		{
			name:     "lock with a TTL, but without a time",
			lock:     `{"nodeID":"worker-10","metadata":{"unschedulable":false},"TTL":1800000000000}`,
			wantNode: "",
		},
		{
			name:     "manual lock under another name",
			lock:     `{"nodeID":"worker-10"}`,
			wantNode: "",
		},
		{
			name:     "manual lock in the form of kured 1.4.0",
			lock:     `{"nodeID":"manual","metadata":{"unschedulable":false}}`,
			wantNode: "",
		},
		{
			name:     "manual lock",
			lock:     `{"nodeID":"manual"}`,
			wantNode: "",
		},
		{
			name:     "manual lock in full form",
			lock:     `{"nodeID":"manual","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":0}`,
			wantNode: "",
		},
		{
			name:     "node whose name starts with manual",
			lock:     `{"nodeID":"manual-1","metadata":{"unschedulable":false},"created":"2026-07-01T12:00:00Z","TTL":0}`,
			wantNode: "manual-1",
		},
		{
			name:     "list of one lock",
			lock:     `{"maxOwners":2,"locks":[{"nodeID":"worker-10","metadata":{},"created":"2026-07-01T12:00:00Z","TTL":0,"maxOwners":0}]}`,
			wantNode: "worker-10",
		},
		{name: "list of two locks", lock: `{"maxOwners":2,"locks":[{"nodeID":"a","metadata":{},"TTL":0},{"nodeID":"b","metadata":{},"TTL":0}]}`},
		{name: "list of two old locks", lock: `{"maxOwners":2,"locks":[{"nodeID":"a","metadata":{}},{"nodeID":"b","metadata":{}}]}`},
		{name: "list of one lock that expires", lock: `{"maxOwners":2,"locks":[{"nodeID":"a","metadata":{},"TTL":1}]}`},
		{name: "list of one manual lock", lock: `{"maxOwners":2,"locks":[{"nodeID":"manual","metadata":{},"TTL":0}]}`},
	} {
		t.Run(test.name, func(t *testing.T) {
			framework.Equal(t, document.FirstGroup(pattern, test.lock), test.wantNode)
		})
	}
}

// TestScyllaPresetCapturesWholeNames verifies that the pattern finds exactly the node name in each kind of condition, even
// if the name has the same words as the rest of the type, and nothing in the conditions of the NodeConfig itself.
func TestScyllaPresetCapturesWholeNames(t *testing.T) {
	pattern := mustParse(t, "presets: [scylla-operator]").StatusTargets()[0].Paths[1].Pattern
	prefixes := []string{"Node", "NodeSetup", "NodeTune", "JobControllerNodeTune"}
	for _, controller := range []string{"Raid", "Filesystem", "Mount", "LoopDevice"} {
		prefixes = append(prefixes, controller+"ControllerNodeSetup", controller+"ControllerNode") // the second is from older releases
	}
	names := []string{"a", "10.0.0.1", "ip-10-0-0-1.ec2.internal", "setup", "setup-1", "tune1", "node", "nodesetupdegraded", "db-available"}
	for _, suffix := range []string{"Available", "Progressing", "Degraded"} {
		for _, prefix := range prefixes {
			for _, name := range names {
				framework.Equal(t, document.FirstGroup(pattern, prefix+name+suffix), name)
			}
		}
		for _, format := range []string{
			"%s", "Node%s", "NodeSetup%s", "NodeTune%s", "Nodes", "NamespaceController%s", "DaemonSetController%s",
			"RaidControllerNodeSetup%s", "NodeUpgradeworker-1%s", "Nodeworker-1%sSoon",
		} {
			framework.Equal(t, document.FirstGroup(pattern, strings.ReplaceAll(format, "%s", suffix)), "")
		}
	}
}

// TestSecurityProfilesPresetSkipsShortenedNames verifies that a finalizer with a shortened node name does not match.
// The operator shortens long names to 55 characters. No Node has the shortened name, so the finalizer of a live Node
// would look stale.
func TestSecurityProfilesPresetSkipsShortenedNames(t *testing.T) {
	const longName = "worker-1.general-purpose.europe-west4-a.c.example-project.internal"
	for _, target := range mustParse(t, "presets: [security-profiles-operator]").StatusTargets() {
		for _, test := range []struct{ name, finalizer, wantNode string }{
			{name: "longest complete name", finalizer: longName[:54] + "-deleted", wantNode: longName[:54]},
			{name: "truncated", finalizer: longName[:55] + "-deleted", wantNode: ""},
			// Later operator revisions end the 55 characters with a hash instead of truncating the name.
			{name: "hashed", finalizer: "worker-1.general-7f61bed0abcde8536de44207c204d3aad405b7-deleted", wantNode: ""},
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
	// The custom target of minimalEntryTarget is named "a".
	want := []string{"nri-topology-aware", "nri-balloons", "nri-template", "nfd-feature-groups", "a"}
	framework.Equal(t, entryTargetNames(cfg), want)
}

// TestCustomTargetOverridesPreset verifies that a target in the file replaces a preset's target of the same name, even
// if the two targets are of different kinds. nfd-feature-groups is the only entry target of the nfd preset, and
// npm-pods is the only ipset of the azure-npm preset.
func TestCustomTargetOverridesPreset(t *testing.T) {
	t.Run("same kind", func(t *testing.T) {
		cfg := mustParse(t, "presets: [nfd]\n"+entryTargetConfig("name: nfd-feature-groups, paths: [{path: status.nodes}]"))
		const customResource = "things" // set by entryTargetConfig
		if len(cfg.Entries) != 1 || cfg.Entries[0].Resource.Resource != customResource {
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
presets: [azure-npm, aws-network-policy]
kernel: {ipsets: [{name: npm-pods, namePattern: custom, writer: PerSandbox, types: ["hash:ip"], scope: Node}]}
`).Kernel
		if len(kernel.IPSets) != 1 || kernel.IPSets[0].NamePattern != "custom" || len(kernel.BPFMaps) != 1 {
			t.Errorf("Kernel = %+v, want the custom ipset and the other preset's BPF map", kernel)
		}
	})
}

// TestPresetsAgreeOnSharedNames verifies that all presets define a target name in the same way, because only the first
// definition is used. A shared target must appear once.
func TestPresetsAgreeOnSharedNames(t *testing.T) {
	targets := map[string]any{}
	add := func(name string, target any) {
		if earlier, ok := targets[name]; ok {
			framework.Equal(t, target, earlier)
		}
		targets[name] = target
	}
	for _, preset := range Presets() {
		for _, target := range slices.Concat(preset.Entries, preset.Objects) {
			add(target.Name, target)
		}
		if preset.Kernel != nil {
			for _, set := range preset.Kernel.IPSets {
				add(set.Name, set)
			}
			for _, bpfMap := range preset.Kernel.BPFMaps {
				add(bpfMap.Name, bpfMap)
			}
		}
	}
	all := mustParse(t, "presets: ["+strings.Join(PresetNames(), ",")+"]")
	framework.Equal(t, len(all.TargetNames()), len(targets))
}

// TestPresetsReturnsIndependentCopies verifies that modifying the result of Presets does not affect later calls.
func TestPresetsReturnsIndependentCopies(t *testing.T) {
	getPreset := func(name string) Preset {
		presets := Presets()
		i := slices.IndexFunc(presets, func(p Preset) bool { return p.Name == name })
		return presets[i]
	}

	getPreset("nfd").Entries[0].Paths[0].Path[1] = "modified"
	getPreset("azure-npm").Kernel.IPSets[0].NamePattern = "modified"

	framework.Equal(t, getPreset("nfd").Entries[0].Paths[0].Path.String(), "status.nodes")
	framework.Equal(t, getPreset("azure-npm").Kernel.IPSets[0].NamePattern, "^azure-npm-")
}

// bpfMapSummary holds the parts of a BPFMap that TestKernelPresetTables compares.
type bpfMapSummary struct {
	Name, PinPath, Type string
	KeySize             int
	IPOffset, IPSize    int // of the first IP field
	Scope               string
}

func summarizeBPFMap(bpfMap BPFMap) bpfMapSummary {
	return bpfMapSummary{
		Name:     bpfMap.Name,
		PinPath:  bpfMap.PinPath,
		Type:     string(bpfMap.Expect.Type),
		KeySize:  bpfMap.Expect.KeySize,
		IPOffset: bpfMap.IPFields[0].Offset,
		IPSize:   bpfMap.IPFields[0].Size,
		Scope:    string(bpfMap.Scope),
	}
}

// TestKernelPresetTables guards against accidental changes to the tables that the presets select.
// The expected values repeat those in presets/*.yaml, which describe the tables of each upstream project.
func TestKernelPresetTables(t *testing.T) {
	kernel := mustParse(t, "presets: [azure-npm, aws-network-policy]").Kernel

	t.Run("ipsets", func(t *testing.T) {
		type summary struct {
			Name, NamePattern string
			Types             []string
			Writer            string
			ExcludeMaxElem    uint32
			Scope             string
		}
		var got []summary
		for _, set := range kernel.IPSets {
			got = append(got, summary{
				Name:           set.Name,
				NamePattern:    set.NamePattern,
				Types:          set.Types,
				Writer:         string(set.Writer),
				ExcludeMaxElem: set.ExcludeMaxElem,
				Scope:          string(set.Scope),
			})
		}
		framework.Equal(t, got, []summary{
			{
				Name:           "npm-pods",
				NamePattern:    "^azure-npm-",
				Types:          []string{"hash:net", "hash:ip,port"},
				Writer:         "AzureNPM",
				ExcludeMaxElem: 4294967295, // the maxelem of the sets that hold CIDRs
				Scope:          "Cluster",
			},
		})
	})

	t.Run("BPF maps", func(t *testing.T) {
		var got []bpfMapSummary
		for _, bpfMap := range kernel.BPFMaps {
			got = append(got, summarizeBPFMap(bpfMap))
		}
		framework.Equal(t, got, []bpfMapSummary{
			{
				Name: "aws-policy-connections", PinPath: "/sys/fs/bpf/globals/aws/maps/global_aws_conntrack_map",
				Type: "LRUHash", KeySize: 24, IPOffset: 16, IPSize: 4,
				Scope: "Node",
			},
		})
	})
}

func TestPresetOnlyLengthensTheGracePeriod(t *testing.T) {
	for setting, want := range map[string]string{"1s": "5m0s", "30m": "30m0s"} {
		targets := mustParse(t, "presets: [kserve]\ngracePeriod: "+setting).StatusTargets()
		framework.Equal(t, targets[len(targets)-1].GracePeriod.String(), want)
	}
}
