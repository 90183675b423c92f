package status

import (
	"fmt"
	"regexp"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// Validate checks a target, whether it comes from a configuration file or from Go. It accepts the zero value of every
// field that has a default. The errors use the field names of the file, under fldPath, which may be nil.
func (t *Target) Validate(fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		ValidateSyntax(t.Name, validation.IsDNS1123Label, fldPath.Child("name")),
		ValidateResource(t.Resource, fldPath.Child("resource")),
		ValidateSyntax(t.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
	)
	if _, err := labels.Parse(t.LabelSelector); err != nil {
		detail := "must be a label selector such as app=web: " + err.Error()
		allErrs = append(allErrs, field.Invalid(fldPath.Child("labelSelector"), t.LabelSelector, detail))
	}
	if t.GracePeriod != 0 {
		allErrs = append(allErrs, ValidateGracePeriod(t.GracePeriod, fldPath.Child("gracePeriod"))...)
	}
	if t.MaxStale < 0 || t.MaxStale > 100 {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("maxStale"), t.MaxStale, validation.InclusiveRangeError(1, 100)))
	}
	if t.MaxRemovals < 0 || t.MaxRemovals > MaxRemovalsLimit {
		detail := validation.InclusiveRangeError(1, MaxRemovalsLimit)
		allErrs = append(allErrs, field.Invalid(fldPath.Child("maxRemovals"), t.MaxRemovals, detail))
	}
	if t.Mode != "" && t.Mode != Report && t.Mode != Enforce {
		allErrs = append(allErrs, field.NotSupported(fldPath.Child("mode"), t.Mode, []Mode{Enforce, Report}))
	}

	// Removing the last finalizer of an object can delete it.
	canDelete := !t.ReportOnly && (t.Objects != nil || t.RemovesFinalizers())
	if risk := DeletionRisk(t.Resource.GroupResource()); canDelete && risk != "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("reportOnly"), "must be true, because "+risk))
	}

	if t.ClearOnStop && t.Subresource() != "status" {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("clearOnStop"), "requires paths under status"))
	}
	if t.Objects != nil {
		return append(allErrs, t.validateObjects(fldPath)...)
	}
	return append(allErrs, t.validateEntries(fldPath)...)
}

func (t *Target) validateEntries(fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	// The user would expect an empty list to select nothing.
	if t.Names != nil && len(t.Names) == 0 {
		const detail = "must not be empty; omit the field to select all resources"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("names"), t.Names, detail))
	}
	for i, name := range t.Names {
		namePath := fldPath.Child("names").Index(i)
		allErrs = append(allErrs, ValidateSyntax(name, validation.IsDNS1123Subdomain, namePath)...)
		if name == "" {
			allErrs = append(allErrs, field.Required(namePath, ""))
		} else if slices.Index(t.Names, name) < i {
			allErrs = append(allErrs, field.Duplicate(namePath, name))
		}
	}

	if len(t.Paths) == 0 {
		allErrs = append(allErrs, field.Required(fldPath.Child("paths"), "must have at least one element, such as {path: status.nodes}"))
	}
	var earlier []document.FieldPath
	for i, item := range t.Paths {
		itemPath := fldPath.Child("paths").Index(i)
		if errs := item.Validate(itemPath); len(errs) > 0 {
			allErrs = append(allErrs, errs...)
		} else if conflict := findPathConflict(item.Path, earlier); conflict != "" {
			allErrs = append(allErrs, field.Invalid(itemPath.Child("path"), item.Path.String(), conflict))
		} else {
			earlier = append(earlier, item.Path)
		}
	}
	return allErrs
}

// findPathConflict explains why one patch cannot update both path and the others, or returns "".
func findPathConflict(path document.FieldPath, others []document.FieldPath) string {
	for _, other := range others {
		if path[0] != other[0] {
			return fmt.Sprintf("must be in a separate target from %s, because status and metadata are updated separately", other)
		}
		// The patch would remove an entry twice, and fail.
		if n := min(len(path), len(other)); slices.Equal(path[:n], other[:n]) {
			return fmt.Sprintf("must not overlap with %s", other)
		}
	}
	return ""
}

// kindPattern rejects common mistakes, such as a resource name or a wildcard.
var kindPattern = regexp.MustCompile(`^[A-Z][A-Za-z0-9-]*$`)

