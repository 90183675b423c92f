package config

import (
	"cmp"
	"embed"
	"fmt"
	"path"
	"reflect"
	"slices"
	"strings"
)

// The presets are fragments of configurations, one file each, named after the preset. They begin with comments: what is
// left behind and for whom that matters; and, after an empty one, who writes it and who cleans it today.
//
//go:embed presets/*.yaml
var presetFiles embed.FS

// A Preset is a built-in set of targets.
type Preset struct {
	// Name by which a configuration asks for it.
	Name string
	// Summary says what it cleans and for whom.
	Summary string
	// Origin says who writes that, and who cleans it today.
	Origin string
	// YAML is the preset as a configuration, ready to be copied and changed.
	YAML string
	// Entries and Objects are its targets in the cluster, complete and valid.
	Entries []EntryTarget
	Objects []ObjectTarget
	// Kernel holds the preset's kernel tables, or is nil.
	Kernel *Kernel
}

// Presets are all built-in sets of targets, sorted by name. The caller may change what it gets.
func Presets() []Preset {
	files, err := presetFiles.ReadDir("presets")
	if err != nil {
		panic(fmt.Sprintf("config: the embedded presets cannot be read: %v", err)) // not built correctly
	}
	presets := make([]Preset, len(files))
	for i, file := range files {
		data, err := presetFiles.ReadFile("presets/" + file.Name())
		if err != nil {
			panic(fmt.Sprintf("config: the embedded presets cannot be read: %v", err))
		}
		presets[i] = newPreset(strings.TrimSuffix(file.Name(), path.Ext(file.Name())), string(data))
	}
	slices.SortFunc(presets, func(a, b Preset) int { return strings.Compare(a.Name, b.Name) })
	return presets
}

// newPreset makes a preset from its file, which a test has shown to be valid.
func newPreset(name, text string) Preset {
	c, err := Parse([]byte(text))
	if err != nil {
		panic(fmt.Sprintf("config: the built-in preset %s is not valid:\n%v", name, err))
	}
	summary, origin, _ := strings.Cut(leadingComment(text), "\n")
	return Preset{Name: name, Summary: summary, Origin: origin, YAML: text, Entries: c.Entries, Objects: c.Objects, Kernel: c.Kernel}
}

// leadingComment is the text of the comment lines that a file begins with, a line for each paragraph.
func leadingComment(text string) string {
	var words []string
	for line := range strings.Lines(text) {
		comment, ok := strings.CutPrefix(line, "#")
		if !ok {
			break
		}
		words = append(words, cmp.Or(strings.TrimSpace(comment), "\n"))
	}
	return strings.ReplaceAll(strings.Join(words, " "), " \n ", "\n")
}

// addPresets puts the targets of the presets that the configuration names before its own.
func (c *Config) addPresets(known []Preset) Errors {
	var found checks
	isOwn := map[string]bool{} // these override
	for _, target := range c.namedTargets() {
		isOwn[target.name] = true
	}
	type source struct {
		preset string
		target any
	}
	from := map[string]source{} // of each target that was added
	var added Config
	for i, name := range c.Presets {
		at := location("presets").item(i)
		index := slices.IndexFunc(known, func(p Preset) bool { return p.Name == name })
		switch {
		case index < 0:
			found.failf(at, "unknown preset %s; there are %s", quote(name), strings.Join(presetNames(known), ", "))
			continue
		case slices.Contains(c.Presets[:i], name):
			found.failf(at, "repeats the preset %s; keep one", name)
			continue
		}
		take := func(target string, value any) bool {
			if isOwn[target] {
				return false
			}
			if other, taken := from[target]; taken {
				if !reflect.DeepEqual(value, other.target) {
					found.failf(at, "the presets %s and %s both have a target %s; remove one preset, or give a target "+
						"of that name in this file, which replaces both", other.preset, name, target)
				}
				return false
			}
			from[target] = source{name, value}
			return true
		}
		known[index].addTo(&added, take)
	}
	c.Entries = append(added.Entries, c.Entries...)
	c.Objects = append(added.Objects, c.Objects...)
	if added.Kernel == nil {
		return found.errs
	}
	if c.Kernel == nil {
		c.Kernel = &Kernel{}
		applyDefaults(reflect.ValueOf(c.Kernel).Elem())
	}
	c.Kernel.IPSets = append(added.Kernel.IPSets, c.Kernel.IPSets...)
	c.Kernel.BPFMaps = append(added.Kernel.BPFMaps, c.Kernel.BPFMaps...)
	return found.errs
}

// addTo adds the targets that take agrees to.
func (p *Preset) addTo(c *Config, take func(name string, target any) bool) {
	for _, t := range p.Entries {
		if take(t.Name, t) {
			c.Entries = append(c.Entries, t)
		}
	}
	for _, t := range p.Objects {
		if take(t.Name, t) {
			c.Objects = append(c.Objects, t)
		}
	}
	if p.Kernel == nil {
		return
	}
	if c.Kernel == nil {
		c.Kernel = &Kernel{}
	}
	for _, t := range p.Kernel.IPSets {
		if take(t.Name, t) {
			c.Kernel.IPSets = append(c.Kernel.IPSets, t)
		}
	}
	for _, t := range p.Kernel.BPFMaps {
		if take(t.Name, t) {
			c.Kernel.BPFMaps = append(c.Kernel.BPFMaps, t)
		}
	}
}

func presetNames(presets []Preset) []string {
	names := make([]string, len(presets))
	for i, preset := range presets {
		names[i] = preset.Name
	}
	return names
}
