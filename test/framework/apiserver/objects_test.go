package apiserver_test

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestSharedReturnsSameServer(t *testing.T) {
	t.Parallel()
	first := apiserver.Shared(t)
	if apiserver.Shared(t) != first {
		t.Error("Shared returned different servers")
	}
}

// TestServerRunsRequestedVersion verifies that the server has the Kubernetes version in the environment variable K8S, which
// names a minor or patch release. If it is not set, any v1 release passes.
func TestServerRunsRequestedVersion(t *testing.T) {
	t.Parallel()
	got := "v" + apiserver.Shared(t).Version(t).String()
	want := cmp.Or(os.Getenv("K8S"), "v1")

	// The trailing dots keep v1.3 from matching v1.34.
	if !strings.HasPrefix(got+".", want+".") {
		t.Errorf("got version %s, want %s", got, want)
	}
}

func TestConfigReturnsCopyWithoutRateLimit(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	c := s.Config()
	if c.QPS >= 0 { // a negative QPS disables client-go's rate limiter
		t.Errorf("got QPS %v, want a negative value", c.QPS)
	}
	c.Host = "elsewhere"
	if s.Config().Host == "elsewhere" {
		t.Error("modifying a Config affected later ones")
	}
}

// TestApply verifies that Apply creates every object of a manifest, including its status, in the namespace that is passed
// to it. A second Apply must replace the status instead of merging it.
func TestApply(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	s.Install(t, apiserver.TopologyAwarePolicyCRD)
	ns := s.Namespace(t)
	const manifest = `
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default}
spec: {pinCPU: true}
status:
  nodes:
    a: {status: Success, generation: 1, errors: "", timestamp: "2026-01-02T03:04:05Z"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: c}
data: {k: v}
`
	objs := s.Apply(t, ns, manifest)
	if len(objs) != 2 || objs[0].GetNamespace() != ns || objs[1].GetKind() != "ConfigMap" {
		t.Fatalf("got applied objects %v, want a policy and a ConfigMap", objs)
	}
	got := s.Get(t, apiserver.TopologyAwarePolicies, ns, "default")
	if nodes := statusNodes(got); !slices.Equal(nodes, []string{"a"}) {
		t.Errorf("status.nodes has %v, want a", nodes)
	}

	manifestWithNodeB := strings.Replace(manifest, "    a:", "    b:", 1)
	s.Apply(t, ns, manifestWithNodeB)
	got = s.Get(t, apiserver.TopologyAwarePolicies, ns, "default")
	if nodes := statusNodes(got); !slices.Equal(nodes, []string{"b"}) {
		t.Errorf("after the second Apply, status.nodes has %v, want only b", nodes)
	}
}

func TestSetStatusReplacesAndPatchStatusMerges(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	s.Install(t, apiserver.TopologyAwarePolicyCRD)
	ns := s.Namespace(t)
	s.Apply(t, ns, "{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: p}, spec: {}}")

	// Each SetStatus discards the nodes of the previous one.
	entry := map[string]any{"status": "Success", "generation": 1}
	for _, names := range [][]string{{"a", "b"}, {"c", "d"}} {
		nodes := map[string]any{}
		for _, name := range names {
			nodes[name] = entry
		}
		updated := s.SetStatus(t, apiserver.TopologyAwarePolicies, ns, "p", map[string]any{"nodes": nodes})
		if got := statusNodes(updated); !slices.Equal(got, names) {
			t.Errorf("status.nodes has %v, want %v", got, names)
		}
	}

	// A patch that removes c keeps d.
	patched := s.PatchStatus(t, apiserver.TopologyAwarePolicies, ns, "p", `{"status":{"nodes":{"c":null}}}`)
	if got := statusNodes(patched); !slices.Equal(got, []string{"d"}) {
		t.Errorf("after the patch status.nodes has %v, want d", got)
	}
}

