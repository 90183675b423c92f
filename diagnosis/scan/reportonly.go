package scan

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// ReportOnly is a target that a built-in preset only reports, because removing its state can do harm. No generated target may
// cover that state, whether or not the preset is in use.
type ReportOnly struct {
	status.Target
	// Preset is the name of the preset, and ManualStep is what it says to do instead. See FillManualStep.
	Preset, ManualStep string
}

// FillManualStep returns the manual step of a preset for the names of a node and an object.
func FillManualStep(step, node, object string) string {
	return strings.NewReplacer("$NODE", node, "$OBJECT", object).Replace(step)
}

// ReportOnlyFor returns the targets of a resource, in any API version.
func ReportOnlyFor(all []ReportOnly, resource kube.APIResource) []ReportOnly {
	return slices.DeleteFunc(slices.Clone(all), func(r ReportOnly) bool { return r.Resource.GroupResource() != resource.GroupResource() })
}

// covers reports whether a target for the location, which is in the same resource, would remove what r only reports.
func (r *ReportOnly) covers(l *Location) bool {
	if r.Objects != nil {
		return l.isObject()
	}
	return slices.ContainsFunc(r.Paths, func(p document.EntryPath) bool { return locationPathOf(p.Path) == l.Path })
}

type targetObject struct {
	target string
	Object
}

// mergeCopies keeps one of the items that a preset reports for the same object in several API groups. Calico, for example, can
// serve its resources in two. copies has the resources of the other groups.
func mergeCopies(items []Item, reportOnly []ReportOnly) (merged []Item, copies map[targetObject][]string) {
	presets := map[string]string{} // by target
	for _, r := range reportOnly {
		if r.Objects != nil {
			presets[r.Name] = r.Preset
		}
	}
	type id struct{ preset, plural, namespace, name string }
	kept, copies := map[id]targetObject{}, map[targetObject][]string{}
	for _, item := range items {
		key := id{presets[item.Target], schema.ParseGroupResource(item.Resource).Resource, item.Namespace, item.Name}
		if original, isCopy := kept[key]; isCopy {
			copies[original] = append(copies[original], item.Resource)
			continue
		}
		if key.preset != "" {
			kept[key] = targetObject{item.Target, item.Object}
		}
		merged = append(merged, item)
	}
	return merged, copies
}
