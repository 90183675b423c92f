package kernel

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// webPod is the only pod that listPolicies serves. It has the labels app=web and tier=front.
var webPod = podip.PodRef{Namespace: "ns", Name: "web", UID: "uid"}

// listPolicies calls ListPoliciesForPod against a fake API server. policies is its response to a list of the
// NetworkPolicies in the namespace of webPod. listPolicies also returns the number of requests.
func listPolicies(t *testing.T, pod podip.PodRef, policies *apiserver.Fault) (names []string, requests int, err error) {
	t.Helper()
	client, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, r *http.Request) {
		requests++
		switch r.URL.Path {
		case "/api/v1/namespaces/ns/pods/web":
			fmt.Fprint(w, `{"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata",
				"metadata": {"namespace": "ns", "name": "web", "uid": "uid", "labels": {"app": "web", "tier": "front"}}}`)
		case "/apis/networking.k8s.io/v1/namespaces/ns/networkpolicies":
			policies.Respond(w)
		default:
			apiserver.StatusFault(http.StatusNotFound, "NotFound", "not found").Respond(w)
		}
	}), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	names, err = (&podClient{api: client}).ListPoliciesForPod(t.Context(), pod)
	return names, requests, err
}

func okResponse(body string) *apiserver.Fault {
	return &apiserver.Fault{Status: http.StatusOK, Body: body}
}

// TestListPoliciesForPod checks that the result has only the policies that select the pod. The call must fail for a pod
// that no longer exists.
func TestListPoliciesForPod(t *testing.T) {
	policies := okResponse(`{"kind": "NetworkPolicyList", "metadata": {"resourceVersion": "1"}, "items": [
		{"metadata": {"name": "all"}, "spec": {"podSelector": {}}},
		{"metadata": {"name": "both"}, "spec": {"podSelector": {"matchLabels": {"app": "web", "tier": "back"}}}},
		{"metadata": {"name": "db"}, "spec": {"podSelector": {"matchLabels": {"app": "db"}}}},
		{"metadata": {"name": "front"}, "spec": {"podSelector": {"matchExpressions": [
			{"key": "tier", "operator": "In", "values": ["front", "middle"]}, {"key": "old", "operator": "DoesNotExist"}]}}},
		{"metadata": {"name": "web"}, "spec": {"podSelector": {"matchLabels": {"app": "web"}}}}
	]}`)

	// The lookup takes two requests: one for the pod's labels, and one for the policies.
	names, requests, err := listPolicies(t, webPod, policies)
	framework.Equal(t, err, nil)
	framework.Equal(t, names, []string{"all", "front", "web"})
	framework.Equal(t, requests, 2)

	// A pod with the same name but another UID is not the requested pod.
	names, _, err = listPolicies(t, podip.PodRef{Namespace: "ns", Name: "web", UID: "another"}, policies)
	if err == nil || !strings.Contains(err.Error(), "was replaced") {
		t.Errorf("replaced pod: got %v, %v, want a replacement error", names, err)
	}

	// A deleted pod is an error too, rather than a pod without policies.
	names, _, err = listPolicies(t, podip.PodRef{Namespace: "ns", Name: "gone", UID: "another"}, policies)
	if err == nil {
		t.Errorf("deleted pod: got %v, want an error", names)
	}
}

// TestListPoliciesForPodErrors checks that a failed or malformed response is an error, and not an empty list of policies.
func TestListPoliciesForPodErrors(t *testing.T) {
	const listWithInvalidSelector = `{
		"kind": "NetworkPolicyList",
		"metadata": {"resourceVersion": "1"},
		"items": [{"metadata": {"name": "x"}, "spec": {"podSelector": {"matchExpressions": [{"key": "a", "operator": "Near"}]}}}]
	}`
	tests := []struct {
		name     string
		response *apiserver.Fault // to the request for NetworkPolicies
		wantErr  string
	}{
		{
			name:     "403",
			response: apiserver.StatusFault(http.StatusForbidden, "Forbidden", "denied by policy"),
			wantErr:  "denied by policy",
		},
		// A plain-text 404 suggests that another server answered, so the error asks whether the address is right.
		{name: "404", response: apiserver.PlainNotFound, wantErr: "a Kubernetes API server?"},
		{name: "not a list", response: okResponse("{}"), wantErr: "unexpected response"},
		{name: "invalid selector", response: okResponse(listWithInvalidSelector), wantErr: "not a valid label selector operator"},
		{name: "HTML response", response: okResponse("<html>"), wantErr: "unexpected response"},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			names, _, err := listPolicies(t, webPod, test.response)
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, %v, want an error containing %q", names, err, test.wantErr)
			}
		})
	}
}
