package scan

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/storage"
)

// isSearchedBuiltIn reports whether Node searches a built-in resource. It searches storage and Deployments, because
// their objects can outlive a node that they name.
func isSearchedBuiltIn(resource schema.GroupResource) bool {
	return status.IsStorage(resource) || resource == schema.GroupResource{Group: "apps", Resource: "deployments"}
}

// nodeExclusions is Coverage.NeverSearched for Node.
var nodeExclusions = []string{
	"other built-in resources, such as Pods, ConfigMaps and Endpoints",
	"truncated or hashed forms of the name",
}

// ignoredFields lists the fields that are not searched. managedFields repeats the keys of other fields.
var ignoredFields = []document.FieldPath{
	{"apiVersion"}, {"kind"}, {"metadata", "managedFields"}, {"metadata", "uid"}, {"metadata", "resourceVersion"}, {"metadata", "creationTimestamp"},
}

// Reference is an object that contains a node's name.
type Reference struct {
	// Resource is the plural name and the API group.
	Resource  string `json:"resource"`
	Namespace string `json:"namespace,omitempty"`
	Name      string `json:"name"`
	// Location describes the object for display.
	Location string `json:"location"`
	// Fields lists the paths of the keys and values that contain the name.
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

// Node searches custom resources, storage and Deployments for a node's name. Unlike discovery, it reports every occurrence,
// except in the objects and paths for which reports have a finding for the node, and in NodeResult.Storage.
func Node(ctx context.Context, client *kube.Client, name string, reports []status.TargetReport, opts Options) (*NodeResult, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	result, matcher := &NodeResult{Nodes: s.nodes, Storage: s.checkStorage(ctx, name), References: []Reference{}}, newNameMatcher(name, s.nodes)
	for _, resource := range opts.Resources {
		if slices.ContainsFunc(reports, func(r status.TargetReport) bool {
			return r.Resource == resource.GroupResource() && r.State == status.OK
		}) {
			s.recordRead(resource, MethodTarget, nil)
		}
		if s.Includes(resource) && (isThirdParty(resource) || isSearchedBuiltIn(resource.GroupResource())) {
			references, err := s.findReferences(ctx, resource, matcher, explainedPaths(reports, resource, name))
			s.recordRead(resource, MethodSearch, err)
			result.References = append(result.References, references...)
		}
	}
	result.References = slices.DeleteFunc(result.References, func(r Reference) bool {
		return slices.ContainsFunc(result.Storage, func(f storage.Finding) bool { return r.Location == f.Kind+" "+qualifiedName(f.Namespace, f.Name) })
	})
	slices.SortStableFunc(result.References, func(a, b Reference) int { return cmp.Compare(a.Location, b.Location) })
	result.Coverage = s.coverage(nodeExclusions)
	return result, ctx.Err()
}

// explainedPaths returns the paths of a node's findings in a resource, by qualified object name. An empty path stands for
// the whole object.
func explainedPaths(reports []status.TargetReport, resource kube.APIResource, node string) map[string][]document.FieldPath {
	paths := map[string][]document.FieldPath{}
	for _, report := range reports {
		if report.Resource != resource.GroupResource() {
			continue
		}
		for _, r := range report.Resources {
			for _, f := range r.Findings {
				if f.Key == node {
					path, _ := document.ParseFieldPath(f.Path) // fails only for the empty path of an object
					name := qualifiedName(r.Namespace, r.Name)
					paths[name] = append(paths[name], path)
				}
			}
		}
	}
	return paths
}

// findReferences returns the objects of a resource that contain the name outside the explained paths. After an error, it
// returns the references found so far.
func (s *search) findReferences(ctx context.Context, resource kube.APIResource, matcher *nameMatcher, explained map[string][]document.FieldPath) ([]Reference, error) {
	var references []Reference
	collection := kube.Ref{Resource: resource.GroupVersionResource, Namespace: s.Namespace}
	err := kube.Each(ctx, s.client, collection, metav1.ListOptions{LabelSelector: s.LabelSelector}, func(raw *json.RawMessage) error {
		if !bytes.Contains(*raw, []byte(matcher.name)) { // JSON does not escape the characters of a node name
			return nil
		}
		var obj unstructured.Unstructured
		if err := json.Unmarshal(*raw, &obj.Object); err != nil {
			return err
		}
		r := Reference{Resource: resource.String(), Namespace: obj.GetNamespace(), Name: obj.GetName()}
		name := qualifiedName(r.Namespace, r.Name)
		for _, path := range slices.Concat(ignoredFields, explained[name]) {
			if len(path) == 0 {
				return nil
			}
			unstructured.RemoveNestedField(obj.Object, path...)
		}
		if r.Fields = matcher.findFields(obj.Object, nil); len(r.Fields) > 0 {
			r.Location = resource.Kind + " " + name
			r.Discoverable = resource.IsCustom() && slices.ContainsFunc(r.Fields, func(path string) bool {
				inStatusMapOrList := strings.HasPrefix(path, "status") && strings.Contains(path, "[")
				return r.Name == matcher.name || strings.HasPrefix(path, document.FinalizersPath) || inStatusMapOrList
			})
			references = append(references, r)
		}
		return nil
	})
	return references, err
}

// nameMatcher finds a node's name in text.
type nameMatcher struct {
	name   string
	longer []string // names of other Nodes that contain name, such as node-1-gpu for node-1
}

func newNameMatcher(name string, nodes Nodes) *nameMatcher {
	m := &nameMatcher{name: name}
	for other := range nodes {
		if other != name && indexWord(other, name) >= 0 {
			m.longer = append(m.longer, other)
		}
	}
	return m
}

// matches reports whether text contains the name between separators, and not as part of another Node's name.
func (m *nameMatcher) matches(text string) bool {
	if indexWord(text, m.name) < 0 {
		return false
	}
	for _, other := range m.longer {
		for i := indexWord(text, other); i >= 0; i = indexWord(text, other) {
			text = text[:i] + "\x00" + text[i+len(other):]
		}
	}
	return indexWord(text, m.name) >= 0
}

// findFields returns the paths of the map keys and strings in a JSON value that match. path is nil for the root.
func (m *nameMatcher) findFields(value any, path *field.Path) []string {
	var paths []string
	switch value := value.(type) {
	case string:
		if m.matches(value) {
			paths = append(paths, path.String())
		}
	case []any:
		for i, item := range value {
			paths = append(paths, m.findFields(item, path.Index(i))...)
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			switch {
			case m.matches(key):
				paths = append(paths, path.Key(key).String())
			case fieldName.MatchString(key):
				paths = append(paths, m.findFields(value[key], path.Child(key))...)
			default:
				paths = append(paths, m.findFields(value[key], path.Key(key))...)
			}
		}
	}
	return paths
}

// indexWord returns the index of the first occurrence of word in text that is delimited by separators, or -1.
func indexWord(text, word string) int {
	for start := 0; start < len(text); start++ {
		i := strings.Index(text[start:], word)
		if i < 0 {
			break
		}
		if start += i; startsWord(text, start) && endsWord(text, start+len(word)) {
			return start
		}
	}
	return -1
}
