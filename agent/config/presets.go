package config

import (
	"cmp"
	"embed"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// presetFiles holds one file per preset, with two YAML documents. The first has the fields of Preset that have a JSON
// name. The second is a configuration that sets nothing but targets.
//
//go:embed presets/*.yaml
var presetFiles embed.FS

// Preset is a built-in set of targets for one product.
type Preset struct {
	// Summary describes the stale state that the preset covers.
	Summary string `json:"summary"`
	// Impact says in one sentence what an operator suffers from that state.
	Impact string `json:"impact"`
	// Upstream says whether the product still leaks at the checked revision: "Leaks.", "Leaks in some cases.",
	// "Fixed.", "Cleans up." or "Not verified.", followed by one sentence.
	Upstream string `json:"upstream"`
	// ManualStep says what to do about an item of a report-only target. $NODE and $OBJECT stand for the names of its
	// node and its object.
	ManualStep string `json:"manualStep"`
	// AnyNamespace is true if labels or annotations alone identify the product's objects, and the namespace and names of
	// a target only limit the permissions of agents. The CLI then ignores both.
	AnyNamespace bool `json:"anyNamespace"`
	// DetectionGroups lists the API groups of which any shows that a cluster needs the preset. It defaults to the group of the
	// first target if that is a custom resource.
	DetectionGroups []string `json:"detectionGroups"`

	// Name is the name of the file without its extension, as used in Config.Presets.
	Name string `json:"-"`
	// YAML is the preset's configuration, with its comments. It is a valid configuration file.
	YAML string `json:"-"`
	// Entries holds the preset's entry targets, with defaults applied.
	Entries []status.Target `json:"-"`
	// Objects holds the preset's object targets, with defaults applied.
	Objects []status.Target `json:"-"`
	// Kernel holds the preset's kernel tables and the default kernel settings. It is nil if there are no tables.
	Kernel *Kernel `json:"-"`
}

// TargetNames returns the names of the preset's entry and object targets. For its kernel tables, see Kernel.IPSetAndMapNames.
func (p *Preset) TargetNames() []string { return namesOf(p.Entries, p.Objects) }

// Presets returns all presets, sorted by name. The caller may modify the result.
func Presets() []Preset {
	var presets []Preset
	for _, name := range PresetNames() {
		preset, _ := loadPreset(name) // every listed preset exists
		presets = append(presets, preset)
	}
	return presets
}

// PresetNames returns the sorted names of all presets.
func PresetNames() []string {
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
	fields, configuration, _ := strings.Cut(string(data), "\n---\n")
	preset := Preset{Name: name, YAML: configuration}
	cfg, err := Parse([]byte(configuration))
	if err := cmp.Or(err, yaml.UnmarshalStrict([]byte(fields), &preset)); err != nil {
		panic(fmt.Sprintf("invalid preset %s:\n%v", name, err))
	}
	preset.Entries, preset.Objects, preset.Kernel = cfg.Entries, cfg.Objects, cfg.Kernel
	if targets := cfg.StatusTargets(); preset.DetectionGroups == nil && len(targets) > 0 && kube.IsCustomGroup(targets[0].Resource.Group) {
		preset.DetectionGroups = []string{targets[0].Resource.Group}
	}
	return preset, true
}

// addPresets inserts the targets of cfg.Presets before cfg's own. It skips a target whose name the file or an earlier
// preset already uses. Presets that share a name define the same target.
func addPresets(cfg *Config) field.ErrorList {
	names := sets.New(cfg.TargetNames()...)
	isTaken := func(name string) bool {
		taken := names.Has(name)
		names.Insert(name)
		return taken
	}
	isTargetTaken := func(t status.Target) bool { return isTaken(t.Name) }

	cfg.presetTargets = map[string][]string{}
	var allErrs field.ErrorList
	var entries, objects []status.Target
	var ipSets []IPSet
	var bpfMaps []BPFMap
	for i, name := range cfg.Presets {
		fldPath := field.NewPath("presets").Index(i)
		if slices.Index(cfg.Presets, name) < i {
			allErrs = append(allErrs, field.Duplicate(fldPath, name))
			continue
		}
		preset, ok := loadPreset(name)
		if !ok {
			allErrs = append(allErrs, field.NotSupported(fldPath, name, PresetNames()))
			continue
		}
		cfg.presetTargets[name] = append(preset.TargetNames(), preset.Kernel.IPSetAndMapNames()...)

		for _, targets := range [][]status.Target{preset.Entries, preset.Objects} {
			for j := range targets {
				targets[j].FromPreset = true
			}
		}
		entries = append(entries, slices.DeleteFunc(preset.Entries, isTargetTaken)...)
		objects = append(objects, slices.DeleteFunc(preset.Objects, isTargetTaken)...)
		if kernel := preset.Kernel; kernel != nil {
			ipSets = append(ipSets, slices.DeleteFunc(kernel.IPSets, func(s IPSet) bool { return isTaken(s.Name) })...)
			bpfMaps = append(bpfMaps, slices.DeleteFunc(kernel.BPFMaps, func(m BPFMap) bool { return isTaken(m.Name) })...)
			// Without its tables, the preset's kernel section has only the defaults.
			kernel.IPSets, kernel.BPFMaps = nil, nil
			cfg.Kernel = cmp.Or(cfg.Kernel, kernel)
		}
	}

	cfg.Entries = slices.Concat(entries, cfg.Entries)
	cfg.Objects = slices.Concat(objects, cfg.Objects)
	if cfg.Kernel != nil {
		cfg.Kernel.IPSets = slices.Concat(ipSets, cfg.Kernel.IPSets)
		cfg.Kernel.BPFMaps = slices.Concat(bpfMaps, cfg.Kernel.BPFMaps)
	}
	return allErrs
}
