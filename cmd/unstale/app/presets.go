package app

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/diagnosis/scan"
	"github.com/unstale/unstale/status/kube"
)

type presetsOptions struct {
	rbac     bool
	readOnly bool
	output   printer.Format
}

func newPresetsCommand() *cobra.Command {
	o := &presetsOptions{}
	cmd := &cobra.Command{
		Use:   "presets [NAME]",
		Short: "List the built-in presets, or print one",
		Long: `List the built-in presets. With NAME, print that preset as a configuration file,
or with --rbac the roles that sweeping it requires. With --rbac and --read-only,
print one ClusterRole that can read the resources of all presets.`,
		Example: `  unstale presets
  unstale presets nri-plugins
  unstale presets nri-plugins --rbac | kubectl apply -f -`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completePresets,
		RunE:              o.run,
	}
	cmd.Flags().BoolVar(&o.rbac, "rbac", false, "Print the RBAC roles for the preset")
	cmd.Flags().BoolVar(&o.readOnly, "read-only", false, "With --rbac, print a read-only role for all presets")
	addOutputFlag(cmd, &o.output)
	return cmd
}

func (o *presetsOptions) run(cmd *cobra.Command, args []string) (err error) {
	var manifests string
	switch {
	case o.readOnly && (!o.rbac || len(args) > 0):
		return usageErrorf("--read-only requires --rbac, and does not accept a preset")
	case o.readOnly:
		manifests, err = readOnlyRole()
	case o.rbac && len(args) == 0:
		return usageErrorf("--rbac requires the name of a preset, or --read-only")
	case o.rbac:
		manifests, err = presetRoles(args[0])
	case len(args) == 0:
		list := &printer.PresetList{TypeMeta: printer.TypeOf("PresetList")}
		for _, preset := range builtinPresets() {
			list.Items = append(list.Items, printer.PresetSummary{Name: preset.Name, Summary: preset.Summary})
		}
		return printer.Print(cmd.OutOrStdout(), o.output, list)
	default:
		preset, ok := findPreset(args[0])
		if !ok {
			return unknownPresetError(args[0])
		}
		paragraphs := []string{preset.Summary, "Impact: " + preset.Impact, "Upstream: " + preset.Upstream}
		if preset.ManualStep != "" {
			paragraphs = append(paragraphs, "Manual step: "+preset.ManualStep)
		}
		manifests = printer.Comment(paragraphs...) + preset.YAML
	}
	if err != nil {
		return err
	}
	return printer.Manifests(cmd.OutOrStdout(), o.output, manifests)
}

// builtinPresets returns the presets, which are parsed once. Callers must not modify them.
var builtinPresets = sync.OnceValue(config.Presets)

func presetNames() (names []string) {
	for _, preset := range builtinPresets() {
		names = append(names, preset.Name)
	}
	return names
}

// targetNames returns the names of a preset's targets, without its kernel tables.
func targetNames(preset config.Preset) []string {
	cfg := &config.Config{Entries: preset.Entries, Objects: preset.Objects}
	return cfg.TargetNames()
}

// reportOnlyTargets returns the targets that the presets only report.
func reportOnlyTargets() (targets []scan.ReportOnly) {
	for _, preset := range builtinPresets() {
		for _, target := range slices.Concat(preset.Entries, preset.Objects) {
			if target.Mode == status.Report {
				targets = append(targets, scan.ReportOnly{Target: target, Preset: preset.Name, ManualStep: preset.ManualStep})
			}
		}
	}
	return targets
}

func findPreset(name string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return p.Name == name })
}

func presetForTarget(target string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return slices.Contains(targetNames(p), target) })
}

func firstPreset(match func(config.Preset) bool) (config.Preset, bool) {
	for _, preset := range builtinPresets() {
		if match(preset) {
			return preset, true
		}
	}
	return config.Preset{}, false
}

func unknownPresetError(name string) error {
	return usageErrorf("unknown preset %q; the presets are: %s", name, strings.Join(presetNames(), ", "))
}

