package app

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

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
		rules = append(status.NodeRules(), kube.ClusterUIDRule(), readReports, agentConfigRule())
	}
	preset, _ := config.FindPreset(name)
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

// readOnlyRole returns a ClusterRole for planning all presets, checking storage and finding the control plane.
func readOnlyRole() (string, error) {
	cfg, err := config.ForPresets(config.PresetNames()...)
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
	slice := stuck.APIServerSlice
	apiServers := kube.Allow("", slice.Resource.Group, slice.Resource.Resource, "get")
	apiServers.ResourceNames = []string{slice.Name}
	return formatRoles("unstale-read-only", append(rules, apiServers, agentConfigRule()))
}

// agentConfigRule allows reading the ConfigMap of a release with the usual name, in any namespace.
func agentConfigRule() kube.Rule {
	rule := kube.Allow("", "", "configmaps", "get")
	rule.ResourceNames = []string{"unstale"}
	return rule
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
