package apiserver

import (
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
	utiljson "k8s.io/apimachinery/pkg/util/json"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/workqueue"
)

var uniqueCounter atomic.Int64

// Unique returns an object name that is unique within this process. It converts base to a DNS label and appends a
// number.
func Unique(base string) string {
	const maxPrefixLength = 50 // leaves room for the number within the 63 characters of a DNS label

	prefix := strings.Map(replaceInvalidRune, strings.ToLower(base))
	prefix = prefix[:min(len(prefix), maxPrefixLength)]
	prefix = strings.Trim(prefix, "-")
	if prefix == "" {
		prefix = "x" // a DNS label cannot start with the hyphen
	}
	return fmt.Sprintf("%s-%d", prefix, uniqueCounter.Add(1))
}

// replaceInvalidRune returns r if it is a lowercase ASCII letter or a digit, and a hyphen otherwise.
func replaceInvalidRune(r rune) rune {
	if (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') {
		return r
	}
	return '-'
}

// Namespace creates a unique namespace, and returns the namespace's name. It also creates the default ServiceAccount,
// which pods require. The namespace is never deleted.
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

// decodeYAML returns the objects in a manifest of one or more YAML documents. It skips empty documents.
func decodeYAML(t testing.TB, manifest string) []*unstructured.Unstructured {
	t.Helper()
	const lookaheadBytes = 4096 // how far the decoder reads to tell JSON from YAML
	decoder := utilyaml.NewYAMLOrJSONDecoder(strings.NewReader(manifest), lookaheadBytes)

	var objs []*unstructured.Unstructured
	for {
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

// apply sends one object with server-side apply, and returns the result. namespace is the default for a namespaced
// object. dryRun is empty, or metav1.DryRunAll to persist nothing.
func (s *Server) apply(namespace string, obj *unstructured.Unstructured, dryRun ...string) (*unstructured.Unstructured, error) {
	gv, err := schema.ParseGroupVersion(obj.GetAPIVersion())
	if err != nil {
		return nil, err
	}
	resources, err := s.discoverResources(gv)
	if err != nil {
		return nil, err
	}
	resource, ok := findResourceByKind(resources, obj.GetKind())
	if !ok {
		return nil, fmt.Errorf("%s does not serve kind %s", gv, obj.GetKind())
	}

	if resource.Namespaced && obj.GetNamespace() == "" {
		obj.SetNamespace(namespace)
	}
	client := s.resource(gv.WithResource(resource.Name), obj.GetNamespace())
	options := metav1.ApplyOptions{FieldManager: "test", Force: true, DryRun: dryRun}
	applied, err := client.Apply(context.Background(), obj.GetName(), obj, options)
	if err != nil || len(dryRun) > 0 {
		return applied, err
	}

	// If the status is a subresource, the server has ignored it, so it takes a second request.
	status, hasStatus := obj.Object["status"]
	if hasStatus && containsResource(resources, resource.Name+"/status") {
		return replaceStatus(client, obj.GetName(), status)
	}
	return applied, nil
}

// findResourceByKind returns the resource that serves a kind. It ignores subresources, which can have the same kind.
func findResourceByKind(resources []metav1.APIResource, kind string) (metav1.APIResource, bool) {
	for _, resource := range resources {
		isSubresource := strings.Contains(resource.Name, "/")
		if resource.Kind == kind && !isSubresource {
			return resource, true
		}
	}
	return metav1.APIResource{}, false
}

// containsResource reports whether resources includes a name such as "nodes" or "nodes/status".
func containsResource(resources []metav1.APIResource, name string) bool {
	return slices.ContainsFunc(resources, func(r metav1.APIResource) bool { return r.Name == name })
}

// discoverResources returns the resources that the server serves in a group version.
func (s *Server) discoverResources(gv schema.GroupVersion) ([]metav1.APIResource, error) {
	path := "/apis/" + gv.String()
	if gv.Group == "" {
		path = "/api/" + gv.Version
	}
	body, err := s.getWithStatus(path, http.StatusOK)
	if err != nil {
		return nil, err
	}
	var list metav1.APIResourceList
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, fmt.Errorf("decode %s: %w", path, err)
	}
	return list.APIResources, nil
}

// getWithStatus returns the response body for a raw path. It fails unless the response has the wanted HTTP status.
func (s *Server) getWithStatus(path string, want int) ([]byte, error) {
	resp, err := s.http.Get(s.config.Host + path)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	if resp.StatusCode != want {
		return nil, fmt.Errorf("get %s: status %d: %s", path, resp.StatusCode, body)
	}
	return body, nil
}

// GetJSON returns the response body for a path such as /apis/config.nri/v1alpha1/topologyawarepolicies. Any status
// other than 200 fails the test.
func (s *Server) GetJSON(t testing.TB, path string) []byte {
	t.Helper()
	body, err := s.getWithStatus(path, http.StatusOK)
	if err != nil {
		t.Fatal(err)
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

// delete deletes an object with a grace period of zero, so that a pod needs no kubelet to disappear.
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

// replaceStatus overwrites the status subresource of an object and returns the result. It retries until there is no
// conflict.
func replaceStatus(client dynamic.ResourceInterface, name string, status any) (*unstructured.Unstructured, error) {
	// Round-trip through JSON, because unstructured objects allow only int64 and float64 as numbers.
	statusJSON, err := json.Marshal(status)
	if err != nil {
		return nil, err
	}
	var normalized any
	if err := utiljson.Unmarshal(statusJSON, &normalized); err != nil {
		return nil, err
	}

	for {
		obj, err := client.Get(context.Background(), name, metav1.GetOptions{})
		if err != nil {
			return nil, err
		}
		obj.Object["status"] = normalized
		updated, err := client.UpdateStatus(context.Background(), obj, metav1.UpdateOptions{FieldManager: "test"})
		if !apierrors.IsConflict(err) {
			return updated, err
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
	s.deleteNodesOnCleanup(t, names...) // first, so that a partial failure leaks no Nodes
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

// deleteNodesOnCleanup deletes the Nodes when the test ends. It ignores Nodes that no longer exist.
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

// forEachParallel calls fn for each name from a pool of workers, and returns the joined errors.
func forEachParallel(names []string, fn func(name string) error) error {
	const workers = 16
	errs := make([]error, len(names))
	workqueue.ParallelizeUntil(context.Background(), workers, len(names), func(i int) {
		errs[i] = fn(names[i])
	})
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

// Install applies the CRDs in a manifest. It waits until each CRD is established, each served version can be listed,
// and each unserved version returns 404. Tests may install the same CRD repeatedly and concurrently.
func (s *Server) Install(t testing.TB, manifest string) {
	t.Helper()
	for _, crd := range s.Apply(t, "", manifest) {
		s.waitForEstablished(t, crd.GetName())
		s.waitForVersions(t, crd)
	}
}

// waitForEstablished waits until the Established condition of a CRD is True.
func (s *Server) waitForEstablished(t testing.TB, name string) {
	t.Helper()
	Eventually(t, name+" to be established", func() error {
		crd := s.Get(t, CRDs, "", name)
		conditions, _, _ := unstructured.NestedSlice(crd.Object, "status", "conditions")
		for _, item := range conditions {
			condition := item.(map[string]any)
			if condition["type"] == "Established" && condition["status"] == "True" {
				return nil
			}
		}
		return fmt.Errorf("conditions: %v", conditions)
	})
}

// waitForVersions waits until each served version of a CRD can be listed, and each of its other versions returns 404.
func (s *Server) waitForVersions(t testing.TB, crd *unstructured.Unstructured) {
	t.Helper()
	group, _, _ := unstructured.NestedString(crd.Object, "spec", "group")
	plural, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "plural")
	versions, _, _ := unstructured.NestedSlice(crd.Object, "spec", "versions")

	for _, item := range versions {
		version := item.(map[string]any)
		gvr := schema.GroupVersionResource{Group: group, Version: version["name"].(string), Resource: plural}
		wantStatus := http.StatusNotFound
		if served, _ := version["served"].(bool); served {
			wantStatus = http.StatusOK
		}
		s.waitForListStatus(t, gvr, wantStatus)
	}
}

// Uninstall deletes a CRD with all its objects, and waits until the resource is no longer served.
func (s *Server) Uninstall(t testing.TB, gvr schema.GroupVersionResource) {
	t.Helper()
	s.Delete(t, CRDs, "", gvr.GroupResource().String())
	s.waitForListStatus(t, gvr, http.StatusNotFound)
}

// waitForListStatus waits until a list of the resource returns the wanted HTTP status. It also waits for discovery,
// which must include the resource exactly if the wanted status is 200.
func (s *Server) waitForListStatus(t testing.TB, gvr schema.GroupVersionResource, want int) {
	t.Helper()
	path := "/apis/" + gvr.GroupVersion().String() + "/" + gvr.Resource + "?limit=1"
	wantServed := want == http.StatusOK
	Eventually(t, fmt.Sprintf("%s to return status %d", path, want), func() error {
		if _, err := s.getWithStatus(path, want); err != nil {
			return err
		}
		return s.checkDiscovery(gvr, wantServed)
	})
}

// checkDiscovery returns an error unless both levels of discovery have caught up with a CRD change:
//   - /apis/GROUP/VERSION lists the resource if wantServed is true, and otherwise does not.
//   - /apis lists the group version if /apis/GROUP/VERSION exists, and otherwise does not.
func (s *Server) checkDiscovery(gvr schema.GroupVersionResource, wantServed bool) error {
	// An error is expected here once the last resource of the group version is gone.
	resources, discoveryErr := s.discoverResources(gvr.GroupVersion())
	resourceListed := containsResource(resources, gvr.Resource)
	if wantServed && !resourceListed {
		return fmt.Errorf("not in discovery: %w", discoveryErr)
	}
	if !wantServed && resourceListed {
		return errors.New("still in discovery")
	}

	// The aggregator updates /apis asynchronously when a group version is added or removed.
	groups, err := s.getWithStatus("/apis", http.StatusOK)
	if err != nil {
		return err
	}
	versionServed := discoveryErr == nil
	versionListed := strings.Contains(string(groups), `"`+gvr.GroupVersion().String()+`"`)
	if versionListed != versionServed {
		return fmt.Errorf("listed in /apis: %t, want %t", versionListed, versionServed)
	}
	return nil
}
