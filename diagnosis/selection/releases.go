package selection

import (
	"maps"
	"slices"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// Release stands for the agents of one SweepReport.
type Release struct {
	Report *v1alpha1.SweepReport
	// Config is empty if the report does not name it. If it cannot be read, it has only its Source, and Err says why.
	Config
	Err error
	// IsSourceGone is true if the cause of Err is that the ConfigMap does not exist.
	IsSourceGone bool
	// Unknown names the targets of the agents that the command does not know.
	Unknown []string
	// Adapted names the agents' own targets of which LimitToPresets has kept a part, and Excluded names the others.
	Adapted, Excluded []string
}

// IsRead reports whether the configuration of the agents is known.
func (r *Release) IsRead() bool { return r.Source != "" && r.Err == nil }

// OwnTargets returns the targets that come from no preset.
func (r *Release) OwnTargets() []status.Target {
	return slices.DeleteFunc(slices.Clone(r.Targets), func(t status.Target) bool { return t.FromPreset })
}

// usesPreset reports whether the agents have a preset's target as it is built in.
func (r *Release) usesPreset(target string) bool {
	return slices.ContainsFunc(r.Targets, func(t status.Target) bool { return t.FromPreset && t.Name == target })
}

// addedTarget is a target from the agents' configuration that a command without --config has added to the presets.
type addedTarget struct {
	release *Release
	// originals holds the presets' targets that this one replaces, because it is a copy of them.
	originals []status.Target
}

// Merge selects the targets of Config together with the agents' own. A copy of a preset's target replaces it, so that nothing counts
// twice and the limits of the copy apply, unless some agents also use the original. A target stays unknown if another release has a
// different one of that name.
func (s *Selection) Merge() {
	presets := slices.Clone(s.Config.Targets)
	for i := range presets {
		preset := &presets[i]
		for _, release := range s.Releases {
			protects := func(own status.Target) bool {
				return own.ReportOnly && (isCopyOf(&own, preset) || overlaps(&own, preset))
			}
			if !release.usesPreset(preset.Name) && slices.ContainsFunc(release.OwnTargets(), protects) {
				preset.ReportOnly, preset.Mode = true, status.Report
			}
		}
	}

	s.Targets, s.added = slices.Clone(presets), map[string]addedTarget{}
	for _, release := range s.Releases {
		for _, own := range release.OwnTargets() {
			originals := slices.DeleteFunc(slices.Clone(presets), func(preset status.Target) bool {
				isInUse := slices.ContainsFunc(s.Releases, func(r *Release) bool { return r.usesPreset(preset.Name) })
				return isInUse || !isCopyOf(&own, &preset)
			})
			others := slices.DeleteFunc(slices.Clone(s.Targets), func(t status.Target) bool { return t.FromPreset && indexOf(originals, t.Name) >= 0 })
			switch i := indexOf(others, own.Name); {
			case i < 0:
				s.Targets = slices.Concat(others, []status.Target{own})
				s.added[own.Name] = addedTarget{release: release, originals: originals}
			case !Covers(&others[i], &own):
				release.Unknown = append(release.Unknown, own.Name)
			}
		}
	}
}

// Named returns the targets that have one of the names, or that replace a preset's target that has.
func (s *Selection) Named(names []string) []status.Target {
	isNamed := func(t status.Target) bool { return slices.Contains(names, t.Name) }
	return slices.DeleteFunc(slices.Clone(s.Targets), func(t status.Target) bool {
		return !isNamed(t) && !slices.ContainsFunc(s.added[t.Name].originals, isNamed)
	})
}

// AddedNames returns the sorted names of the targets that Merge has added.
func (s *Selection) AddedNames() []string { return slices.Sorted(maps.Keys(s.added)) }

// LimitToPresets keeps the part of the targets that a sweep without --config may remove. That is what the presets cover, so that
// a change of the agents' configuration cannot widen a scheduled sweep.
func (s *Selection) LimitToPresets() {
	var limited []status.Target
	for _, target := range s.Targets {
		if target.FromPreset {
			limited = AppendNew(limited, target)
			continue
		}
		release, isAdapted := s.added[target.Name].release, false
		for _, preset := range s.added[target.Name].originals {
			if common, ok := commonTarget(target, preset, release.GracePeriod); ok {
				limited, isAdapted = AppendNew(limited, common), true
			}
		}
		if isAdapted {
			release.Adapted = append(release.Adapted, target.Name)
		} else {
			release.Excluded = append(release.Excluded, target.Name)
		}
	}
	s.Targets, s.added = limited, nil // what remains is part of the presets
}

// Restorable returns the targets that undo may write to, and the agents' configurations that have added some. Unlike in Merge,
// a copy replaces nothing, because the original may have removed something before the copy was made.
//
// It excludes the targets that their preset only reports, because they never remove anything. It keeps a target that the user has
// made report-only, perhaps after an incident.
func (s *Selection) Restorable(presetOnlyReports func(target string) bool) (targets []status.Target, sources []string) {
	targets = slices.Clone(s.Config.Targets)
	for _, release := range s.Releases {
		if own := release.OwnTargets(); len(own) > 0 {
			targets, sources = append(targets, own...), append(sources, release.Source)
		}
	}
	return slices.DeleteFunc(targets, func(t status.Target) bool { return t.ReportOnly && presetOnlyReports(t.Name) }), sources
}
