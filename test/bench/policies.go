package main

import (
	"context"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// newPolicyEntry returns an entry in status.nodes of a TopologyAwarePolicy, as the NRI plugin writes it.
func newPolicyEntry() map[string]any {
	return map[string]any{"status": "Success", "generation": 3, "errors": "", "timestamp": "2026-07-01T12:00:00Z"}
}

// encodeKeysPatch returns a merge patch that sets keys in status.nodes to value. A nil value removes them.
func encodeKeysPatch(keys []string, value any) ([]byte, error) {
	nodes := map[string]any{}
	for _, key := range keys {
		nodes[key] = value
	}
	return json.Marshal(map[string]any{"status": map[string]any{"nodes": nodes}})
}

func (c *cluster) policies() dynamic.ResourceInterface {
	return c.client.Resource(apiserver.TopologyAwarePolicies).Namespace(namespace)
}

// createNodesAndPolicies creates the Nodes, and policies that each have a key for every Node.
func (c *cluster) createNodesAndPolicies(ctx context.Context, nodes []string, policies ...string) error {
	if err := c.createNodes(ctx, nodes...); err != nil {
		return err
	}
	return parallelize(ctx, setupWorkers, len(policies), func(ctx context.Context, i int) error {
		return c.createPolicy(ctx, policies[i], nodes)
	})
}

// createPolicy creates a policy with the given keys. Like the NRI plugin, it patches them into the status subresource,
// so that managedFields grows with them.
func (c *cluster) createPolicy(ctx context.Context, name string, keys []string) error {
	policy := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "config.nri/v1alpha1",
		"kind":       "TopologyAwarePolicy",
		"metadata":   map[string]any{"name": name},
		"spec":       map[string]any{"reservedResources": map[string]any{"cpu": "750m"}},
	}}
	if _, err := c.policies().Create(ctx, policy, metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create policy %s: %w", name, err)
	}
	return c.addPolicyKeys(ctx, name, keys...)
}

func (c *cluster) addPolicyKeys(ctx context.Context, name string, keys ...string) error {
	patch, err := encodeKeysPatch(keys, newPolicyEntry())
	if err != nil {
		return fmt.Errorf("patch policy %s: %w", name, err)
	}
	opts := metav1.PatchOptions{FieldManager: "nri-resource-policy-topology-aware"}
	if _, err := c.policies().Patch(ctx, name, types.MergePatchType, patch, opts, "status"); err != nil {
		return fmt.Errorf("patch policy %s: %w", name, err)
	}
	return nil
}

// getPolicyKeys returns the keys in status.nodes of a policy.
func (c *cluster) getPolicyKeys(ctx context.Context, name string) (sets.Set[string], error) {
	policy, err := c.policies().Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get policy %s: %w", name, err)
	}
	nodes, _, err := unstructured.NestedMap(policy.Object, "status", "nodes")
	return sets.KeySet(nodes), err
}
