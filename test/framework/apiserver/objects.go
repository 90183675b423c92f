package apiserver

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/workqueue"
)

var uniqueCounter atomic.Int64

// Unique returns an object name that is unique within this process. It converts base to a DNS label and appends a
// number.
func Unique(base string) string {
	clean := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, strings.ToLower(base))
	clean = strings.Trim(clean[:min(len(clean), 50)], "-")
	return fmt.Sprintf("%s-%d", cmp.Or(clean, "x"), uniqueCounter.Add(1))
}

// Namespace creates a unique namespace with a default ServiceAccount, which pods require, and returns its name. The
// namespace is never deleted.
func (s *Server) Namespace(t testing.TB) string {
	t.Helper()
	name := Unique(t.Name())
	s.Apply(t, "", fmt.Sprintf(`
apiVersion: v1
kind: Namespace
metadata: {name: %s}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: default, namespace: %s}
`, name, name))
	return name
}

// Apply creates or updates the objects in a YAML manifest with server-side apply, replaces their status if they specify
// one, and returns the results. namespace is the default for namespaced objects.
func (s *Server) Apply(t testing.TB, namespace, manifest string) []*unstructured.Unstructured {
	t.Helper()
	var applied []*unstructured.Unstructured
	for _, obj := range decodeYAML(t, manifest) {
		out, err := s.apply(namespace, obj)
		if err != nil {
			t.Fatalf("apply %s %s: %v", obj.GetKind(), obj.GetName(), err)
		}
		applied = append(applied, out)
	}
	return applied
}

// DryRun is like Apply, but persists nothing. It returns the error for the first object that the server rejects.
func (s *Server) DryRun(t testing.TB, namespace, manifest string) error {
	t.Helper()
	for _, obj := range decodeYAML(t, manifest) {
		if _, err := s.apply(namespace, obj, metav1.DryRunAll); err != nil {
			return fmt.Errorf("%s %s: %w", obj.GetKind(), obj.GetName(), err)
		}
	}
	return nil
}

func decodeYAML(t testing.TB, manifest string) []*unstructured.Unstructured {
	t.Helper()
	var objs []*unstructured.Unstructured
	for decoder := utilyaml.NewYAMLOrJSONDecoder(strings.NewReader(manifest), 4096); ; {
		obj := &unstructured.Unstructured{}
		err := decoder.Decode(&obj.Object)
		if err == io.EOF {
			return objs
		}
		if err != nil {
			t.Fatalf("decode YAML: %v", err)
		}
		if len(obj.Object) > 0 {
			objs = append(objs, obj)
		}
	}
}

// apply applies one object, and then its status if that is a subresource.
func (s *Server) apply(namespace string, obj *unstructured.Unstructured, dryRun ...string) (*unstructured.Unstructured, error) {
	gv, err := schema.ParseGroupVersion(obj.GetAPIVersion())
	if err != nil {
		return nil, err
	}
	resources, err := s.discoverResources(gv)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(resources, func(r metav1.APIResource) bool {
		return r.Kind == obj.GetKind() && !strings.Contains(r.Name, "/")
	})
	if i < 0 {
		return nil, fmt.Errorf("%s does not serve kind %s", gv, obj.GetKind())
	}
	resource := resources[i]
	if resource.Namespaced && obj.GetNamespace() == "" {
		obj.SetNamespace(namespace)
	}
	client := s.resource(gv.WithResource(resource.Name), obj.GetNamespace())
	out, err := client.Apply(context.Background(), obj.GetName(), obj,
		metav1.ApplyOptions{FieldManager: "test", Force: true, DryRun: dryRun})
	if err != nil || len(dryRun) > 0 {
		return out, err
	}
	hasStatus := slices.ContainsFunc(resources, func(r metav1.APIResource) bool {
		return r.Name == resource.Name+"/status"
	})
	if status, ok := obj.Object["status"]; ok && hasStatus {
		return replaceStatus(client, obj.GetName(), status)
	}
	return out, nil
}

// discoverResources returns the resources that the server serves in a group version.
func (s *Server) discoverResources(gv schema.GroupVersion) ([]metav1.APIResource, error) {
	path := "/apis/" + gv.String()
	if gv.Group == "" {
		path = "/api/" + gv.Version
	}
	status, body, err := s.get(path)
	if err != nil {
		return nil, err
	}
	if status != http.StatusOK {
		return nil, fmt.Errorf("get %s: status %d: %s", path, status, body)
	}
	var list metav1.APIResourceList
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, fmt.Errorf("decode %s: %w", path, err)
	}
	return list.APIResources, nil
}

// get sends a GET request for a raw path.
func (s *Server) get(path string) (status int, body []byte, err error) {
	req, err := http.NewRequest(http.MethodGet, s.config.Host+path, nil)
	if err != nil {
		return 0, nil, err
	}
	resp, err := s.http.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	body, err = io.ReadAll(resp.Body)
	return resp.StatusCode, body, err
}

