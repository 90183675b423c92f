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
		preset, _ := loadPreset(name) // every listed preset exists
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

// parsePresetHeader splits the comment at the top of a preset file into its paragraphs, and returns each paragraph as a
// single line. The optional third paragraph has the form "Checked against REVISIONS." checkedAgainst holds only the
// REVISIONS part.
func parsePresetHeader(text string) (summary, origin, checkedAgainst string) {
	const paragraphBreak = "\n#\n"
	header, _, _ := strings.Cut(text, "\napiVersion:")
	description, revisions, _ := strings.Cut(header, paragraphBreak+"# Checked against ")
	summary, origin, _ = strings.Cut(description, paragraphBreak)
	checkedAgainst = strings.TrimSuffix(joinCommentLines(revisions), ".")
	return joinCommentLines(summary), joinCommentLines(origin), checkedAgainst
}

// joinCommentLines converts the lines of a YAML comment to a single line without comment markers.
func joinCommentLines(comment string) string {
	comment = strings.TrimPrefix(comment, "# ")
	return strings.ReplaceAll(comment, "\n# ", " ")
}

// addPresets reads each preset in cfg.Presets with the load function, and inserts the preset's targets before cfg's own
// targets. It skips a preset's target if cfg has a target of the same name. It returns an error for:
//   - a repeated or unknown preset;
//   - two presets that define different targets of the same name.
func addPresets(cfg *Config, load func(name string) (Preset, bool)) field.ErrorList {
	merger := newPresetMerger(cfg)
	var allErrs field.ErrorList
	seen := sets.New[string]()
	for i, name := range cfg.Presets {
		fldPath := field.NewPath("presets").Index(i)
		if seen.Has(name) {
			allErrs = append(allErrs, field.Duplicate(fldPath, name))
			continue
		}
		seen.Insert(name)

		preset, ok := load(name)
		if !ok {
			allErrs = append(allErrs, field.NotSupported(fldPath, name, presetNames()))
			continue
		}
		allErrs = append(allErrs, merger.addPreset(name, &preset, fldPath)...)

		// The preset's kernel tables need a kernel section. If the file has none, copy the preset's section, whose settings
		// are all defaults. Leave out its tables, because prependTargets adds them below.
		if preset.Kernel != nil && cfg.Kernel == nil {
			defaults := *preset.Kernel
			defaults.IPSets, defaults.BPFMaps = nil, nil
			cfg.Kernel = &defaults
		}
	}
	merger.prependTargets(cfg)
	return allErrs
}

// presetMerger collects the targets of presets, and resolves name collisions among them and with the configuration file.
type presetMerger struct {
	overridden sets.Set[string]        // names of the targets in the file
	added      map[string]presetTarget // collected targets, by name

	// The collected targets, in the order of their presets.
	entries []EntryTarget
	objects []ObjectTarget
	ipSets  []IPSet
	bpfMaps []BPFMap
}

// presetTarget is a target of any kind, and the name of the preset that defines it.
type presetTarget struct {
	preset string
	target any
}

// newPresetMerger returns a merger that skips a preset's target if cfg has a target of the same name.
func newPresetMerger(cfg *Config) *presetMerger {
	merger := &presetMerger{overridden: sets.New[string](), added: map[string]presetTarget{}}
	for _, target := range cfg.namedTargets() {
		merger.overridden.Insert(target.name)
	}
	return merger
}

// addPreset collects the targets of a preset. It returns an error at fldPath for each target that conflicts with an
// earlier preset.
func (m *presetMerger) addPreset(presetName string, preset *Preset, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for _, target := range preset.Entries {
		allErrs = append(allErrs, mergeTarget(m, &m.entries, presetName, target.Name, target, fldPath)...)
	}
	for _, target := range preset.Objects {
		allErrs = append(allErrs, mergeTarget(m, &m.objects, presetName, target.Name, target, fldPath)...)
	}
	if preset.Kernel != nil {
		for _, target := range preset.Kernel.IPSets {
			allErrs = append(allErrs, mergeTarget(m, &m.ipSets, presetName, target.Name, target, fldPath)...)
		}
		for _, target := range preset.Kernel.BPFMaps {
			allErrs = append(allErrs, mergeTarget(m, &m.bpfMaps, presetName, target.Name, target, fldPath)...)
		}
	}
	return allErrs
}

// mergeTarget appends a preset's target to *list, which is one of the target lists in m. It skips the target if the
// file or an earlier preset already uses the target's name. If the earlier preset defines the target differently,
// mergeTarget also returns an error at fldPath.
func mergeTarget[T any](m *presetMerger, list *[]T, presetName, targetName string, target T, fldPath *field.Path) field.ErrorList {
	if m.overridden.Has(targetName) {
		return nil
	}
	earlier, exists := m.added[targetName]
	if !exists {
		m.added[targetName] = presetTarget{preset: presetName, target: target}
		*list = append(*list, target)
		return nil
	}
	if reflect.DeepEqual(target, earlier.target) {
		return nil
	}
	detail := fmt.Sprintf("target %s conflicts with preset %s; remove one of the presets, or override the target in this file",
		targetName, earlier.preset)
	return field.ErrorList{field.Invalid(fldPath, presetName, detail)}
}

// prependTargets inserts the collected targets before the targets of cfg.
func (m *presetMerger) prependTargets(cfg *Config) {
	cfg.Entries = slices.Concat(m.entries, cfg.Entries)
	cfg.Objects = slices.Concat(m.objects, cfg.Objects)
	if cfg.Kernel != nil {
		cfg.Kernel.IPSets = slices.Concat(m.ipSets, cfg.Kernel.IPSets)
		cfg.Kernel.BPFMaps = slices.Concat(m.bpfMaps, cfg.Kernel.BPFMaps)
	}
}
