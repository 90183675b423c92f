package apiserver_test

import (
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/test/framework/apiserver"
)

func newClient(t *testing.T, c *rest.Config) dynamic.Interface {
	t.Helper()
	d, err := dynamic.NewForConfig(c)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func newNodeClient(t *testing.T, c *rest.Config) dynamic.ResourceInterface {
	t.Helper()
	return newClient(t, c).Resource(apiserver.Nodes)
}

// TestGrantAndRevoke verifies that a rule applies as soon as Grant returns, and no longer applies as soon as revoke returns.
func TestGrantAndRevoke(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	user := apiserver.Unique("user")
	listNodesRule := rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}}
	configs := map[string]*rest.Config{
		"direct":          s.As(user),
		"through a proxy": s.Proxy(t).As(user),
	}
	for name, config := range configs {
		t.Run(name, func(t *testing.T) {
			nodes := newNodeClient(t, config)
			listNodes := func() error {
				_, err := nodes.List(t.Context(), metav1.ListOptions{Limit: 1})
				return err
			}
			if err := listNodes(); !apierrors.IsForbidden(err) {
				t.Errorf("before Grant: got error %v, want Forbidden", err)
			}

			revoke := s.Grant(t, user, listNodesRule)
			if err := listNodes(); err != nil {
				t.Errorf("after Grant: %v", err)
			}

			revoke()
			if err := listNodes(); !apierrors.IsForbidden(err) {
				t.Errorf("after revoke: got error %v, want Forbidden", err)
			}
		})
	}
}

// TestGrantSupportsSubresourcesNamesAndURLs verifies that Grant can confirm each kind of rule with the authorizer. It needs
// no assertions, because Grant and revoke fail the test if the authorizer's decision does not change.
func TestGrantSupportsSubresourcesNamesAndURLs(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	for _, rule := range []rbacv1.PolicyRule{
		{APIGroups: []string{""}, Resources: []string{"nodes/status"}, Verbs: []string{"patch"}},
		{APIGroups: []string{""}, Resources: []string{"configmaps"}, ResourceNames: []string{"one"}, Verbs: []string{"get"}},
		{NonResourceURLs: []string{"/metrics"}, Verbs: []string{"get"}},
	} {
		revoke := s.Grant(t, apiserver.Unique("user"), rule)
		revoke()
	}
}

func TestWriteKubeconfigPreservesImpersonation(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	kubeconfig := apiserver.WriteKubeconfig(t, s.As("alice"))
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		t.Fatal(err)
	}

	// alice has no permissions, whereas the administrator's request would succeed.
	_, err = newNodeClient(t, config).List(t.Context(), metav1.ListOptions{})
	if !apierrors.IsForbidden(err) || !strings.Contains(err.Error(), `"alice"`) {
		t.Errorf("got error %v, want Forbidden for alice", err)
	}
}
