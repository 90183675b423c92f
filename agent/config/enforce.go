package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/status"
)

// Modes returns the mode of every target by name, including node recovery and the kernel tables of every OS. It is the only
// place where enforce, paused and reportOnly are combined. For RBAC, the chart follows the same rule in unstale.targets.
func (c *Config) Modes() map[string]status.Mode {
	modes := map[string]status.Mode{}
	for _, target := range c.allTargetNames() {
		modes[target] = status.Report
	}
	if c.Paused {
		return modes
	}
	choices := c.enforceChoices()
	for _, name := range c.Enforce {
		for target := range choices[name] {
			modes[target] = status.Enforce
		}
	}
	return modes
}

// EnforcedTargets maps each name in enforce to the targets that it stands for on the given GOOS, even during a pause. It
// omits the names that have only tables of another OS. The user's own targets and locks also count as named if "*" covers them,
// because nobody configures those for a product that is not installed.
func (c *Config) EnforcedTargets(goos string) map[string][]string {
	local := sets.New(c.TargetNames()...).Insert(c.Kernel.TargetNames(goos)...)
	choices := c.enforceChoices()
	enforced := map[string][]string{}
	for _, name := range c.Enforce {
		if targets := choices[name].Intersection(local); targets.Len() > 0 {
			enforced[name] = sets.List(targets)
		}
	}
	for _, target := range slices.Concat(c.Entries, c.Objects) {
		if (!target.FromPreset || target.Lock) && slices.Contains(enforced["*"], target.Name) {
			enforced[target.Name] = []string{target.Name}
		}
	}
	return enforced
}

func (c *Config) allTargetNames() []string {
	return slices.Concat(c.TargetNames(), c.Kernel.TargetNames("linux"), c.Kernel.TargetNames("windows"))
}

// enforceChoices maps each name that the list may hold to the targets that it enforces.
func (c *Config) enforceChoices() map[string]sets.Set[string] {
	enforceable := sets.New(c.allTargetNames()...)
	for _, target := range slices.Concat(c.Entries, c.Objects) {
		if target.ReportOnly {
			enforceable.Delete(target.Name)
		}
	}
	// Node recovery deletes Nodes, and hns-sets can overwrite a change by NPM, so both must be named.
	choices := map[string]sets.Set[string]{"*": enforceable.Clone().Delete(v1alpha1.RecoveryTarget, hns.SetTargetName)}
	for target := range enforceable {
		choices[target] = sets.New(target)
	}
	for preset, targets := range c.presetTargets {
		if removing := enforceable.Intersection(sets.New(targets...)); removing.Len() > 0 {
			choices[preset] = removing
		}
	}
	return choices
}

// validateEnforce checks the list after the targets of presets have been added. It reports only the first error, which is long.
func validateEnforce(cfg *Config) field.ErrorList {
	choices := cfg.enforceChoices()
	i := slices.IndexFunc(cfg.Enforce, func(name string) bool { return choices[name] == nil })
	if i < 0 {
		return nil
	}
	name := cfg.Enforce[i]
	detail := "is neither an enabled preset nor a configured target; the valid names are " + strings.Join(slices.Sorted(maps.Keys(choices)), ", ")
	if cfg.presetTargets[name] != nil || slices.Contains(cfg.TargetNames(), name) {
		detail = "can only report, because of reportOnly: true; remove it from this list"
	}
	return field.ErrorList{field.Invalid(field.NewPath("enforce").Index(i), name, detail)}
}

// MayEnforceLocks reports whether enforce may cover a target with lock: true. It may not if node recovery deletes Nodes with a
// label as its only proof. A node that an update has broken protects the others by keeping its lock, and the agents would
// themselves cause the deletion for which they release that lock. A pause makes no difference, so that resuming cannot fail.
func (c *Config) MayEnforceLocks() bool {
	recovery := c.NodeRecovery
	prunesByLabel := recovery != nil && recovery.Confirm == ConfirmLabel && recovery.Prune.After != nil
	return !prunesByLabel || !slices.Contains(c.Enforce, v1alpha1.RecoveryTarget) // no other name covers node recovery
}

// validateEnforcedLocks applies MayEnforceLocks to each name in the list, after the targets of presets have been added.
func validateEnforcedLocks(cfg *Config) field.ErrorList {
	if cfg.MayEnforceLocks() {
		return nil
	}
	locks := sets.New[string]()
	for _, target := range slices.Concat(cfg.Entries, cfg.Objects) {
		if target.Lock {
			locks.Insert(target.Name)
		}
	}
	return rejectEnforced(cfg, locks, "agents may not release a lock (%s) while nodeRecovery deletes Nodes with confirm: Label. "+
		"If a bad update broke the lock's holder, the agents would delete its Node and release the lock, and the update could break the next node. "+
		"Either remove nodeRecovery.prune, or %s, and release the lock by hand when needed")
}

// validateEnforcedTables requires a container runtime if enforce covers an ipset or a BPF map. A kubelet reports a pod's IP only
// after it has pulled the images, the host's links do not show every pod, and an entry that is wrongly removed may never return.
// Conntrack and HNS need no runtime, because a connection has a start time, and an HNS endpoint shows that a sandbox has the IP.
// As for locks, a pause makes no difference.
func validateEnforcedTables(cfg *Config) field.ErrorList {
	if cfg.Kernel == nil || cfg.Kernel.RuntimeEndpoint != "" {
		return nil
	}
	tables := sets.New(cfg.Kernel.IPSetAndMapNames()...)
	return rejectEnforced(cfg, tables, "agents may not scrub an ipset or a BPF map (%s) without the container runtime. "+
		"While a pod's image is pulled, the API server does not know the pod's IP, and the node's links may not show it, so the agents could remove that pod's entries. "+
		"Either set kernel.runtimeEndpoint to the runtime's socket, such as unix:///run/containerd/containerd.sock, or %s")
}

// rejectEnforced returns an error for each name in enforce that covers any of the forbidden targets. The format of the error
// takes two strings: those targets, and the edit of enforce that leaves them out.
func rejectEnforced(cfg *Config, forbidden sets.Set[string], format string) field.ErrorList {
	var allErrs field.ErrorList
	choices := cfg.enforceChoices()
	for i, name := range cfg.Enforce {
		covered := choices[name].Intersection(forbidden)
		if covered.Len() == 0 {
			continue
		}
		edit := fmt.Sprintf("remove %q from enforce", name)
		if others := choices[name].Difference(forbidden); others.Len() > 0 {
			edit = fmt.Sprintf("replace %q in enforce with the other targets that it covers (%s)", name, strings.Join(sets.List(others), ", "))
		}
		detail := fmt.Sprintf(format, strings.Join(sets.List(covered), ", "), edit)
		allErrs = append(allErrs, field.Invalid(field.NewPath("enforce").Index(i), name, detail))
	}
	return allErrs
}
