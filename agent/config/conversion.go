package config

import (
	"fmt"
	"regexp"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/noderecovery"
)

// StatusTargets converts the entry targets and the object targets, in that order. c must have been validated.
func (c *Config) StatusTargets() []status.Target {
	targets := make([]status.Target, 0, len(c.Entries)+len(c.Objects))
	for i := range c.Entries {
		targets = append(targets, c.convertEntryTarget(&c.Entries[i]))
	}
	for i := range c.Objects {
		targets = append(targets, c.convertObjectTarget(&c.Objects[i]))
	}
	return targets
}

// TargetNames returns the names of all entry, object, ipset and BPF map targets, including the targets of presets. If
// node recovery is configured, the result also has the name of the node recovery target.
func (c *Config) TargetNames() []string {
	var names []string
	for _, target := range c.namedTargets() {
		names = append(names, target.name)
	}
	if c.NodeRecovery != nil {
		names = append(names, noderecovery.Target)
	}
	return names
}

// AgentMode returns the mode in which agents handle entries, objects and Nodes: Enforce if the top-level mode is
// Enforce, and Report if it is Report or unset.
func (c *Config) AgentMode() status.Mode { return combineModes(c.Mode) }

// combineModes returns Enforce if every mode is Enforce, and Report otherwise.
func combineModes(modes ...status.Mode) status.Mode {
	for _, mode := range modes {
		if mode != status.Enforce {
			return status.Report
		}
	}
	return status.Enforce
}

// convertEntryTarget converts a validated entry target, and fills in the settings that it inherits from c.
func (c *Config) convertEntryTarget(target *EntryTarget) status.Target {
	return status.Target{
		Name:        target.Name,
		Resource:    target.Resource.GroupVersionResource(),
		Namespace:   target.Namespace,
		Names:       target.Names,
		Paths:       convertEntryPaths(target.Paths),
		Trusted:     target.Trusted,
		Mode:        combineModes(c.Mode, target.Mode),
		ReportOnly:  target.Mode == status.Report,
		GracePeriod: ptr.Deref(target.GracePeriod, c.GracePeriod).Duration,
		MaxStale:    int(c.MaxStale),
		MaxRemovals: c.MaxRemovals,
	}
}

// convertObjectTarget converts a validated object target, and fills in the settings that it inherits from c.
func (c *Config) convertObjectTarget(target *ObjectTarget) status.Target {
	return status.Target{
		Name:          target.Name,
		Resource:      target.Resource.GroupVersionResource(),
		Namespace:     target.Namespace,
		LabelSelector: target.LabelSelector,
		Objects: &status.Objects{
			NodeName: status.NodeNameSource{
				Name:    target.NodeName.Name != nil,
				Label:   target.NodeName.Label,
				Field:   mustParseFieldPath(target.NodeName.Field),
				Pattern: mustCompilePattern(target.NodeName.Pattern),
			},
			KeepAnnotation:   target.KeepIf.Annotation,
			KeepValue:        target.KeepIf.Value,
			DeletesPerSecond: target.DeletesPerSecond,
			DeleteManaged:    target.DeleteManaged,
			IgnoreOwnerKinds: convertOwnerKinds(target.IgnoreOwnerKinds),
		},
		Trusted:     target.Trusted,
		Mode:        combineModes(c.Mode, target.Mode),
		ReportOnly:  target.Mode == status.Report,
		GracePeriod: ptr.Deref(target.GracePeriod, c.GracePeriod).Duration,
		MaxStale:    int(c.MaxStale),
		MaxRemovals: c.MaxRemovals,
	}
}

func convertOwnerKinds(kinds []OwnerKind) []schema.GroupKind {
	var converted []schema.GroupKind
	for _, kind := range kinds {
		converted = append(converted, schema.GroupKind(kind))
	}
	return converted
}

func convertEntryPaths(paths []EntryPath) []document.EntryPath {
	converted := make([]document.EntryPath, len(paths))
	for i, path := range paths {
		converted[i] = convertEntryPath(path)
	}
	return converted
}

// convertEntryPath parses the field paths and the pattern of path. It panics if one of them is malformed.
func convertEntryPath(path EntryPath) document.EntryPath {
	converted := document.EntryPath{
		Path:    mustParseFieldPath(path.Path),
		Pattern: mustCompilePattern(path.Pattern),
		Keys:    path.Keys,
	}
	if path.NodeField == nodeFieldSelf {
		// An empty, non-nil NodeField selects the entry's value. A nil NodeField selects the default, such as the key
		// in a map.
		converted.NodeField = document.FieldPath{}
	} else {
		converted.NodeField = mustParseFieldPath(path.NodeField)
	}
	return converted
}

// mustCompilePattern compiles a validated regular expression. It returns nil if pattern is empty.
func mustCompilePattern(pattern string) *regexp.Regexp {
	if pattern == "" {
		return nil
	}
	return regexp.MustCompile(pattern)
}

// mustParseFieldPath parses a validated field path. It returns nil if text is empty.
func mustParseFieldPath(text string) document.FieldPath {
	if text == "" {
		return nil
	}
	path, err := document.ParseFieldPath(text)
	if err != nil {
		panic(fmt.Sprintf("configuration was not validated: %v", err))
	}
	return path
}