// presetConfig returns the configuration of a file that enforces the named presets. Repeated names are ignored, and
// an unknown name is a usage error.
//
// Unlike in a file, the targets of a preset with AnyNamespace cover all namespaces and names.
func presetConfig(names ...string) (*config.Config, error) {
	for _, name := range names {
		if _, ok := findPreset(name); !ok {
			return nil, unknownPresetError(name)
		}
	}

	// Parse a real document, so that the presets are expanded, defaulted and validated like those in a file.
	text, err := json.Marshal(map[string]any{
		"apiVersion": config.APIVersion,
		"kind":       config.Kind,
		"mode":       status.Enforce,
		"presets":    sets.List(sets.New(names...)),
	})
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse(text)
	if err != nil {
		return nil, err
	}

	for _, targets := range [][]status.Target{cfg.Entries, cfg.Objects} {
		for i := range targets {
			if preset, _ := presetForTarget(targets[i].Name); preset.AnyNamespace {
				targets[i].Namespace, targets[i].Names = "", nil
			}
		}
	}
	return cfg, nil
}

// presetRoles returns the manifests of the roles that a user needs to sweep a preset.
func presetRoles(name string) (string, error) {
	cfg, err := presetConfig(name)
	if err != nil {
		return "", err
	}

	var rules []kube.Rule
	targets := cfg.StatusTargets()
	if len(targets) > 0 {
		readReports := kube.Allow("", v1alpha1.SweepReports.Group, v1alpha1.SweepReports.Resource, "get", "list")
		rules = append(status.NodeRules(), kube.ClusterUIDRule(), readReports)
	}
	preset, _ := findPreset(name)
	for _, target := range targets {
		// The CLI searches everywhere, but the right to patch any DaemonSet would be the right to run code on every node.
		if i := slices.IndexFunc(preset.Entries, func(t status.Target) bool { return t.Name == target.Name }); i >= 0 && preset.AnyNamespace {
			rules = append(rules, kube.Allow("", target.Resource.Group, target.Resource.Resource, "get", "list"))
			target.Namespace, target.Names = preset.Entries[i].Namespace, preset.Entries[i].Names
		}
		rules = append(rules, status.Rules(&target)...)
	}
	if cfg.Kernel != nil {
		rules = append(rules, kernel.Rules()...)
	}
	return formatRoles("unstale-"+name, rules)
}

// readOnlyRole returns a ClusterRole for planning all presets and checking storage.
func readOnlyRole() (string, error) {
	cfg, err := presetConfig(presetNames()...)
	if err != nil {
		return "", err
	}
	byGroup := map[string][]string{
		"":                          {"nodes", "pods"},
		v1alpha1.SweepReports.Group: {v1alpha1.SweepReports.Resource},
	}
	for _, resource := range status.StorageResources() {
		byGroup[resource.Group] = append(byGroup[resource.Group], resource.Resource)
	}
	for _, t := range cfg.StatusTargets() {
		byGroup[t.Resource.Group] = append(byGroup[t.Resource.Group], t.Resource.Resource)
	}

	var rules []kube.Rule
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		resources := sets.New(byGroup[group]...) // several targets can have the same resource
		rules = append(rules, kube.Rule{PolicyRule: rbacv1.PolicyRule{
			APIGroups: []string{group},
			Resources: sets.List(resources),
			Verbs:     []string{"get", "list"},
		}})
	}
	return formatRoles("unstale-read-only", rules)
}

// formatRoles returns a ClusterRole for the rules without a namespace, and a Role for each namespace.
func formatRoles(name string, rules []kube.Rule) (string, error) {
	byNamespace := map[string][]rbacv1.PolicyRule{}
	for _, rule := range rules {
		isSameRule := func(other rbacv1.PolicyRule) bool { return reflect.DeepEqual(other, rule.PolicyRule) }
		if !slices.ContainsFunc(byNamespace[rule.Namespace], isSameRule) {
			byNamespace[rule.Namespace] = append(byNamespace[rule.Namespace], rule.PolicyRule)
		}
	}

	var manifests []string
	for _, namespace := range slices.Sorted(maps.Keys(byNamespace)) {
		role := rbacv1.Role{
			TypeMeta:   metav1.TypeMeta{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "Role"},
			ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: namespace},
			Rules:      byNamespace[namespace],
		}
		if namespace == "" {
			role.Kind = "ClusterRole" // a ClusterRole has all the fields of a Role
		}
		text, err := yaml.Marshal(role)
		if err != nil {
			return "", err
		}
		manifests = append(manifests, string(text))
	}
	return strings.Join(manifests, "---\n"), nil
}
