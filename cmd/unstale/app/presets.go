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
	"github.com/unstale/unstale/status/kube"
)

func newPresetsCommand() *cobra.Command {
	var rbac, readOnly bool
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "presets [NAME]",
		Short: "List the built-in presets, or print one",
		Long: `List the built-in presets. With NAME, print that preset as a configuration file, or with --rbac the roles that
sweeping it requires. With --rbac and --read-only, print one ClusterRole that can read the resources of all presets.`,
		Example: `  unstale presets
  unstale presets nri-plugins
  unstale presets nri-plugins --rbac | kubectl apply -f -`,
		Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: func(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
			return filterCompletions(presetNames(), prefix)
		},
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			var manifests string
			switch {
			case readOnly && (!rbac || len(args) > 0):
				err = usageErrorf("--read-only requires --rbac, and does not accept a preset")
			case readOnly:
				manifests, err = readOnlyRole()
			case len(args) == 0 && rbac:
				err = usageErrorf("--rbac requires the name of a preset, or --read-only")
			case len(args) == 0:
				return printer.Print(cmd.OutOrStdout(), output, newPresetList())
			case rbac:
				manifests, err = presetRoles(args[0])
			default:
				preset, ok := findPreset(args[0])
				if !ok {
					return unknownPresetError(args[0])
				}
				manifests = preset.YAML
			}
			if err != nil {
				return err
			}
			return printer.Manifests(cmd.OutOrStdout(), output, manifests)
		},
	}
	cmd.Flags().BoolVar(&rbac, "rbac", false, "Print the RBAC roles for the preset")
	cmd.Flags().BoolVar(&readOnly, "read-only", false, "With --rbac, print a read-only role for all presets")
	addOutputFlag(cmd, &output)
	return cmd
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
	return (&config.Config{Entries: preset.Entries, Objects: preset.Objects}).TargetNames()
}

func findPreset(name string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return p.Name == name })
}

// presetForTarget returns the first preset that has a target with this name.
func presetForTarget(target string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return slices.Contains(targetNames(p), target) })
}

func firstPreset(match func(config.Preset) bool) (config.Preset, bool) {
	if i := slices.IndexFunc(builtinPresets(), match); i >= 0 {
		return builtinPresets()[i], true
	}
	return config.Preset{}, false
}

func unknownPresetError(name string) error {
	return usageErrorf("unknown preset %q; the presets are: %s", name, strings.Join(presetNames(), ", "))
}

// presetConfig returns a configuration that consists of presets.
func presetConfig(names ...string) (*config.Config, error) {
	for _, name := range names {
		if _, ok := findPreset(name); !ok {
			return nil, unknownPresetError(name)
		}
	}
	text, err := json.Marshal(map[string]any{"apiVersion": config.APIVersion, "kind": config.Kind, "presets": slices.Compact(slices.Sorted(slices.Values(names)))})
	if err != nil {
		return nil, err
	}
	return config.Parse(text)
}

func newPresetList() *printer.PresetList {
	list := &printer.PresetList{TypeMeta: printer.TypeOf("PresetList")}
	for _, preset := range builtinPresets() {
		list.Items = append(list.Items, printer.PresetSummary{Name: preset.Name, Summary: preset.Summary})
	}
	return list
}

// presetRoles returns a ClusterRole for sweeping a preset, and a Role for each namespace that a target is limited to.
func presetRoles(name string) (string, error) {
	cfg, err := presetConfig(name)
	if err != nil {
		return "", err
	}
	cfg.Mode = status.Enforce
	var rules []kube.Rule
	if targets := cfg.StatusTargets(); len(targets) > 0 {
		rules = append(status.NodeRules(), kube.ClusterUIDRule(), kube.Allow("", v1alpha1.SweepReports.Group, v1alpha1.SweepReports.Resource, "get", "list"))
		for _, t := range targets {
			rules = append(rules, status.Rules(&t)...)
			if t.Objects != nil && t.Mode == status.Enforce {
				// A sweep reads each object for the undo file, and records an Event for its deletion.
				rules = append(rules, kube.Allow(t.Namespace, t.Resource.Group, t.Resource.Resource, "get"), kube.Allow(t.Namespace, "", "events", "create"))
			}
		}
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
		rules = append(rules, kube.Rule{PolicyRule: rbacv1.PolicyRule{APIGroups: []string{group}, Resources: sets.List(sets.New(byGroup[group]...)), Verbs: []string{"get", "list"}}})
	}
	return formatRoles("unstale-read-only", rules)
}

// formatRoles returns the manifests of one role for each namespace in rules.
func formatRoles(name string, rules []kube.Rule) (string, error) {
	byNamespace := map[string][]rbacv1.PolicyRule{}
	for _, rule := range rules {
		if !slices.ContainsFunc(byNamespace[rule.Namespace], func(r rbacv1.PolicyRule) bool { return reflect.DeepEqual(r, rule.PolicyRule) }) {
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
