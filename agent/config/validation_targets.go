package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/neighbor"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/noderecovery"
)

// maxDeletesPerSecond limits the load that one target can put on the API server.
const maxDeletesPerSecond = 1000

// reservedTargetNames holds the names of the built-in targets.
var reservedTargetNames = sets.New(conntrack.TargetName, neighbor.TargetName, hns.ACLTargetName, hns.OrphanTargetName, noderecovery.Target)

// namedTarget is the name of a target and the path of its name field.
type namedTarget struct {
	name    string
	fldPath *field.Path
}

// namedTargets returns the entry, object, ipset and BPF map targets of c.
func (c *Config) namedTargets() []namedTarget {
	var targets []namedTarget
	add := func(name string, listPath *field.Path, index int) {
		targets = append(targets, namedTarget{name: name, fldPath: listPath.Index(index).Child("name")})
	}
	for i := range c.Entries {
		add(c.Entries[i].Name, field.NewPath("entries"), i)
	}
	for i := range c.Objects {
		add(c.Objects[i].Name, field.NewPath("objects"), i)
	}
	if c.Kernel != nil {
		for i := range c.Kernel.IPSets {
			add(c.Kernel.IPSets[i].Name, field.NewPath("kernel", "ipsets"), i)
		}
		for i := range c.Kernel.BPFMaps {
			add(c.Kernel.BPFMaps[i].Name, field.NewPath("kernel", "bpfMaps"), i)
		}
	}
	return targets
}

// validateTargetNames checks that the target names are valid, and unique across all kinds of targets.
func validateTargetNames(cfg *Config) field.ErrorList {
	var allErrs field.ErrorList
	seen := sets.New[string]()
	for _, target := range cfg.namedTargets() {
		switch {
		case reservedTargetNames.Has(target.name):
			allErrs = append(allErrs, field.Invalid(target.fldPath, target.name, "is reserved for a built-in target"))
		case target.name != "" && seen.Has(target.name):
			allErrs = append(allErrs, field.Duplicate(target.fldPath, target.name))
		default:
			allErrs = append(allErrs, validateName(target.name, validation.IsDNS1123Label, target.fldPath)...)
		}
		seen.Insert(target.name)
	}
	return allErrs
}

func validateEntryTarget(target *EntryTarget, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateResource(target.Resource, fldPath.Child("resource")),
		validateOptionalName(target.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
		validateResourceNames(target.Names, fldPath.Child("names")),
		validateEntryPaths(target.Paths, fldPath.Child("paths")),
		validateLivenessSource(target.LivenessSource, fldPath.Child("livenessSource")),
		validateGracePeriod(target.GracePeriod, fldPath.Child("gracePeriod")),
		validateEnum(target.Mode, fldPath.Child("mode"), status.Enforce, status.Report),
	)
	if target.ClearOnStop && len(target.Paths) > 0 && strings.HasPrefix(target.Paths[0].Path, "metadata.") {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("clearOnStop"), "requires paths under status"))
	}
	return append(allErrs, validateEntryDeletion(target, fldPath)...)
}

// validateEntryDeletion applies status.Target.ValidateDeletion to an entry target. It converts only the fields that the
// check reads, because convertEntryTarget panics if other fields are invalid.
func validateEntryDeletion(target *EntryTarget, fldPath *field.Path) field.ErrorList {
	converted := status.Target{
		Resource:            target.Resource.GroupVersionResource(),
		RemoveLastFinalizer: target.RemoveLastFinalizer,
		Mode:                status.Enforce, // removeLastFinalizer is rejected for storage even in Report mode
	}
	for _, item := range target.Paths {
		// validateEntryPaths reports the paths that cannot be parsed.
		if path, err := document.ParseFieldPath(item.Path); err == nil {
			converted.Paths = append(converted.Paths, document.EntryPath{Path: path})
		}
	}
	return converted.ValidateDeletion(fldPath)
}

// validateResourceNames checks that the names are valid and distinct. The list may be omitted, which selects every
// resource. It must not be empty, so that a template that yields no names does not select every resource by accident.
func validateResourceNames(names []string, fldPath *field.Path) field.ErrorList {
	if names != nil && len(names) == 0 {
		return field.ErrorList{field.Invalid(fldPath, names, "must not be empty; omit the field to select all resources")}
	}

	var allErrs field.ErrorList
	seen := sets.New[string]()
	for i, name := range names {
		allErrs = append(allErrs, validateName(name, validation.IsDNS1123Subdomain, fldPath.Index(i))...)
		if seen.Has(name) {
			allErrs = append(allErrs, field.Duplicate(fldPath.Index(i), name))
		}
		seen.Insert(name)
	}
	return allErrs
}