// GetJSON returns the response body for a path such as /apis/config.nri/v1alpha1/topologyawarepolicies. Any status
// other than 200 fails the test.
func (s *Server) GetJSON(t testing.TB, path string) []byte {
	t.Helper()
	status, body, err := s.get(path)
	if err != nil {
		t.Fatalf("get %s: %v", path, err)
	}
	if status != http.StatusOK {
		t.Fatalf("get %s: status %d: %s", path, status, body)
	}
	return body
}

// resource returns a client for a resource. An empty namespace means cluster scope, or all namespaces.
func (s *Server) resource(gvr schema.GroupVersionResource, namespace string) dynamic.ResourceInterface {
	if namespace == "" {
		return s.dynamic.Resource(gvr)
	}
	return s.dynamic.Resource(gvr).Namespace(namespace)
}

// Get returns an object, which must exist.
func (s *Server) Get(t testing.TB, gvr schema.GroupVersionResource, namespace, name string) *unstructured.Unstructured {
	t.Helper()
	obj, err := s.resource(gvr, namespace).Get(context.Background(), name, metav1.GetOptions{})
	if err != nil {
		t.Fatalf("get %s %s/%s: %v", gvr.Resource, namespace, name, err)
	}
	return obj
}

// Exists reports whether an object exists.
func (s *Server) Exists(t testing.TB, gvr schema.GroupVersionResource, namespace, name string) bool {
	t.Helper()
	_, err := s.resource(gvr, namespace).Get(context.Background(), name, metav1.GetOptions{})
	if err != nil && !apierrors.IsNotFound(err) {
		t.Fatalf("get %s %s/%s: %v", gvr.Resource, namespace, name, err)
	}
	return err == nil
}

// Delete deletes an object with a grace period of zero, and waits until it no longer exists.
func (s *Server) Delete(t testing.TB, gvr schema.GroupVersionResource, namespace, name string) {
	t.Helper()
	if err := s.delete(gvr, namespace, name); err != nil {
		t.Fatalf("delete %s %s/%s: %v", gvr.Resource, namespace, name, err)
	}
	Eventually(t, name+" to be deleted", func() error {
		if s.Exists(t, gvr, namespace, name) {
			return errors.New("it still exists")
		}
		return nil
	})
}

func (s *Server) delete(gvr schema.GroupVersionResource, namespace, name string) error {
	return s.resource(gvr, namespace).Delete(context.Background(), name, *metav1.NewDeleteOptions(0))
}

// SetStatus replaces the status of an object and returns the result. status must be encodable as JSON.
func (s *Server) SetStatus(t testing.TB, gvr schema.GroupVersionResource, namespace, name string,
	status map[string]any) *unstructured.Unstructured {
	t.Helper()
	out, err := replaceStatus(s.resource(gvr, namespace), name, status)
	if err != nil {
		t.Fatalf("set the status of %s %s/%s: %v", gvr.Resource, namespace, name, err)
	}
	return out
}

// replaceStatus updates the status subresource, and retries on conflicts.
func replaceStatus(client dynamic.ResourceInterface, name string, status any) (*unstructured.Unstructured, error) {
	// Round-trip through JSON, because unstructured objects allow only int64 and float64 as numbers.
	statusJSON, err := json.Marshal(status)
	if err != nil {
		return nil, err
	}
	for {
		obj, err := client.Get(context.Background(), name, metav1.GetOptions{})
		if err != nil {
			return nil, err
		}
		holder := &unstructured.Unstructured{}
		object := fmt.Sprintf(`{"apiVersion":%q,"kind":%q,"status":%s}`, obj.GetAPIVersion(), obj.GetKind(), statusJSON)
		if err := holder.UnmarshalJSON([]byte(object)); err != nil {
			return nil, err
		}
		obj.Object["status"] = holder.Object["status"]
		out, err := client.UpdateStatus(context.Background(), obj, metav1.UpdateOptions{FieldManager: "test"})
		if !apierrors.IsConflict(err) {
			return out, err
		}
	}
}

// PatchStatus sends a merge patch to the status subresource, such as {"status":{"nodes":{"a":null}}}.
func (s *Server) PatchStatus(t testing.TB, gvr schema.GroupVersionResource, namespace, name,
	patch string) *unstructured.Unstructured {
	t.Helper()
	out, err := s.resource(gvr, namespace).Patch(context.Background(), name, types.MergePatchType, []byte(patch),
		metav1.PatchOptions{FieldManager: "test"}, "status")
	if err != nil {
		t.Fatalf("patch the status of %s %s/%s: %v", gvr.Resource, namespace, name, err)
	}
	return out
}

// CreateNode creates a Node, and deletes it when the test ends.
func (s *Server) CreateNode(t testing.TB, name string, labels map[string]string) *unstructured.Unstructured {
	t.Helper()
	out, err := s.createNode(name, labels)
	if err != nil {
		t.Fatal(err)
	}
	s.deleteNodesOnCleanup(t, name)
	return out
}

