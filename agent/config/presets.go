package config

import (
	"embed"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// presetFiles holds one configuration file per preset. A file sets nothing but targets, and starts with a comment of
// up to three paragraphs, which become Preset.Summary, Preset.Origin and Preset.CheckedAgainst.
//
//go:embed presets/*.yaml
var presetFiles embed.FS

// Preset is a built-in set of targets for one product.
type Preset struct {
	// Name is the name used in Config.Presets.
	Name string
	// Summary describes the stale state that the preset covers.
	Summary string
	// Origin describes which component writes that state, and how it is cleaned up without unstale.
	Origin string
	// CheckedAgainst names the upstream repositories and revisions whose source was compared with the targets, such as
	// "owner/repo@0123abc (2026-07-01)". It is empty if the preset has not been checked.
	CheckedAgainst string
	// YAML is the preset's source, a valid configuration file.
	YAML string
	// Entries holds the preset's entry targets, with defaults applied.
	Entries []EntryTarget
	// Objects holds the preset's object targets, with defaults applied.
	Objects []ObjectTarget
	// Kernel holds the preset's kernel tables and the default kernel settings. It is nil if there are no tables.
	Kernel *Kernel
}

// Presets returns all presets, sorted by name. The caller may modify the result.
func Presets() []Preset {
	var presets []Preset
	for _, name := range presetNames() {
		preset, _ := loadPreset(name)
		presets = append(presets, preset)
	}
	return presets
}

// presetNames returns the sorted names of all presets.
func presetNames() []string {
	files, err := presetFiles.ReadDir("presets")
	if err != nil {
		panic(fmt.Sprintf("list embedded presets: %v", err))
	}
	names := make([]string, len(files))
	for i, file := range files {
		names[i] = strings.TrimSuffix(file.Name(), ".yaml")
	}
	slices.Sort(names)
	return names
}

// loadPreset parses the named preset, and returns false if it does not exist. It panics if the embedded file is
// invalid.
func loadPreset(name string) (Preset, bool) {
	data, err := presetFiles.ReadFile("presets/" + name + ".yaml")
	if err != nil {
		return Preset{}, false
	}
	cfg, err := Parse(data)
	if err != nil {
		panic(fmt.Sprintf("invalid preset %s:\n%v", name, err))
	}
	preset := Preset{Name: name, YAML: string(data), Entries: cfg.Entries, Objects: cfg.Objects, Kernel: cfg.Kernel}
	preset.Summary, preset.Origin, preset.CheckedAgainst = parsePresetHeader(preset.YAML)
	return preset, true
}

// parsePresetHeader returns the paragraphs of the comment at the top of a preset file, each as a single line. The
// third is optional, and has the form "Checked against REVISIONS."
func parsePresetHeader(text string) (summary, origin, checkedAgainst string) {
	header, _, _ := strings.Cut(text, "\napiVersion:")
	header, checkedAgainst, _ = strings.Cut(header, "\n#\n# Checked against ")
	summary, origin, _ = strings.Cut(header, "\n#\n")
	unwrap := func(comment string) string {
		return strings.ReplaceAll(strings.TrimPrefix(comment, "# "), "\n# ", " ")
	}
	return unwrap(summary), unwrap(origin), strings.TrimSuffix(unwrap(checkedAgainst), ".")
}

// addPresets inserts the targets of cfg.Presets before the targets of cfg. A preset's target is skipped if cfg defines
// a target of the same name. Two presets may share a target only if they define it identically.
func addPresets(cfg *Config, load func(name string) (Preset, bool)) field.ErrorList {
	merger := presetMerger{overridden: sets.New[string](), added: map[string]presetTarget{}}
	for _, target := range cfg.namedTargets() {
		merger.overridden.Insert(target.name)
	}
	var (
		entries []EntryTarget
		objects []ObjectTarget
		ipSets  []IPSet
		bpfMaps []BPFMap
	)
	seen := sets.New[string]()
	for i, name := range cfg.Presets {
		fldPath := field.NewPath("presets").Index(i)
		if seen.Has(name) {
			merger.errs = append(merger.errs, field.Duplicate(fldPath, name))
			continue
		}
		seen.Insert(name)
		preset, ok := load(name)
		if !ok {
			merger.errs = append(merger.errs, field.NotSupported(fldPath, name, presetNames()))
			continue
		}
		for _, t := range preset.Entries {
			if merger.admitTarget(name, t.Name, t, fldPath) {
				entries = append(entries, t)
			}
		}
		for _, t := range preset.Objects {
			if merger.admitTarget(name, t.Name, t, fldPath) {
				objects = append(objects, t)
			}
		}
		if preset.Kernel == nil {
			continue
		}
		for _, t := range preset.Kernel.IPSets {
			if merger.admitTarget(name, t.Name, t, fldPath) {
				ipSets = append(ipSets, t)
			}
		}
		for _, t := range preset.Kernel.BPFMaps {
			if merger.admitTarget(name, t.Name, t, fldPath) {
				bpfMaps = append(bpfMaps, t)
			}
		}
		if cfg.Kernel == nil {
			// Without its tables, a preset's kernel section holds only defaults.
			cfg.Kernel = new(*preset.Kernel)
			cfg.Kernel.IPSets, cfg.Kernel.BPFMaps = nil, nil
		}
	}
	cfg.Entries = slices.Concat(entries, cfg.Entries)
	cfg.Objects = slices.Concat(objects, cfg.Objects)
	if cfg.Kernel != nil {
		cfg.Kernel.IPSets = slices.Concat(ipSets, cfg.Kernel.IPSets)
		cfg.Kernel.BPFMaps = slices.Concat(bpfMaps, cfg.Kernel.BPFMaps)
	}
	return merger.errs
}

// presetMerger resolves name collisions between the targets of presets and of the configuration file.
type presetMerger struct {
	overridden sets.Set[string]        // names of the targets in the file
	added      map[string]presetTarget // admitted targets, by name
	errs       field.ErrorList
}

// presetTarget is a target of any kind, and the name of the preset that defines it.
type presetTarget struct {
	preset string
	target any
}

// admitTarget reports whether a preset's target should be added to the configuration. It records an error at fldPath if
// an earlier preset defines a different target of the same name.
func (m *presetMerger) admitTarget(preset, name string, target any, fldPath *field.Path) bool {
	if m.overridden.Has(name) {
		return false
	}
	earlier, exists := m.added[name]
	if !exists {
		m.added[name] = presetTarget{preset: preset, target: target}
		return true
	}
	if !reflect.DeepEqual(target, earlier.target) {
		detail := fmt.Sprintf("target %s conflicts with preset %s; remove one of the presets, or override the target in this file", name, earlier.preset)
		m.errs = append(m.errs, field.Invalid(fldPath, preset, detail))
	}
	return false
}
