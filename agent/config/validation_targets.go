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
var reservedTargetNames = sets.New(
	conntrack.TargetName,
	neighbor.TargetName,
	hns.ACLTargetName,
	hns.OrphanTargetName,
	noderecovery.Target,
)

// namedTarget is the name of a target and the path of its name field.
type namedTarget struct {
	name    string
	fldPath *field.Path
}

// namedTargets returns the name and the field path of each entry, object, ipset and BPF map target of c.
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

// validateTargetNames checks that the target names are DNS labels, are not reserved for built-in targets, and are
// unique across all kinds of targets.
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

// validateEntryTarget checks all fields of an entry target except its name, which validateTargetNames checks.
func validateEntryTarget(target *EntryTarget, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateResource(target.Resource, fldPath.Child("resource")),
		validateOptionalName(target.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
		validateResourceNames(target.Names, fldPath.Child("names")),
		validateEntryPaths(target.Paths, fldPath.Child("paths")),
		validateGracePeriod(target.GracePeriod, fldPath.Child("gracePeriod")),
		validateEnum(target.Mode, fldPath.Child("mode"), status.Enforce, status.Report),
	)

	// The first path is representative, because validateEntryPaths rejects a mix of status and metadata.
	inMetadata := len(target.Paths) > 0 && strings.HasPrefix(target.Paths[0].Path, "metadata.")
	if target.ClearOnStop && inMetadata {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("clearOnStop"), "requires paths under status"))
	}
	return append(allErrs, validateEntryDeletion(target, fldPath)...)
}

// validateEntryDeletion applies status.Target.ValidateDeletion to an entry target. It converts only the fields that the
// check reads, because convertEntryTarget panics if other fields are invalid.
func validateEntryDeletion(target *EntryTarget, fldPath *field.Path) field.ErrorList {
	converted := status.Target{Resource: target.Resource.GroupVersionResource(), Mode: target.Mode}
	for _, item := range target.Paths {
		// validateEntryPaths reports the paths that cannot be parsed.
		if path, err := document.ParseFieldPath(item.Path); err == nil {
			converted.Paths = append(converted.Paths, document.EntryPath{Path: path})
		}
	}
	return converted.ValidateDeletion(fldPath)
}

// validateResourceNames checks that the names are valid and distinct. An omitted or null list selects every resource.
// An empty list is an error, because the user would expect an empty list to select nothing.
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

// validateEntryPaths checks the paths of an entry target. There must be at least one path, each path must be valid, and
// a single patch must be able to update all paths.
func validateEntryPaths(paths []EntryPath, fldPath *field.Path) field.ErrorList {
	if len(paths) == 0 {
		return field.ErrorList{field.Required(fldPath, "must have at least one item, such as {path: status.nodes}")}
	}

	var allErrs field.ErrorList
	var earlierPaths []document.FieldPath
	for i, item := range paths {
		itemPath := fldPath.Index(i)
		var itemErrs field.ErrorList

		path, err := parseEntryPath(item.Path, itemPath.Child("path"))
		if err != nil {
			itemErrs = append(itemErrs, err)
		} else if conflict := findPathConflict(path, earlierPaths); conflict != "" {
			itemErrs = append(itemErrs, field.Invalid(itemPath.Child("path"), item.Path, conflict))
		} else {
			earlierPaths = append(earlierPaths, path)
		}
		if item.NodeField != nodeFieldSelf {
			itemErrs = append(itemErrs, validateOptionalFieldPath(item.NodeField, itemPath.Child("nodeField"))...)
		}
		itemErrs = append(itemErrs, validateNodeNamePattern(item.Pattern, itemPath.Child("pattern"))...)

		// The rules for labels, annotations and finalizers need the converted item, and a malformed item cannot be converted.
		if len(itemErrs) == 0 {
			converted := convertEntryPath(item)
			itemErrs = converted.Validate(itemPath)
		}
		allErrs = append(allErrs, itemErrs...)
	}
	return allErrs
}

