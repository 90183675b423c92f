package config

import (
	"maps"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// validateNodeRecovery checks the taint and prune policies and the infrastructure sources. If both delays are set,
// prune.after must be longer than taint.after.
func validateNodeRecovery(recovery *NodeRecovery, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateTaintPolicy(&recovery.Taint, fldPath.Child("taint")),
		validatePrunePolicy(&recovery.Prune, fldPath.Child("prune")),
	)
	taintAfter, pruneAfter := recovery.Taint.After, recovery.Prune.After
	if taintAfter != nil && pruneAfter != nil && pruneAfter.Duration <= taintAfter.Duration {
		allErrs = append(allErrs, field.Invalid(fldPath.Child("prune", "after"), pruneAfter, "must be longer than taint.after"))
	}

	for i := range recovery.Infrastructure {
		allErrs = append(allErrs, validateInfrastructureSource(&recovery.Infrastructure[i], fldPath.Child("infrastructure").Index(i))...)
	}
	return allErrs
}

// validateTaintPolicy checks the delay, the confirmation method, and the label keys and values of the Node selector.
func validateTaintPolicy(taint *TaintPolicy, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		validateConditionDuration(taint.After, fldPath.Child("after")),
		validateEnum(taint.Confirm, fldPath.Child("confirm"), ConfirmInfrastructure, ConfirmLabel),
	)
	for _, key := range slices.Sorted(maps.Keys(taint.NodeSelector)) {
		keyPath := fldPath.Child("nodeSelector").Key(key)
		allErrs = append(allErrs, validateName(key, validation.IsQualifiedName, keyPath)...)
		allErrs = append(allErrs, validateOptionalName(taint.NodeSelector[key], validation.IsValidLabelValue, keyPath)...)
	}
	return allErrs
}

// validatePrunePolicy checks the settings for deleting Nodes.
func validatePrunePolicy(prune *PrunePolicy, fldPath *field.Path) field.ErrorList {
	return slices.Concat(
		validateConditionDuration(prune.After, fldPath.Child("after")),
		validateName(prune.Label, validation.IsQualifiedName, fldPath.Child("label")),
		validateNonNegative(prune.MinReadyEtcdMembers, fldPath.Child("minReadyEtcdMembers")),
		validateRange(prune.MaxUnhealthy, 1, 100, fldPath.Child("maxUnhealthy")),
	)
}

// validateConditionDuration checks that d is nil or a positive number of whole seconds. The timestamps of Node
// conditions have no finer resolution.
func validateConditionDuration(d *metav1.Duration, fldPath *field.Path) field.ErrorList {
	switch {
	case d == nil:
		return nil
	case d.Duration < time.Second:
		return field.ErrorList{field.Invalid(fldPath, d, "must be at least 1s")}
	case d.Duration%time.Second != 0:
		return field.ErrorList{field.Invalid(fldPath, d, "must be a whole number of seconds")}
	}
	return nil
}

// validateInfrastructureSource checks an infrastructure source, which is a resource with one object per machine. The
// source must match its objects to Nodes either by provider ID or by annotation, but not both.
func validateInfrastructureSource(source *InfrastructureSource, fldPath *field.Path) field.ErrorList {
	match := source.Match
	matchPath := fldPath.Child("match")
	allErrs := slices.Concat(
		validateResource(source.Resource, fldPath.Child("resource")),
		validateOptionalName(source.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
		validateOptionalFieldPath(match.ProviderID, matchPath.Child("providerID")),
		validateOptionalName(match.Annotation, validation.IsQualifiedName, matchPath.Child("annotation")),
	)
	switch {
	case match.ProviderID == "" && match.Annotation == "":
		const detail = "must set providerID or annotation, such as {providerID: spec.providerID}"
		allErrs = append(allErrs, field.Required(matchPath, detail))
	case match.ProviderID != "" && match.Annotation != "":
		allErrs = append(allErrs, field.Forbidden(matchPath, "must not set both providerID and annotation"))
	}
	return allErrs
}
