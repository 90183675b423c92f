package app

import (
	"slices"

	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/status"
)

// agentTarget is a target from the agents' configuration that a command without --config has added to the presets.
type agentTarget struct {
	agents *agentConfig
	// originals holds the presets' targets that this one replaces, because it is a copy of them.
	originals []status.Target
}

// mergedTargets is the result of addAgentTargets.
type mergedTargets struct {
	all   []status.Target
	added map[string]agentTarget // by name
	// omitted has the targets that are missing from all, because another release has a different one of that name.
	omitted map[*agentConfig][]string
}

// addAgentTargets returns the presets' targets together with the agents' own. A copy of a preset's target replaces it, so that nothing
// counts twice and the limits of the copy apply, unless some agents also use the original.
func addAgentTargets(presets []status.Target, configs []*agentConfig) mergedTargets {
	presets = slices.Clone(presets)
	for i := range presets {
		preset := &presets[i]
		for _, agents := range configs {
			protects := func(own status.Target) bool {
				return own.ReportOnly && (selection.IsCopyOf(&own, preset) || selection.Overlaps(&own, preset))
			}
			if !agents.usesPreset(preset.Name) && slices.ContainsFunc(agents.ownTargets(), protects) {
				preset.ReportOnly, preset.Mode = true, status.Report
			}
		}
	}

	merged := mergedTargets{all: slices.Clone(presets), added: map[string]agentTarget{}, omitted: map[*agentConfig][]string{}}
	for _, agents := range configs {
		for _, own := range agents.ownTargets() {
			originals := slices.DeleteFunc(slices.Clone(presets), func(preset status.Target) bool {
				isInUse := slices.ContainsFunc(configs, func(a *agentConfig) bool { return a.usesPreset(preset.Name) })
				return isInUse || !selection.IsCopyOf(&own, &preset)
			})
			others := slices.DeleteFunc(slices.Clone(merged.all), func(t status.Target) bool {
				return t.FromPreset && slices.ContainsFunc(originals, func(original status.Target) bool { return original.Name == t.Name })
			})
			switch i := slices.IndexFunc(others, func(t status.Target) bool { return t.Name == own.Name }); {
			case i < 0:
				merged.all = slices.Concat(others, []status.Target{own})
				merged.added[own.Name] = agentTarget{agents: agents, originals: originals}
			case !selection.Covers(&others[i], &own):
				merged.omitted[agents] = append(merged.omitted[agents], own.Name)
			}
		}
	}
	return merged
}

// limitToPresets returns the part of the targets that a sweep without --config may remove. That is what the presets cover, so that
// a change of the agents' configuration cannot widen a scheduled sweep.
func limitToPresets(targets []status.Target, added map[string]agentTarget) (limited []status.Target) {
	add := func(target status.Target) {
		if !slices.ContainsFunc(limited, func(t status.Target) bool { return t.Name == target.Name }) {
			limited = append(limited, target)
		}
	}
	for _, target := range targets {
		if target.FromPreset {
			add(target)
		}
		for _, preset := range added[target.Name].originals {
			if common, ok := selection.CommonTarget(target, preset, added[target.Name].agents.cfg.GracePeriod.Duration); ok {
				add(common)
			}
		}
	}
	return limited
}
