package status

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/apiserver"
)

// A podScene is a scene whose keys live with pods of a namespace of its own; KEEP0… are names of nodes, and nodes need
// not exist.
type podScene struct {
	*scene
	labels map[string]string
}

func newPodScene(t *testing.T, text string) *podScene {
	t.Helper()
	p := &podScene{newScene(t, 3, text, paths("status.nodes")...), map[string]string{"app": "writer"}}
	p.target.LivesWith = &PodSelector{Namespace: p.target.Namespace, LabelSelector: "app=writer"}
	p.restart()
	return p
}

func (p *podScene) pod(name, node, phase string) {
	p.Helper()
	p.server.CreatePod(p, p.target.Namespace, name, node, p.labels)
	p.server.PatchStatus(p, apiserver.Pods, p.target.Namespace, name, fmt.Sprintf(`{"status": {"phase": %q}}`, phase))
}

// The writer is taken off a node that stays: its key goes. Where it only restarts, waits, or is being ended, the key
// stays, and so does that of one that runs on a node without a Node.
func TestKeysThatLiveWithPods(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1, KEEP2: 1, no-node: 1, pending: 1, finished: 1, failed: 1}}`)
	p.pod("zero", p.existing[0], "Running")
	p.pod("one", p.existing[1], "Running")
	p.pod("no-node", "no-node", "Running")
	p.pod("pending", "pending", "Pending")
	p.pod("finished", "finished", "Succeeded")
	p.pod("failed", "failed", "Failed")
	p.labels = map[string]string{"app": "other"}
	p.pod("other", p.existing[2], "Running")
	p.end("one")
	report := p.sweep()
	p.state(report, OK)
	p.equal("verdicts", p.verdicts(report),
		"failed=Remove/PodGone finished=Remove/PodGone no-node=Keep/PodExists KEEP0=Keep/PodExists "+
			"KEEP1=Keep/PodExists KEEP2=Remove/PodGone pending=Keep/PodExists")
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1,"no-node":1,"pending":1}`)
	p.server.Delete(t, apiserver.Pods, p.target.Namespace, "zero")
	p.state(p.sweep(), OK)
	p.equal("left", p.left(), `{"KEEP1":1,"no-node":1,"pending":1}`)
}

