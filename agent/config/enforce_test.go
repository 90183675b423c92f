package config

import (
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
	for _, table := range slices.Concat(cfg.Kernel.Targets(cfg.Modes(), "linux"), cfg.Kernel.Targets(cfg.Modes(), "windows")) {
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

	_, err := Parse([]byte(header + "enforce: [typo]\npresets: [" + strings.Join(presetNames(), ", ") + "]"))
	if err == nil || strings.HasSuffix(err.Error(), "...") {
		t.Errorf("got the error %v, want one with the complete list of names", err)
	}
}
