package status

import (
	"regexp"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
)

// TestTargetsCannotDeleteStorage verifies that a target that could delete storage or pods, directly or by removing their
// last finalizer, is valid only with ReportOnly. A custom resource with the same name is not affected.
func TestTargetsCannotDeleteStorage(t *testing.T) {
	tests := []struct {
		resource  schema.GroupResource
		protected bool
	}{
		{resource: schema.GroupResource{Resource: "pods"}, protected: true},
		{resource: schema.GroupResource{Resource: "persistentvolumes"}, protected: true},
		{resource: schema.GroupResource{Resource: "persistentvolumeclaims"}, protected: true},
		{resource: schema.GroupResource{Group: "storage.k8s.io", Resource: "volumeattachments"}, protected: true},
		{resource: schema.GroupResource{Resource: "namespaces"}, protected: true},
		{resource: schema.GroupResource{Group: "apps", Resource: "statefulsets"}, protected: true},
		{resource: schema.GroupResource{Group: "apps", Resource: "deployments"}, protected: false},
		{resource: schema.GroupResource{Group: "example.com", Resource: "volumeattachments"}, protected: false},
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
			for _, reportOnly := range []bool{true, false} {
				target.Resource = test.resource.WithVersion("v1")
				target.ReportOnly = reportOnly
				wantErr := test.protected && !reportOnly
				if err := target.Complete(); (err != nil) != wantErr {
					t.Errorf("%s of %s with ReportOnly %t: got error %v, want an error: %t", target.Kind(), test.resource, reportOnly, err, wantErr)
				}
			}
		}
	}
}
