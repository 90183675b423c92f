package kernel

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// listPolicies calls ListPoliciesForPod on a new podClient that connects through proxy.
func listPolicies(t *testing.T, proxy *apiserver.Proxy, pod podip.PodRef) ([]string, error) {
	t.Helper()
	client, err := kube.NewClient(proxy.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	p, err := newPodClient(proxy.Config(), client, "unstale-test", "node", &config.Kernel{})
	if err != nil {
		t.Fatal(err)
	}
	return p.ListPoliciesForPod(t.Context(), pod)
}

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// TestListPoliciesForPod checks that the result has only the policies that are in the pod's namespace and select the
// pod. The call must fail for a pod that no longer exists.
func TestListPoliciesForPod(t *testing.T) {
	const policyFormat = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %s}
spec: {podSelector: %s}
`
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	otherNamespace := server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", map[string]string{"app": "web", "tier": "front"})
	selectors := map[string]string{ // by policy name
		"all":   "{}",
		"web":   "{matchLabels: {app: web}}",
		"db":    "{matchLabels: {app: db}}",
		"front": "{matchExpressions: [{key: tier, operator: In, values: [front, middle]}, {key: old, operator: DoesNotExist}]}",
		"both":  "{matchLabels: {app: web, tier: back}}", // requires both labels, but only app matches
	}
	for name, selector := range selectors {
		server.Apply(t, namespace, fmt.Sprintf(policyFormat, name, selector))
	}
	server.Apply(t, otherNamespace, fmt.Sprintf(policyFormat, "elsewhere", "{}"))
	proxy := server.Proxy(t)

	// The lookup takes two requests: one for the pod's labels, and one for the policies.
	names, err := listPolicies(t, proxy, podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())})
	want := []string{"all", "front", "web"}
	if err != nil || !slices.Equal(names, want) {
		t.Errorf("got %v, %v, want %v", names, err, want)
	}
	if requests := len(proxy.Requests()); requests != 2 {
		t.Errorf("got %d requests, want 2", requests)
	}

	// A pod with the same name but another UID is not the requested pod.
	names, err = listPolicies(t, proxy, podip.PodRef{Namespace: namespace, Name: "web", UID: "another"})
	if err == nil || !strings.Contains(err.Error(), "was replaced") {
		t.Errorf("replaced pod: got %v, %v, want a replacement error", names, err)
	}

	// A deleted pod is an error too, rather than a pod without policies.
	names, err = listPolicies(t, proxy, podip.PodRef{Namespace: namespace, Name: "gone", UID: "another"})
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
	okResponse := func(body string) *apiserver.Fault {
		return &apiserver.Fault{Status: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Body: body}
	}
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

	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", nil)
	ref := podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			proxy := server.Proxy(t)
			proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if strings.Contains(r.URL.Path, "networkpolicies") {
					return test.response
				}
				return nil
			})

			names, err := listPolicies(t, proxy, ref)
			if err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, %v, want an error containing %q", names, err, test.wantErr)
			}
		})
	}
}
