package scan

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	utiljson "k8s.io/apimachinery/pkg/util/json"

	"github.com/unstale/unstale/status/document"
)

// survey accumulates what only Find needs to know about a resource: what would keep its objects, and every field that
// names an existing Node, so that a generated configuration can say what it leaves out.
type survey struct {
	*tally
	matcher    *matcher
	ownerships map[place]*ownership
	// fields is true for a field that names any Node but the object's own.
	fields map[string]bool
}

func newSurvey(t *tally) *survey {
	existing := map[string]string{}
	for name := range t.nodes.nodes {
		if t.nodes.isNode(name) {
			existing[name] = name
		}
	}
	return &survey{tally: t, matcher: newNameMatcher(nil, existing), ownerships: map[place]*ownership{}, fields: map[string]bool{}}
}

func (s *survey) add(raw *json.RawMessage) error {
	obj, err := s.decode(raw)
	if err != nil {
		return err
	}
	s.addObject(obj)

	names := obj.ownNames()
	if s.onlyLabels {
		names = extractLabels(obj)
	}
	for _, own := range names {
		if s.places[own.place] == nil { // beyond maxPlaces
			continue
		}
		if s.ownerships[own.place] == nil {
			s.ownerships[own.place] = newOwnership(obj)
		}
		s.ownerships[own.place].add(obj, own.name)
	}

	var content map[string]any
	if err := utiljson.Unmarshal(*raw, &content); err != nil {
		return err
	}
	for _, path := range ignoredFields {
		unstructured.RemoveNestedField(content, path...)
	}
	s.walk(content, "", s.nodes.ownerAmong(names))
	return nil
}

// walk records the paths that name an existing Node. They have the format of Location.Path, with "[]" for the items of a list.
func (s *survey) walk(value any, path, ownNode string) {
	if len(path) > maxPathLength || len(s.fields) >= maxPlaces {
		s.incomplete = true
		return
	}
	switch value := value.(type) {
	case string:
		s.record(value, path, ownNode)
	case []any:
		for _, item := range value {
			s.walk(item, path+"[]", ownNode)
		}
	case map[string]any:
		for key, child := range value {
			switch {
			case s.record(key, path, ownNode):
			case path == document.LabelsPath || path == document.AnnotationsPath:
				s.walk(child, path+"["+key+"]", ownNode)
			case isFieldName(key):
				s.walk(child, strings.TrimPrefix(path+"."+key, "."), ownNode)
			default:
				s.walk(child, path+".*", ownNode)
			}
		}
	}
}

func (s *survey) record(text, path, ownNode string) bool {
	_, node := s.matcher.find(text)
	if node != "" {
		s.fields[path] = s.fields[path] || node != ownNode
	}
	return node != ""
}

// otherFields returns the sorted fields that name an existing Node, and are part of none of the locations.
func (s *survey) otherFields(locations []Location) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.fields)), func(field string) bool {
		return slices.ContainsFunc(locations, func(l Location) bool {
			if l.isObject() {
				return !s.fields[field]
			}
			return field == l.Path || strings.HasPrefix(field, l.Path+"[]")
		})
	})
}
