package status

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// anyElement stands in a path for each element of a list or a map.
const anyElement = "[*]"

// FindSchemaMismatch returns why a target can never name a node, or "". isKnown is false if the API server has not published the
// schema of the resource. Anyone may read that, unlike a CRD.
func FindSchemaMismatch(ctx context.Context, client *kube.Client, t *Target) (mismatch string, isKnown bool) {
	var root fieldSchema
	if text, err := client.Schema(ctx, t.Resource); err != nil || kube.Unmarshal(text, &root) != nil {
		return "", false
	}

	var needed []document.FieldPath
	if t.Objects != nil {
		needed = append(needed, t.Objects.NodeName.Path())
	}
	for _, p := range t.Paths {
		needed = append(needed, slices.Concat(p.Path, []string{anyElement}, p.NodeField))
	}
	var missing []string
	for _, path := range needed {
		pruned := root.firstPruned(path)
		if pruned == nil { // the other paths may be for another version of the product
			return "", true
		}
		missing = append(missing, strings.ReplaceAll(strings.Join(pruned, "."), "."+anyElement, anyElement))
	}
	return fmt.Sprintf("the schema of %s has no field %s, so this target matches nothing; correct its path, nodeField or nodeName",
		t.Resource.GroupResource(), strings.Join(missing, " and no field ")), true
}

// firstPruned returns the start of a path up to the field that the API server drops, or nil unless it is certain to drop one.
func (s *fieldSchema) firstPruned(path document.FieldPath) document.FieldPath {
	if len(s.Properties) == 0 || path[0] == "metadata" {
		return nil
	}
	for i, name := range path {
		if s == nil || s.PreserveUnknownFields || s.EmbeddedResource || s.Type == "" || s.Type == "true" { // a reference has no type
			return nil
		}
		if property, ok := s.Properties[name]; ok {
			s = &property
		} else if s = cmp.Or(s.Items, s.AdditionalProperties); s == nil && name != anyElement {
			return path[:i+1]
		}
	}
	return nil
}