// A selector that matches nothing holds the target, also when that happens between the list and the question.
func TestPodsOfARenamedLabel(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1}}`)
	report := p.sweep()
	p.state(report, Invalid, "the selector app=writer matches no pod", "renamed")
	p.equal("verdicts", p.verdicts(report), "KEEP0=Keep/Unconfirmed KEEP1=Keep/Unconfirmed")
	p.pod("zero", p.existing[0], "Running")
	p.wait()
	p.proxy.SetFault(func() apiserver.FaultFunc {
		all := apiserver.On("LIST pods",
			&apiserver.Fault{Status: 200,
				Body: `{"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "items": []}`})
		return all
	}())
	report = p.sweeper.Sweep(t.Context())
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1}`)
	if report.Removed() != 0 {
		t.Errorf("%+v", report)
	}
	p.proxy.SetFault(nil)
	p.state(p.sweep(), OK)
	p.equal("left", p.left(), `{"KEEP0":1}`)
}

// end deletes a pod that takes its time to end.
func (p *podScene) end(name string) {
	p.Helper()
	grace := int64(100)
	if err := p.server.Dynamic().Resource(apiserver.Pods).Namespace(p.target.Namespace).Delete(p.Context(), name,
		metav1.DeleteOptions{GracePeriodSeconds: &grace}); err != nil {
		p.Fatal(err)
	}
}

// unbound makes a pod that waits for a node, as a DaemonSet makes them.
func (p *podScene) unbound(name, node string) {
	p.Helper()
	p.waits(name, fmt.Sprintf(
		`affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [%s]}]}]}}}`, node))
}

// waits makes a pod that is bound to no node, with more in its spec.
func (p *podScene) waits(name, spec string) {
	p.Helper()
	p.server.Apply(p, p.target.Namespace,
		fmt.Sprintf(
			`{apiVersion: v1, kind: Pod, metadata: {name: %s, labels: {app: writer}}, spec: {containers: [{name: c, image: none}], %s}}`, name, spec))
}

// bind binds a pod to a node, as the scheduler does.
func (p *podScene) bind(name, node string) {
	p.Helper()
	binding := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "v1", "kind": "Binding",
		"target": map[string]any{"apiVersion": "v1", "kind": "Node", "name": node}}}
	binding.SetName(name)
	if _, err := p.server.Dynamic().Resource(apiserver.Pods).Namespace(p.target.Namespace).Create(p.Context(), binding,
		metav1.CreateOptions{}, "binding"); err != nil {
		p.Error(err)
	}
}

// A DaemonSet's pod that no scheduler has bound yet keeps its node's key, and shows nothing of the selector: nor does
// one that is being deleted.
func TestPodsThatWaitForTheirNode(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1, KEEP2: 1}}`)
	p.unbound("new-0", p.existing[0])
	p.unbound("new-1", p.existing[1])
	report := p.sweep()
	p.state(report, Invalid, "matches no pod that is on a node and stays")
	p.equal("verdicts", p.verdicts(report), "KEEP0=Keep/PodExists KEEP1=Keep/PodExists KEEP2=Keep/Unconfirmed")
	p.pod("ending", p.existing[0], "Running")
	p.end("ending")
	p.state(p.sweep(), Invalid)
	p.pod("zero", p.existing[0], "Running")
	p.state(p.sweep(), OK)
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1}`)
}

// A pod may wait for its node by the label with the node's name, too; one that would go anywhere speaks for no node.
func TestPodsThatWaitForAHost(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1, KEEP2: 1, gone: 1}}`)
	p.pod("zero", p.existing[0], "Running")
	p.waits("one", "nodeSelector: {kubernetes.io/hostname: "+p.existing[1]+"}")
	p.waits("two", fmt.Sprintf(
		`affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [
		{key: zone, operator: In, values: [gone]}, {key: kubernetes.io/hostname, operator: NotIn, values: [gone]}, {key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}}}`, p.existing[2]))
	p.waits("anywhere", "nodeSelector: {zone: gone}")
	p.state(p.sweep(), OK)
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1,"KEEP2":1}`)
}

// asked runs before the first question about pods on certain nodes or on none, and after its answer.
func (p *podScene) asked(before, after func()) {
	p.proxy.SetFault(apiserver.FaultFunc(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) != "LIST pods" || !strings.Contains(r.URL.Query().Get("fieldSelector"), "spec.nodeName") {
			return nil
		}
		return &apiserver.Fault{Before: func(*http.Request) { before() }, After: func(*http.Request, int) { after() }}
	}).Times(1))
}

// A pod that is bound to its node between two questions is missed by neither.
func TestAPodThatIsBoundMeanwhile(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1}}`)
	p.pod("zero", p.existing[0], "Running")
	report := p.sweep(func() {
		p.asked(func() { p.unbound("one", p.existing[1]) }, func() { p.bind("one", p.existing[1]) })
	})
	p.equal("verdicts", p.verdicts(report), "KEEP0=Keep/PodExists KEEP1=Keep/PodExists")
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1}`)
}

// A label that is renamed while the pass goes on: neither a pod that waits nor one that is being deleted shows that the
// selector is right.
func TestPodsOfALabelThatIsRenamedMeanwhile(t *testing.T) {
	for name, happens := range map[string]func(*podScene){
		"one waits":     func(p *podScene) { p.unbound("one", p.existing[1]) },
		"one is ending": func(p *podScene) { p.pod("one", p.existing[1], "Running"); p.end("one") },
	} {
		t.Run(name, func(t *testing.T) {
			p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1, KEEP2: 1}}`)
			p.pod("zero", p.existing[0], "Running")
			report := p.sweep(func() {
				p.asked(func() { p.server.Delete(t, apiserver.Pods, p.target.Namespace, "zero"); happens(p) },
					func() {})
			})
			p.equal("verdicts", p.verdicts(report),
				"KEEP0=Keep/Unconfirmed KEEP1=Keep/PodExists KEEP2=Keep/Unconfirmed")
			p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1,"KEEP2":1}`)
		})
	}
}

// That a key is a node's name shows its Node as well as a pod that was seen there.
func TestPodsOfUnknownNames(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1, stranger: 1}}`)
	p.target.Trusted = false
	p.restart()
	p.pod("zero", p.existing[0], "Running")
	p.equal("verdicts", p.verdicts(p.sweep()), "KEEP0=Keep/PodExists KEEP1=Remove/PodGone stranger=Keep/UnknownName")
	p.equal("left", p.left(), `{"KEEP0":1,"stranger":1}`)
}

