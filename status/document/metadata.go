package document

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"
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

// reservedName matches the finalizers and keys that belong to Kubernetes. A pattern never selects them. The chart's
// admission policies contain the same expression.
var reservedName = regexp.MustCompile(`^(kubernetes|orphan|foregroundDeletion)$|^([^/]*[.])?(kubernetes|k8s)[.]io(/|$)`)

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
func (p *EntryPath) IsFinalizers() bool { return p.inMetadata() && p.Path.String() == FinalizersPath }

func (p *EntryPath) inMetadata() bool { return len(p.Path) > 0 && p.Path[0] == "metadata" }

// Validate checks that a path in the metadata selects the entries of one writer. The errors refer to children of
// fldPath, which may be nil.
func (p *EntryPath) Validate(fldPath *field.Path) field.ErrorList {
	path, keysPath := p.Path.String(), fldPath.Child("keys")
	inValues := (path == AnnotationsPath || path == LabelsPath) && p.NodeField != nil
	switch {
	case inValues:
		return validateKeys(p.Keys, keysPath)
	case len(p.Keys) > 0:
		return field.ErrorList{field.Forbidden(keysPath, "requires nodeField, and the path metadata.annotations or metadata.labels")}
	case !p.inMetadata():
		return nil
	case path != AnnotationsPath && path != LabelsPath && path != FinalizersPath:
		return field.ErrorList{field.Invalid(fldPath.Child("path"), path, "only annotations, finalizers and labels are supported in the metadata")}
	case p.NodeField != nil:
		return field.ErrorList{field.Forbidden(fldPath.Child("nodeField"), "must not be set for metadata.finalizers")}
	case p.Pattern == nil:
		return field.ErrorList{field.Required(fldPath.Child("pattern"), "must select the per-node entries of "+path+`, such as ^example\.com/node-(.+)$`)}
	}
	if problem := checkMetadataPattern(p.Pattern); problem != "" {
		return field.ErrorList{field.Invalid(fldPath.Child("pattern"), p.Pattern.String(), problem)}
	}
	return nil
}

func validateKeys(keys []string, fldPath *field.Path) field.ErrorList {
	if len(keys) == 0 {
		return field.ErrorList{field.Required(fldPath, "must list the labels or annotations whose value holds a node name")}
	}
	var allErrs field.ErrorList
	for i, key := range keys {
		for _, msg := range validation.IsQualifiedName(strings.ToLower(key)) { // the prefix of an annotation may use any case
			allErrs = append(allErrs, field.Invalid(fldPath.Index(i), key, msg))
		}
	}
	return allErrs
}

// checkMetadataPattern explains why a pattern could select the finalizers or keys of other writers, or returns "".
func checkMetadataPattern(pattern *regexp.Regexp) string {
	prefix, suffix, ok := splitPattern(pattern)
	switch i := slices.IndexFunc(wellKnownNames, pattern.MatchString); {
	case !ok:
		return `must consist of ^, literal text, one capture group, literal text and $, such as ^example\.com/node-(.+)$; escape dots, and do not use flags`
	case len(prefix)+len(suffix) < minLiteralLength:
		return "must have at least three characters of literal text outside the capture group"
	case i >= 0:
		return "must not match " + wellKnownNames[i] + ", which belongs to Kubernetes"
	case reservedName.MatchString(prefix + "node" + suffix):
		return "must not match names in the kubernetes.io and k8s.io domains"
	}
	return ""
}

// splitPattern returns the literal text around the capture group, or false unless the pattern has the form
// ^PREFIX(GROUP)SUFFIX$. It inspects the syntax tree, because the text of ^a|(b)$ and (?m)^a(b)$ also looks anchored.
// With this form, each node has only one name that matches, which lets an admission policy count nodes.
func splitPattern(pattern *regexp.Regexp) (prefix, suffix string, ok bool) {
	re, err := syntax.Parse(pattern.String(), syntax.Perl)
	if err != nil || re.Op != syntax.OpConcat || pattern.NumSubexp() != 1 {
		return "", "", false
	}
	last := len(re.Sub) - 1
	if re.Sub[0].Op != syntax.OpBeginText || re.Sub[last].Op != syntax.OpEndText {
		return "", "", false
	}
	literal := &prefix
	for _, part := range re.Sub[1:last] {
		switch {
		case part.Op == syntax.OpCapture:
			literal = &suffix
		case part.Op == syntax.OpLiteral && part.Flags&syntax.FoldCase == 0:
			*literal += string(part.Rune)
		default:
			return "", "", false
		}
	}
	return prefix, suffix, true
}

// mayBeShortened reports whether a finalizer or key is so long that its writer may have truncated or hashed the node
// name to make it fit.
func mayBeShortened(qualifiedName string) bool {
	return len(qualifiedName[strings.IndexByte(qualifiedName, '/')+1:]) >= truncatedNameLength
}

// Terminating reports whether the resource has a deletion timestamp. The API server then rejects new finalizers, and
// deletes the resource once the last one is removed.
func (r *Resource) Terminating() bool { return r.deletionTimestamp != nil }

// IsDeletedBy reports whether removing the entries would complete the deletion of a terminating resource.
func (r *Resource) IsDeletedBy(paths []EntryPath, entries []Entry) bool {
	removed := finalizerIndexes(paths, entries)
	return r.Terminating() && len(removed) > 0 && len(removed) == len(r.finalizers)
}

// finalizerIndexes returns the indexes in metadata.finalizers of those entries that are finalizers.
func finalizerIndexes(paths []EntryPath, entries []Entry) sets.Set[int] {
	indexes := sets.New[int]()
	for _, e := range entries {
		if paths[e.PathIndex].IsFinalizers() {
			indexes.Insert(e.Index)
		}
	}
	return indexes
}
