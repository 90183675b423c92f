package status

import (
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// TestCompleteValidatesOwnerKinds verifies that IgnoreOwnerKinds is accepted only with a selector that requires a label
// value, and only for kinds other than Node.
func TestCompleteValidatesOwnerKinds(t *testing.T) {
	cluster := metav1.GroupKind{Group: "example.com", Kind: "Cluster"}
	for _, test := range []struct {
		name, selector string
		kind           metav1.GroupKind
		wantErr        bool
	}{
		{name: "valid", selector: "app=exporter", kind: cluster},
		{name: "no selector", selector: "", kind: cluster, wantErr: true},
		{name: "blank selector", selector: " ", kind: cluster, wantErr: true},
		{name: "set-based selector", selector: "app in (exporter, collector), !canary", kind: cluster},
		{name: "negative selector", selector: "app!=osd, !canary", kind: cluster, wantErr: true},
		{name: "label without a value", selector: "app", kind: cluster, wantErr: true},
		{name: "no kind", selector: "app=exporter", kind: metav1.GroupKind{Group: "example.com"}, wantErr: true},
		{name: "Node", selector: "app=exporter", kind: metav1.GroupKind(NodeKind), wantErr: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			target := Target{
				Resource:      schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "deployments"},
				LabelSelector: test.selector,
				Objects:       &Objects{NodeName: NodeNameSource{Name: true}, IgnoreOwnerKinds: []metav1.GroupKind{test.kind}},
			}
			if err := target.Complete(); (err != nil) != test.wantErr {
				t.Errorf("Complete() = %v, want an error: %t", err, test.wantErr)
			}
		})
	}
}
