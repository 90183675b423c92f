package document

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/validate/content"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// The metadata fields that can hold entries. Many writers share them, so an EntryPath must select its own entries.
const (
	AnnotationsPath = "metadata.annotations"
	FinalizersPath  = "metadata.finalizers"
	LabelsPath      = "metadata.labels"
)

const (
	// minLiteralLength is the length of the shortest literal text that identifies a writer, such as "on-".
	minLiteralLength = 3
	// truncatedNameLength is the length from which the name part of a qualified name may have been truncated or hashed.
	// The limit is 63 characters, and a trailing separator may have been trimmed.
	truncatedNameLength = 62
)

// ReservedNamePattern is an RE2 expression that matches the finalizers, label keys and annotation keys that belong to
// Kubernetes. EntryPath.Pattern never selects them, and the chart's admission policies deny their removal.
const ReservedNamePattern = `^(kubernetes|orphan|foregroundDeletion)$|^([^/]*[.])?(kubernetes|k8s)[.]io(/|$)`

var reservedName = regexp.MustCompile(ReservedNamePattern)

// wellKnownNames lists examples of reservedName, which reveal a pattern that is too loose.
var wellKnownNames = []string{
	"kubernetes",
	"orphan",
	"foregroundDeletion",
	"batch.kubernetes.io/job-tracking",
	"customresourcecleanup.apiextensions.k8s.io",
	"external-provisioner.volume.kubernetes.io/finalizer",
	"kubernetes.io/pv-controller",
	"kubernetes.io/pv-protection",
	"kubernetes.io/pvc-protection",
	"kubernetes.io/vac-protection",
	"networking.k8s.io/service-cidr-finalizer",
	"resource.kubernetes.io/delete-protection",
	"service.kubernetes.io/load-balancer-cleanup",

	"app.kubernetes.io/name",
	"kubectl.kubernetes.io/last-applied-configuration",
	"kubernetes.io/hostname",
	"pv.kubernetes.io/bind-completed",
}

// IsFinalizers reports whether the path is metadata.finalizers.
func (p *EntryPath) IsFinalizers() bool { return p.InMetadata() && p.Path.String() == FinalizersPath }

// InMetadata reports whether the path holds labels, annotations or finalizers, which other writers share.
func (p *EntryPath) InMetadata() bool { return len(p.Path) > 0 && p.Path[0] == "metadata" }

// Validate checks that the path is under status, or that it selects the entries of only one writer in the metadata,
// which many controllers share. The errors refer to children of fldPath, which may be nil.
func (p *EntryPath) Validate(fldPath *field.Path) field.ErrorList {
	allErrs := slices.Concat(
		p.Path.Validate(fldPath.Child("path")),
		p.NodeField.Validate(fldPath.Child("nodeField")),
		ValidatePattern(p.Pattern, fldPath.Child("pattern")),
	)
	if len(allErrs) > 0 {
		return allErrs
	}

	path := p.Path.String()
	underStatus := len(p.Path) > 1 && p.Path[0] == "status"
	isMetadataMap := path == AnnotationsPath || path == LabelsPath
	keysPath := fldPath.Child("keys")
	switch {
	case path == "":
		allErrs = append(allErrs, field.Required(fldPath.Child("path"), ""))
	case !underStatus && !isMetadataMap && path != FinalizersPath:
		const detail = "must be metadata.annotations, metadata.labels, metadata.finalizers, or a path under status"
		allErrs = append(allErrs, field.Invalid(fldPath.Child("path"), path, detail))
	case isMetadataMap && p.NodeField != nil:
		if len(p.Keys) == 0 {
			allErrs = append(allErrs, field.Required(keysPath, "must list the labels or annotations whose value holds a node name"))
		}
		for i, key := range p.Keys {
			for _, msg := range content.IsLabelKey(strings.ToLower(key)) { // the prefix of an annotation may use any case
				allErrs = append(allErrs, field.Invalid(keysPath.Index(i), key, msg))
			}
		}
	case len(p.Keys) > 0:
		allErrs = append(allErrs, field.Forbidden(keysPath, "requires nodeField, and the path metadata.annotations or metadata.labels"))
	case underStatus:
	case p.NodeField != nil:
		allErrs = append(allErrs, field.Forbidden(fldPath.Child("nodeField"), "must not be set for metadata.finalizers"))
	case p.Pattern == nil:
		detail := "must select the per-node entries of " + path + `, such as ^example\.com/node-(.+)$`
		allErrs = append(allErrs, field.Required(fldPath.Child("pattern"), detail))
	default:
		if problem := checkMetadataPattern(p.Pattern); problem != "" {
			allErrs = append(allErrs, field.Invalid(fldPath.Child("pattern"), p.Pattern.String(), problem))
		}
	}
	return allErrs
}

