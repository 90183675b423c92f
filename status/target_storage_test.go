package status

import (
	"regexp"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
)

// TestTargetsCannotDeleteStorage verifies that a target that could delete storage objects, directly or by removing their
// last finalizer, is valid only in Report mode. A custom resource with the same name is not affected.
func TestTargetsCannotDeleteStorage(t *testing.T) {
	tests := []struct {
		resource  schema.GroupResource
		isStorage bool
	}{
		{resource: schema.GroupResource{Resource: "persistentvolumes"}, isStorage: true},
		{resource: schema.GroupResource{Resource: "persistentvolumeclaims"}, isStorage: true},
		{resource: schema.GroupResource{Group: "storage.k8s.io", Resource: "volumeattachments"}, isStorage: true},
		{resource: schema.GroupResource{Group: "example.com", Resource: "volumeattachments"}, isStorage: false},
	}
	finalizers := document.EntryPath{
		Path:    document.FieldPath{"metadata", "finalizers"},
		Pattern: regexp.MustCompile(`^example\.com/(.+)$`),
	}
	deletingTargets := []Target{
		{Objects: &Objects{NodeName: NodeNameSource{Name: true}}},
		{Paths: []document.EntryPath{finalizers}},
	}

	for _, test := range tests {
		for _, target := range deletingTargets {
			for _, mode := range []Mode{Report, Enforce} {
				target.Resource = test.resource.WithVersion("v1")
				target.Mode = mode
				wantErr := test.isStorage && mode == Enforce
				if err := target.Complete(); (err != nil) != wantErr {
					t.Errorf("%s of %s in mode %s: got error %v, want an error: %t", target.Kind(), test.resource, mode, err, wantErr)
				}
			}
		}
	}
}
