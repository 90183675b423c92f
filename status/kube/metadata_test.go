package kube

import (
	"net/http"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework"
)

// TestTypedReadsIgnoreInvalidManagedFields uses a time that the API server returns, but that metav1.Time rejects.
func TestTypedReadsIgnoreInvalidManagedFields(t *testing.T) {
	const object = `{"metadata": {"name": "a", "managedFields": [{"time": "10000-01-01T22:59:59Z"}]}, "spec": {"providerID": "id"}}`

	var node corev1.Node
	err := newFakeClient(t, respond(http.StatusOK, object)).Get(t.Context(), Ref{Resource: Nodes, Name: "a"}, &node)
	if err != nil || node.Spec.ProviderID != "id" {
		t.Errorf("Get: got %+v and error %v", node.Spec, err)
	}

	var listed corev1.Node
	client := newFakeClient(t, respond(http.StatusOK, `{"kind": "NodeList", "items": [`+object+`]}`))
	err = Each(t.Context(), client, Ref{Resource: Nodes}, metav1.ListOptions{}, func(node *corev1.Node) error {
		listed = *node
		return nil
	})
	if err != nil || listed.Spec.ProviderID != "id" {
		t.Errorf("Each: got %+v and error %v", listed.Spec, err)
	}
}

// TestReadsMatchNamesExactly uses fields that a custom resource can have next to the standard ones.
func TestReadsMatchNamesExactly(t *testing.T) {
	const object = `{"metadata": {"name": "a", "managedFields": [{"manager": "m"}]}, "Metadata": {"name": "b"}, "spec": {"PROVIDERID": "id"}}`
	var node corev1.Node
	if err := newFakeClient(t, respond(http.StatusOK, object)).Get(t.Context(), Ref{Resource: Nodes, Name: "a"}, &node); err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, node, corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "a", ManagedFields: []metav1.ManagedFieldsEntry{{Manager: "m"}}}})
}
