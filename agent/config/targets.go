package config

import (
	"cmp"
	"slices"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/status"
)

// StatusTargets returns the targets of entries and then those of objects, with the top-level settings applied.
func (c *Config) StatusTargets() []status.Target {
	targets := slices.Concat(c.Entries, c.Objects)
	modes := c.Modes()
	for i := range targets {
		t := &targets[i]
		t.Mode = modes[t.Name]
		if t.GracePeriod == 0 || t.FromPreset { // a preset can only lengthen it
			t.GracePeriod = max(t.GracePeriod, c.GracePeriod.Duration)
		}
		t.MaxStale = int(c.MaxStale)
		t.MaxRemovals = c.MaxRemovals
	}
	return targets
}

// TargetNames returns the names of all entry, object, ipset and BPF map targets, including the targets of presets. If
// node recovery is configured, the result also has the name of the node recovery target.
func (c *Config) TargetNames() []string {
	names := append(namesOf(c.Entries, c.Objects), c.Kernel.IPSetAndMapNames()...)
	if c.NodeRecovery != nil {
		names = append(names, v1alpha1.RecoveryTarget)
	}
	return names
}

func namesOf(entries, objects []status.Target) (names []string) {
	for _, target := range slices.Concat(entries, objects) {
		names = append(names, target.Name)
	}
	return names
}

var builtinTargetNames = sets.New(
	conntrack.TargetName, backend.TargetName, hns.ACLTargetName, hns.SetTargetName, hostlocal.TargetName)

// validateTargets adds the rules of the file to status.Target.Validate: each target is in the right list, and has a
// name that no other target, kernel table or enabled preset has.
func validateTargets(cfg *Config) field.ErrorList {
	var allErrs field.ErrorList
	seen := sets.New[string]()
	claimName := func(name string, itemPath *field.Path) {
		switch namePath := itemPath.Child("name"); {
		case name == "":
			allErrs = append(allErrs, field.Required(namePath, ""))
		case builtinTargetNames.Has(name):
			allErrs = append(allErrs, field.Invalid(namePath, name, "is reserved for a built-in target"))
		case slices.Contains(cfg.Presets, name):
			allErrs = append(allErrs, field.Invalid(namePath, name, "is the name of an enabled preset, so enforce could not tell them apart"))
		case seen.Has(name):
			allErrs = append(allErrs, field.Duplicate(namePath, name))
		}
		seen.Insert(name)
	}

	for i, target := range cfg.Entries {
		itemPath := field.NewPath("entries").Index(i)
		claimName(target.Name, itemPath)
		// The chart's RBAC rules for entries do not expect a selector.
		if target.Objects != nil || target.LabelSelector != "" {
			const detail = "nodeName, labelSelector, matchAnnotations, keepIfAnnotated and ignoreOwnerKinds are allowed only in the list of objects"
			allErrs = append(allErrs, field.Forbidden(itemPath, detail))
			continue
		}
		allErrs = append(allErrs, target.Validate(itemPath)...)
	}
	for i, target := range cfg.Objects {
		itemPath := field.NewPath("objects").Index(i)
		claimName(target.Name, itemPath)
		if target.Paths != nil {
			allErrs = append(allErrs, field.Forbidden(itemPath.Child("paths"), "is allowed only in the list of entries"))
			continue
		}
		target.Objects = cmp.Or(target.Objects, &status.Objects{}) // so that the error asks for nodeName, not for paths
		allErrs = append(allErrs, target.Validate(itemPath)...)
	}

	if cfg.Kernel == nil {
		return allErrs
	}
	claimTableName := func(name string, itemPath *field.Path) {
		claimName(name, itemPath)
		allErrs = append(allErrs, status.ValidateSyntax(name, validation.IsDNS1123Label, itemPath.Child("name"))...)
	}
	for i, set := range cfg.Kernel.IPSets {
		claimTableName(set.Name, field.NewPath("kernel", "ipsets").Index(i))
	}
	for i, bpfMap := range cfg.Kernel.BPFMaps {
		claimTableName(bpfMap.Name, field.NewPath("kernel", "bpfMaps").Index(i))
	}
	return allErrs
}