// parseEntryPath parses the text of EntryPath.Path. It accepts only the parts of a resource from which unstale may
// remove entries: the labels, the annotations, the finalizers, and any path under status.
func parseEntryPath(text string, fldPath *field.Path) (document.FieldPath, *field.Error) {
	if text == "" {
		return nil, field.Required(fldPath, "")
	}
	path, err := document.ParseFieldPath(text)
	if err != nil {
		return nil, newFieldPathError(fldPath, err)
	}
	underStatus := len(path) > 1 && path[0] == "status"
	inMetadata := text == document.AnnotationsPath || text == document.LabelsPath || text == document.FinalizersPath
	if !underStatus && !inMetadata {
		const detail = "must be metadata.annotations, metadata.labels, metadata.finalizers, or a path under status"
		return nil, field.Invalid(fldPath, text, detail)
	}
	return path, nil
}

// findPathConflict explains why one patch cannot update both the given path and the other paths. It returns "" if there
// is no conflict. For example, overlapping paths would remove an entry twice, which fails the patch.
func findPathConflict(path document.FieldPath, others []document.FieldPath) string {
	for _, other := range others {
		if path[0] != other[0] { // the first segment is either status or metadata
			return fmt.Sprintf("must be in a separate target from %s, because status and metadata are updated separately", other)
		}
		// Two paths overlap if one is a prefix of the other.
		shorterLength := min(len(path), len(other))
		if slices.Equal(path[:shorterLength], other[:shorterLength]) {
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
		const detail = "must have exactly one capture group, for the node name; use (?:...) for other groups"
		return field.ErrorList{field.Invalid(fldPath, pattern, detail)}
	}
	return nil
}

func validateLabelSelector(selector string, fldPath *field.Path) field.ErrorList {
	if _, err := labels.Parse(selector); err != nil {
		return field.ErrorList{field.Invalid(fldPath, selector, "must be a label selector such as app=web: "+err.Error())}
	}
	return nil
}

// validateObjectTarget checks all fields of an object target except its name, which validateTargetNames checks. It also
// rejects a target that could delete Nodes or storage objects.
func validateObjectTarget(target *ObjectTarget, fldPath *field.Path) field.ErrorList {
	annotationPath := fldPath.Child("keepIf", "annotation")
	allErrs := slices.Concat(
		validateResource(target.Resource, fldPath.Child("resource")),
		validateOptionalName(target.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
		validateNodeNameSource(target.NodeName, fldPath.Child("nodeName")),
		validateLabelSelector(target.LabelSelector, fldPath.Child("labelSelector")),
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

// validateOwnerKinds checks the syntax of each group and kind. It accepts an empty kind and the kind Node, because
// validateObjectDeletion reports those.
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

// validateNodeNameSource checks that exactly one of source.Label, source.Name and source.Field is set. It also
// validates the chosen value and the optional source.Pattern.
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
		allErrs = append(allErrs, validateNodeNameField(source.Field, fldPath.Child("field"))...)
	}

	if numSources == 0 {
		allErrs = append(allErrs, field.Required(fldPath, "must set one of label, name and field, such as {name: {}}"))
	} else if numSources > 1 {
		allErrs = append(allErrs, field.Forbidden(fldPath, "must set only one of label, name and field"))
	}
	return append(allErrs, validateNodeNamePattern(source.Pattern, fldPath.Child("pattern"))...)
}

// validateNodeNameField checks the field path in an object target's nodeName.field. The path must be well-formed, and
// must lead to a field that can hold a node name.
func validateNodeNameField(text string, fldPath *field.Path) field.ErrorList {
	path, err := document.ParseFieldPath(text)
	if err != nil {
		return field.ErrorList{newFieldPathError(fldPath, err)}
	}
	if !status.CanNameNode(path) {
		const detail = "must be metadata.name, metadata.namespace, metadata.labels[KEY], metadata.annotations[KEY], metadata.ownerReferences.Node, or a path outside metadata"
		return field.ErrorList{field.Invalid(fldPath, text, detail)}
	}
	return nil
}
