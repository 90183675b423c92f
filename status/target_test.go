package status

import (
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

func TestCompleteValidatesOwnerKinds(t *testing.T) {
	cluster := schema.GroupKind{Group: "example.com", Kind: "Cluster"}
	for _, test := range []struct {
		name, selector string
		kind           schema.GroupKind
		wantErr        bool
	}{
		{"valid", "app=exporter", cluster, false},
		{"no selector", "", cluster, true},
		{"blank selector", " ", cluster, true},
		{"set-based selector", "app in (exporter, collector), !canary", cluster, false},
		{"negative selector", "app!=osd, !canary", cluster, true},
		{"label without a value", "app", cluster, true},
		{"no kind", "app=exporter", schema.GroupKind{Group: "example.com"}, true},
		{"Node", "app=exporter", NodeKind, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			target := Target{
				Resource:      schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "deployments"},
				LabelSelector: test.selector,
				Objects:       &Objects{NodeName: NodeNameSource{Name: true}, IgnoreOwnerKinds: []schema.GroupKind{test.kind}},
			}
			if err := target.Complete(); (err != nil) != test.wantErr {
				t.Errorf("Complete() = %v, want an error: %t", err, test.wantErr)
			}
		})
	}
}
