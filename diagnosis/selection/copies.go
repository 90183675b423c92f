package selection

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// Covers reports whether wide reads everything that narrow does, and keeps nothing that narrow would not keep too. It does not
// compare trusted and reportOnly. In doubt, such as for two spellings of a selector, it is false.
func Covers(wide, narrow *status.Target) bool {
	inScope := wide.Resource.GroupResource() == narrow.Resource.GroupResource() && wide.Kind() == narrow.Kind() &&
		(wide.Namespace == "" || wide.Namespace == narrow.Namespace) &&
		(len(wide.Names) == 0 || (len(narrow.Names) > 0 && sets.New(wide.Names...).HasAll(narrow.Names...))) &&
		narrows(narrow.LabelSelector, wide.LabelSelector)
	if !inScope {
		return false
	}
	if wide.Objects == nil {
		return !slices.ContainsFunc(narrow.Paths, func(path document.EntryPath) bool {
			return !slices.ContainsFunc(wide.Paths, func(other document.EntryPath) bool { return reflect.DeepEqual(path, other) })
		})
	}
	return reflect.DeepEqual(wide.NodeName, narrow.NodeName) && wide.Matches(narrow.MatchAnnotations) &&
		(wide.KeepIfAnnotated == "" || wide.KeepIfAnnotated == narrow.KeepIfAnnotated) &&
		sets.New(wide.IgnoreOwnerKinds...).HasAll(narrow.IgnoreOwnerKinds...)
}

// isCopyOf reports whether a user's target is an adapted copy of a preset's target, under the same name or another.
func isCopyOf(own, preset *status.Target) bool {
	return own.Name == preset.Name || Covers(preset, own) || Covers(own, preset)
}

// overlaps reports whether two targets can read the same entry or object, whatever else each of them reads.
func overlaps(a, b *status.Target) bool {
	if a.Resource.GroupResource() != b.Resource.GroupResource() || a.Kind() != b.Kind() {
		return false
	}
	sharesObjects := (a.Namespace == "" || b.Namespace == "" || a.Namespace == b.Namespace) &&
		(len(a.Names) == 0 || len(b.Names) == 0 || sets.New(a.Names...).HasAny(b.Names...))
	if a.Objects != nil { // all products share a built-in resource, and only their selectors tell their objects apart
		return sharesObjects && (kube.IsCustomGroup(a.Resource.Group) || narrows(a.LabelSelector, b.LabelSelector) || narrows(b.LabelSelector, a.LabelSelector))
	}
	return sharesObjects && slices.ContainsFunc(a.Paths, func(path document.EntryPath) bool {
		return slices.ContainsFunc(b.Paths, func(other document.EntryPath) bool {
			return reflect.DeepEqual(path, other) || (!path.InMetadata() && slices.Equal(path.Path, other.Path))
		})
	})
}

// narrows reports whether a label selector starts with all requirements of another.
func narrows(selector, other string) bool {
	return other == "" || strings.HasPrefix(selector+",", other+",")
}

// commonTarget returns a target that removes only what both a preset's target and a copy of it would. It returns false if neither
// Covers the other, unless the copy removes nothing. ownDefault is the grace period of the copy's configuration, which a sweep without
// --config ignores.
func commonTarget(own, preset status.Target, ownDefault time.Duration) (status.Target, bool) {
	common := own
	switch {
	case own.ReportOnly:
		return own, true
	case Covers(&preset, &own):
	case Covers(&own, &preset):
		common = preset
	default:
		return status.Target{}, false
	}
	common.Trusted, common.ReportOnly, common.Lock = own.Trusted && preset.Trusted, preset.ReportOnly, own.Lock || preset.Lock
	common.Mode, common.GracePeriod, common.MaxStale, common.MaxRemovals = preset.Mode, preset.GracePeriod, preset.MaxStale, preset.MaxRemovals
	if own.GracePeriod > ownDefault {
		common.GracePeriod = max(own.GracePeriod, preset.GracePeriod)
	}
	common.FromPreset = true
	return common, true
}
