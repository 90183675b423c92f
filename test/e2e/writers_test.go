//go:build linux && e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// writers simulates the node agents of other projects, and detects the removal of a live node's state.
//
// Each node has a key in a shared policy and two objects. Keys are rewritten every second, which would hide a removal,
// so writers checks every version of the policy with a watch. Objects are written once, so a removed one stays missing.
type writers struct {
	*cluster
	client dynamic.Interface

	mu         sync.Mutex
	protected  map[string]nodeWriter // guarded by mu; the nodes whose state must not be removed
	seen       uint64                // guarded by mu; the last resourceVersion of the policy that was checked
	violations []string              // guarded by mu; descriptions of wrongly removed state
}

// nodeWriter is the simulated writer of one node.
type nodeWriter struct {
	since uint64             // the first resourceVersion of the policy that had the node's key
	stop  context.CancelFunc // stops the writer; nil if it has stopped
}

// objects lists, by kind, the resources that have one object named after each node.
var objects = map[string]schema.GroupVersionResource{"NodeFeature": apiserver.NodeFeatures,
	"NodeResourceTopology": apiserver.NodeResourceTopologies}

func newWriters(t testing.TB, c *cluster) *writers {
	t.Helper()
	client, err := dynamic.NewForConfig(c.Config())
	if err != nil {
		t.Fatal(err)
	}
	w := &writers{cluster: c, client: client, protected: map[string]nodeWriter{}}
	for _, crd := range []string{
		apiserver.TopologyAwarePolicyCRD, apiserver.NodeFeatureGroupCRD, apiserver.NodeFeatureCRD,
		apiserver.NodeResourceTopologyCRD,
	} {
		c.Install(t, crd)
	}
	apiserver.Eventually(t, "the kube-system namespace", func() error {
		if !c.Exists(t, apiserver.Namespaces, "", "kube-system") {
			return errors.New("not found")
		}
		return nil
	})
	c.Apply(t, "kube-system",
		"apiVersion: config.nri/v1alpha1\nkind: TopologyAwarePolicy\nmetadata: {name: default}\nspec: {}\n")
	go w.watch()
	return w
}

// start writes the machine's key and objects, protects them, and keeps updating the key. It does nothing if the
// machine's writer is running.
func (w *writers) start(t testing.TB, m *machine) {
	t.Helper()
	w.mu.Lock()
	running := w.protected[m.name()].stop != nil
	w.mu.Unlock()
	if running {
		return
	}
	policy, err := w.writeKey(context.Background(), m.name())
	if err != nil {
		t.Fatal(err)
	}
	w.Apply(t, "kube-system", fmt.Sprintf(`
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: %[1]s, labels: {nfd.node.kubernetes.io/node-name: %[1]s}}
spec: {}
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: %[1]s}
topologyPolicies: [none]
zones: []
`, m.name()))
	ctx, stop := context.WithCancel(context.Background())
	w.mu.Lock()
	w.protected[m.name()] = nodeWriter{resourceVersion(policy), stop}
	w.mu.Unlock()
	go func() {
		for ticker := time.NewTicker(time.Second); ; {
			select {
			case <-ctx.Done():
				ticker.Stop()
				return
			case <-ticker.C:
				_, _ = w.writeKey(ctx, m.name()) // fails during an outage
			}
		}
	}()
}

// stop stops the machine's writer. Its state remains protected until allowRemoval.
func (w *writers) stop(m *machine) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if writer := w.protected[m.name()]; writer.stop != nil {
		writer.stop()
		w.protected[m.name()] = nodeWriter{since: writer.since}
	}
}

// allowRemoval stops the machine's writer, and no longer treats the removal of its state as a violation.
func (w *writers) allowRemoval(t testing.TB, m *machine) {
	t.Helper()
	w.waitForWatch(t)
	w.stop(m)
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.protected, m.name())
}

// writeKey writes the node's key with a merge patch, as the NRI plugins do.
func (w *writers) writeKey(ctx context.Context, node string) (*unstructured.Unstructured, error) {
	patch := fmt.Sprintf(
		`{"status": {"nodes": {%q: {"status": "Success", "generation": 1, "errors": "", "timestamp": %q}}}}`, node,
		time.Now().UTC().Format(time.RFC3339))
	return w.client.Resource(apiserver.TopologyAwarePolicies).Namespace("kube-system").Patch(ctx, "default",
		types.MergePatchType, []byte(patch), metav1.PatchOptions{}, "status")
}

