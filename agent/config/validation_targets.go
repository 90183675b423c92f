package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/noderecovery"
)

// reservedNames are the targets that the configuration does not name, because there is one of each.
var reservedNames = []string{"conntrack", "neighbors", "hns", "hnsOrphans", "nodeRecovery"}

// maxDeletesPerSecond is more than an API server should be asked for.
const maxDeletesPerSecond = 1000

// A namedTarget is a target's name and where it is given.
type namedTarget struct {
	name string
	at   location
}

// namedTargets are the targets that have names, of all kinds.
func (c *Config) namedTargets() []namedTarget {
	var targets []namedTarget
	add := func(list location, index int, name string) {
		targets = append(targets, namedTarget{name: name, at: list.item(index)})
	}
	for i := range c.Entries {
		add("entries", i, c.Entries[i].Name)
	}
	for i := range c.Objects {
		add("objects", i, c.Objects[i].Name)
	}
	if c.Kernel != nil {
		for i := range c.Kernel.IPSets {
			add("kernel.ipsets", i, c.Kernel.IPSets[i].Name)
		}
		for i := range c.Kernel.BPFMaps {
			add("kernel.bpfMaps", i, c.Kernel.BPFMaps[i].Name)
		}
	}
	return targets
}

// TargetNames are the names of all targets, those of the presets too.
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

// targetNames checks the names of all targets together: one name, one target, whatever its kind.
func (f *checks) targetNames(c *Config) {
	first := map[string]location{}
	for _, target := range c.namedTargets() {
		at := target.at.field("name")
		if !f.required(at, target.name, "my-target") {
			continue
		}
		if slices.Contains(reservedNames, target.name) {
			f.failf(at, "must not be %s, which is the name of a target that the agent has of its own",
				quote(target.name))
			continue
		}
		f.label(at, target.name)
		if other, taken := first[target.name]; taken {
			f.failf(at, "must be unique, but %s is also the name of %s", quote(target.name), other)
			continue
		}
		first[target.name] = target.at
	}
}

func (f *checks) entries(at location, c EntryTarget) {
	f.resource(at.field("resource"), c.Resource)
	f.namespace(at.field("namespace"), c.Namespace)
	first := map[string]int{}
	for i, name := range c.Names {
		inner := at.field("names").item(i)
		f.objectName(inner, name)
		if other, taken := first[name]; taken {
			f.failf(inner, "repeats names[%d]; keep one", other)
			continue
		}
		first[name] = i
	}
	f.entryPaths(at.field("paths"), c.Paths)
	if len(c.Paths) > 0 && c.ClearOnStop && strings.HasPrefix(c.Paths[0].Path, "metadata.") {
		f.failf(at.field("clearOnStop"), "takes paths below status only")
	}
	f.livenessSource(at.field("livenessSource"), c.LivenessSource)
	if c.GracePeriod != nil {
		f.between(at.field("gracePeriod"), *c.GracePeriod, time.Second, time.Hour)
	}
	f.mode(at.field("mode"), c.Mode)
}

func (f *checks) resource(at location, c Resource) {
	if c.Group != "" {
		f.objectName(at.field("group"), c.Group)
	}
	if f.required(at.field("version"), c.Version, "v1alpha1") {
		f.label(at.field("version"), c.Version)
	}
	if f.required(at.field("resource"), c.Resource, "topologyawarepolicies") &&
		len(validation.IsDNS1123Label(c.Resource)) > 0 {
		f.failf(at.field("resource"),
			"must be the plural, lower-case name of the resource, such as topologyawarepolicies, without a "+
				"subresource; got %s", quote(c.Resource))
	}
}

// entryItself is the NodeField of entries that are their node's name themselves, or have it in them.
const entryItself = "."

// entryPaths wants at least one path, all below status or all in the metadata, none the same as another or inside it:
// two removals of one entry in one write would fail that write.
func (f *checks) entryPaths(at location, paths []EntryPath) {
	if len(paths) == 0 {
		f.failf(at, "is required: at least one, such as {path: status.nodes}")
	}
	parsed := make([]document.FieldPath, len(paths))
	for i, c := range paths {
		if c.NodeField != "" && c.NodeField != entryItself {
			if _, err := document.ParseFieldPath(c.NodeField); err != nil {
				f.failf(at.item(i).field("nodeField"), "%v", err)
			}
		}
		f.pattern(at.item(i).field("pattern"), c.Pattern)
		inner := at.item(i).field("path")
		path, err := document.ParseFieldPath(c.Path)
		switch {
		case err != nil:
			f.failf(inner, "%v", err)
			continue
		case !(path[0] == "status" && len(path) > 1) && c.Path != "metadata.annotations" && c.Path != "metadata.labels":
			f.failf(inner, "must lie below status, such as status.nodes, or be metadata.annotations or "+
				"metadata.labels, got %s", quote(c.Path))
			continue
		}
		if clash := clashing(path, parsed[:i]); clash != "" {
			f.failf(inner, "%s; keep one", clash)
		} else if i > 0 && parsed[0] != nil && parsed[0][0] != path[0] {
			f.failf(inner, "cannot be combined with %s, because the two are written apart; make a target for each",
				parsed[0])
		}
		parsed[i] = path
	}
}