// CreateNodes creates Nodes without labels in parallel, and deletes them when the test ends.
func (s *Server) CreateNodes(t testing.TB, names ...string) {
	t.Helper()
	s.deleteNodesOnCleanup(t, names...)
	err := forEachParallel(names, func(name string) error {
		_, err := s.createNode(name, nil)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func (s *Server) createNode(name string, labels map[string]string) (*unstructured.Unstructured, error) {
	node := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Node"}}
	node.SetName(name)
	node.SetLabels(labels)
	out, err := s.resource(Nodes, "").Create(context.Background(), node, metav1.CreateOptions{})
	if err != nil {
		return nil, fmt.Errorf("create node %s: %w", name, err)
	}
	return out, nil
}

func (s *Server) deleteNodesOnCleanup(t testing.TB, names ...string) {
	t.Cleanup(func() {
		err := forEachParallel(names, func(name string) error {
			if err := s.delete(Nodes, "", name); err != nil && !apierrors.IsNotFound(err) {
				return fmt.Errorf("delete node %s: %w", name, err)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// forEachParallel calls f for each name with 16 workers, and returns the joined errors.
func forEachParallel(names []string, f func(string) error) error {
	errs := make([]error, len(names))
	workqueue.ParallelizeUntil(context.Background(), 16, len(names), func(i int) { errs[i] = f(names[i]) })
	return errors.Join(errs...)
}

// DeleteNode deletes a Node and waits until it no longer exists.
func (s *Server) DeleteNode(t testing.TB, name string) {
	t.Helper()
	s.Delete(t, Nodes, "", name)
}

// CreatePod creates a pod that is bound to node, which need not exist. The pod stays Pending until SetStatus changes
// its phase.
func (s *Server) CreatePod(t testing.TB, namespace, name, node string,
	labels map[string]string) *unstructured.Unstructured {
	t.Helper()
	pod := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "Pod",
		"spec": map[string]any{
			"nodeName":   node,
			"containers": []any{map[string]any{"name": "c", "image": "none"}},
		},
	}}
	pod.SetName(name)
	pod.SetLabels(labels)
	out, err := s.resource(Pods, namespace).Create(context.Background(), pod, metav1.CreateOptions{})
	if err != nil {
		t.Fatalf("create pod %s/%s: %v", namespace, name, err)
	}
	return out
}

// Install applies the CRDs in a manifest, and waits until they are established and exactly their served versions can be
// listed. Tests may install the same CRD repeatedly and concurrently.
func (s *Server) Install(t testing.TB, manifest string) {
	t.Helper()
	for _, crd := range s.Apply(t, "", manifest) {
		name := crd.GetName()
		group, _, _ := unstructured.NestedString(crd.Object, "spec", "group")
		plural, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "plural")
		versions, _, _ := unstructured.NestedSlice(crd.Object, "spec", "versions")
		Eventually(t, name+" to be established", func() error {
			conditions, _, _ := unstructured.NestedSlice(s.Get(t, CRDs, "", name).Object, "status", "conditions")
			for _, c := range conditions {
				if c := c.(map[string]any); c["type"] == "Established" && c["status"] == "True" {
					return nil
				}
			}
			return fmt.Errorf("conditions: %v", conditions)
		})
		for _, v := range versions {
			v := v.(map[string]any)
			gvr := schema.GroupVersionResource{Group: group, Version: v["name"].(string), Resource: plural}
			want := http.StatusOK
			if v["served"] != true {
				want = http.StatusNotFound
			}
			s.waitForListStatus(t, gvr, want)
		}
	}
}

// Uninstall deletes a CRD with all its objects, and waits until the resource is no longer served.
func (s *Server) Uninstall(t testing.TB, gvr schema.GroupVersionResource) {
	t.Helper()
	s.Delete(t, CRDs, "", gvr.GroupResource().String())
	s.waitForListStatus(t, gvr, http.StatusNotFound)
}

// waitForListStatus waits until listing the resource returns the HTTP status want, and discovery is consistent with it.
func (s *Server) waitForListStatus(t testing.TB, gvr schema.GroupVersionResource, want int) {
	t.Helper()
	path := "/apis/" + gvr.GroupVersion().String() + "/" + gvr.Resource + "?limit=1"
	Eventually(t, fmt.Sprintf("%s to return status %d", path, want), func() error {
		status, body, err := s.get(path)
		if err != nil {
			return err
		}
		if status != want {
			return fmt.Errorf("status %d: %s", status, body)
		}
		resources, err := s.discoverResources(gvr.GroupVersion())
		listed := slices.ContainsFunc(resources, func(r metav1.APIResource) bool { return r.Name == gvr.Resource })
		if want == http.StatusOK && !listed {
			return fmt.Errorf("not in discovery: %w", err)
		}
		if want != http.StatusOK && listed {
			return errors.New("still in discovery")
		}
		// The aggregator updates /apis asynchronously when a group version is added or removed.
		versionServed := err == nil
		_, groups, err := s.get("/apis")
		if err != nil {
			return err
		}
		if found := strings.Contains(string(groups), `"`+gvr.GroupVersion().String()+`"`); found != versionServed {
			return fmt.Errorf("listed in /apis: %t, want %t", found, versionServed)
		}
		return nil
	})
}