// statusNodes returns the sorted keys of status.nodes.
func statusNodes(obj *unstructured.Unstructured) []string {
	nodes, _, _ := unstructured.NestedMap(obj.Object, "status", "nodes")
	return slices.Sorted(maps.Keys(nodes))
}

// TestEmbeddedCRDsValidateStatus verifies that the schemas of the embedded CRDs make the server reject an invalid status.
func TestEmbeddedCRDsValidateStatus(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	s.Install(t, apiserver.TopologyAwarePolicyCRD)
	s.Install(t, apiserver.NodeFeatureGroupCRD)
	ns := s.Namespace(t)
	s.Apply(t, ns, `
{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: x}, spec: {}}
---
{apiVersion: nfd.k8s-sigs.io/v1alpha1, kind: NodeFeatureGroup, metadata: {name: x}, status: {nodes: [{name: a}]}}
`)

	tests := []struct {
		name   string
		gvr    schema.GroupVersionResource
		status any
	}{
		{
			name:   "no nodes", // status.nodes is required
			gvr:    apiserver.TopologyAwarePolicies,
			status: map[string]any{},
		},
		{
			name:   "unknown status", // only Success and Failure are allowed
			gvr:    apiserver.TopologyAwarePolicies,
			status: map[string]any{"nodes": map[string]any{"a": map[string]any{"status": "Maybe", "generation": int64(1)}}},
		},
		{
			name:   "an item without a name",
			gvr:    apiserver.NodeFeatureGroups,
			status: map[string]any{"nodes": []any{map[string]any{}}},
		},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			obj := s.Get(t, tc.gvr, ns, "x")
			obj.Object["status"] = tc.status
			_, err := s.Dynamic().Resource(tc.gvr).Namespace(ns).UpdateStatus(t.Context(), obj, metav1.UpdateOptions{})
			if !apierrors.IsInvalid(err) {
				t.Errorf("got error %v, want Invalid", err)
			}
		})
	}
}

// TestCustomCRDLifecycle verifies that each change to a CRD has taken effect by the time Install or Uninstall returns.
func TestCustomCRDLifecycle(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	crd := apiserver.CRD{
		Group:         apiserver.Unique("own") + ".example.com",
		Plural:        "gadgets",
		Kind:          "Gadget",
		Versions:      []string{"v1", "v1beta1"},
		ClusterScoped: true,
	}

	// Both versions are served: an object that is written as v1beta1 can be read as v1.
	s.Install(t, crd.YAML())
	s.Apply(t, "", fmt.Sprintf("{apiVersion: %s/v1beta1, kind: Gadget, metadata: {name: g}, status: {names: [a, b]}}", crd.Group))
	s.GetJSON(t, "/apis/"+crd.Group+"/v1beta1/gadgets") // fails the test unless the list succeeds
	gadget := s.Get(t, crd.GVR(), "", "g")
	names, _, _ := unstructured.NestedStringSlice(gadget.Object, "status", "names")
	if !slices.Equal(names, []string{"a", "b"}) {
		t.Errorf("got status.names %v, want a and b", names)
	}

	// Stop serving v1beta1.
	crd.Versions = []string{"v1"}
	crd.Unserved = []string{"v1beta1"}
	s.Install(t, crd.YAML())
	beta := crd.GVR()
	beta.Version = "v1beta1"
	if _, err := s.Dynamic().Resource(beta).List(t.Context(), metav1.ListOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("list in the unserved version: got error %v, want NotFound", err)
	}

	// Delete the CRD, which also stops serving v1.
	s.Uninstall(t, crd.GVR())
	if _, err := s.Dynamic().Resource(crd.GVR()).List(t.Context(), metav1.ListOptions{}); !apierrors.IsNotFound(err) {
		t.Errorf("list after Uninstall: got error %v, want NotFound", err)
	}
}

