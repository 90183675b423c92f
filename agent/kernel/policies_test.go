package kernel

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/apiserver"
)

func policiesOf(t *testing.T, proxy *apiserver.Proxy, pod podip.PodRef) ([]string, error) {
	t.Helper()
	client, err := kubeapi.NewClient(proxy.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	p, err := newPods(proxy.Config(), client, "unstale-test", "node", &config.Kernel{})
	if err != nil {
		t.Fatal(err)
	}
	return p.ListPoliciesForPod(t.Context(), pod)
}

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// Which network policies select a pod, by the real API server's word.
func TestPoliciesOf(t *testing.T) {
	server := apiserver.Shared(t)
	namespace, other := server.Namespace(t), server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", map[string]string{"app": "web", "tier": "front"})
	for name, selector := range map[string]string{
		"all": "{}", "web": "{matchLabels: {app: web}}", "db": "{matchLabels: {app: db}}",
		"front": "{matchExpressions: [{key: tier, operator: In, values: [front, middle]}, {key: old, operator: " +
			"DoesNotExist}]}",
		"both": "{matchLabels: {app: web, tier: back}}",
	} {
		server.Apply(t, namespace,
			fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: %s}\nspec: "+
				"{podSelector: %s}\n", name, selector))
	}
	server.Apply(t, other, "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: "+
		"elsewhere}\nspec: {podSelector: {}}\n")
	ref := podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())}
	proxy := server.Proxy(t)
	names, err := policiesOf(t, proxy, ref)
	if err != nil || fmt.Sprint(names) != "[all front web]" || len(proxy.Requests()) != 2 {
		t.Errorf("got %v (%v) after %d requests", names, err, len(proxy.Requests()))
	}
	ref.UID = "another"
	if names, err := policiesOf(t, proxy, ref); err == nil || !strings.Contains(err.Error(), "another pod") {
		t.Errorf("of another pod of that name: %v, %v", names, err)
	}
	ref.Name = "gone"
	if names, err := policiesOf(t, proxy, ref); err == nil {
		t.Errorf("of a pod that is gone: %v", names)
	}
}

// An answer that is no list of policies must not be taken for an empty one.
func TestPoliciesOfErrors(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	pod := server.CreatePod(t, namespace, "web", "node", nil)
	ref := podip.PodRef{Namespace: namespace, Name: "web", UID: string(pod.GetUID())}
	answer := func(body string) *apiserver.Fault {
		return &apiserver.Fault{Status: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}},
			Body: body}
	}
	for name, test := range map[string]struct {
		fault *apiserver.Fault
		words string
	}{
		"403":       {apiserver.Refuse(http.StatusForbidden, "Forbidden", "no"), "was refused"},
		"404":       {apiserver.PlainNotFound, "a Kubernetes API server?"},
		"an object": {answer("{}"), "not a list"},
		"no selector": {
			answer(
				`{"kind": "NetworkPolicyList", "metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": "x"}, "spec": {"podSelector": {"matchExpressions": [{"key": "a", "operator": "Near"}]}}}]}`), "not a valid label selector operator"},
		"a page": {answer("<html>"), "read the answer"},
	} {
		t.Run(name, func(t *testing.T) {
			proxy := server.Proxy(t)
			proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if strings.Contains(r.URL.Path, "networkpolicies") {
					return test.fault
				}
				return nil
			})
			if names, err := policiesOf(t, proxy, ref); err == nil || !strings.Contains(err.Error(), test.words) {
				t.Errorf("got %v and %v, want an error with %s", names, err, test.words)
			}
		})
	}
}
