package kube

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestIsNotFound(t *testing.T) {
	notFound := func(group, resource, name string) string {
		return fmt.Sprintf(`{"kind":"Status","apiVersion":"v1","status":"Failure","code":404,"reason":"NotFound",
"details":{"group":%q,"kind":%q,"name":%q}}`, group, resource, name)
	}
	for body, want := range map[string]bool{
		notFound("example.com", "widgets", "w1"): true,
		notFound("example.com", "widgets", "w2"): false,
		notFound("example.com", "gadgets", "w1"): false,
		notFound("", "widgets", "w1"):            false,
		notFound("", "", ""):                     false,
		"404 page not found":                     false,
		"<html>":                                 false,
		"{}":                                     false,
		"":                                       false,
	} {
		client := newFakeClient(t, respond(404, body))
		_, getErr := client.GetRaw(t.Context(), widget)
		for _, err := range []error{getErr, Explain(getErr), writes["patch"](t.Context(), client, widget), writes["delete"](t.Context(), client, widget)} {
			if !apierrors.IsNotFound(err) || IsNotFound(err) != want {
				t.Errorf("%q: IsNotFound(%v) = %v, want %v", body, err, IsNotFound(err), want)
			}
		}
	}
}

func TestIsNotFoundIsFalseWithoutCRD(t *testing.T) {
	_, err := newTestClient(t, apiserver.Shared(t).Config()).GetRaw(t.Context(), widget)
	if !apierrors.IsNotFound(err) || IsNotFound(err) {
		t.Errorf("got %v, want a 404 that does not satisfy IsNotFound", err)
	}
}

func TestExplain(t *testing.T) {
	unprivileged := newTestClient(t, apiserver.Shared(t).As("jane"))
	_, getErr := unprivileged.GetRaw(t.Context(), Ref{Resource: Nodes, Name: "n1"})
	patchErr := unprivileged.Patch(t.Context(), widget, "status", types.MergePatchType, []byte("{}"))
	listErr := Each(t.Context(), unprivileged, Ref{Resource: Pods}, metav1.ListOptions{}, func(*any) error { return nil })
	_, proxyErr := newFakeClient(t, respond(404, "<html>")).GetRaw(t.Context(), widget)
	for want, err := range map[string]error{
		`jane lacks this rule: {apiGroups: [""], resources: ["nodes"], verbs: ["get", "list"]} in a ClusterRole`:  getErr,
		`{apiGroups: ["example.com"], resources: ["widgets/status"], verbs: ["patch"]} in a Role in namespace ns`: patchErr,
		`resources: ["pods"], verbs: ["list"]} in a ClusterRole`:                                                  listErr,
		"renew the token or the kubeconfig":                                                                       apierrors.NewUnauthorized("expired"),
		"is this the address of a Kubernetes API server?":                                                         proxyErr,
		"denied by a webhook": apierrors.NewForbidden(widgets.GroupResource(), "w1", errors.New("denied by a webhook")),
	} {
		got := Explain(err, Allow("", "", "nodes", "get", "list"))
		if got == nil || !strings.HasSuffix(got.Error(), want) || !errors.Is(got, err) {
			t.Fatalf("got %v, want a wrapped error that ends with %q", got, want)
		}
		if again := Explain(got); again.Error() != got.Error() {
			t.Errorf("Explain is not idempotent: %v", again)
		}
	}
	if err := Explain(nil); err != nil {
		t.Errorf("Explain(nil) = %v", err)
	}
}
