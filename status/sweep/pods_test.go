package sweep

import (
	"cmp"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var writerLabels = map[string]string{"app": "writer"}

// followPods ties the target to pods, and creates the pod "anchor" on live-0.
func (f *fixture) followPods() {
	f.target.LivenessSource = &status.PodSelector{Namespace: f.target.Namespace, LabelSelector: "app=writer"}
	f.createPod("anchor", "nodeName: live-0")
}

func (f *fixture) pods() dynamic.ResourceInterface {
	return f.server.Dynamic().Resource(kube.Pods).Namespace(f.target.Namespace)
}

func (f *fixture) createPod(name, specYAML string) {
	f.awaitEvent(func() {
		f.server.Apply(f, f.target.Namespace, fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s, labels: {app: writer}}\nspec: {containers: [{name: c, image: none}], %s}", name, specYAML))
	})
}

func (f *fixture) deletePod(name string) {
	f.server.Delete(f, kube.Pods, f.target.Namespace, name) // causes several events
	f.waitFor("the deletion of "+name, func() bool { return f.reconciler.source.Lookup(name).Pod != name })
}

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

func (f *fixture) bindPod(name, node string) {
	binding := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Binding", "target": map[string]any{"name": node}}}
	binding.SetName(name)
	f.awaitEvent(func() { must(f.pods().Create(f.Context(), binding, metav1.CreateOptions{}, "binding")) })
}

func nodeAffinity(term string) string {
	return "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{" + term + "}]}}}"
}

// daemonSetAffinity returns the spec of a DaemonSet pod that is not scheduled yet.
func daemonSetAffinity(node string) string {
	return nodeAffinity("matchFields: [{key: metadata.name, operator: In, values: [" + node + "]}]")
}

func TestLivenessSource(t *testing.T) {
	kept := []string{"running", "pending", "terminating", "daemonset", "selector", "affinity"}
	forEachKind(t, 2, append(kept, "live-0", "live-1", "succeeded", "failed", "gone"), func(f *fixture) {
		f.followPods()
		for _, node := range []string{"running", "pending", "terminating", "succeeded", "failed"} {
			f.createPod("on-"+node, "nodeName: "+node)
		}
		f.setPodPhase("on-running", corev1.PodRunning)
		f.setPodPhase("on-succeeded", corev1.PodSucceeded)
		f.setPodPhase("on-failed", corev1.PodFailed)
		f.terminatePod("on-terminating")
		f.createPod("a", daemonSetAffinity("daemonset"))
		f.createPod("b", "nodeSelector: {kubernetes.io/hostname: selector, zone: gone}")
		f.createPod("c", nodeAffinity(`matchExpressions: [{key: zone, operator: In, values: [gone]},
  {key: kubernetes.io/hostname, operator: NotIn, values: [gone]}, {key: kubernetes.io/hostname, operator: In, values: [affinity]}]`))
		f.server.CreatePod(f, f.target.Namespace, "unselected", "live-1", nil)
		f.proxy.SetFault(paginate("LIST pods", nil))
		f.expectFindings(f.sweepTwice(), "failed=Remove/PodNotFound", "gone=Remove/PodNotFound", "live-1=Remove/PodNotFound", "succeeded=Remove/PodNotFound")
		f.deletePod("anchor")
		f.drain()
		f.expectRemaining(kept...)
	})
}

func TestEntriesKeyedByPodName(t *testing.T) {
	f := newFixture(t, 1, `{pods: [{id: anchor}, {id: writer-a}, {id: writer-b}]}`)
	f.target.Paths = entryPaths("status.pods|id")
	f.followPods()
	f.createPod("writer-a", "nodeName: live-0")
	f.expectFindings(f.sweepTwice(), "writer-b=Remove/PodNotFound")
	f.deletePod("writer-a")
	f.drain()
	expectEqual(t, "status", f.statusJSON(), `{"pods":[{"id":"anchor"}]}`)
}

// The labels may have been renamed. Neither an unscheduled nor a terminating pod shows that the selector is still right.
func TestSelectorMatchesNoStablePod(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.followPods()
	f.expireGracePeriod()
	f.proxy.SetFault(apiserver.On("LIST pods", runBefore(func() { f.deletePod("anchor") })).Times(1))
	f.expectState(f.sweepTwice(), status.Invalid, "app=writer matches no pod")
	f.createPod("unscheduled", daemonSetAffinity("live-0"))
	f.createPod("terminating", "nodeName: live-0")
	f.terminatePod("terminating")
	f.expectState(f.sweepTwice(), status.Invalid)
	f.start()
	f.expectFindings(f.sweepTwice(), "gone=Keep/Unconfirmed")
	f.expectNoWrites()
	f.bindPod("unscheduled", "live-0")
	f.drain()
	f.expectRemaining("live-0")
}

func TestUnscheduledPodAppearsDuringRemoval(t *testing.T) {
	forEachKind(t, 1, []string{"a", "b", "c"}, func(f *fixture) {
		f.followPods()
		f.target.MaxRemovals = 1
		f.sweepTwice()
		f.createPod("between-batches", daemonSetAffinity("b"))
		f.proxy.SetFault(apiserver.On("LIST pods", &apiserver.Fault{
			Before: func(*http.Request) { f.createPod("during-read", daemonSetAffinity("c")) },
			After:  func(*http.Request, int) { f.bindPod("during-read", "c") },
		}).Times(1))
		f.drain()
		f.expectRemaining("b", "c")
	})
}

func TestUntrustedTargetWithPods(t *testing.T) {
	f := newFixture(t, 2, `{nodes: {live-0: 1, live-1: 1, unknown: 1}}`)
	f.followPods()
	f.target.Trusted = false
	f.expectFindings(f.sweepTwice(), "live-1=Remove/PodNotFound", "unknown=Keep/UnknownName")
	f.expectRemaining("live-0", "unknown")
}

func TestLiveReadOfPods(t *testing.T) {
	for name, inject := range map[string]func(*fixture){
		"pod on the node":   func(f *fixture) { f.server.CreatePod(f, f.target.Namespace, "late", "gone", writerLabels) },
		"pod with the name": func(f *fixture) { f.server.CreatePod(f, f.target.Namespace, "gone", "live-0", writerLabels) },
		"500":               func(f *fixture) { f.proxy.SetFault(apiserver.On("LIST pods", serverError)) },
		"pod after an empty page": func(f *fixture) {
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				secondPage := onURL("LIST pods", "continue=", metadataList("", `{"metadata":{"name":"late","uid":"u"}}`))
				return cmp.Or(secondPage(r), apiserver.On("LIST pods", metadataList("more", ""))(r))
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, oneStale)
			f.followPods()
			f.expireGracePeriod()
			f.stallWatches()
			inject(f)
			f.expectFindings(f.sweep(), "gone=Keep/Unconfirmed")
			f.expectNoWrites()
		})
	}
}

func TestPodsForbidden(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.user = apiserver.Unique("user")
	f.grant(append(status.Rules(&f.target), status.NodeRules()...)...)
	f.followPods()
	f.expectState(f.sweepTwice(), status.Forbidden, kube.Allow(f.target.Namespace, "", "pods", "list", "watch").String())
	f.expectNoWrites()
}

// Sequential reads would expire before the last one completes.
func TestLiveReadsAreConcurrent(t *testing.T) {
	const stale = 4
	f := newFixture(t, 1, statusWithKeys(numbered("gone-%d", stale)))
	f.followPods()
	f.expireGracePeriod()
	var arrived atomic.Int32
	allArrived := make(chan struct{})
	f.proxy.SetFault(apiserver.On("LIST pods", &apiserver.Fault{Before: func(r *http.Request) {
		if arrived.Add(1) == stale {
			close(allArrived)
		}
		select {
		case <-allArrived:
		case <-r.Context().Done():
		}
	}}))
	f.sweep()
	f.expectRemaining()
}
