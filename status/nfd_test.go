package status

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/util/flowcontrol"

	"github.com/unstale/unstale/test/apiserver"
)

// newNFDScene makes Nodes, and for each and for orphans an object of the resource with so many features; in a namespace
// of its own, if it has one.
func newNFDScene(t *testing.T, target Target, nodes, orphans, features int,
	object func(node string, features map[string]any) map[string]any) *scene {
	t.Helper()
	s := &scene{T: t, server: apiserver.Shared(t), now: noon, target: target}
	if s.target.Namespace == "own" {
		s.target.Namespace = s.server.Namespace(t)
	}
	for range nodes {
		s.existing = append(s.existing, apiserver.Unique("node"))
	}
	s.server.CreateNodes(t, s.existing...)
	elements := map[string]any{}
	for i := range features {
		elements[fmt.Sprintf("feature-%04d.example.com/of-this-node", i)] = strings.Repeat("x", 40)
	}
	all := slices.Clone(s.existing)
	for i := range orphans {
		all = append(all, fmt.Sprint("gone-", i))
	}
	for _, node := range all {
		o := &unstructured.Unstructured{Object: object(node, elements)}
		if _, err := s.server.Dynamic().Resource(target.Resource).Namespace(s.target.Namespace).Create(t.Context(), o,
			metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	s.proxy = s.server.Proxy(t)
	s.restart()
	return s
}

func objectTarget(resource Target, in NodeNameSource) Target {
	resource.Name, resource.Objects, resource.Trusted, resource.Mode = "objects",
		&Objects{NodeName: in, DeletesPerSecond: 1000}, true, Enforce
	resource.GracePeriod, resource.MaxRemovals = time.Minute, 100
	return resource
}

// Orphaned NodeFeatures of 130 KB each, as Node Feature Discovery writes them, go; the others stay
// (node-feature-discovery#1304, gpu-operator#655). Only their metadata is asked for, as whole objects would take a
// gigabyte of memory (gpu-operator#1049).
func TestNodeFeatures(t *testing.T) {
	apiserver.Shared(t).Install(t, apiserver.NodeFeatureCRD)
	const nodes, orphans = 5, 20
	s := newNFDScene(t, objectTarget(Target{Resource: apiserver.NodeFeatures, Namespace: "own"},
		NodeNameSource{Label: "nfd.node.kubernetes.io/node-name"}), nodes, orphans, 1300,
		func(node string, features map[string]any) map[string]any {
			return map[string]any{
				"apiVersion": "nfd.k8s-sigs.io/v1alpha1", "kind": "NodeFeature",
				"metadata": map[string]any{
					"name": node, "labels": map[string]any{"nfd.node.kubernetes.io/node-name": node},
					"ownerReferences": []any{map[string]any{"apiVersion": "apps/v1", "kind": "DaemonSet",
						"name": "nfd-worker", "uid": "1"}},
				},
				"spec": map[string]any{"features": map[string]any{
					"attributes": map[string]any{"all": map[string]any{"elements": features}}}},
			}
		})
	s.sweeper.client.Limiter = flowcontrol.NewFakeAlwaysRateLimiter()
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if strings.HasPrefix(apiserver.Class(r), "LIST nodefeatures") &&
			!strings.Contains(r.Header.Get("Accept"), "as=PartialObjectMetadataList") {
			t.Error("whole objects are asked for")
		}
		return nil
	})
	report := s.sweep()
	s.state(report, OK)
	if report.Removed() != orphans || len(report.Resources) != nodes+orphans || report.Count(Keep) != nodes {
		t.Errorf("%d of %d removed, %d kept: %s", report.Removed(), len(report.Resources), report.Count(Keep),
			report.Message)
	}
	if left := len(strings.Fields(s.objects())); left != nodes {
		t.Errorf("%d are left", left)
	}
}

// NodeResourceTopologies are named after their nodes, and are in no namespace; nfd-topology-updater makes them belong
// to its own.
func TestNodeResourceTopologies(t *testing.T) {
	apiserver.Shared(t).Install(t, apiserver.NodeResourceTopologyCRD)
	// The objects are cluster-scoped and would be stale in the next run with -count.
	t.Cleanup(func() { apiserver.Shared(t).Uninstall(t, apiserver.NodeResourceTopologies) })
	namespace := apiserver.Shared(t).Get(t, schema.GroupVersionResource{Version: "v1", Resource: "namespaces"}, "",
		"default")
	owner := []any{map[string]any{"apiVersion": "v1", "kind": "Namespace", "name": namespace.GetName(),
		"uid": string(namespace.GetUID())}}
	s := newNFDScene(t, objectTarget(Target{Resource: apiserver.NodeResourceTopologies}, NodeNameSource{Name: true}), 3, 5,
		0, func(node string, _ map[string]any) map[string]any {
			return map[string]any{
				"apiVersion": "topology.node.k8s.io/v1alpha2", "kind": "NodeResourceTopology",
				"metadata":         map[string]any{"name": node, "ownerReferences": owner},
				"topologyPolicies": []any{"SingleNUMANodeContainerLevel"},
				"zones": []any{map[string]any{"name": "node-0", "type": "Node",
					"resources": []any{map[string]any{"name": "cpu", "capacity": "8", "allocatable": int64(8),
						"available": "4"}}}},
			}
		})
	report := s.sweep()
	s.state(report, OK)
	s.equal("left", s.objects(), "KEEP0 KEEP1 KEEP2")
	if report.Removed() != 5 {
		t.Errorf("%d removed", report.Removed())
	}
}