// TestCRDWithoutStatusSubresource verifies that a CRD with NoStatus stores the status as an ordinary field, and serves no
// status subresource.
func TestCRDWithoutStatusSubresource(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	crd := apiserver.CRD{Group: apiserver.Unique("plain") + ".example.com", NoStatus: true}
	s.Install(t, crd.YAML())
	ns := s.Namespace(t)
	s.Apply(t, ns, fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, metadata: {name: w}, status: {nodes: {a: {}}}}", crd.Group))

	obj := s.Get(t, crd.GVR(), ns, "w")
	if names := statusNodes(obj); !slices.Equal(names, []string{"a"}) {
		t.Errorf("status.nodes has %v, want a", names)
	}
	_, err := s.Dynamic().Resource(crd.GVR()).Namespace(ns).UpdateStatus(t.Context(), obj, metav1.UpdateOptions{})
	if !apierrors.IsNotFound(err) {
		t.Errorf("update of the status subresource: got error %v, want NotFound", err)
	}
}

// TestNodesAreDeletedOnCleanup verifies that the Nodes from CreateNode and CreateNodes exist until their test ends, and that
// the cleanup tolerates a Node that the test has already deleted.
func TestNodesAreDeletedOnCleanup(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	labeled := apiserver.Unique("node")
	deleted := apiserver.Unique("node")
	var many []string // more Nodes than CreateNodes has workers
	for range 40 {
		many = append(many, apiserver.Unique("many"))
	}

	t.Run("inner", func(t *testing.T) {
		s.CreateNode(t, labeled, map[string]string{"a": "b"})
		s.CreateNodes(t, append(many, deleted)...)
		s.DeleteNode(t, deleted)
		if got := s.Get(t, apiserver.Nodes, "", labeled).GetLabels()["a"]; got != "b" {
			t.Errorf("got label %q, want b", got)
		}
		if s.Exists(t, apiserver.Nodes, "", deleted) {
			t.Errorf("%s exists after DeleteNode", deleted)
		}
		for _, name := range many {
			if !s.Exists(t, apiserver.Nodes, "", name) {
				t.Errorf("%s does not exist", name)
			}
		}
	})

	// The subtest has ended, so its cleanup has run.
	for _, name := range append(many, labeled, deleted) {
		if s.Exists(t, apiserver.Nodes, "", name) {
			t.Errorf("%s was not deleted by the cleanup", name)
		}
	}
}

// TestCreatePod verifies that a pod can be bound to a nonexistent node, found by its labels, node and status, and deleted
// without a kubelet.
func TestCreatePod(t *testing.T) {
	t.Parallel()
	s := apiserver.Shared(t)
	ns := s.Namespace(t)
	s.CreatePod(t, ns, "p", "no-such-node", map[string]string{"app": "x"})
	s.SetStatus(t, apiserver.Pods, ns, "p", map[string]any{"phase": "Running", "podIP": "10.0.0.1"})

	list, err := s.Dynamic().Resource(apiserver.Pods).Namespace(ns).List(t.Context(), metav1.ListOptions{
		LabelSelector: "app=x",
		FieldSelector: "spec.nodeName=no-such-node,status.podIP=10.0.0.1,status.phase=Running",
	})
	if err != nil || len(list.Items) != 1 {
		t.Errorf("got list %v and error %v, want 1 pod", list, err)
	}
	s.Delete(t, apiserver.Pods, ns, "p")
}

// TestUniqueReturnsValidNames verifies that Unique returns distinct DNS labels, even if the base is repeated, too long, or
// has invalid characters.
func TestUniqueReturnsValidNames(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for _, base := range []string{"a", "a", "Test/With spaces,_", strings.Repeat("x", 200), "_"} {
		name := apiserver.Unique(base)
		if seen[name] {
			t.Errorf("Unique(%q) returned %q twice", base, name)
		}
		if problems := validation.IsDNS1123Label(name); len(problems) > 0 {
			t.Errorf("Unique(%q) = %q, want a DNS label: %v", base, name, problems)
		}
		seen[name] = true
	}
}
