package kube

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestIsNotFound verifies that IsNotFound accepts a 404 only if its body is a Status that names the requested object,
// whereas apierrors.IsNotFound accepts any 404.
func TestIsNotFound(t *testing.T) {
	notFoundStatus := func(group, resource, name string) string {
		return fmt.Sprintf(`{"kind":"Status","apiVersion":"v1","status":"Failure","code":404,"reason":"NotFound",
"details":{"group":%q,"kind":%q,"name":%q}}`, group, resource, name)
	}
	tests := []struct {
		name string
		body string
		want bool
	}{
		{name: "requested object", body: notFoundStatus("example.com", "widgets", "w1"), want: true},
		{name: "another name", body: notFoundStatus("example.com", "widgets", "w2")},
		{name: "another resource", body: notFoundStatus("example.com", "gadgets", "w1")},
		{name: "another group", body: notFoundStatus("", "widgets", "w1")},
		{name: "empty details", body: notFoundStatus("", "", "")},
		{name: "plain text", body: "404 page not found"},
		{name: "HTML", body: "<html>"},
		{name: "empty object", body: "{}"},
		{name: "empty body", body: ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			client := newFakeClient(t, respond(http.StatusNotFound, test.body))
			_, getErr := client.GetRaw(t.Context(), widget)
			patchErr := writes["patch"](t.Context(), client, widget)
			deleteErr := writes["delete"](t.Context(), client, widget)
			for _, err := range []error{getErr, Explain(getErr), patchErr, deleteErr} {
				if !apierrors.IsNotFound(err) {
					t.Errorf("got %v, want a 404", err)
				}
				if got := IsNotFound(err); got != test.want {
					t.Errorf("IsNotFound(%v) = %t, want %t", err, got, test.want)
				}
			}
		})
	}
}

// TestIsNotFoundIsFalseWithoutCRD verifies that a real API server's 404 for a resource type that is not installed does
// not count as a deleted object.
func TestIsNotFoundIsFalseWithoutCRD(t *testing.T) {
	client := newTestClient(t, apiserver.Shared(t).Config())
	_, err := client.GetRaw(t.Context(), widget)
	if !apierrors.IsNotFound(err) || IsNotFound(err) {
		t.Errorf("got %v, want a 404 that does not satisfy IsNotFound", err)
	}
}

// TestExplain verifies the remedy that Explain adds to each kind of error, that the result wraps the original error,
// and that explaining it again changes nothing.
func TestExplain(t *testing.T) {
	unprivileged := newTestClient(t, apiserver.Shared(t).As("jane"))
	_, getErr := unprivileged.GetRaw(t.Context(), Ref{Resource: Nodes, Name: "n1"})
	patchErr := unprivileged.Patch(t.Context(), widget, "status", types.MergePatchType, []byte("{}"))
	listErr := Each(t.Context(), unprivileged, Ref{Resource: Pods}, metav1.ListOptions{}, func(*any) error { return nil })
	_, proxyErr := newFakeClient(t, respond(http.StatusNotFound, "<html>")).GetRaw(t.Context(), widget)
	patchNodeErr := unprivileged.Patch(t.Context(), Ref{Resource: Nodes, Name: "n1"}, "", types.MergePatchType, []byte("{}"))
	nodeRule := Allow("", "", "nodes", "get", "patch", "list")

	tests := []struct {
		name       string
		err        error
		wantSuffix string
	}{
		{
			name:       "read that the given rule allows",
			err:        getErr,
			wantSuffix: `jane lacks this rule: {apiGroups: [""], resources: ["nodes"], verbs: ["get", "list"]} in a ClusterRole`,
		},
		{
			name:       "write that the given rule allows",
			err:        patchNodeErr,
			wantSuffix: `resources: ["nodes"], verbs: ["get", "patch", "list"]} in a ClusterRole`,
		},
		{
			name:       "other request in a namespace",
			err:        patchErr,
			wantSuffix: `{apiGroups: ["example.com"], resources: ["widgets/status"], verbs: ["patch"]} in a Role in namespace ns`,
		},
		{
			name:       "other request in all namespaces",
			err:        listErr,
			wantSuffix: `resources: ["pods"], verbs: ["list"]} in a ClusterRole`,
		},
		{
			name:       "expired credentials",
			err:        apierrors.NewUnauthorized("expired"),
			wantSuffix: "renew the token or the kubeconfig",
		},
		{
			name:       "404 from a proxy",
			err:        proxyErr,
			wantSuffix: "is this the address of a Kubernetes API server?",
		},
		{
			name:       "no known remedy",
			err:        apierrors.NewForbidden(widgets.GroupResource(), "w1", errors.New("denied by a webhook")),
			wantSuffix: "denied by a webhook",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got := Explain(test.err, nodeRule)
			if got == nil || !strings.HasSuffix(got.Error(), test.wantSuffix) || !errors.Is(got, test.err) {
				t.Fatalf("got %v, want a wrapped error that ends with %q", got, test.wantSuffix)
			}
			if again := Explain(got); again.Error() != got.Error() {
				t.Errorf("Explain is not idempotent: %v", again)
			}
		})
	}

	if err := Explain(nil); err != nil {
		t.Errorf("Explain(nil) = %v", err)
	}
}
