package config

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// enforceTargets has a target of each kind. It replaces a target of the preset nfd, which shares another one with nri-plugins.
// The preset kubernetes has a target that only reports, and longhorn has no other.
const enforceTargets = `
presets: [nfd, nri-plugins, kubernetes, longhorn, azure-npm]
entries: [{name: own, resource: {version: v1, resource: things}, paths: [{path: status.nodes}]}]
objects:
- {name: nfd-features, resource: {version: v1, resource: things}, nodeName: {name: {}}}
- {name: pods, resource: {version: v1, resource: pods}, nodeName: {field: spec.nodeName}, reportOnly: true}
kernel: {runtimeEndpoint: /run/cri.sock, hostLocalNetworks: [/var/lib/cni/networks/a]}
nodeRecovery: {}
`

// enforcedTargets returns the sorted names of the targets that may remove something, as the agent's components receive them.
func enforcedTargets(cfg *Config) (names []string) {
	modes := cfg.Modes()
	for _, target := range cfg.StatusTargets() {
		modes[target.Name] = target.Mode
	}
	for _, table := range slices.Concat(cfg.Kernel.Targets(cfg.Modes(), "linux", nil), cfg.Kernel.Targets(cfg.Modes(), "windows", nil)) {
		modes[table.Name] = map[bool]status.Mode{true: status.Enforce}[table.Enforce]
	}
	modes[v1alpha1.RecoveryTarget] = cfg.RecoveryOptions("test").Mode
	for name, mode := range modes {
		if mode == status.Enforce {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func TestEnforce(t *testing.T) {
	for list, want := range map[string][]string{
		"":                       nil,
		"own":                    {"own"},
		"nri-balloons":           {"nri-balloons"},
		"nfd":                    {"nfd-feature-groups", "nfd-features", "node-resource-topologies"},
		"nri-plugins":            {"node-resource-topologies", "nri-balloons", "nri-template", "nri-topology-aware"},
		"kubernetes":             {"node-leases"},
		"azure-npm":              {"npm-pods"},
		"conntrack, hns":         {"conntrack", "hns"},
		"service-backends":       {"service-backends"},
		"host-local":             {"host-local"},
		"hns-sets, nodeRecovery": {"hns-sets", "nodeRecovery"},
		"'*'": {
			"conntrack", "hns", "host-local", "nfd-feature-groups", "nfd-features", "node-leases", "node-resource-topologies",
			"npm-pods", "nri-balloons", "nri-template", "nri-topology-aware", "own", "service-backends",
		},
	} {
		t.Run(list, func(t *testing.T) {
			body := "enforce: [" + list + "]" + enforceTargets
			framework.Equal(t, enforcedTargets(mustParse(t, body)), want)
			framework.Equal(t, enforcedTargets(mustParse(t, body+"paused: true")), nil)
		})
	}
}

func TestEnforcedTargets(t *testing.T) {
	cfg := mustParse(t, "enforce: [kubernetes, conntrack, hns]"+enforceTargets)
	framework.Equal(t, cfg.EnforcedTargets("linux"), map[string][]string{"kubernetes": {"node-leases"}, "conntrack": {"conntrack"}})
	framework.Equal(t, cfg.EnforcedTargets("windows"), map[string][]string{"kubernetes": {"node-leases"}, "hns": {"hns"}})

	const own = "resource: {version: v1, resource: things}, nodeName: {name: {}}"
	cfg = mustParse(t, "enforce: ['*']\npresets: [kured, nfd]\nobjects: [{name: own, "+own+"}, {name: other, reportOnly: true, "+own+"}]")
	framework.Equal(t, slices.Sorted(maps.Keys(cfg.EnforcedTargets("linux"))), []string{"*", "kured-lock", "own"})
}

// TestEnforceMistakes verifies that no mistake in what may be removed is ignored, and that each error says what to write.
func TestEnforceMistakes(t *testing.T) {
	const object = "resource: {version: v1, resource: things}, nodeName: {name: {}}"
	for body, want := range map[string]string{
		"presets: [kured]\nenforce: [kured, kurd]":        `enforce[1]: Invalid value: "kurd": is neither an enabled preset nor a configured target; the valid names are *, kured, kured-lock`,
		"enforce: [kured]":                                `enforce[0]: Invalid value: "kured": is neither`,
		"enforce: [kured]\npaused: true":                  `enforce[0]: Invalid value: "kured": is neither`,
		"enforce: [nodeRecovery]":                         `enforce[0]: Invalid value: "nodeRecovery": is neither`,
		"enforce: [conntrack]":                            `enforce[0]: Invalid value: "conntrack": is neither`,
		"enforce: [host-local]\nkernel: {}":               `enforce[0]: Invalid value: "host-local": is neither`,
		"enforce: [hns]\nkernel: {hns: {enabled: false}}": `enforce[0]: Invalid value: "hns": is neither`,
		"enforce: [longhorn]" + enforceTargets:            `enforce[0]: Invalid value: "longhorn": can only report`,
		"enforce: [pods]" + enforceTargets:                `enforce[0]: Invalid value: "pods": can only report`,

		"presets: [nfd]\nobjects: [{name: nfd, " + object + "}]": `objects[0].name: Invalid value: "nfd": is the name of an enabled preset`,
	} {
		assertSingleError(t, body, want)
	}

	_, err := Parse([]byte(header + "enforce: [typo]\npresets: [" + strings.Join(PresetNames(), ", ") + "]"))
	if err == nil || strings.HasSuffix(err.Error(), "...") {
		t.Errorf("got the error %v, want one with the complete list of names", err)
	}
}

func TestLockBesideNodeRecovery(t *testing.T) {
	const (
		prune  = "\nnodeRecovery: {confirm: Label, prune: {after: 10m}}"
		kured  = "\npresets: [kured, nfd]"
		entry  = "resource: {version: v1, resource: things}, paths: [{path: status.nodes}]"
		object = "resource: {version: v1, resource: things}, nodeName: {name: {}}"
		both   = "enforce: [nodeRecovery, kured]" + kured
	)
	for name, tc := range map[string]struct {
		body string
		want []string // parts of the error, or none if the file is valid
	}{
		"preset": {
			body: both + prune,
			want: []string{`enforce[1]: Invalid value: "kured"`, "(kured-lock)", "bad update", "remove nodeRecovery.prune", `remove "kured" from enforce`, "by hand"},
		},
		"target of a preset": {body: "enforce: [kured-lock, nodeRecovery]" + kured + prune, want: []string{"enforce[0]", `remove "kured-lock"`}},
		"wildcard":           {body: "enforce: ['*', nodeRecovery]" + kured + prune, want: []string{"(kured-lock)", `replace "*"`}},
		"named twice":        {body: "enforce: ['*', nodeRecovery, kured]" + kured + prune, want: []string{`replace "*"`, `remove "kured"`}},
		"paused":             {body: both + prune + "\npaused: true", want: []string{"(kured-lock)"}},
		"entry":              {body: "enforce: [own, nodeRecovery]\nentries: [{name: own, lock: true, " + entry + "}]" + prune, want: []string{"(own)"}},
		"object":             {body: "enforce: [own, nodeRecovery]\nobjects: [{name: own, lock: true, " + object + "}]" + prune, want: []string{"(own)"}},
		"two locks": {
			body: "enforce: ['*', nodeRecovery]\nobjects: [{name: own, lock: true, " + object + "}]" + kured + prune,
			want: []string{"(kured-lock, own)"},
		},
		"lock that replaces a target of a preset": {
			body: "enforce: [nfd, nodeRecovery]\nobjects: [{name: nfd-features, lock: true, " + object + "}]" + kured + prune,
			want: []string{"(nfd-features)", `replace "nfd"`},
		},
		"label beside an infrastructure source": { // the label still suffices for a Node without an object
			body: both + "\nnodeRecovery: {confirm: Label, prune: {after: 10m}, infrastructure: [{resource: {version: v1, resource: vms}, match: {providerID: spec.id}}]}",
			want: []string{"(kured-lock)"},
		},

		"no recovery":             {body: "enforce: [kured]" + kured},
		"taint alone":             {body: both + "\nnodeRecovery: {confirm: Label, taint: {after: 5m}}"},
		"prune without after":     {body: both + "\nnodeRecovery: {confirm: Label, prune: {minReadyEtcdMembers: 0}}"},
		"proof by infrastructure": {body: both + "\nnodeRecovery: {prune: {after: 10m}}"},
		"recovery only reports":   {body: "enforce: ['*']" + kured + prune},
		"lock only reports":       {body: "enforce: [nfd, nodeRecovery]" + kured + prune},
		"lock with reportOnly":    {body: "enforce: ['*', nodeRecovery]\nentries: [{name: own, lock: true, reportOnly: true, " + entry + "}]" + prune},
		"wildcard without a lock": {body: "enforce: ['*', nodeRecovery]\npresets: [nfd]" + prune},
	} {
		t.Run(name, func(t *testing.T) { expectParseResult(t, tc.body, tc.want) })
	}
}

func TestEnforcedTablesNeedRuntime(t *testing.T) {
	const (
		set    = `ipsets: [{name: members, namePattern: x, types: ["hash:ip"], scope: Node, writer: PerSandbox}]`
		bpfMap = "bpfMaps: [{name: endpoints, pinPath: /x, ipFields: [{size: 4}], scope: Node, writer: PerSandbox}]"
		tables = "\nkernel: {" + set + ", " + bpfMap + "}"
		npm    = "\npresets: [azure-npm, nfd]"
	)
	for name, tc := range map[string]struct {
		body string
		want []string // parts of the error, or none if the file is valid
	}{
		"ipset": {
			body: "enforce: [conntrack, members]" + tables,
			want: []string{`enforce[1]: Invalid value: "members"`, "(members)", "image is pulled", "set kernel.runtimeEndpoint", `remove "members" from enforce`},
		},
		"BPF map":           {body: "enforce: [endpoints]" + tables, want: []string{"(endpoints)"}},
		"preset":            {body: "enforce: [azure-npm]" + npm, want: []string{"(npm-pods)", `remove "azure-npm"`}},
		"table of a preset": {body: "enforce: [npm-pods]" + npm, want: []string{`remove "npm-pods"`}},
		"wildcard":          {body: "enforce: ['*']" + npm + tables, want: []string{"(endpoints, members, npm-pods)", `replace "*"`, "(conntrack, hns, nfd-"}},
		"paused":            {body: "enforce: [members]\npaused: true" + tables, want: []string{"(members)"}},

		"with a runtime":           {body: "enforce: ['*']" + npm + "\nkernel: {runtimeEndpoint: /run/cri.sock, " + set + ", " + bpfMap + "}"},
		"tables only report":       {body: "enforce: [nfd, conntrack, service-backends, hns, hns-sets]" + npm + tables},
		"only the built-in tables": {body: "enforce: ['*']\nkernel: {}"},
	} {
		t.Run(name, func(t *testing.T) { expectParseResult(t, tc.body, tc.want) })
	}
}

// expectParseResult checks that a file is valid if there are no parts, and otherwise that its error has all of them.
func expectParseResult(t *testing.T, body string, parts []string) {
	t.Helper()
	_, err := Parse([]byte(header + body))
	if isValid := len(parts) == 0; (err == nil) != isValid {
		t.Fatalf("got the error %v, want a valid file: %t", err, isValid)
	}
	for _, part := range parts {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("want %q in the error: %v", part, err)
		}
	}
}
