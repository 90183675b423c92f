package app

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
)

// builtinPresets returns the presets, which are parsed once. Callers must not modify them.
var builtinPresets = sync.OnceValue(config.Presets)

func presetNames() (names []string) {
	for _, preset := range builtinPresets() {
		names = append(names, preset.Name)
	}
	return names
}

// reportOnlyTargets returns the targets that the presets only report.
func reportOnlyTargets() (targets []scan.ReportOnly) {
	for _, preset := range builtinPresets() {
		for _, target := range slices.Concat(preset.Entries, preset.Objects) {
			if target.ReportOnly {
				targets = append(targets, scan.ReportOnly{Target: target, Preset: preset.Name, ManualStep: preset.ManualStep})
			}
		}
	}
	return targets
}

// presetOnlyReports reports whether a preset has a target of this name that only reports.
func presetOnlyReports(target string) bool {
	return slices.ContainsFunc(reportOnlyTargets(), func(r scan.ReportOnly) bool { return r.Name == target })
}

func findPreset(name string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return p.Name == name })
}

func presetForTarget(target string) (config.Preset, bool) {
	return firstPreset(func(p config.Preset) bool { return slices.Contains(p.TargetNames(), target) })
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
	const document = `{apiVersion: %s, kind: %s, presets: [%s]}`
	cfg, err := config.Parse(fmt.Appendf(nil, document, config.APIVersion, config.Kind, strings.Join(sets.List(sets.New(names...)), ", ")))
	if err != nil {
		return nil, err
	}
	// In the document, this would require a container runtime for the presets' kernel tables, which the CLI never changes.
	cfg.Enforce = []string{"*"}

	for _, targets := range [][]status.Target{cfg.Entries, cfg.Objects} {
		for i := range targets {
			if preset, _ := presetForTarget(targets[i].Name); preset.AnyNamespace {
				targets[i].Namespace, targets[i].Names = "", nil
			}
		}
	}
	return cfg, nil
}