// ValidatePattern checks that a pattern for FirstGroup is nil or has exactly one capture group.
func ValidatePattern(pattern *regexp.Regexp, fldPath *field.Path) field.ErrorList {
	if pattern != nil && pattern.NumSubexp() != 1 {
		const detail = "must have exactly one capture group, for the node name; use (?:...) for other groups"
		return field.ErrorList{field.Invalid(fldPath, pattern.String(), detail)}
	}
	return nil
}

// checkMetadataPattern explains why a pattern could select the finalizers or keys of other writers, or returns "".
func checkMetadataPattern(pattern *regexp.Regexp) string {
	prefix, suffix, ok := splitPattern(pattern)
	wellKnownIndex := slices.IndexFunc(wellKnownNames, pattern.MatchString)
	switch {
	case !ok:
		return `must consist of ^, literal text, one capture group, literal text and $, such as ^example\.com/node-(.+)$; escape dots, and do not use flags`
	case len(prefix)+len(suffix) < minLiteralLength:
		return "must have at least three characters of literal text outside the capture group"
	case wellKnownIndex >= 0:
		return "must not match " + wellKnownNames[wellKnownIndex] + ", which belongs to Kubernetes"
	case reservedName.MatchString(prefix + "node" + suffix): // "node" stands for any node name
		return "must not match names in the kubernetes.io and k8s.io domains"
	}
	return ""
}

// splitPattern returns the literal text before and after the capture group of a pattern. It returns false unless the
// pattern has the form ^PREFIX(GROUP)SUFFIX$. With this form, only one finalizer or key matches for each node.
//
// splitPattern inspects the syntax tree, because patterns such as ^a|(b)$ and (?m)^a(b)$ only look anchored.
func splitPattern(pattern *regexp.Regexp) (prefix, suffix string, ok bool) {
	re, err := syntax.Parse(pattern.String(), syntax.Perl)
	if err != nil || re.Op != syntax.OpConcat {
		return "", "", false
	}
	last := len(re.Sub) - 1
	if re.Sub[0].Op != syntax.OpBeginText || re.Sub[last].Op != syntax.OpEndText {
		return "", "", false
	}

	afterGroup := false
	for _, part := range re.Sub[1:last] {
		isCaseSensitiveText := part.Op == syntax.OpLiteral && part.Flags&syntax.FoldCase == 0
		switch {
		case part.Op == syntax.OpCapture:
			afterGroup = true
		case isCaseSensitiveText && afterGroup:
			suffix += string(part.Rune)
		case isCaseSensitiveText:
			prefix += string(part.Rune)
		default:
			return "", "", false
		}
	}
	return prefix, suffix, true
}

// IsNearQualifiedNameLimit reports whether the name part of a finalizer or key, which follows the optional "prefix/",
// is at or just below its limit of 63 characters.
func IsNearQualifiedNameLimit(qualifiedName string) bool {
	_, name, hasPrefix := strings.Cut(qualifiedName, "/")
	if !hasPrefix {
		name = qualifiedName
	}
	return len(name) >= truncatedNameLength
}

// Terminating reports whether the resource has a deletion timestamp. The API server then rejects new finalizers, and
// deletes the resource once the last one is removed.
func (r *Resource) Terminating() bool { return r.deletionTimestamp != nil }

// IsDeletedBy reports whether removing the entries would make the API server delete the resource: it is terminating,
// and the entries include all of its finalizers.
func (r *Resource) IsDeletedBy(paths []EntryPath, entries []Entry) bool {
	removed := finalizerIndexes(paths, entries)
	return r.Terminating() && len(removed) > 0 && len(removed) == len(r.finalizers)
}

func finalizerIndexes(paths []EntryPath, entries []Entry) sets.Set[int] {
	indexes := sets.New[int]()
	for _, e := range entries {
		if paths[e.PathIndex].IsFinalizers() {
			indexes.Insert(e.Index)
		}
	}
	return indexes
}
