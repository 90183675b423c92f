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

// writers do what other programs' agents do on each node: they keep a key in a shared policy, and an object or two of
// the node's own. They also see whatever of a node that lives is removed. Its key they write again and again, so they
// look at each version of the policy that the API server tells of; its objects they write once, so one that was removed
// is missing ever after.
type writers struct {
	*cluster
	client dynamic.Interface

	mu    sync.Mutex
	alive map[string]life // by the nodes' names: what they wrote must stay; guarded by mu
	seen  uint64          // the last version of the policy that was looked at; guarded by mu
	lost  []string        // guarded by mu
}

// A life is the time for which a node's programs have written something that nobody may remove.
type life struct {
	since uint64             // the policy's version that had its key first
	stop  context.CancelFunc // ends the programs; nil: they have ended
}

// objects are the resources with one named after each node.
var objects = map[string]schema.GroupVersionResource{"NodeFeature": apiserver.NodeFeatures,
	"NodeResourceTopology": apiserver.NodeResourceTopologies}

func newWriters(t testing.TB, c *cluster) *writers {
	t.Helper()
	client, err := dynamic.NewForConfig(c.Config())
	if err != nil {
		t.Fatal(err)
	}
	w := &writers{cluster: c, client: client, alive: map[string]life{}}
	for _, crd := range []string{
		apiserver.TopologyAwarePolicyCRD, apiserver.NodeFeatureGroupCRD, apiserver.NodeFeatureCRD,
		apiserver.NodeResourceTopologyCRD,
	} {
		c.Install(t, crd)
	}
	apiserver.Eventually(t, "the API server's own namespaces", func() error {
		if !c.Exists(t, apiserver.Namespaces, "", "kube-system") {
			return errors.New("there is no kube-system")
		}
		return nil
	})
	c.Apply(t, "kube-system",
		"apiVersion: config.nri/v1alpha1\nkind: TopologyAwarePolicy\nmetadata: {name: default}\nspec: {}\n")
	go w.watch()
	return w
}

// join writes what the machine's programs write, and from then on nobody may remove it.
func (w *writers) join(t testing.TB, m *machine) {
	t.Helper()
	w.mu.Lock()
	writes := w.alive[m.name()].stop != nil
	w.mu.Unlock()
	if writes {
		return
	}
	policy, err := w.write(context.Background(), m.name())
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
	w.alive[m.name()] = life{versionOf(policy), stop}
	w.mu.Unlock()
	go func() { // the load: each node's key changes again and again
		for every := time.NewTicker(time.Second); ; {
			select {
			case <-ctx.Done():
				every.Stop()
				return
			case <-every.C:
				_, _ = w.write(ctx, m.name()) // in an outage nobody can
			}
		}
	}()
}

// stop ends the machine's programs; what they wrote must stay until leave.
func (w *writers) stop(m *machine) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if one := w.alive[m.name()]; one.stop != nil {
		one.stop()
		w.alive[m.name()] = life{since: one.since}
	}
}

// leave says that from now on what the machine's programs wrote may go.
func (w *writers) leave(t testing.TB, m *machine) {
	t.Helper()
	w.catchUp(t)
	w.stop(m)
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.alive, m.name())
}

// write writes the node's key as the NRI plugins do.
func (w *writers) write(ctx context.Context, node string) (*unstructured.Unstructured, error) {
	patch := fmt.Sprintf(
		`{"status": {"nodes": {%q: {"status": "Success", "generation": 1, "errors": "", "timestamp": %q}}}}`, node,
		time.Now().UTC().Format(time.RFC3339))
	return w.client.Resource(apiserver.TopologyAwarePolicies).Namespace("kube-system").Patch(ctx, "default",
		types.MergePatchType, []byte(patch), metav1.PatchOptions{}, "status")
}

// keys are the names of the nodes in the shared policy.
func (w *writers) keys(t testing.TB) []string {
	t.Helper()
	return policyKeys(w.Get(t, apiserver.TopologyAwarePolicies, "kube-system", "default"))
}

