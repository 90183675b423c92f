package sweep

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var writerLabels = map[string]string{"app": "writer"}

// followPods makes the pods with the label app=writer the target's liveness source, in place of Nodes. Nothing is
// removed while the selector matches no pod, so followPods also creates the matching pod "anchor" on live-0.
func (f *fixture) followPods() {
	f.target.LivenessSource = &status.PodSelector{Namespace: f.target.Namespace, LabelSelector: "app=writer"}
	f.createPod("anchor", "nodeName: live-0")
}

func (f *fixture) pods() dynamic.ResourceInterface {
	return f.server.Dynamic().Resource(kube.Pods).Namespace(f.target.Namespace)
}

// createPod creates a pod with the label app=writer and additional spec fields, and waits until the Tracker has seen it.
func (f *fixture) createPod(name, specYAML string) {
	manifest := fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {app: writer}}
spec: {containers: [{name: c, image: none}], %s}
`, name, specYAML)
	f.awaitEvent(func() { f.server.Apply(f, f.target.Namespace, manifest) })
}

// deletePod deletes a pod immediately, and waits until the Tracker has seen that. It cannot use awaitEvent, because the
// deletion causes several events.
func (f *fixture) deletePod(name string) {
	f.server.Delete(f, kube.Pods, f.target.Namespace, name)
	f.waitFor("the deletion of "+name, func() bool { return f.reconciler.source.Lookup(name).Pod != name })
}

// terminatePod starts the graceful deletion of a scheduled pod. Without a kubelet, the pod remains terminating.
func (f *fixture) terminatePod(name string) {
	f.awaitEvent(func() {
		if err := f.pods().Delete(f.Context(), name, metav1.DeleteOptions{}); err != nil {
			f.Error(err)
		}
	})
}

func (f *fixture) setPodPhase(name string, phase corev1.PodPhase) {
	f.awaitEvent(func() {
		f.server.PatchStatus(f, kube.Pods, f.target.Namespace, name, fmt.Sprintf(`{"status":{"phase":%q}}`, phase))
	})
}

// bindPod assigns a pod to a node, as the scheduler would, and waits until the Tracker has seen that.
func (f *fixture) bindPod(name, node string) {
	binding := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1",
		"kind":       "Binding",
		"metadata":   map[string]any{"name": name},
		"target":     map[string]any{"name": node},
	}}
	f.awaitEvent(func() {
		must(f.pods().Create(f.Context(), binding, metav1.CreateOptions{}, "binding"))
	})
}

// nodeAffinity returns the affinity field of a pod spec, in YAML, with one required node selector term.
func nodeAffinity(term string) string {
	return "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{" + term + "}]}}}"
}

// daemonSetAffinity returns the spec of a DaemonSet pod that is not scheduled yet.
func daemonSetAffinity(node string) string {
	return nodeAffinity("matchFields: [{key: metadata.name, operator: In, values: [" + node + "]}]")
}

// TestLivenessSource verifies which pods keep the item of a node: selected pods that are on the node and have not
// finished, and selected pods that are waiting to be scheduled to it. Whether the Node exists does not matter.
func TestLivenessSource(t *testing.T) {
	// Most nodes are named after the state of their pod, or after the way in which an unscheduled pod refers to them.
	kept := []string{"running", "pending", "terminating", "daemonset", "selector", "affinity"}
	// live-0 and live-1 are the only existing Nodes. live-0 has the pod "anchor", and live-1 only an unselected pod.
	items := slices.Concat(kept, []string{"live-0", "live-1", "succeeded", "failed", "gone"})
	forEntriesAndObjects(t, liveNodes(2), items, func(f *fixture) {
		f.followPods()

		// Scheduled pods.
		for _, node := range []string{"running", "pending", "terminating", "succeeded", "failed"} {
			f.createPod("on-"+node, "nodeName: "+node)
		}
		f.setPodPhase("on-running", corev1.PodRunning)
		f.setPodPhase("on-succeeded", corev1.PodSucceeded)
		f.setPodPhase("on-failed", corev1.PodFailed)
		f.terminatePod("on-terminating")
		f.server.CreatePod(f, f.target.Namespace, "unselected", "live-1", nil)

		// Unscheduled pods. They mention "gone" only in ways that do not assign them to that node.
		f.createPod("a", daemonSetAffinity("daemonset"))
		f.createPod("b", "nodeSelector: {kubernetes.io/hostname: selector, zone: gone}")
		f.createPod("c", nodeAffinity(`matchExpressions: [
  {key: zone, operator: In, values: [gone]},
  {key: kubernetes.io/hostname, operator: NotIn, values: [gone]},
  {key: kubernetes.io/hostname, operator: In, values: [affinity]}]`))

		f.proxy.SetFault(paginate("LIST pods", nil)) // pods on later pages must count too
		f.expectFindings(f.sweepAcrossGracePeriod(),
			wantRemove("failed", verdict.PodNotFound),
			wantRemove("gone", verdict.PodNotFound),
			wantRemove("live-1", verdict.PodNotFound),
			wantRemove("succeeded", verdict.PodNotFound),
		)

		// The item of live-0 becomes stale when its pod is deleted.
		f.deletePod("anchor")
		f.sweepUntilIdle()
		f.expectRemaining(kept...)
	})
}

// TestEntriesKeyedByPodName verifies that an entry that is named after a pod, not a node, is kept while that pod exists.
func TestEntriesKeyedByPodName(t *testing.T) {
	f := newFixture(t, liveNodes(1), `{pods: [{id: anchor}, {id: writer-a}, {id: writer-b}]}`)
	f.setPaths(entryPathByField("status.pods", "id"))
	f.followPods()
	f.createPod("writer-a", "nodeName: live-0")
	f.expectFindings(f.sweepAcrossGracePeriod(), wantRemove("writer-b", verdict.PodNotFound))

	f.deletePod("writer-a")
	f.sweepUntilIdle()
	expectEqual(t, "status", f.statusJSON(), `{"pods":[{"id":"anchor"}]}`)
}

// TestSelectorMatchesNoStablePod verifies that nothing is removed unless the selector matches a pod that is scheduled and
// not terminating. Otherwise, the labels of the pods may have changed, which would make every entry look stale.
func TestSelectorMatchesNoStablePod(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.followPods()
	f.expireGracePeriod()

	// The only pod is deleted during the last check before the write.
	deleteAnchor := runBefore(func() { f.deletePod("anchor") })
	f.proxy.SetFault(apiserver.On("LIST pods", deleteAnchor).Times(1))
	f.expectState(f.sweepAcrossGracePeriod(), status.Invalid, "app=writer matches no pod")

	// Neither an unscheduled nor a terminating pod is enough, whether it is seen by the watch or in the initial list.
	f.createPod("unscheduled", daemonSetAffinity("live-0"))
	f.createPod("terminating", "nodeName: live-0")
	f.terminatePod("terminating")
	f.expectState(f.sweepAcrossGracePeriod(), status.Invalid)
	f.start()
	f.expectFindings(f.sweepAcrossGracePeriod(), wantKeep("gone", verdict.Unconfirmed))
	f.expectNoWrites()

	// Removals resume once a pod is scheduled.
	f.bindPod("unscheduled", "live-0")
	f.sweepUntilIdle()
	f.expectRemaining("live-0")
}

// TestUnscheduledPodAppearsDuringRemoval verifies that a pod that is waiting for a node protects the node's item, even if
// it is created after the item's grace period has expired.
func TestUnscheduledPodAppearsDuringRemoval(t *testing.T) {
	forEntriesAndObjects(t, liveNodes(1), itemsFor("a", "b", "c"), func(f *fixture) {
		f.followPods()
		f.target.MaxRemovals = 1
		f.sweepAcrossGracePeriod() // removes a

		// The pod for b appears between two batches. The pod for c is unscheduled while the API server lists the pods
		// on c, so only the watch can report it.
		f.createPod("between-batches", daemonSetAffinity("b"))
		createDuringRead := &apiserver.Fault{
			Before: func(*http.Request) { f.createPod("during-read", daemonSetAffinity("c")) },
			After:  func(*http.Request, int) { f.bindPod("during-read", "c") },
		}
		f.proxy.SetFault(apiserver.On("LIST pods", createDuringRead).Times(1))

		f.sweepUntilIdle()
		f.expectRemaining("b", "c")
	})
}

// TestUntrustedTargetWithPods verifies that an untrusted target removes only entries that are named after a known Node.
// Neither live-1 nor "unknown" has a pod, but only live-1 is a Node.
func TestUntrustedTargetWithPods(t *testing.T) {
	f := newFixture(t, liveNodes(2), `{nodes: {live-0: 1, live-1: 1, unknown: 1}}`)
	f.followPods()
	f.target.Trusted = false
	f.expectFindings(f.sweepAcrossGracePeriod(),
		wantRemove("live-1", verdict.PodNotFound),
		wantKeep("unknown", verdict.UnknownName),
	)
	f.expectRemaining("live-0", "unknown")
}

// TestLiveReadOfPods verifies that an entry is kept if the last check before the write fails, or finds a pod that the
// watch has not reported.
func TestLiveReadOfPods(t *testing.T) {
	for name, inject := range map[string]func(*fixture){
		"pod on the node":   func(f *fixture) { f.server.CreatePod(f, f.target.Namespace, "late", "gone", writerLabels) },
		"pod with the name": func(f *fixture) { f.server.CreatePod(f, f.target.Namespace, "gone", "live-0", writerLabels) },
		"500":               func(f *fixture) { f.proxy.SetFault(apiserver.On("LIST pods", serverError)) },
		// The first page has no items, but a continue token. Only the second page has the pod.
		"pod after an empty page": func(f *fixture) {
			emptyFirstPage := apiserver.On("LIST pods", metadataList("more", ""))
			secondPage := onURL("LIST pods", "continue=", metadataList("", `{"metadata":{"name":"late","uid":"u"}}`))
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault { return cmp.Or(secondPage(r), emptyFirstPage(r)) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), oneStaleEntry)
			f.followPods()
			f.expireGracePeriod()
			f.stallWatches()
			inject(f)
			f.expectFindings(f.sweep(), wantKeep("gone", verdict.Unconfirmed))
			f.expectNoWrites()
		})
	}
}

// TestPodsForbidden verifies that nothing is removed, and that the report names the missing RBAC rule, if the pods of the
// liveness source cannot be listed.
func TestPodsForbidden(t *testing.T) {
	f := newFixture(t, liveNodes(1), oneStaleEntry)
	f.user = apiserver.Unique("user")
	// Grant the rules before the target has a liveness source, so that they do not cover pods.
	f.grant(status.Rules(&f.target)...)
	f.grant(status.NodeRules()...)
	f.followPods()

	missingRule := kube.Allow(f.target.Namespace, "", "pods", "list", "watch")
	f.expectState(f.sweepAcrossGracePeriod(), status.Forbidden, missingRule.String())
	f.expectNoWrites()
}

// TestLiveReadsAreConcurrent verifies that the nodes of a batch are checked concurrently. With sequential requests, the
// first result could be too old for the write by the time the last one arrives.
func TestLiveReadsAreConcurrent(t *testing.T) {
	const stale = 4
	f := newFixture(t, liveNodes(1), statusWithKeys(numbered("gone-%d", stale)))
	f.followPods()
	f.expireGracePeriod()

	// Block each request until those for all nodes have arrived.
	var arrived atomic.Int32
	allArrived := make(chan struct{})
	waitForAll := func(r *http.Request) {
		if arrived.Add(1) == stale {
			close(allArrived)
		}
		select {
		case <-allArrived:
		case <-r.Context().Done():
		}
	}
	f.proxy.SetFault(apiserver.On("LIST pods", &apiserver.Fault{Before: waitForAll}))

	f.sweep()
	f.expectRemaining()
}
