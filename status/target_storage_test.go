package status

import (
	"regexp"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
)

func TestTargetsCannotDeleteStorage(t *testing.T) {
	for resource, isStorage := range map[schema.GroupResource]bool{
		{Resource: "persistentvolumes"}:                          true,
		{Resource: "persistentvolumeclaims"}:                     true,
		{Group: "storage.k8s.io", Resource: "volumeattachments"}: true,
		{Group: "example.com", Resource: "volumeattachments"}:    false,
	} {
		finalizers := document.EntryPath{Path: document.FieldPath{"metadata", "finalizers"}, Pattern: regexp.MustCompile(`^example\.com/(.+)$`)}
		for _, target := range []Target{
			{Objects: &Objects{NodeName: NodeNameSource{Name: true}}},
			{Paths: []document.EntryPath{finalizers}, RemoveLastFinalizer: true},
		} {
			for _, mode := range []Mode{Report, Enforce} {
				target.Resource, target.Mode = resource.WithVersion("v1"), mode
				if err, wantErr := target.Complete(), isStorage && mode == Enforce; (err != nil) != wantErr {
					t.Errorf("%s of %s in mode %s: got error %v, want an error: %t", target.Kind(), resource, mode, err, wantErr)
				}
			}
		}
	}
}
