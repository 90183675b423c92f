package app

import (
	"reflect"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// covers reports whether wide reads everything that narrow does, and keeps nothing that narrow would not keep too. It does not
// compare trusted and reportOnly. In doubt, such as for two spellings of a selector, it is false.
func covers(wide, narrow *status.Target) bool {
	inScope := wide.Resource.GroupResource() == narrow.Resource.GroupResource() && wide.Kind() == narrow.Kind() &&
		(wide.Namespace == "" || wide.Namespace == narrow.Namespace) &&
		(len(wide.Names) == 0 || (len(narrow.Names) > 0 && sets.New(wide.Names...).HasAll(narrow.Names...))) &&
		strings.HasPrefix(narrow.LabelSelector+",", strings.TrimPrefix(wide.LabelSelector+",", ","))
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
	return own.Name == preset.Name || covers(preset, own) || covers(own, preset)
}

// commonTarget returns a target that removes only what both a preset's target and a copy of it would, at the pace of the preset.
// It returns false if neither covers the other, unless the copy removes nothing.
func commonTarget(own, preset status.Target) (status.Target, bool) {
	common := own
	switch {
	case own.ReportOnly:
		return own, true
	case covers(&preset, &own):
	case covers(&own, &preset):
		common = preset
	default:
		return status.Target{}, false
	}
	common.Trusted, common.ReportOnly, common.Lock = own.Trusted && preset.Trusted, preset.ReportOnly, own.Lock || preset.Lock
	common.Mode, common.GracePeriod, common.MaxStale, common.MaxRemovals = preset.Mode, preset.GracePeriod, preset.MaxStale, preset.MaxRemovals
	common.FromPreset = true
	return common, true
}
