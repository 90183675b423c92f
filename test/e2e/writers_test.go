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

// perNodeResources lists, by kind, the resources that have one object named after each node.
var perNodeResources = map[string]schema.GroupVersionResource{
	"NodeFeature":          apiserver.NodeFeatures,
	"NodeResourceTopology": apiserver.NodeResourceTopologies,
}

const policyManifest = `apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default}
spec: {}
`

// perNodeManifest is the format of a node's objects. Its argument is the node's name.
const perNodeManifest = `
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
`

// newWriters installs the CRDs, creates the TopologyAwarePolicy that all nodes share, and starts watching it. The policy
// has no keys until start is called for a machine.
func newWriters(t testing.TB, c *cluster) *writers {
	t.Helper()
	client, err := dynamic.NewForConfig(c.Config())
	if err != nil {
		t.Fatal(err)
	}
	w := &writers{cluster: c, client: client, protected: map[string]nodeWriter{}}

	crds := []string{
		apiserver.TopologyAwarePolicyCRD,
		apiserver.NodeFeatureGroupCRD,
		apiserver.NodeFeatureCRD,
		apiserver.NodeResourceTopologyCRD,
	}
	for _, crd := range crds {
		c.Install(t, crd)
	}

	// The API server creates its system namespaces asynchronously.
	apiserver.Eventually(t, "the kube-system namespace", func() error {
		if !c.Exists(t, apiserver.Namespaces, "", "kube-system") {
			return errors.New("not found")
		}
		return nil
	})
	c.Apply(t, "kube-system", policyManifest)

	go w.watchPolicy()
	return w
}

// start starts the machine's writer, unless the writer is already running. The writer creates the machine's key and
// objects, and keeps updating the key. Removing the key or the objects counts as a violation until the test calls
// allowRemoval.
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
	w.Apply(t, "kube-system", fmt.Sprintf(perNodeManifest, m.name()))

	// The writer outlives the test, so it does not use the test's context.
	ctx, stop := context.WithCancel(context.Background())
	w.mu.Lock()
	w.protected[m.name()] = nodeWriter{since: resourceVersion(policy), stop: stop}
	w.mu.Unlock()
	go w.refreshKey(ctx, m.name())
}

// refreshKey rewrites the node's key every second, until ctx is done.
func (w *writers) refreshKey(ctx context.Context, node string) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			_, _ = w.writeKey(ctx, node) // fails during an outage
		}
	}
}

// stop stops the machine's writer. Its state remains protected until allowRemoval.
func (w *writers) stop(m *machine) {
	w.mu.Lock()
	defer w.mu.Unlock()

	writer := w.protected[m.name()]
	if writer.stop == nil {
		return // not running
	}
	writer.stop()
	writer.stop = nil
	w.protected[m.name()] = writer
}

// allowRemoval stops the machine's writer, and no longer treats the removal of its state as a violation.
func (w *writers) allowRemoval(t testing.TB, m *machine) {
	t.Helper()
	w.checkCurrentState(t) // a removal up to this point is still a violation
	w.stop(m)

	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.protected, m.name())
}

// writeKey writes the node's key with a merge patch, as the NRI plugins do, and returns the updated policy.
func (w *writers) writeKey(ctx context.Context, node string) (*unstructured.Unstructured, error) {
	const patchFormat = `{"status": {"nodes": {%q: {"status": "Success", "generation": 1, "errors": "", "timestamp": %q}}}}`
	now := time.Now().UTC().Format(time.RFC3339)
	patch := fmt.Appendf(nil, patchFormat, node, now)

	policies := w.client.Resource(apiserver.TopologyAwarePolicies).Namespace("kube-system")
	return policies.Patch(ctx, "default", types.MergePatchType, patch, metav1.PatchOptions{}, "status")
}

// getPolicy returns the shared policy: the TopologyAwarePolicy in whose status.nodes each node has a key.
func (w *writers) getPolicy(t testing.TB) *unstructured.Unstructured {
	t.Helper()
	return w.Get(t, apiserver.TopologyAwarePolicies, "kube-system", "default")
}

// keys returns the sorted names of the nodes that have a key in the status of the shared TopologyAwarePolicy.
func (w *writers) keys(t testing.TB) []string {
	t.Helper()
	return policyKeys(w.getPolicy(t))
}

