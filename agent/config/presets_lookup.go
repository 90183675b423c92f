package config

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
)

// SharedPresets is like Presets, but parses them only once. Callers must not modify them.
var SharedPresets = sync.OnceValue(Presets)

// PresetOnlyReports reports whether a preset has a target of this name that only reports.
func PresetOnlyReports(target string) bool {
	preset, _ := PresetForTarget(target)
	return slices.ContainsFunc(slices.Concat(preset.Entries, preset.Objects), func(t status.Target) bool { return t.Name == target && t.ReportOnly })
}

// FindPreset returns one of SharedPresets by its name.
func FindPreset(name string) (Preset, bool) {
	return firstPreset(func(p Preset) bool { return p.Name == name })
}

// PresetForTarget returns the first of SharedPresets that has an entry or object target of this name.
func PresetForTarget(target string) (Preset, bool) {
	return firstPreset(func(p Preset) bool { return slices.Contains(p.TargetNames(), target) })
}

func firstPreset(match func(Preset) bool) (Preset, bool) {
	for _, preset := range SharedPresets() {
		if match(preset) {
			return preset, true
		}
	}
	return Preset{}, false
}

// ForPresets returns the configuration of a file that enforces the named presets, for the CLI. Repeated names are ignored.
//
// Unlike in a file, the targets of a preset with AnyNamespace cover all namespaces and names.
func ForPresets(names ...string) (*Config, error) {
	// Parse a real document, so that the presets are expanded, defaulted and validated like those in a file.
	const document = `{apiVersion: %s, kind: %s, presets: [%s]}`
	cfg, err := Parse(fmt.Appendf(nil, document, APIVersion, Kind, strings.Join(sets.List(sets.New(names...)), ", ")))
	if err != nil {
		return nil, err
	}
	// In the document, this would require a container runtime for the presets' kernel tables, which the CLI never changes.
	cfg.Enforce = []string{"*"}

	for _, targets := range [][]status.Target{cfg.Entries, cfg.Objects} {
		for i := range targets {
			if preset, _ := PresetForTarget(targets[i].Name); preset.AnyNamespace {
				targets[i].Namespace, targets[i].Names = "", nil
			}
		}
	}
	return cfg, nil
}

// ArgumentFor returns the argument of the CLI that selects only this target: the name of its preset if that has no other.
func ArgumentFor(target *status.Target) string {
	if preset, _ := PresetForTarget(target.Name); target.FromPreset && len(preset.TargetNames()) == 1 {
		return preset.Name
	}
	return target.Name
}

// TargetsOutsidePresets returns the names of the targets in a report that are not built in.
func TargetsOutsidePresets(report *v1alpha1.SweepReport) (names []string) {
	for _, target := range report.Status.Targets {
		if _, isPreset := PresetForTarget(target.Name); !isPreset && target.Name != v1alpha1.RecoveryTarget {
			names = append(names, target.Name)
		}
	}
	return names
}