func policyKeys(policy *unstructured.Unstructured) []string {
	keys, _, _ := unstructured.NestedMap(policy.Object, "status", "nodes")
	return slices.Sorted(maps.Keys(keys))
}

// awaitGone waits until nothing is left of what the machine's programs wrote.
func (w *writers) awaitGone(t testing.TB, m *machine) {
	t.Helper()
	await(t, "the key and the objects of "+m.name()+" are gone", func() error {
		if keys := w.keys(t); slices.Contains(keys, m.name()) {
			return fmt.Errorf("the policy has %v", keys)
		}
		for kind, gvr := range objects {
			if w.has(t, gvr, m.name()) {
				return fmt.Errorf("its %s is there", kind)
			}
		}
		return nil
	})
}

// has reports whether the node's object is there.
func (w *writers) has(t testing.TB, gvr schema.GroupVersionResource, node string) bool {
	t.Helper()
	namespace := "kube-system"
	if gvr == apiserver.NodeResourceTopologies {
		namespace = ""
	}
	return w.Exists(t, gvr, namespace, node)
}

// watch looks at each version of the policy. After an outage the API server no longer tells of those before it; then it
// looks at the present one.
func (w *writers) watch() {
	policies := w.client.Resource(apiserver.TopologyAwarePolicies)
	version := ""
	for {
		time.Sleep(100 * time.Millisecond) // between tries; no test waits for it
		if version == "" {
			list, err := policies.List(context.Background(), metav1.ListOptions{})
			if err != nil {
				continue
			}
			version = list.GetResourceVersion()
			for i := range list.Items {
				w.look(&list.Items[i])
			}
		}
		events, err := policies.Watch(context.Background(), metav1.ListOptions{ResourceVersion: version})
		if err != nil {
			continue
		}
		for e := range events.ResultChan() {
			policy, is := e.Object.(*unstructured.Unstructured)
			if e.Type == watch.Error || !is {
				if apierrors.IsResourceExpired(apierrors.FromObject(e.Object)) ||
					apierrors.IsGone(apierrors.FromObject(e.Object)) {
					version = ""
				}
				break
			}
			version = policy.GetResourceVersion()
			w.look(policy)
		}
		events.Stop()
	}
}

// look looks for what is missing in a version of the policy.
func (w *writers) look(policy *unstructured.Unstructured) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.seen = versionOf(policy)
	keys := policyKeys(policy)
	for node, life := range w.alive {
		if w.seen > life.since && !slices.Contains(keys, node) {
			w.lost = append(w.lost, fmt.Sprintf("the key of %s, in version %d of the policy", node, w.seen))
		}
	}
}

// catchUp returns when all that has been removed until now is known.
func (w *writers) catchUp(t testing.TB) {
	t.Helper()
	present := versionOf(w.Get(t, apiserver.TopologyAwarePolicies, "kube-system", "default"))
	apiserver.Eventually(t, "the watch of the policy", func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.seen < present {
			return fmt.Errorf("it has told of version %d, and there is %d", w.seen, present)
		}
		return nil
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	for node := range w.alive {
		for kind, gvr := range objects {
			if !w.has(t, gvr, node) {
				w.lost = append(w.lost, fmt.Sprintf("the %s of %s", kind, node))
			}
		}
	}
}

// versionOf is an object's resource version: they are numbers, and grow.
func versionOf(obj *unstructured.Unstructured) uint64 {
	version, _ := strconv.ParseUint(obj.GetResourceVersion(), 10, 64)
	return version
}

// check fails the test if anything was lost that lives.
func (w *writers) check(t testing.TB) {
	t.Helper()
	w.catchUp(t)
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.lost) > 0 {
		t.Errorf("REMOVED ALTHOUGH ITS NODE LIVES: %s", strings.Join(w.lost, "; "))
		for _, one := range w.alive { // the next test begins anew
			if one.stop != nil {
				one.stop()
			}
		}
		clear(w.alive)
	} else if !t.Failed() {
		say("  ✓ nothing was removed whose node lives")
	}
	w.lost = nil
}
