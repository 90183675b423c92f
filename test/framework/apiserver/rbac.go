package apiserver

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
)

var (
	clusterRoles         = rbacv1.SchemeGroupVersion.WithResource("clusterroles")
	clusterRoleBindings  = rbacv1.SchemeGroupVersion.WithResource("clusterrolebindings")
	serviceAccounts      = schema.GroupVersionResource{Version: "v1", Resource: "serviceaccounts"}
	subjectAccessReviews = schema.GroupVersionResource{Group: "authorization.k8s.io", Version: "v1", Resource: "subjectaccessreviews"}
)

// As returns a client configuration that impersonates user, who has only the default permissions until Grant adds more.
// For a ServiceAccount, use system:serviceaccount:NAMESPACE:NAME.
func (s *Server) As(user string) *rest.Config { return impersonate(s.Config(), user) }

func impersonate(c *rest.Config, user string) *rest.Config {
	c.Impersonate = rest.ImpersonationConfig{UserName: user}
	return c
}

// Token returns a client configuration with a new ServiceAccount token. If pod is not nil, the token is bound to it,
// like the one that a kubelet mounts.
func (s *Server) Token(t testing.TB, namespace, serviceAccount string, pod *unstructured.Unstructured) *rest.Config {
	t.Helper()
	config, err := s.RequestToken(context.Background(), namespace, serviceAccount, pod)
	if err != nil {
		t.Fatal(err)
	}
	return config
}

// RequestToken is Token for use outside of a test.
func (s *Server) RequestToken(ctx context.Context, namespace, serviceAccount string, pod *unstructured.Unstructured) (*rest.Config, error) {
	spec := map[string]any{}
	if pod != nil {
		spec["boundObjectRef"] = map[string]any{
			"apiVersion": "v1",
			"kind":       "Pod",
			"name":       pod.GetName(),
			"uid":        string(pod.GetUID()),
		}
	}
	request := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "authentication.k8s.io/v1",
		"kind":       "TokenRequest",
		"spec":       spec,
	}}
	request.SetName(serviceAccount)

	client := s.resource(serviceAccounts, namespace)
	response, err := client.Create(ctx, request, metav1.CreateOptions{}, "token")
	if err != nil {
		return nil, fmt.Errorf("create a token for %s: %w", serviceAccount, err)
	}

	config := rest.AnonymousClientConfig(s.Config())
	config.QPS = -1 // no client-side rate limit
	config.BearerToken, _, _ = unstructured.NestedString(response.Object, "status", "token")
	return config, nil
}

// Grant grants the rules to the user cluster-wide, and waits until the rules take effect. The returned function revokes
// the rules, and waits until they no longer apply.
func (s *Server) Grant(t testing.TB, user string, rules ...rbacv1.PolicyRule) (revoke func()) {
	t.Helper()
	if len(rules) == 0 {
		return func() {}
	}

	name := Unique("test-" + user)
	s.createTyped(t, clusterRoles, &rbacv1.ClusterRole{
		TypeMeta:   metav1.TypeMeta{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRole"},
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Rules:      rules,
	})
	s.createTyped(t, clusterRoleBindings, &rbacv1.ClusterRoleBinding{
		TypeMeta:   metav1.TypeMeta{APIVersion: rbacv1.SchemeGroupVersion.String(), Kind: "ClusterRoleBinding"},
		ObjectMeta: metav1.ObjectMeta{Name: name},
		RoleRef:    rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: name},
		Subjects:   []rbacv1.Subject{{APIGroup: rbacv1.GroupName, Kind: rbacv1.UserKind, Name: user}},
	})

	// The authorizer observes both objects asynchronously. It sees all rules of a role at once, so checking one suffices.
	sampleRule := rules[0]
	s.waitForAccess(t, user, sampleRule, accessAllowed)
	return func() {
		t.Helper()
		s.Delete(t, clusterRoleBindings, "", name)
		s.waitForAccess(t, user, sampleRule, accessDenied)
	}
}

// WaitForNodeAccess blocks until the user may list Nodes. Call it after applying a ClusterRole and its
// binding, because the authorizer observes RBAC objects asynchronously.
func (s *Server) WaitForNodeAccess(t testing.TB, user string) {
	t.Helper()
	rule := rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}}
	s.waitForAccess(t, user, rule, accessAllowed)
}

