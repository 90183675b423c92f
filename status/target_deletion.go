package status

import (
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// ValidateDeletion checks the settings that allow a target to delete whole objects, either directly or by removing
// their last finalizer. The errors name the fields of the configuration file, under fldPath, which may be nil.
//
// It reads only Resource, Mode, LabelSelector, Paths and Objects.IgnoreOwnerKinds, so the rest of
// the target may be incomplete. Any mode other than Report is treated as Enforce.
func (t *Target) ValidateDeletion(fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	canDelete := t.Objects != nil || t.RemovesFinalizers()
	if canDelete && t.Mode != Report && IsStorage(t.Resource.GroupResource()) {
		detail := "must be Report, because deleting " + t.Resource.Resource + " can corrupt or destroy data"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("mode"), t.Mode, detail))
	}
	if t.Objects != nil {
		allErrs = append(allErrs, t.validateIgnoreOwnerKinds(fldPath)...)
	}
	return allErrs
}

// validateIgnoreOwnerKinds checks that each ignored owner has a kind other than Node, and that a label selector narrows
// down the dependents of those owners. t.Objects must not be nil.
func (t *Target) validateIgnoreOwnerKinds(fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	for i, owner := range t.Objects.IgnoreOwnerKinds {
		kindPath := fldPath.Child("ignoreOwnerKinds").Index(i).Child("kind")
		switch {
		case owner.Kind == "":
			allErrs = append(allErrs, field.Required(kindPath, ""))
		case owner == NodeKind:
			allErrs = append(allErrs, field.Forbidden(kindPath, "an object that an existing Node owns is never stale"))
		}
	}

	if len(t.Objects.IgnoreOwnerKinds) > 0 && !requiresLabelValue(t.LabelSelector) {
		const detail = "must have an = or in requirement if ignoreOwnerKinds is set, to exclude the other objects of those owners"
		allErrs = append(allErrs, field.Required(fldPath.Child("labelSelector"), detail))
	}
	return allErrs
}

// requiresLabelValue reports whether a label selector is valid and requires a label value, with the operator "=" or
// "in". A selector that only excludes labels could match objects that the selector's author did not know about.
func requiresLabelValue(selector string) bool {
	requirements, err := labels.ParseToRequirements(selector)
	if err != nil {
		return false
	}
	return slices.ContainsFunc(requirements, func(requirement labels.Requirement) bool {
		operator := requirement.Operator()
		return operator == selection.Equals || operator == selection.DoubleEquals || operator == selection.In
	})
}
