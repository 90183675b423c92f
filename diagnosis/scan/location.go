package scan

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

const (
	// TargetsURL is the page that says how to write a target.
	TargetsURL       = "https://github.com/unstale/unstale/blob/main/docs/concepts/targets.md"
	addTargetURL     = TargetsURL + "#add-a-target"
	objectTargetsURL = TargetsURL + "#objects"
)

// Location describes a field of a resource that holds node names.
type Location struct {
	// Path locates the map or list, for example status.nodes. Variable segments are "*".
	Path string
	// NodeName is set if each object belongs to one node. It is the setting of a target for them, and Path is its field.
	NodeName *status.NodeNameSource
	// Namespace is set only for ConfigMaps, which all products share. The location is then the objects in this namespace that
	// have the label in NodeName, and a target must cover no others.
	Namespace string
	// NodeField is the field of a list item that holds the node name. It is empty for map keys and lists of strings.
	NodeField string
	// Ambiguous is true if another field of the items also holds node names.
	Ambiguous bool
	// Machines is true if the objects appear to represent machines.
	Machines bool
	// NamesVolumes is true if the objects may stand for a storage driver's data, because some object of their kind contains the name
	// of a volume. It is false for entries and for machines.
	NamesVolumes bool
	// StorageRisk is set if deleting the objects could delete a claim or a volume, and is a clause that says why. A scan of all
	// nodes does not check this.
	StorageRisk string
	// StorageCheckFailed is true if StorageRisk is set only because of an error, so that another attempt can have another result.
	StorageCheckFailed bool
	// ReportOnly is set if a preset only reports the location.
	ReportOnly *ReportOnly
	// Prefix and Suffix surround the node name in each entry. They are set only in the metadata, and for the types of conditions.
	Prefix, Suffix string
	// Holds is set only by Find, and only for objects.
	Holds Holds
	// Object is set if all entries of PossiblyStale are in a single object.
	Object types.NamespacedName
	// Existing is the number of names and aliases of existing Nodes.
	Existing int

	// The other names are in one of these sorted lists, unless each of their entries was evaluated by a target, has
	// document.KeepAnnotation, or appears to be correct. Unrelated holds those that a scan does not report, because they are invalid or ordinary
	// words, such as "default".
	PossiblyStale, Unrelated []string
	// Entries counts the entries or objects of each name in PossiblyStale.
	Entries map[string]int

	place  place    // zero for a pattern
	wanted *finding // of query.node, or nil

	otherPrefixes, otherSuffixes []string // see mergeConditions
}

func (l *Location) isObject() bool { return l.NodeName != nil }

// needsStorageCheck is false for what a preset only reports, because that has a manual step of its own.
func (l *Location) needsStorageCheck() bool { return l.isObject() && l.ReportOnly == nil }

// mayLoseData reports whether deleting the objects could delete storage that they own or stand for.
func (l *Location) mayLoseData() bool {
	return l.needsStorageCheck() && (l.StorageRisk != "" || l.NamesVolumes)
}

// InMetadata reports whether the entries are finalizers, or the keys of annotations or labels.
func (l *Location) InMetadata() bool { return slices.Contains(metadataPaths, l.Path) }

// Pattern returns an anchored regular expression that extracts the node name from an entry, or "" if the location
// has no prefix or suffix.
func (l *Location) Pattern() string {
	if l.Prefix+l.Suffix == "" {
		return ""
	}
	name := "(.+)"
	if len(l.otherSuffixes) > 0 {
		name = "(.+?)" // leaves the longest suffix out of the name
	}
	return "^" + anyOf(l.Prefix, l.otherPrefixes) + name + anyOf(l.Suffix, l.otherSuffixes) + "$"
}

// Unsupported returns why no target is generated for the location in the resource, or "" if one is.
func (l *Location) Unsupported(resource kube.APIResource) string {
	switch {
	case l.ReportOnly != nil:
		return "the preset " + l.ReportOnly.Preset + " only reports it"
	case l.InMetadata():
		pattern, err := regexp.Compile(l.Pattern())
		if err != nil || len((&document.EntryPath{Path: strings.Split(l.Path, "."), Pattern: pattern}).Validate(nil)) > 0 {
			return "the " + strings.TrimPrefix(l.Path, "metadata.") + " could be those of any controller"
		}
	case l.StorageRisk != "":
		return l.StorageRisk
	case l.Machines:
		return "the objects appear to represent machines, and deleting one ends its machine"
	case l.NamesVolumes:
		return "objects of this kind name volumes, and a storage driver can erase data when its object is deleted"
	case l.isObject():
	case !resource.HasStatus:
		return "the resource has no status subresource"
	case l.Path == "status" || strings.Contains(l.Path, "*"):
		return "the names are not in a fixed field of the status"
	case l.Ambiguous:
		return "several fields of each entry hold node names"
	}
	return ""
}