// The decisions that waitForAccess can wait for.
const (
	accessAllowed = true
	accessDenied  = false
)

// waitForAccess blocks until the authorizer allows the user a request that the rule covers. If wantAllowed is false, it
// blocks until the authorizer denies that request instead.
func (s *Server) waitForAccess(t testing.TB, user string, rule rbacv1.PolicyRule, wantAllowed bool) {
	t.Helper()
	Eventually(t, fmt.Sprintf("the authorization of %s to be %t", user, wantAllowed), func() error {
		allowed, err := s.isAllowed(user, rule)
		if err != nil {
			return err
		}
		if allowed != wantAllowed {
			return fmt.Errorf("allowed: %t", allowed)
		}
		return nil
	})
}

// createTyped creates a cluster-scoped object from a typed API struct.
func (s *Server) createTyped(t testing.TB, gvr schema.GroupVersionResource, obj any) {
	t.Helper()
	content, err := runtime.DefaultUnstructuredConverter.ToUnstructured(obj)
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.resource(gvr, "").Create(context.Background(), &unstructured.Unstructured{Object: content}, metav1.CreateOptions{})
	if err != nil {
		t.Fatalf("create %s: %v", gvr.Resource, err)
	}
}

// isAllowed uses a SubjectAccessReview to check whether user may send a request that the rule covers.
func (s *Server) isAllowed(user string, rule rbacv1.PolicyRule) (bool, error) {
	spec, err := newAccessReviewSpec(user, rule)
	if err != nil {
		return false, err
	}
	review := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "authorization.k8s.io/v1",
		"kind":       "SubjectAccessReview",
		"spec":       spec,
	}}

	response, err := s.resource(subjectAccessReviews, "").Create(context.Background(), review, metav1.CreateOptions{})
	if err != nil {
		return false, err
	}
	allowed, _, err := unstructured.NestedBool(response.Object, "status", "allowed")
	return allowed, err
}

// newAccessReviewSpec returns the spec of a SubjectAccessReview for one request that the rule covers. A rule can cover
// many requests, so it takes the first item of each of the rule's lists.
func newAccessReviewSpec(user string, rule rbacv1.PolicyRule) (map[string]any, error) {
	hasURLs := len(rule.NonResourceURLs) > 0
	hasResources := len(rule.Resources) > 0 && len(rule.APIGroups) > 0
	if len(rule.Verbs) == 0 || (!hasURLs && !hasResources) {
		return nil, errors.New("the rule has no resources or no verbs")
	}
	verb := rule.Verbs[0]

	if hasURLs {
		attributes := map[string]any{"path": rule.NonResourceURLs[0], "verb": verb}
		return map[string]any{"user": user, "nonResourceAttributes": attributes}, nil
	}

	resource, subresource, _ := strings.Cut(rule.Resources[0], "/")
	attributes := map[string]any{"group": rule.APIGroups[0], "resource": resource, "subresource": subresource, "verb": verb}
	if len(rule.ResourceNames) > 0 {
		attributes["name"] = rule.ResourceNames[0]
	}
	return map[string]any{"user": user, "resourceAttributes": attributes}, nil
}

// WriteKubeconfig writes the address, token and impersonation settings of c to a temporary kubeconfig, and returns its
// path.
func WriteKubeconfig(t testing.TB, c *rest.Config) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "kubeconfig")
	config := clientcmdapi.NewConfig()
	config.Clusters["test"] = &clientcmdapi.Cluster{Server: c.Host, CertificateAuthorityData: c.CAData}
	config.AuthInfos["test"] = &clientcmdapi.AuthInfo{
		Token:                c.BearerToken,
		Impersonate:          c.Impersonate.UserName,
		ImpersonateGroups:    c.Impersonate.Groups,
		ImpersonateUserExtra: c.Impersonate.Extra,
	}
	config.Contexts["test"] = &clientcmdapi.Context{Cluster: "test", AuthInfo: "test"}
	config.CurrentContext = "test"
	if err := clientcmd.WriteToFile(*config, path); err != nil {
		t.Fatalf("write kubeconfig: %v", err)
	}
	return path
}