// pattern wants a regular expression with one group.
func (f *checks) pattern(at location, text string) {
	if text == "" {
		return
	}
	if pattern, err := regexp.Compile(text); err != nil {
		f.failf(at, "must be a regular expression: %v", err)
	} else if pattern.NumSubexp() != 1 {
		f.failf(at,
			`must have exactly one group, which finds the node's name, such as "^ready-on-(.+)$"; for others write (?:...)`)
	}
}

// clashing says which of the other paths (nil is none) is the same as a path, or inside it, or around it.
func clashing(path document.FieldPath, others []document.FieldPath) string {
	for i, other := range others {
		switch {
		case other == nil:
		case slices.Equal(path, other):
			return fmt.Sprintf("repeats paths[%d]", i)
		case isInside(path, other):
			return fmt.Sprintf("lies inside paths[%d]", i)
		case isInside(other, path):
			return fmt.Sprintf("has paths[%d] inside it", i)
		}
	}
	return ""
}

// isInside says whether inner leads to something inside what outer leads to.
func isInside(inner, outer document.FieldPath) bool {
	return len(inner) > len(outer) && slices.Equal(inner[:len(outer)], outer)
}

func (f *checks) livenessSource(at location, c LivenessSource) {
	if c.Node != nil && c.Pods != nil {
		f.failf(at, "must be either node or pods, not both")
	}
	if c.Pods != nil {
		f.pods(at.field("pods"), *c.Pods)
	}
}

func (f *checks) objects(at location, c ObjectTarget) {
	f.resource(at.field("resource"), c.Resource)
	if c.Resource.Group == "" && c.Resource.Resource == "nodes" {
		f.failf(at.field("resource"), "must not be the Nodes themselves; only nodeRecovery deletes those")
	}
	f.namespace(at.field("namespace"), c.Namespace)
	f.nodeName(at.field("nodeName"), c.NodeName)
	if _, err := labels.Parse(c.LabelSelector); err != nil {
		f.failf(at.field("labelSelector"), "must be a label selector such as app=x, got %s: %v", quote(c.LabelSelector),
			err)
	}
	f.livenessSource(at.field("livenessSource"), c.LivenessSource)
	if c.GracePeriod != nil {
		f.between(at.field("gracePeriod"), *c.GracePeriod, time.Second, time.Hour)
	}
	f.inRange(at.field("deletesPerSecond"), c.DeletesPerSecond, 1, maxDeletesPerSecond)
	keepIf := at.field("keepIf")
	if c.KeepIf.Annotation != "" {
		f.qualifiedKey(keepIf.field("annotation"), c.KeepIf.Annotation)
	} else if c.KeepIf.Value != "" {
		f.failf(keepIf.field("annotation"), "is required with a value, such as example.com/keep")
	}
	f.mode(at.field("mode"), c.Mode)
}

func (f *checks) nodeName(at location, c NodeName) {
	f.pattern(at.field("pattern"), c.Pattern)
	given := 0
	if c.Label != "" {
		given++
		f.qualifiedKey(at.field("label"), c.Label)
	}
	if c.Name != nil {
		given++
	}
	if c.Field != "" {
		given++
		switch path, err := document.ParseFieldPath(c.Field); {
		case err != nil:
			f.failf(at.field("field"), "%v", err)
		case !status.CanNameNode(path):
			f.failf(at.field("field"),
				"must be metadata.name, metadata.namespace, a label or annotation such as "+
					"metadata.annotations[example.com/node], metadata.ownerReferences.Node, or lie outside of "+
					"metadata; got %s", quote(c.Field))
		}
	}
	if given != 1 {
		f.failf(at,
			"must be exactly one of label, name and field, such as {label: example.com/node-name} or {name: {}}")
	}
}