// policyKeys returns the sorted keys of the policy's status.nodes.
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
		for kind, gvr := range perNodeResources {
			if w.objectExists(t, gvr, m.name()) {
				return fmt.Errorf("the %s still exists", kind)
			}
		}
		return nil
	})
}

// objectExists reports whether the object that is named after the node exists. gvr is one of perNodeResources.
func (w *writers) objectExists(t testing.TB, gvr schema.GroupVersionResource, node string) bool {
	t.Helper()
	namespace := "kube-system"
	if gvr == apiserver.NodeResourceTopologies {
		namespace = "" // cluster-scoped
	}
	return w.Exists(t, gvr, namespace, node)
}

// watchPolicy passes every version of the policy to checkPolicy, and never returns. It retries after any error, and
// relists if its resourceVersion expires, for example after an API server restart.
func (w *writers) watchPolicy() {
	const retryDelay = 100 * time.Millisecond
	policies := w.client.Resource(apiserver.TopologyAwarePolicies)

	resumeVersion := "" // empty if a list is needed
	for {
		time.Sleep(retryDelay)
		if resumeVersion == "" {
			list, err := policies.List(context.Background(), metav1.ListOptions{})
			if err != nil {
				continue
			}
			resumeVersion = list.GetResourceVersion()
			for i := range list.Items {
				w.checkPolicy(&list.Items[i])
			}
		}

		watcher, err := policies.Watch(context.Background(), metav1.ListOptions{ResourceVersion: resumeVersion})
		if err != nil {
			continue
		}
		resumeVersion = w.checkWatchEvents(watcher, resumeVersion)
		watcher.Stop()
	}
}

// checkWatchEvents calls checkPolicy for each event, until the watch ends or fails. It returns the resourceVersion at
// which to resume, or "" if the resourceVersion has expired. The version argument is the start of the watch, and serves
// as the resume point until an event arrives.
func (w *writers) checkWatchEvents(watcher watch.Interface, version string) string {
	for event := range watcher.ResultChan() {
		policy, ok := event.Object.(*unstructured.Unstructured)
		if event.Type == watch.Error || !ok {
			err := apierrors.FromObject(event.Object)
			if apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
				return ""
			}
			return version
		}
		version = policy.GetResourceVersion()
		w.checkPolicy(policy)
	}
	return version
}

// checkPolicy records a violation for each node in w.protected whose key is missing from this version of the policy. It
// also stores the version in w.seen, so that checkCurrentState can tell when the watch has caught up.
func (w *writers) checkPolicy(policy *unstructured.Unstructured) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen = resourceVersion(policy)
	keys := policyKeys(policy)
	for node, writer := range w.protected {
		// The watch lags behind the writes, so this version may predate writer.since, the version that added the key.
		keyExpected := w.seen > writer.since
		if keyExpected && !slices.Contains(keys, node) {
			w.violations = append(w.violations, fmt.Sprintf("the key of %s, in version %d of the policy", node, w.seen))
		}
	}
}

// checkCurrentState adds all wrongly removed state to w.violations. For keys, it waits until watchPolicy has checked
// the current version of the policy. For objects, it reads the objects of each node in w.protected, and records a
// violation for each missing object.
func (w *writers) checkCurrentState(t testing.TB) {
	t.Helper()
	latest := resourceVersion(w.getPolicy(t))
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
		for kind, gvr := range perNodeResources {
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

// verify fails the test if the state of a protected node was removed. A node is protected from the call of start until
// the call of allowRemoval. verify then discards the violations, so that they do not also fail the next test.
func (w *writers) verify(t testing.TB) {
	t.Helper()
	w.checkCurrentState(t)

	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.violations) == 0 {
		if !t.Failed() {
			logStep("  ✓ no live state was removed")
		}
		return
	}
	t.Errorf("the state of a live node was removed: %s", strings.Join(w.violations, "; "))
	w.violations = nil

	// Stop all writers. The next test starts them again, which recreates the removed state.
	for _, writer := range w.protected {
		if writer.stop != nil {
			writer.stop()
		}
	}
	clear(w.protected)
}
