package config

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation/field"
)

var (
	// harmlessNull matches the fields whose default cannot remove more than the value that was meant. Null is an error in every
	// other field, so that a new one is safe until someone adds it here.
	harmlessNull = regexp.MustCompile(`^(` + strings.Join([]string{
		`presets|enforce|entries|objects|kernel|nodeRecovery`,
		`(report|gossip|http)(\.\w+)*`,
		`(entries|objects)\[\d+\]\.(trusted|clearOnStop|ignoreOwnerKinds)`,
		`kernel\.(ipsets|bpfMaps|bpfMaps\[\d+\]\.otherLayouts|hostLocalNetworks|nodeLocalIPs)`,
		`nodeRecovery\.(taint|prune)(\.after)?`,
	}, "|") + `)$`)
	// harmfulEmpty matches the fields in which an empty value would pass validation, and lift a limit. It leaves out those
	// whose empty value is documented, such as namespace and nodeSelector.
	harmfulEmpty = regexp.MustCompile(`^objects\[\d+\]\.(labelSelector|matchAnnotations|keepIfAnnotated)$`)
)

// findBlanks returns an error for each null or empty value in a decoded document that could widen a target or lift a guard.
// The decoder treats those as omitted, although they more likely come from a line that was commented out, or an unset variable.
func findBlanks(value any, fldPath *field.Path) field.ErrorList {
	var allErrs field.ErrorList
	isEmpty := false
	switch value := value.(type) {
	case nil:
		if !harmlessNull.MatchString(fldPath.String()) {
			const detail = "has no value, which YAML reads as null; set one or delete the line, but note that the default may remove more"
			return field.ErrorList{field.Required(fldPath, detail)}
		}
	case string:
		isEmpty = strings.TrimSpace(value) == ""
	case []any:
		for i, item := range value {
			allErrs = append(allErrs, findBlanks(item, fldPath.Index(i))...)
		}
	case map[string]any:
		isEmpty = len(value) == 0
		for _, key := range slices.Sorted(maps.Keys(value)) {
			allErrs = append(allErrs, findBlanks(value[key], fldPath.Child(key))...)
		}
	}
	if isEmpty && harmfulEmpty.MatchString(fldPath.String()) {
		return field.ErrorList{field.Required(fldPath, "is empty, which would protect no object; set a value, or omit the field if that is what you want")}
	}
	return allErrs
}
