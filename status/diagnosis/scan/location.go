package scan

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/tools/cache"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

// The values of Location.Path for objects that each belong to one node.
const (
	SpecNodeNamePath   = "spec.nodeName"
	StatusNodeNamePath = "status.nodeName"
	HostnameLabelPath  = "metadata.labels[" + corev1.LabelHostname + "]"
	ObjectNamePath     = "metadata.name"
)

// objectPaths is in order of preference.
var objectPaths = [...]string{SpecNodeNamePath, HostnameLabelPath, StatusNodeNamePath, ObjectNamePath}

// Location describes a field of a resource that holds node names.
type Location struct {
	// Path locates the map or list, for example status.nodes. Variable segments are "*".
	Path string
	// IsObject is true if each object belongs to one node. Path is then the field that names it.
	IsObject bool
	// NodeField is the field of a list item that holds the node name. It is empty for map keys and lists of strings.
	NodeField string
	// Ambiguous is true if another field of the items also holds node names.
	Ambiguous bool
	// Machines is true if the objects appear to represent machines.
	Machines bool
	// Prefix and Suffix surround the node name in each entry. They are set only if Path is document.FinalizersPath.
	Prefix, Suffix string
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

	wanted *occurrences // of scanner.wanted, or nil
}

// classifyNames sorts names into the lists of a location, by what a target would do with them.
func (s *scanner) classifyNames(l *Location, names map[string]*occurrences) {
	l.Entries, l.wanted = map[string]int{}, names[s.wanted]
	var all occurrences
	for name, found := range names {
		class := sweep.ClassifyName(name, s.tracker.Lookup(name))
		switch {
		case class == v1alpha1.Live:
			l.Existing++
			continue
		case found.silenced == found.count:
			continue
		case class != v1alpha1.Unverified, !s.isWord(name) && len(validation.IsDNS1123Subdomain(name)) == 0:
			l.PossiblyStale = append(l.PossiblyStale, name)
		default:
			l.Unrelated = append(l.Unrelated, name)
			continue
		}
		l.Entries[name] = found.count - found.silenced
		all.add(found.object, false)
	}
	l.Object = all.object
	slices.Sort(l.PossiblyStale)
	slices.Sort(l.Unrelated)
}

// Pattern returns an anchored regular expression that extracts the node name from a finalizer, or "" if the location
// has no prefix or suffix.
func (l *Location) Pattern() string {
	if l.Prefix+l.Suffix == "" {
		return ""
	}
	return "^" + regexp.QuoteMeta(l.Prefix) + "(.+)" + regexp.QuoteMeta(l.Suffix) + "$"
}

// Unsupported returns why no target can cover the location in the resource, or "" if one can.
func (l *Location) Unsupported(resource kube.APIResource) string {
	switch {
	case l.Path == document.FinalizersPath:
		pattern, err := regexp.Compile(l.Pattern())
		if err != nil || len((&document.EntryPath{Path: strings.Split(l.Path, "."), Pattern: pattern}).Validate(nil)) > 0 {
			return "the finalizers could be those of any controller"
		}
	case l.Machines:
		return "the objects appear to represent machines, and deleting one ends its machine"
	case l.IsObject:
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
	switch {
	case l.IsObject:
		return resource.Kind + " objects"
	case l.Object.Name != "":
		return fmt.Sprintf("%s %s, %s", resource.Kind, cache.NewObjectName(l.Object.Namespace, l.Object.Name).String(), path)
	}
	return resource.Resource + ", " + path
}

// manualStep returns nil if a generated target would remove the wanted name from the location, and nothing else. spared
// is true if the resource also has the name in entries that must stay.
func (l *Location) manualStep(resource kube.APIResource, name string, spared bool) *ManualStep {
	reason := l.Unsupported(resource)
	held := l.IsObject && l.wanted.held
	switch {
	case reason != "":
	case held:
		reason = "it has finalizers or an owner"
	case spared:
		reason = "a new target would also cover other entries with this name, such as those of finished objects or of another cluster"
	default:
		return nil
	}

	step := &ManualStep{}
	var objects []string
	const maxObjects = 5
	for _, key := range l.wanted.objects[:min(len(l.wanted.objects), maxObjects)] {
		object := Object{Resource: resource.String(), Kind: resource.Kind, Namespace: key.Namespace, Name: key.Name}
		objects = append(objects, object.String())
		switch {
		case l.Machines || held:
		case l.IsObject:
			step.Commands = append(step.Commands, object.Kubectl("delete"))
		case resource.HasStatus && l.Path != document.FinalizersPath:
			step.Commands = append(step.Commands, append(object.Kubectl("edit"), "--subresource=status"))
		default:
			step.Commands = append(step.Commands, object.Kubectl("edit"))
		}
	}
	list := strings.Join(objects, ", ")
	switch {
	case l.Machines:
		step.Instruction = "Check the machine of " + list + " at its provider. Delete the object only if that machine is gone or unwanted."
	case held:
		step.Instruction = "Remove " + list + " as its product documents. If a finalizer then waits for the node's own agent, remove that finalizer."
	case l.IsObject:
		step.Instruction = "Delete " + list + " by hand."
	default:
		step.Instruction = "Remove " + name + " from " + l.Path + " of " + list + " by hand."
	}
	step.Instruction += " unstale does not, because " + reason + "."
	return step
}
