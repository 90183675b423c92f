package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The shared resource of the demo is a TopologyAwarePolicy, which has one entry per node in status.nodes.
const (
	policyNamespace = "kube-system"
	policyName      = "default"
	policyTarget    = "nri-topology-aware" // the target of the nri-plugins preset that covers it
)

func (c *cluster) policies() dynamic.ResourceInterface {
	return c.client.Resource(apiserver.TopologyAwarePolicies).Namespace(policyNamespace)
}

// newEntries returns a policy entry for each node, by node name. Each entry has a different generation, so that
// verifyEntries can tell them apart.
func newEntries(nodes []string) map[string]any {
	entries := map[string]any{}
	for i, node := range nodes {
		entries[node] = map[string]any{
			"status":     "Success",
			"generation": int64(i + 1),
			"errors":     "",
			"timestamp":  "2026-07-01T12:00:00Z",
		}
	}
	return entries
}

// createPolicy creates a TopologyAwarePolicy with an entry for each node.
func (c *cluster) createPolicy(ctx context.Context, name string, nodes []string) error {
	manifest, err := json.Marshal(map[string]any{
		"apiVersion": "config.nri/v1alpha1",
		"kind":       "TopologyAwarePolicy",
		"metadata":   map[string]any{"name": name},
		"spec":       map[string]any{},
		"status":     map[string]any{"nodes": newEntries(nodes)},
	})
	if err != nil {
		return err
	}
	return c.create(ctx, apiserver.TopologyAwarePolicies, policyNamespace, string(manifest))
}

// addEntries adds an entry for each node to the policy.
func (c *cluster) addEntries(ctx context.Context, nodes []string) error {
	patch, err := json.Marshal(map[string]any{"status": map[string]any{"nodes": newEntries(nodes)}})
	if err != nil {
		return err
	}
	_, err = c.policies().Patch(ctx, policyName, types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	return err
}

// getEntries returns the policy's entries by node name.
func (c *cluster) getEntries(ctx context.Context) (map[string]any, error) {
	policy, err := c.policies().Get(ctx, policyName, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get the policy: %w", err)
	}
	entries, _, err := unstructured.NestedMap(policy.Object, "status", "nodes")
	return entries, err
}

// verifyEntries checks that the policy has entries for exactly the given nodes, which must be sorted, and that they
// still have their original values.
func (c *cluster) verifyEntries(ctx context.Context, nodes []string) error {
	entries, err := c.getEntries(ctx)
	if err != nil {
		return err
	}
	if got := slices.Sorted(maps.Keys(entries)); !slices.Equal(got, nodes) {
		return fmt.Errorf("the policy has entries for %v, want %v", got, nodes)
	}
	original := newEntries(allNodes)
	for node, entry := range entries {
		if !reflect.DeepEqual(entry, original[node]) {
			return fmt.Errorf("the entry of %s changed from %v to %v", node, original[node], entry)
		}
	}
	return nil
}

// waitForEntries waits until verifyEntries succeeds.
func (c *cluster) waitForEntries(ctx context.Context, nodes []string) error {
	return retry(ctx, "wait for the removal of stale entries", func() error { return c.verifyEntries(ctx, nodes) })
}

// waitForOwner waits until the SweepReport shows exactly one owner of the policy, and returns the name of its node. The
// election hashes the nodes' names, so once it has settled, it never picks one that the demo needs or has stopped.
func (c *cluster) waitForOwner(ctx context.Context) (string, error) {
	var owner string
	err := c.waitForReport(ctx, func(report *v1alpha1.SweepReportStatus) error {
		owners := policyOwners(report)
		if len(owners) != 1 || owners[0] == prunerNode || owners[0] == stoppedNode {
			return fmt.Errorf("the policy has the owners %v, want exactly one other than %s and %s", owners, prunerNode, stoppedNode)
		}
		owner = owners[0]
		return nil
	})
	return owner, err
}

// policyOwners returns the nodes whose agents own the policy according to the SweepReport. It returns nil until the
// report shows a removal, because an earlier report may predate the last election.
func policyOwners(report *v1alpha1.SweepReportStatus) []string {
	target := report.Target(policyTarget)
	if target == nil || target.Removed == 0 {
		return nil
	}
	var owners []string
	for _, owner := range target.Owners {
		if owner.SweptResources > 0 {
			owners = append(owners, owner.Name)
		}
	}
	return owners
}

// safetyMonitor watches the policy and checks that every version of it has the entries of all live nodes.
type safetyMonitor struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when the watch has ended

	mu       sync.Mutex
	live     sets.Set[string] // guarded by mu
	versions int              // number of versions checked; guarded by mu
	err      error            // violations so far; guarded by mu
}

// startSafetyMonitor watches the policy from its current version until stop is called or ctx is done.
func (c *cluster) startSafetyMonitor(ctx context.Context, live []string) (*safetyMonitor, error) {
	policy, err := c.policies().Get(ctx, policyName, metav1.GetOptions{})
	if err != nil {
		return nil, fmt.Errorf("get the policy: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	watcher, err := c.policies().Watch(ctx, metav1.ListOptions{
		FieldSelector:   "metadata.name=" + policyName,
		ResourceVersion: policy.GetResourceVersion(),
	})
	if err != nil {
		cancel()
		return nil, fmt.Errorf("watch the policy: %w", err)
	}

	m := &safetyMonitor{cancel: cancel, done: make(chan struct{}), live: sets.New(live...)}
	go m.run(ctx, watcher)
	return m, nil
}

// run checks each version of the policy that watcher delivers. If the watch ends before ctx is done, it records an error,
// because a violation could go unnoticed.
func (m *safetyMonitor) run(ctx context.Context, watcher watch.Interface) {
	defer close(m.done)
	defer watcher.Stop()

	for event := range watcher.ResultChan() {
		policy, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			break // an error event, which carries a Status
		}
		m.checkVersion(policy)
	}

	if ctx.Err() == nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.err = errors.Join(m.err, errors.New("the watch ended early, so some versions of the policy were not checked"))
	}
}

// checkVersion records a violation for each live node whose entry is missing from this version of the policy.
func (m *safetyMonitor) checkVersion(policy *unstructured.Unstructured) {
	entries, _, _ := unstructured.NestedMap(policy.Object, "status", "nodes")
	m.mu.Lock()
	defer m.mu.Unlock()
	m.versions++
	for node := range m.live {
		if entries[node] == nil {
			m.err = errors.Join(m.err, fmt.Errorf("the entry of live node %s was removed", node))
		}
	}
}

// allowRemoval stops treating a node as live.
func (m *safetyMonitor) allowRemoval(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.live.Delete(node)
}

// stop ends the watch, and returns the number of versions checked and any violations.
func (m *safetyMonitor) stop() (int, error) {
	m.cancel()
	<-m.done
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.versions, m.err
}