// Describe returns the objects and the path of a location in the resource, for display.
func (l *Location) Describe(resource kube.APIResource) string {
	path := l.Path
	if l.Ambiguous { // another location has the same path
		path += "[]." + l.NodeField
	}
	if l.isConditionPattern() && l.otherPrefixes == nil && l.otherSuffixes == nil { // so can one with another pattern
		path += "[" + l.Prefix + "*" + l.Suffix + "]"
	}
	switch {
	case l.Namespace != "":
		return fmt.Sprintf("%s objects in namespace %s, label %s", resource.Kind, l.Namespace, l.NodeName.Label)
	case l.isObject():
		return resource.Kind + " objects"
	case l.Object.Name != "":
		return fmt.Sprintf("%s %s, %s", resource.Kind, cache.NewObjectName(l.Object.Namespace, l.Object.Name).String(), path)
	}
	return resource.Resource + ", " + path
}

// wantedObjects returns the first few objects that have the wanted name at the location, sorted.
func (l *Location) wantedObjects(resource kube.APIResource) (objects []Object) {
	keys := slices.Compact(slices.SortedFunc(slices.Values(l.wanted.objects), func(a, b types.NamespacedName) int {
		return strings.Compare(a.String(), b.String())
	}))
	for _, key := range keys[:min(len(keys), maxObjects)] {
		objects = append(objects, newObject(resource, key.Namespace, key.Name))
	}
	return objects
}

// manualStep returns nil if a generated target would remove the wanted name from the location, and nothing else. spared
// is true if the resource also has the name in entries that must stay.
func (l *Location) manualStep(resource kube.APIResource, name string, spared bool) *ManualStep {
	reason, alternative := l.Unsupported(resource), ""
	held, isDeployed := l.wanted.heldBy != "", l.wanted.heldBy == verdict.ExternallyManaged
	switch {
	case reason != "":
	case isDeployed:
		reason = "Helm, Argo CD or Flux manages it"
	case held:
		reason = "it has finalizers or an owner"
		if l.wanted.heldBy == verdict.OwnerExists {
			alternative = " If the owner never cleans up after nodes, a target with ignoreOwnerKinds and a labelSelector can. " +
				`See "Add a target": ` + addTargetURL
		}
	case spared:
		reason = "a new target would also cover other entries with this name, such as those of finished objects or of another cluster"
		if !l.isObject() {
			alternative = " If you have checked that the names in every " + resource.Kind + " are this cluster's, and that no entry of a deleted node is needed, " +
				`a target can remove the entries of all deleted nodes at once. See "Add a target": ` + addTargetURL
		}
	default:
		return nil
	}

	step := &ManualStep{}
	var objects []string
	wanted := l.wantedObjects(resource)
	for _, object := range wanted {
		objects = append(objects, object.String())
		switch {
		case l.ReportOnly != nil || l.mayLoseData() || l.Machines || held:
		case l.isObject():
			step.Commands = append(step.Commands, object.Kubectl("delete"))
		case resource.HasStatus && !l.InMetadata():
			step.Commands = append(step.Commands, append(object.Kubectl("edit"), "--subresource=status"))
		default:
			step.Commands = append(step.Commands, object.Kubectl("edit"))
		}
	}
	list := strings.Join(objects, ", ")
	switch {
	case l.ReportOnly != nil:
		step.Instruction = "For " + list + ", the preset " + l.ReportOnly.Preset + " has a manual step: " + FillManualStep(l.ReportOnly.ManualStep, name, wanted[0].Name)
		return step
	case l.StorageCheckFailed:
		step.Instruction = "Do not delete " + list + " yet, because " + reason + ". Run this command again once that error is resolved."
		return step
	case l.StorageRisk != "":
		step.Instruction = "Do not delete " + list + ", because " + reason + ". Kubernetes deletes an object together with everything that it owns, " +
			"and nothing restores the data of a volume. If the node " + name + " is gone for good, move or retire the object as its product documents."
		return step
	case l.NamesVolumes:
		step.Instruction = "Do not delete " + list + " yet, because " + reason + ". That data can be in use on another node. " +
			"Only if the object belongs to a former node of this cluster, and nobody needs it or its data, remove it as its product documents."
		if isDeployed {
			step.Instruction += " A chart or a repository deploys the object, and would create it again."
		} else if !held && !l.wanted.spared { // a target for this location would delete these objects, and none that must stay
			step.Instruction += " If this kind never stands for data, you can write a target for it (" + objectTargetsURL + ")."
		}
		return step
	case l.Machines:
		step.Instruction = "Check the machine of " + list + " at its provider. Delete the object only if that machine is gone or unwanted, and nobody needs its data. " +
			"unstale does not delete it, because " + reason + "."
		return step
	case isDeployed:
		step.Instruction = "Remove " + list + " from the chart or the repository that deploys it."
	case held:
		step.Instruction = "Remove " + list + " as its product documents. If a finalizer then waits for the node's own agent, remove that finalizer."
	case l.isObject():
		step.Instruction = "Delete " + list + " by hand."
	default:
		step.Instruction = "Remove " + name + " from " + l.Path + " of " + list + " by hand."
	}
	step.Instruction += " unstale does not, because " + reason + "." + alternative
	return step
}