// keys returns the sorted node names in the shared policy.
func (w *writers) keys(t testing.TB) []string {
	t.Helper()
	return policyKeys(w.Get(t, apiserver.TopologyAwarePolicies, "kube-system", "default"))
}

func policyKeys(policy *unstructured.Unstructured) []string {
	keys, _, _ := unstructured.NestedMap(policy.Object, "status", "nodes")
	return slices.Sorted(maps.Keys(keys))
}

// waitForCleanup waits until the machine's key and objects have been removed.
func (w *writers) waitForCleanup(t testing.TB, m *machine) {
	t.Helper()
	waitFor(t, "the key and objects of "+m.name()+" to be removed", func() error {
		if keys := w.keys(t); slices.Contains(keys, m.name()) {
			return fmt.Errorf("got keys %v", keys)
		}
		for kind, gvr := range objects {
			if w.objectExists(t, gvr, m.name()) {
				return fmt.Errorf("the %s still exists", kind)
			}
		}
		return nil
	})
}

// objectExists reports whether the node's object of the given resource exists.
func (w *writers) objectExists(t testing.TB, gvr schema.GroupVersionResource, node string) bool {
	t.Helper()
	namespace := "kube-system"
	if gvr == apiserver.NodeResourceTopologies {
		namespace = ""
	}
	return w.Exists(t, gvr, namespace, node)
}

// watch passes every version of the policy to checkPolicy. It relists if its resourceVersion expires, for example after
// an API server restart.
func (w *writers) watch() {
	policies := w.client.Resource(apiserver.TopologyAwarePolicies)
	version := ""
	for {
		time.Sleep(100 * time.Millisecond) // retry delay
		if version == "" {
			list, err := policies.List(context.Background(), metav1.ListOptions{})
			if err != nil {
				continue
			}
			version = list.GetResourceVersion()
			for i := range list.Items {
				w.checkPolicy(&list.Items[i])
			}
		}
		events, err := policies.Watch(context.Background(), metav1.ListOptions{ResourceVersion: version})
		if err != nil {
			continue
		}
		for e := range events.ResultChan() {
			policy, ok := e.Object.(*unstructured.Unstructured)
			if e.Type == watch.Error || !ok {
				if apierrors.IsResourceExpired(apierrors.FromObject(e.Object)) ||
					apierrors.IsGone(apierrors.FromObject(e.Object)) {
					version = ""
				}
				break
			}
			version = policy.GetResourceVersion()
			w.checkPolicy(policy)
		}
		events.Stop()
	}
}

// checkPolicy records a violation for each protected node whose key is missing from this version of the policy.
func (w *writers) checkPolicy(policy *unstructured.Unstructured) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen = resourceVersion(policy)
	keys := policyKeys(policy)
	for node, writer := range w.protected {
		if w.seen > writer.since && !slices.Contains(keys, node) {
			w.violations = append(w.violations, fmt.Sprintf("the key of %s, in version %d of the policy", node, w.seen))
		}
	}
}

// waitForWatch waits until the watch has reached the current version of the policy, and records a violation for each missing
// object of a protected node.
func (w *writers) waitForWatch(t testing.TB) {
	t.Helper()
	latest := resourceVersion(w.Get(t, apiserver.TopologyAwarePolicies, "kube-system", "default"))
	apiserver.Eventually(t, "the policy watch", func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.seen < latest {
			return fmt.Errorf("the watch is at version %d, want at least %d", w.seen, latest)
		}
		return nil
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	for node := range w.protected {
		for kind, gvr := range objects {
			if !w.objectExists(t, gvr, node) {
				w.violations = append(w.violations, fmt.Sprintf("the %s of %s", kind, node))
			}
		}
	}
}

// resourceVersion returns the object's resourceVersion as a number, which increases with each write.
func resourceVersion(obj *unstructured.Unstructured) uint64 {
	version, _ := strconv.ParseUint(obj.GetResourceVersion(), 10, 64)
	return version
}

// verify fails the test if the state of a protected node was removed.
func (w *writers) verify(t testing.TB) {
	t.Helper()
	w.waitForWatch(t)
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.violations) > 0 {
		t.Errorf("the state of a live node was removed: %s", strings.Join(w.violations, "; "))
		for _, writer := range w.protected { // the next test restarts the writers
			if writer.stop != nil {
				writer.stop()
			}
		}
		clear(w.protected)
	} else if !t.Failed() {
		logStep("  ✓ no live state was removed")
	}
	w.violations = nil
}