// validateEntryPaths checks that there is at least one path, that each is valid, and that one patch can update all of
// them.
func validateEntryPaths(paths []EntryPath, fldPath *field.Path) field.ErrorList {
	if len(paths) == 0 {
		return field.ErrorList{field.Required(fldPath, "must have at least one item, such as {path: status.nodes}")}
	}
	var allErrs field.ErrorList
	var validPaths []document.FieldPath
	for i, item := range paths {
		itemPath, numErrs := fldPath.Index(i), len(allErrs)
		if path, err := parseEntryPath(item.Path, itemPath.Child("path")); err != nil {
			allErrs = append(allErrs, err)
		} else if conflict := findPathConflict(path, validPaths); conflict != "" {
			allErrs = append(allErrs, field.Invalid(itemPath.Child("path"), item.Path, conflict))
		} else {
			validPaths = append(validPaths, path)
		}
		if item.NodeField != nodeFieldSelf {
			allErrs = append(allErrs, validateOptionalFieldPath(item.NodeField, itemPath.Child("nodeField"))...)
		}
		allErrs = append(allErrs, validateNodeNamePattern(item.Pattern, itemPath.Child("pattern"))...)
		if len(allErrs) == numErrs { // only a well-formed item can be converted
			allErrs = append(allErrs, convertEntryPaths(paths[i : i+1])[0].Validate(itemPath)...)
		}
	}
	return allErrs
}

// parseEntryPath parses EntryPath.Path, and checks that entries may be removed from that part of a resource.
func parseEntryPath(text string, fldPath *field.Path) (document.FieldPath, *field.Error) {
	if text == "" {
		return nil, field.Required(fldPath, "")
	}
	path, err := document.ParseFieldPath(text)
	if err != nil {
		return nil, newFieldPathError(fldPath, err)
	}
	underStatus := len(path) > 1 && path[0] == "status"
	if !underStatus && text != document.AnnotationsPath && text != document.LabelsPath && text != document.FinalizersPath {
		return nil, field.Invalid(fldPath, text, "must be metadata.annotations, metadata.labels, metadata.finalizers, or a path under status")
	}
	return path, nil
}

// findPathConflict explains why path cannot be patched together with the other paths, or returns "" if it can.
// Overlapping paths would remove an entry twice, which fails the patch.
func findPathConflict(path document.FieldPath, others []document.FieldPath) string {
	for _, other := range others {
		if path[0] != other[0] {
			return fmt.Sprintf("must be in a separate target from %s, because status and metadata are updated separately", other)
		}
		if n := min(len(path), len(other)); slices.Equal(path[:n], other[:n]) {
			return fmt.Sprintf("must not overlap with %s", other)
		}
	}
	return ""
}

// validateNodeNamePattern checks that pattern is empty or a regular expression with one capture group.
func validateNodeNamePattern(pattern string, fldPath *field.Path) field.ErrorList {
	if pattern == "" {
		return nil
	}
	re, err := regexp.Compile(pattern)
	if err != nil {
		return field.ErrorList{field.Invalid(fldPath, pattern, err.Error())}
	}
	if re.NumSubexp() != 1 {
		return field.ErrorList{field.Invalid(fldPath, pattern, "must have exactly one capture group, for the node name; use (?:...) for other groups")}
	}
	return nil
}

func validateLivenessSource(source LivenessSource, fldPath *field.Path) field.ErrorList {
	if source.Pods == nil {
		return nil
	}
	var allErrs field.ErrorList
	if source.Node != nil {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must not set both node and pods"))
	}
	podsPath := fldPath.Child("pods")
	allErrs = append(allErrs, validateOptionalName(source.Pods.Namespace, validation.IsDNS1123Label, podsPath.Child("namespace"))...)
	if strings.TrimSpace(source.Pods.LabelSelector) == "" {
		allErrs = append(allErrs, field.Required(podsPath.Child("labelSelector"), "an empty selector would match every pod"))
	}
	return append(allErrs, validateLabelSelector(source.Pods.LabelSelector, podsPath.Child("labelSelector"))...)
}