func (t *Target) validateObjects(fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		t.NodeName.validate(fldPath.Child("nodeName")),
		ValidateSyntax(t.KeepIfAnnotated, content.IsLabelKey, fldPath.Child("keepIfAnnotated")),
	)
	if t.Resource.GroupResource() == kube.Nodes.GroupResource() {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("resource"), "only nodeRecovery may delete Nodes"))
	}
	if t.Paths != nil || t.Names != nil {
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("nodeName"), "must not be set together with paths or names"))
	}

	for i, owner := range t.IgnoreOwnerKinds {
		itemPath := fldPath.Child("ignoreOwnerKinds").Index(i)
		allErrs = append(allErrs, ValidateSyntax(owner.Group, validation.IsDNS1123Subdomain, itemPath.Child("group"))...)
		if !kindPattern.MatchString(owner.Kind) {
			const detail = "must be a kind as it appears in ownerReferences, such as CephCluster"
			allErrs = append(allErrs, field.Invalid(itemPath.Child("kind"), owner.Kind, detail))
		}
		if schema.GroupKind(owner) == NodeKind {
			allErrs = append(allErrs, field.Forbidden(itemPath.Child("kind"), "an object that an existing Node owns is never stale"))
		}
	}

	// A selector that only excludes labels could match objects that its author did not know about.
	requirements, _ := labels.ParseToRequirements(t.LabelSelector)
	requiresValue := slices.ContainsFunc(requirements, func(r labels.Requirement) bool {
		return r.Operator() == selection.Equals || r.Operator() == selection.DoubleEquals || r.Operator() == selection.In
	})
	if len(t.IgnoreOwnerKinds) > 0 && !requiresValue {
		const detail = "must have an = or in requirement if ignoreOwnerKinds is set, to exclude the other objects of those owners"
		allErrs = append(allErrs, field.Required(fldPath.Child("labelSelector"), detail))
	}
	return allErrs
}

func (s *NodeNameSource) validate(fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		ValidateSyntax(s.Label, content.IsLabelKey, fldPath.Child("label")),
		s.Field.Validate(fldPath.Child("field")),
		document.ValidatePattern(s.Pattern, fldPath.Child("pattern")),
	)
	byName, byLabel, byField := bool(s.Name), s.Label != "", s.Field != nil
	switch {
	case !byName && !byLabel && !byField:
		allErrs = append(allErrs, field.Required(fldPath, "must set one of label, name and field, such as {name: {}}"))
	case (byName && byLabel) || (byName && byField) || (byLabel && byField):
		allErrs = append(allErrs, field.Forbidden(fldPath, "must set only one of label, name and field"))
	case !CanNameNode(s.Path()):
		const detail = "must be metadata.name, metadata.namespace, metadata.labels[KEY], metadata.annotations[KEY], metadata.ownerReferences.Node, or a path outside metadata"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("field"), s.Field.String(), detail))
	}
	return allErrs
}

// ValidateResource checks the syntax of a group, version and resource. The group is empty for the core group.
func ValidateResource(resource schema.GroupVersionResource, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		ValidateSyntax(resource.Group, validation.IsDNS1123Subdomain, fldPath.Child("group")),
		ValidateSyntax(resource.Version, validation.IsDNS1123Label, fldPath.Child("version")),
	)
	if resource.Version == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("version"), ""))
	}
	if resource.Resource == "" {
		allErrs = append(allErrs, field.Required(fldPath.Child("resource"), ""))
	} else if len(validation.IsDNS1123Label(resource.Resource)) > 0 {
		const detail = "must be a lowercase plural name, such as widgets, without a subresource"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("resource"), resource.Resource, detail))
	}
	return allErrs
}

// ValidateGracePeriod checks the range of a grace period.
func ValidateGracePeriod(period time.Duration, fldPath *field.Path) field.ErrorList {
	if period < time.Second || period > time.Hour {
		return field.ErrorList{field.Invalid(fldPath, period.String(), "must be between 1s and 1h")}
	}
	return nil
}

// ValidateSyntax reports the problems that check finds in value, unless value is empty.
func ValidateSyntax(value string, check func(string) []string, fldPath *field.Path) field.ErrorList {
	if value == "" {
		return nil
	}
	var allErrs field.ErrorList
	for _, msg := range check(value) {
		allErrs = append(allErrs, field.Invalid(fldPath, value, msg))
	}
	return allErrs
}
