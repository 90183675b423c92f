package config

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation/field"
)

// harmlessNull matches the fields whose default selects nothing more than a value would. Null is an error in every other field, so
// that a new one is safe until someone adds it here.
var harmlessNull = regexp.MustCompile(`^(` + strings.Join([]string{
	`presets|enforce|paused|maxStale|maxRemovals|entries|objects|kernel|nodeRecovery`,
	`(report|gossip|http)(\.\w+)*`,
	`(entries|objects)\[\d+\]\.(trusted|clearOnStop|gracePeriod|ignoreOwnerKinds|resource\.group)`,
	`kernel\.(\w+|bpfMaps\[\d+\]\.otherLayouts|hns\.aclPrefix)`,
	`nodeRecovery\.(\w+|(taint|prune)\..+)`,
}, "|") + `)$`)

// findNulls returns an error for each null in a decoded document that could widen a target. The decoder treats it as omitted,
// although it more likely comes from a line that was commented out, or from an unset variable.
func findNulls(value any, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	switch value := value.(type) {
	case nil:
		if !harmlessNull.MatchString(fldPath.String()) {
			const detail = "has no value, which YAML reads as null; set one, or omit the field if you want its default, which can select everything"
			return field.ErrorList{field.Required(fldPath, detail)}
		}
	case []any:
		for i, item := range value {
			allErrs = append(allErrs, findNulls(item, fldPath.Index(i))...)
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			allErrs = append(allErrs, findNulls(value[key], fldPath.Child(key))...)
		}
	}
	return allErrs
}