func validateLabelSelector(selector string, fldPath *field.Path) field.ErrorList {
	if _, err := labels.Parse(selector); err != nil {
		return field.ErrorList{field.Invalid(fldPath, selector, "must be a label selector such as app=web: "+err.Error())}
	}
	return nil
}

func validateObjectTarget(target *ObjectTarget, fldPath *field.Path) field.ErrorList {
	annotationPath := fldPath.Child("keepIf", "annotation")
	allErrs := slices.Concat(
		validateResource(target.Resource, fldPath.Child("resource")),
		validateOptionalName(target.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
		validateNodeNameSource(target.NodeName, fldPath.Child("nodeName")),
		validateLabelSelector(target.LabelSelector, fldPath.Child("labelSelector")),
		validateLivenessSource(target.LivenessSource, fldPath.Child("livenessSource")),
		validateOwnerKinds(target.IgnoreOwnerKinds, fldPath.Child("ignoreOwnerKinds")),
		validateOptionalName(target.KeepIf.Annotation, validation.IsQualifiedName, annotationPath),
		validateRange(target.DeletesPerSecond, 1, maxDeletesPerSecond, fldPath.Child("deletesPerSecond")),
		validateGracePeriod(target.GracePeriod, fldPath.Child("gracePeriod")),
		validateEnum(target.Mode, fldPath.Child("mode"), status.Enforce, status.Report),
	)
	if target.Resource.Group == "" && target.Resource.Resource == "nodes" {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("resource"), "only nodeRecovery may delete Nodes"))
	}
	allErrs = append(allErrs, validateObjectDeletion(target, fldPath)...)
	if target.KeepIf.Annotation == "" && target.KeepIf.Value != "" {
		allErrs = append(allErrs, field.Required(annotationPath, "must be set together with value"))
	}
	return allErrs
}

// validateObjectDeletion applies status.Target.ValidateDeletion to an object target. It converts only the fields that
// the check reads, because convertObjectTarget panics if other fields are invalid.
func validateObjectDeletion(target *ObjectTarget, fldPath *field.Path) field.ErrorList {
	converted := status.Target{
		Resource:      target.Resource.GroupVersionResource(),
		LabelSelector: target.LabelSelector,
		Objects:       &status.Objects{IgnoreOwnerKinds: convertOwnerKinds(target.IgnoreOwnerKinds)},
		Mode:          target.Mode,
	}
	return converted.ValidateDeletion(fldPath)
}

// kindPattern matches a kind, and rejects common mistakes such as a resource name or a wildcard.
var kindPattern = regexp.MustCompile(`^[A-Z][A-Za-z0-9-]*$`)

// validateOwnerKinds checks the syntax of each group and kind. validateObjectDeletion rejects an empty kind and Node.
func validateOwnerKinds(owners []OwnerKind, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for i, owner := range owners {
		itemPath := fldPath.Index(i)
		allErrs = append(allErrs, validateOptionalName(owner.Group, validation.IsDNS1123Subdomain, itemPath.Child("group"))...)
		if owner.Kind != "" && !kindPattern.MatchString(owner.Kind) {
			const detail = "must be a kind as it appears in ownerReferences, such as CephCluster"
			allErrs = append(allErrs, field.Invalid(itemPath.Child("kind"), owner.Kind, detail))
		}
	}
	return allErrs
}

func validateNodeNameSource(source NodeNameSource, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	numSources := 0
	if source.Label != "" {
		numSources++
		allErrs = append(allErrs, validateName(source.Label, validation.IsQualifiedName, fldPath.Child("label"))...)
	}
	if source.Name != nil {
		numSources++
	}
	if source.Field != "" {
		numSources++
		if path, err := document.ParseFieldPath(source.Field); err != nil {
			allErrs = append(allErrs, newFieldPathError(fldPath.Child("field"), err))
		} else if !status.CanNameNode(path) {
			allErrs = append(allErrs, field.Invalid(fldPath.Child("field"), source.Field, "must be metadata.name, metadata.namespace, metadata.labels[KEY], metadata.annotations[KEY], metadata.ownerReferences.Node, or a path outside metadata"))
		}
	}
	if numSources == 0 {
		allErrs = append(allErrs, field.Required(fldPath, "must set one of label, name and field, such as {name: {}}"))
	} else if numSources > 1 {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must set only one of label, name and field"))
	}
	return append(allErrs, validateNodeNamePattern(source.Pattern, fldPath.Child("pattern"))...)
}
