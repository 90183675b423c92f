package config

import (
	"maps"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status"
)

func validateNodeRecovery(recovery *NodeRecovery, fldPath *field.Path) field.ErrorList {
	taint, taintPath := recovery.Taint, fldPath.Child("taint")
	allErrs := slices.Concat(
		validateEnum(recovery.Confirm, fldPath.Child("confirm"), ConfirmInfrastructure, ConfirmLabel),
		validateName(recovery.Label, content.IsLabelKey, fldPath.Child("label")),
		validateRange(recovery.MaxUnhealthy, 1, 100, fldPath.Child("maxUnhealthy")),
		validateConditionDuration(taint.After, taintPath.Child("after")),
	)
	for _, key := range slices.Sorted(maps.Keys(taint.NodeSelector)) {
		keyPath := taintPath.Child("nodeSelector").Key(key)
		allErrs = append(allErrs, validateName(key, content.IsLabelKey, keyPath)...)
		allErrs = append(allErrs, status.ValidateSyntax(taint.NodeSelector[key], content.IsLabelValue, keyPath)...)
	}

	prune, prunePath := recovery.Prune, fldPath.Child("prune")
	allErrs = append(allErrs, validateConditionDuration(prune.After, prunePath.Child("after"))...)
	if prune.MinReadyEtcdMembers < 0 {
		allErrs = append(allErrs, field.Invalid(prunePath.Child("minReadyEtcdMembers"), prune.MinReadyEtcdMembers, "must not be negative"))
	}
	if taint.After != nil && prune.After != nil && prune.After.Duration <= taint.After.Duration {
		allErrs = append(allErrs, field.Invalid(prunePath.Child("after"), prune.After, "must be longer than taint.after"))
	}

	for i := range recovery.Infrastructure {
		sourcePath := fldPath.Child("infrastructure").Index(i)
		allErrs = append(allErrs, validateInfrastructureSource(&recovery.Infrastructure[i], sourcePath)...)
	}
	return allErrs
}

func validateConditionDuration(d *duration.Duration, fldPath *field.Path) field.ErrorList {
	if d != nil && d.Duration < time.Second {
		return field.ErrorList{field.Invalid(fldPath, d, "must be at least 1s")}
	}
	return nil
}

func validateInfrastructureSource(source *InfrastructureSource, fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		status.ValidateResource(schema.GroupVersionResource(source.Resource), fldPath.Child("resource")),
		status.ValidateSyntax(source.Namespace, validation.IsDNS1123Label, fldPath.Child("namespace")),
	)
	if source.Match.ProviderID == nil {
		allErrs = append(allErrs, field.Required(fldPath.Child("match", "providerID"), "must be the path of a field, such as spec.providerID"))
	}
	return allErrs
}
