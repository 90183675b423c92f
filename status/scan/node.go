package scan

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/storage"
)

// nodeExclusions is Coverage.NeverSearched for Node.
var nodeExclusions = []string{
	"other built-in resources, such as Pods, ConfigMaps and Endpoints",
	"truncated or hashed forms of the name",
}

// ignoredFields lists the fields that are not searched. managedFields repeats the keys of other fields.
var ignoredFields = []document.FieldPath{
	{"apiVersion"},
	{"kind"},
	{"metadata", "managedFields"},
	{"metadata", "uid"},
	{"metadata", "resourceVersion"},
	{"metadata", "creationTimestamp"},
}

const maxReferenceFields = 100

// Reference is an object that contains a node's name.
type Reference struct {
	// Resource is the plural name and the API group.
	Resource  string `json:"resource"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	// Location describes the object for display.
	Location string `json:"location"`
	// Fields lists the paths of the first 100 keys and values that contain the name. A very long path ends with "…".
	Fields []string `json:"fields"`
	// Discoverable is true if discovery reads at least one of the fields.
	Discoverable bool `json:"-"`
}

// NodeResult is the result of Node.
type NodeResult struct {
	// Nodes holds all existing Nodes.
	Nodes      Nodes
	Storage    []storage.Finding
	References []Reference
	Coverage
}

// Node searches custom resources, storage and Deployments for a node's name. Unlike the heuristic search of Cluster,
// Node returns every occurrence that is not reported elsewhere. An occurrence is reported elsewhere if:
//   - one of the given target reports has a finding for the node at that path; or
//   - NodeResult.Storage has a finding for the object.
//
// Node fails if the Nodes cannot be listed or ctx is done.
func Node(ctx context.Context, client *kube.Client, name string, reports []status.TargetReport, opts Options) (*NodeResult, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	result := &NodeResult{Nodes: s.nodes, References: []Reference{}}
	result.Storage = s.checkStorage(ctx, name)

	matcher := &nameMatcher{name: name}
	for other := range s.nodes {
		if other != name && indexWord(other, name) >= 0 {
			matcher.longer = append(matcher.longer, other)
		}
	}
	for _, resource := range opts.Resources {
		for _, target := range opts.Targets {
			succeeded := func(r status.TargetReport) bool { return r.Target == target.Name && r.State == status.OK }
			if target.Resource.GroupResource() == resource.GroupResource() && slices.ContainsFunc(reports, succeeded) {
				s.recordTargetRead(resource, &target)
			}
		}
		// Of the built-in resources, storage and Deployments can outlive a node that they name.
		isSearched := isThirdParty(resource) || status.IsStorage(resource.GroupResource()) || resource.String() == "deployments.apps"
		if !isSearched || !s.Includes(resource) {
			continue
		}
		references, err := s.findReferences(ctx, resource, matcher, explainedPaths(reports, resource, name))
		s.recordRead(resource, MethodSearch, err)
		result.References = append(result.References, references...)
	}

	inStorage := sets.New[string]()
	for _, finding := range result.Storage {
		inStorage.Insert(finding.Kind + " " + qualifiedName(finding.Namespace, finding.Name))
	}
	result.References = slices.DeleteFunc(result.References, func(r Reference) bool { return inStorage.Has(r.Location) })
	slices.SortStableFunc(result.References, func(a, b Reference) int { return cmp.Compare(a.Location, b.Location) })
	result.Coverage = s.coverage(nodeExclusions)
	return result, ctx.Err()
}

// pathsByObject maps the qualifiedName of an object to field paths in it. An empty path stands for the whole object.
type pathsByObject map[string][]document.FieldPath

// explainedPaths returns the paths at which the reports already have a finding for the node.
func explainedPaths(reports []status.TargetReport, resource kube.APIResource, node string) pathsByObject {
	paths := pathsByObject{}
	for _, report := range reports {
		if report.Resource != resource.GroupResource() {
			continue
		}
		for _, resourceReport := range report.Resources {
			objectName := qualifiedName(resourceReport.Namespace, resourceReport.Name)
			for _, finding := range resourceReport.Findings {
				if finding.Key != node {
					continue
				}
				// Parsing fails only for the empty path of a whole object, and then returns an empty path too.
				path, _ := document.ParseFieldPath(finding.Path)
				paths[objectName] = append(paths[objectName], path)
			}
		}
	}
	return paths
}

// findReferences returns the objects that contain the name outside of the explained paths, even after an error.
func (s *search) findReferences(ctx context.Context, resource kube.APIResource, matcher *nameMatcher,
	explained pathsByObject) ([]Reference, error) {
	var references []Reference
	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: s.Namespace}
	opts := metav1.ListOptions{LabelSelector: s.LabelSelector}
	err := kube.Each(ctx, s.client, collection, opts, func(raw *json.RawMessage) error {
		// Avoid decoding most objects. JSON does not escape the characters of a node name, so the raw text must contain it.
		if !bytes.Contains(*raw, []byte(matcher.name)) {
			return nil
		}
		var obj unstructured.Unstructured
		if err := json.Unmarshal(*raw, &obj.Object); err != nil {
			return err
		}
		if reference, ok := matcher.searchObject(resource, &obj, explained, s.Targets); ok {
			references = append(references, reference)
		}
		return nil
	})
	return references, err
}

// searchObject returns false if no field contains m.name. It removes ignoredFields and the explained paths from obj.
func (m *nameMatcher) searchObject(resource kube.APIResource, obj *unstructured.Unstructured,
	explained pathsByObject, targets []status.Target) (Reference, bool) {
	reference := Reference{Resource: resource.String(), Namespace: obj.GetNamespace(), Name: obj.GetName()}
	objectName := qualifiedName(reference.Namespace, reference.Name)
	for _, path := range slices.Concat(ignoredFields, explained[objectName]) {
		if len(path) == 0 { // the whole object is explained
			return Reference{}, false
		}
		if path.String() == document.FinalizersPath {
			m.blankFinalizersOf(targets, resource, obj) // the finalizers of other controllers may name the node too
		} else {
			unstructured.RemoveNestedField(obj.Object, path...)
		}
	}

	reference.Fields = m.appendFields(nil, obj.Object, "")
	if len(reference.Fields) == 0 {
		return Reference{}, false
	}
	reference.Location = resource.Kind + " " + objectName
	isNamedAfterNode := reference.Name == m.name
	reference.Discoverable = resource.IsCustom() && (isNamedAfterNode || slices.ContainsFunc(reference.Fields, isDiscoverableField))
	return reference, true
}

// blankFinalizersOf replaces each finalizer of obj that one of the targets attributes to m.name with "". The other
// finalizers keep their indexes.
func (m *nameMatcher) blankFinalizersOf(targets []status.Target, resource kube.APIResource, obj *unstructured.Unstructured) {
	finalizers := obj.GetFinalizers()
	for _, target := range targets {
		if target.Resource.GroupResource() != resource.GroupResource() {
			continue
		}
		for i, finalizer := range finalizers {
			if nodeOfFinalizer(&target, finalizer) == m.name {
				finalizers[i] = ""
			}
		}
	}
	obj.SetFinalizers(finalizers)
}

// isDiscoverableField reports whether a path from appendFields is in a part of an object that Find reads: the finalizers,
// or a map or list in the status.
func isDiscoverableField(path string) bool {
	inStatusMapOrList := strings.HasPrefix(path, "status") && strings.Contains(path, "[") // as in [key] or [0]
	return inStatusMapOrList || strings.HasPrefix(path, document.FinalizersPath)
}

// nameMatcher finds a node's name in text.
type nameMatcher struct {
	name   string
	longer []string // names of other Nodes that contain name, such as node-1-gpu for node-1
}

// matches reports whether text contains the name between separators, and not as part of another Node's name.
func (m *nameMatcher) matches(text string) bool {
	if indexWord(text, m.name) < 0 {
		return false
	}

	const placeholder = "\x00" // a separator that is not part of any name
	for _, other := range m.longer {
		var blanked strings.Builder
		for i := indexWord(text, other); i >= 0; i = indexWord(text, other) {
			blanked.WriteString(text[:i] + placeholder)
			text = text[i+len(other):]
		}
		text = blanked.String() + text
	}
	return indexWord(text, m.name) >= 0
}

// appendFields appends the paths of the map keys and strings that contain m.name. It does not search below a matching
// key. The path argument locates the value within its object.
func (m *nameMatcher) appendFields(fields []string, value any, path string) []string {
	if len(fields) == maxReferenceFields {
		return fields
	}
	if len(path) > maxPathLength {
		path = strings.ToValidUTF8(path[:maxPathLength], "") + "…"
	}

	switch value := value.(type) {
	case string:
		if m.matches(value) {
			fields = append(fields, strings.TrimPrefix(path, "."))
		}
	case []any:
		for i, item := range value {
			fields = m.appendFields(fields, item, path+"["+strconv.Itoa(i)+"]")
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			switch {
			case m.matches(key):
				fields = m.appendFields(fields, key, path+"["+key+"]")
			case isFieldName(key):
				fields = m.appendFields(fields, value[key], path+"."+key)
			default: // a key that is data
				fields = m.appendFields(fields, value[key], path+"["+key+"]")
			}
		}
	}
	return fields
}

// indexWord returns the index of the first occurrence of word in text that is delimited by separators, or -1.
func indexWord(text, word string) int {
	for start := 0; start < len(text); start++ {
		offset := strings.Index(text[start:], word)
		if offset < 0 {
			break
		}
		start += offset
		if startsWord(text, start) && endsWord(text, start+len(word)) {
			return start
		}
	}
	return -1
}
