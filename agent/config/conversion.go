package config

import (
	"fmt"
	"regexp"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// StatusTargets are the shared resources, and the resources with an object per node, that the configuration says to
// keep clean, in the form that the package status takes. The configuration must come from Load or Parse.
func (c *Config) StatusTargets() []status.Target {
	targets := make([]status.Target, len(c.Entries), len(c.Entries)+len(c.Objects))
	for i, target := range c.Entries {
		targets[i] = status.Target{
			Name:           target.Name,
			Resource:       target.Resource.GroupVersionResource(),
			Namespace:      target.Namespace,
			Names:          target.Names,
			Paths:          entryPaths(target.Paths),
			Trusted:        target.Trusted,
			LivenessSource: target.LivenessSource.pods(),
			Mode:           moreCautious(c.Mode, target.Mode),
			GracePeriod:    target.GracePeriod.or(c.GracePeriod),
			MaxStale:       int(c.MaxStale),
			MaxRemovals:    c.MaxRemovals,
		}
	}
	for _, target := range c.Objects {
		targets = append(targets, status.Target{
			Name:          target.Name,
			Resource:      target.Resource.GroupVersionResource(),
			Namespace:     target.Namespace,
			LabelSelector: target.LabelSelector,
			Objects: &status.Objects{
				NodeName: status.NodeNameSource{
					Name: target.NodeName.Name != nil, Label: target.NodeName.Label,
					Field:   optionalFieldPath(target.NodeName.Field),
					Pattern: optionalPattern(target.NodeName.Pattern),
				},
				KeepAnnotation: target.KeepIf.Annotation, KeepValue: target.KeepIf.Value,
				DeletesPerSecond: target.DeletesPerSecond, DeleteManaged: target.DeleteManaged, ReportOnly: target.Mode == status.Report,
			},
			Trusted:        target.Trusted,
			LivenessSource: target.LivenessSource.pods(),
			Mode:           moreCautious(c.Mode, target.Mode),
			GracePeriod:    target.GracePeriod.or(c.GracePeriod),
			MaxStale:       int(c.MaxStale),
			MaxRemovals:    c.MaxRemovals,
		})
	}
	return targets
}

// pods are those that a key or object lives with; nil: it lives with its node.
func (c *LivenessSource) pods() *status.PodSelector {
	if c.Pods == nil {
		return nil
	}
	return &status.PodSelector{Namespace: c.Pods.Namespace, LabelSelector: c.Pods.LabelSelector}
}

// AgentMode returns what agents do with targets and Nodes: they report until the configuration says Enforce.
func (c *Config) AgentMode() status.Mode { return moreCautious(c.Mode) }

// moreCautious returns Enforce only if every mode is Enforce, otherwise Report: the top level is the emergency stop
// for all, and a target that was told to report is not made to write by what stands above it.
func moreCautious(modes ...status.Mode) status.Mode {
	for _, mode := range modes {
		if mode != status.Enforce {
			return status.Report
		}
	}
	return status.Enforce
}

func entryPaths(paths []EntryPath) []document.EntryPath {
	converted := make([]document.EntryPath, len(paths))
	for i, p := range paths {
		converted[i] = document.EntryPath{Path: mustParseFieldPath(p.Path), Pattern: optionalPattern(p.Pattern)}
		if p.NodeField == entryItself {
			converted[i].NodeField = document.FieldPath{}
		} else {
			converted[i].NodeField = optionalFieldPath(p.NodeField)
		}
	}
	return converted
}

// optionalPattern compiles a pattern that validation has compiled before; nil: there is none.
func optionalPattern(text string) *regexp.Regexp {
	if text == "" {
		return nil
	}
	return regexp.MustCompile(text)
}

func optionalFieldPath(text string) document.FieldPath {
	if text == "" {
		return nil
	}
	return mustParseFieldPath(text)
}

// mustParseFieldPath parses a path that validation has parsed before.
func mustParseFieldPath(text string) document.FieldPath {
	path, err := document.ParseFieldPath(text)
	if err != nil {
		panic(fmt.Sprintf("config: a configuration that was not validated: the path %v", err))
	}
	return path
}