// A page may be empty and not be the last.
func TestPodsAfterAnEmptyPage(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1}}`)
	p.pod("zero", p.existing[0], "Running")
	p.wait()
	p.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		q := r.URL.Query()
		if apiserver.Class(r) != "LIST pods" || !strings.Contains(q.Get("fieldSelector"), "spec.nodeName="+
			p.existing[1]) {
			return nil
		}
		token, items := "more", "[]"
		if q.Get("continue") == token {
			token, items = "", `[{"metadata": {"name": "one", "uid": "u"}}]`
		}
		return &apiserver.Fault{Status: 200, Body: fmt.Sprintf(
			`{"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": {"resourceVersion": "1", "continue": %q}, "items": %s}`, token, items)}
	})
	report := p.sweeper.Sweep(t.Context())
	p.equal("verdicts", p.verdicts(report), "KEEP0=Keep/PodExists KEEP1=Keep/PodExists")
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1}`)
}

// Nodes are asked for several at once: one after the other, slow answers would be too old before the last.
func TestPodsAreAskedForAtOnce(t *testing.T) {
	var keys []string
	for i := range 3 * confirmParallel {
		keys = append(keys, fmt.Sprintf("gone-%d: 1", i))
	}
	p := newPodScene(t, "{nodes: {KEEP0: 1, "+strings.Join(keys, ", ")+"}}")
	p.pod("zero", p.existing[0], "Running")
	waiting, all := 0, make(chan struct{})
	p.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) != "LIST pods" || !strings.Contains(r.URL.Query().Get("fieldSelector"),
			"spec.nodeName=gone") {
			return nil
		}
		if waiting++; waiting == confirmParallel {
			close(all)
		}
		return &apiserver.Fault{Before: func(r *http.Request) {
			select {
			case <-all: // the first few are answered when all of them were asked
			case <-r.Context().Done():
			}
		}}
	})
	p.state(p.sweep(), OK)
	p.equal("left", p.left(), `{"KEEP0":1}`)
}

// What is not answered means that nothing goes, and says which permission is missing.
func TestPodsUnconfirmed(t *testing.T) {
	p := newPodScene(t, `{nodes: {KEEP0: 1, KEEP1: 1}}`)
	p.pod("zero", p.existing[0], "Running")
	p.wait()
	refuse := apiserver.Refuse(403, metav1.StatusReasonForbidden,
		`pods is forbidden: User "u" cannot list resource "pods"`)
	p.proxy.SetFault(apiserver.On("LIST pods", refuse))
	p.state(p.sweeper.Sweep(t.Context()), Forbidden,
		`{apiGroups: [""], resources: ["pods"], verbs: ["list"]} in a Role in namespace `+p.target.Namespace)
	times := 0
	p.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) != "LIST pods" || !strings.Contains(r.URL.Query().Get("fieldSelector"), "spec.nodeName") {
			return nil
		}
		times++
		return apiserver.Refuse(500, metav1.StatusReasonInternalError, "down")
	})
	report := p.sweeper.Sweep(t.Context())
	p.equal("verdicts", p.verdicts(report), "KEEP0=Keep/Unconfirmed KEEP1=Keep/Unconfirmed")
	if times == 0 {
		t.Error("nobody was asked")
	}
	p.equal("left", p.left(), `{"KEEP0":1,"KEEP1":1}`)
	// Objects do likewise.
	s := newObjectScene(t, 2, NodeNameSource{Name: true}, "KEEP0", "KEEP1")
	s.target.LivesWith = &PodSelector{Namespace: s.target.Namespace, LabelSelector: "app=writer"}
	s.restart()
	s.server.CreatePod(t, s.target.Namespace, "zero", s.existing[0], map[string]string{"app": "writer"})
	s.equal("verdicts", s.verdicts(s.sweep()), "KEEP0=Keep/PodExists KEEP1=Remove/PodGone")
	s.equal("left", s.objects(), "KEEP0")
}
