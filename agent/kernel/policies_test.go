package kernel

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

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

// Only policies in the pod's namespace with a matching selector are returned.
func TestListPoliciesForPod(t *testing.T) {
	server := apiserver.Shared(t)
	namespace, other := server.Namespace(t), server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", map[string]string{"app": "web", "tier": "front"})
	for name, selector := range map[string]string{
		"all": "{}", "web": "{matchLabels: {app: web}}", "db": "{matchLabels: {app: db}}",
		"front": "{matchExpressions: [{key: tier, operator: In, values: [front, middle]}, {key: old, operator: DoesNotExist}]}",
		"both":  "{matchLabels: {app: web, tier: back}}",
	} {
		server.Apply(t, namespace,
			fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s}\nspec: {podSelector: %s}\n", name, selector))
	}
	server.Apply(t, other, "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: elsewhere}\nspec: {podSelector: {}}\n")
	ref := podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())}
	proxy := server.Proxy(t)
	names, err := listPolicies(t, proxy, ref)
	if err != nil || fmt.Sprint(names) != "[all front web]" || len(proxy.Requests()) != 2 {
		t.Errorf("got %v, %v after %d requests, want [all front web] after 2", names, err, len(proxy.Requests()))
	}
	ref.UID = "another"
	if names, err := listPolicies(t, proxy, ref); err == nil || !strings.Contains(err.Error(), "was replaced") {
		t.Errorf("replaced pod: got %v, %v, want a replacement error", names, err)
	}
	ref.Name = "gone"
	if names, err := listPolicies(t, proxy, ref); err == nil {
		t.Errorf("deleted pod: got %v, want an error", names)
	}
}

// A failed or malformed response must not be treated as an empty list.
func TestListPoliciesForPodErrors(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", nil)
	ref := podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())}
	okResponse := func(body string) *apiserver.Fault {
		return &apiserver.Fault{Status: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}},
			Body: body}
	}
	for name, test := range map[string]struct {
		fault   *apiserver.Fault
		wantErr string
	}{
		"403":        {apiserver.StatusFault(http.StatusForbidden, "Forbidden", "denied by policy"), "denied by policy"},
		"404":        {apiserver.PlainNotFound, "a Kubernetes API server?"},
		"not a list": {okResponse("{}"), "unexpected response"},
		"invalid selector": {
			okResponse(
				`{"kind": "NetworkPolicyList", "metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "x"}, "spec": {"podSelector": {"matchExpressions": [{"key": "a", "operator": "Near"}]}}}]}`), "not a valid label selector operator"},
		"HTML response": {okResponse("<html>"), "unexpected response"},
	} {
		t.Run(name, func(t *testing.T) {
			proxy := server.Proxy(t)
			proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if strings.Contains(r.URL.Path, "networkpolicies") {
					return test.fault
				}
				return nil
			})
			if names, err := listPolicies(t, proxy, ref); err == nil || !strings.Contains(err.Error(), test.wantErr) {
				t.Errorf("got %v, %v, want an error containing %q", names, err, test.wantErr)
			}
		})
	}
}
