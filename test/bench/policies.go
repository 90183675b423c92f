package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// Most benchmarks clean up the TopologyAwarePolicy of the NRI plugins, which has one key per node in status.nodes.
const (
	// unstalePolicy and baselinePolicy name the policies that unstale and a baseline clean up.
	unstalePolicy  = "default"
	baselinePolicy = "baseline"
	// benchFieldManager identifies the patches that a benchmark sends on its own behalf.
	benchFieldManager = "bench"

	removalTimeout      = 3 * time.Minute
	removalPollInterval = 20 * time.Millisecond
)

// newPolicyEntry returns a status entry as the NRI plugin writes it.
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

// createReportNodesAndPolicies creates the SweepReport, the Nodes, and policies that each have a key for every Node.
func (c *cluster) createReportNodesAndPolicies(ctx context.Context, nodes []string, policies ...string) error {
	reportErr := c.installReport(ctx)
	nodesErr := c.createNodesAndPolicies(ctx, nodes, policies...)
	return errors.Join(reportErr, nodesErr)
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
	return c.patchPolicyKeys(ctx, name, "nri-resource-policy-topology-aware", keys, newPolicyEntry())
}

// removePolicyKeys removes keys from a policy with a single patch.
func (c *cluster) removePolicyKeys(ctx context.Context, name string, keys ...string) error {
	return c.patchPolicyKeys(ctx, name, benchFieldManager, keys, nil)
}

// patchPolicyKeys sets keys of a policy to value. A nil value removes them.
func (c *cluster) patchPolicyKeys(ctx context.Context, name, fieldManager string, keys []string, value any) error {
	patch, err := encodeKeysPatch(keys, value)
	if err != nil {
		return fmt.Errorf("patch policy %s: %w", name, err)
	}
	opts := metav1.PatchOptions{FieldManager: fieldManager}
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

// timeKeyRemoval polls a policy until the key is removed, and returns the seconds since graceEnd, the end of the key's
// grace period. A removal before graceEnd is an error.
func (c *cluster) timeKeyRemoval(ctx context.Context, policy, key string, graceEnd time.Time) (float64, error) {
	err := pollUntil(ctx, "the stale key is removed from "+policy, removalTimeout, removalPollInterval, func() (bool, error) {
		keys, err := c.getPolicyKeys(ctx, policy)
		return !keys.Has(key), err
	})
	elapsed := time.Since(graceEnd)
	if err == nil && elapsed < 0 {
		err = fmt.Errorf("key %s was removed from %s %s before the end of its grace period", key, policy, -elapsed)
	}
	return elapsed.Seconds(), err
}

// verifyAndDeletePolicy checks that a policy has exactly the wanted keys, and deletes it for the next run.
func (c *cluster) verifyAndDeletePolicy(ctx context.Context, name string, want []string) error {
	got, err := c.getPolicyKeys(ctx, name)
	if err != nil {
		return err
	}
	if diff := got.SymmetricDifference(sets.New(want...)); len(diff) > 0 {
		return fmt.Errorf("policy %s has missing or unexpected keys: %v", name, sets.List(diff))
	}
	return c.policies().Delete(ctx, name, metav1.DeleteOptions{})
}
