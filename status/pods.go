package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kubeapi"
)

// A PodSelector says which pods' life the keys or objects of a target share.
type PodSelector struct {
	Namespace     string // empty: all
	LabelSelector string // a label selector
}

var podsResource = schema.GroupVersionResource{Version: "v1", Resource: "pods"}

// unfinished selects pods that have not ended: those that have keep nothing alive.
const unfinished = "status.phase!=Succeeded,status.phase!=Failed"

// maxPodQueries is up to how many nodes are asked for their pods one by one. For more all pods are listed.
const maxPodQueries = 50

// podEvidence is a NodeEvidence in which a node exists while a pod of the selector is bound to it, or waits for it.
// It is safe for concurrent use.
type podEvidence struct {
	client   *kubeapi.Client
	selector PodSelector
	nodes    NodeEvidence
	now      func() time.Time

	mu       sync.Mutex
	listedAt time.Time            // when the last list began; guarded by mu
	proof    bool                 // it had a pod that is on a node and stays; guarded by mu
	seen     map[string]time.Time // when each node last had such a pod; guarded by mu
}

func newPodEvidence(client *kubeapi.Client, selector PodSelector, nodes NodeEvidence,
	now func() time.Time) *podEvidence {
	return &podEvidence{client: client, selector: selector, nodes: nodes, now: now, seen: map[string]time.Time{}}
}

// Check asks whether there are such pods on these nodes.
func (p *podEvidence) Check(ctx context.Context, names []string) map[string]NodeAnswer {
	nodes := p.nodes.Check(ctx, names)
	answers := make(map[string]NodeAnswer, len(names))
	var ask []string
	for _, name := range names {
		node := nodes[name]
		// Pods name the Node by its own name, which another form of it does not find. Such entries stay while it
		// exists.
		if node.Existence == Exists && node.Node != name {
			answers[name] = node
		} else {
			ask = append(ask, name)
		}
	}
	var found map[string]NodeAnswer
	if len(ask) > maxPodQueries {
		found = p.askAll(ctx, ask)
	} else if len(ask) > 0 {
		found = p.askSome(ctx, ask)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, answer := range found {
		if answer.Existence == Exists {
			p.seen[name] = answer.At
		}
		answer.LastSeen = p.seen[name]
		answer.Known = nodes[name].Known || !answer.LastSeen.IsZero()
		answers[name] = answer
	}
	return answers
}

// askAll answers from a list of all pods of the selector.
func (p *podEvidence) askAll(ctx context.Context, names []string) map[string]NodeAnswer {
	p.mu.Lock()
	begun := p.now()
	fresh := !p.listedAt.IsZero() && begun.Sub(p.listedAt) < answerFresh
	p.mu.Unlock()
	var err error
	if !fresh {
		err = p.list(ctx, begun)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil && !p.proof {
		err = p.matchesNothing()
	}
	answers := make(map[string]NodeAnswer, len(names))
	for _, name := range names {
		switch {
		case err == nil && p.seen[name].Before(p.listedAt):
			answers[name] = NodeAnswer{Existence: Gone, At: p.listedAt}
		case err == nil:
			answers[name] = NodeAnswer{Existence: Exists, At: p.listedAt}
		default:
			answers[name] = NodeAnswer{Existence: Unproved, Err: err, At: begun}
		}
	}
	return answers
}

func (p *podEvidence) list(ctx context.Context, begun time.Time) error {
	pods, err := kubeapi.List(ctx, p.client, p.selector.listing("", objectsPage), readPod)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listedAt, p.proof = begun, false
	for _, pod := range pods {
		p.proof = p.proof || pod.bound && !pod.ending
		for _, node := range pod.nodes {
			p.seen[node] = begun
		}
	}
	return nil
}

// errNoSuchPods is why no node is said to have no pod.
var errNoSuchPods = errors.New("matches no pod that is on a node and stays; were the pods' labels renamed?")

func (p *podEvidence) matchesNothing() error {
	return fmt.Errorf("the selector %s %w", p.selector.LabelSelector, errNoSuchPods)
}

// A podPlace is where a pod is.
type podPlace struct {
	// the node that it is bound to; of one that is bound to none yet those that it is made for, as a DaemonSet's pods
	// are, by their name or the label that mostly has it
	nodes  []string
	bound  bool
	ending bool // it is being deleted
}

// readPod reads one pod of a list.
func readPod(d *json.Decoder) (podPlace, error) {
	var pod struct {
		Metadata struct {
			DeletionTimestamp string `json:"deletionTimestamp"`
		} `json:"metadata"`
		Spec struct {
			NodeName     string            `json:"nodeName"`
			NodeSelector map[string]string `json:"nodeSelector"`
			Affinity     *corev1.Affinity  `json:"affinity"`
		} `json:"spec"`
	}
	if err := d.Decode(&pod); err != nil {
		return podPlace{}, err
	}
	place := podPlace{ending: pod.Metadata.DeletionTimestamp != ""}
	if pod.Spec.NodeName != "" {
		place.nodes, place.bound = []string{pod.Spec.NodeName}, true
		return place, nil
	}
	if name := pod.Spec.NodeSelector[corev1.LabelHostname]; name != "" {
		place.nodes = append(place.nodes, name)
	}
	if a := pod.Spec.Affinity; a != nil && a.NodeAffinity != nil &&
		a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution != nil {
		for _, term := range a.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms {
			for _, r := range slices.Concat(term.MatchFields, term.MatchExpressions) {
				if (r.Key == metav1.ObjectNameField || r.Key == corev1.LabelHostname) &&
					r.Operator == corev1.NodeSelectorOpIn {
					place.nodes = append(place.nodes, r.Values...)
				}
			}
		}
	}
	return place, nil
}

// listing lists the pods on a node; empty: on all, and those that are on none yet.
func (s PodSelector) listing(node string, page int) kubeapi.Listing {
	l := kubeapi.Listing{Resource: podsResource, Namespace: s.Namespace, Selector: s.LabelSelector, Fields: unfinished,
		Full: node == "", Page: page}
	if node != "" {
		l.Fields += "," + fields.OneTermEqualSelector("spec.nodeName", node).String()
	}
	return l
}

// askSome asks for the pods on each of the nodes, and whether any such pod is on a node to stay: only then does it
// prove anything that a node has none.
func (p *podEvidence) askSome(ctx context.Context, nodes []string) map[string]NodeAnswer {
	// Those that wait for their node come first: one that is bound meanwhile is found on its node.
	waiting, err := p.waiting(ctx)
	answers := askEach(nodes, func(node string) NodeAnswer { return p.ask(ctx, node) })
	if !slices.ContainsFunc(slices.Collect(maps.Values(answers)), func(a NodeAnswer) bool {
		return a.Existence == Gone
	}) {
		return answers
	}
	found := false
	if err == nil {
		found, err = p.bound(ctx)
	}
	if err == nil && !found {
		err = p.matchesNothing()
	}
	for node, answer := range answers {
		switch {
		case answer.Existence != Gone:
		case waiting[node]:
			answers[node] = NodeAnswer{Existence: Exists, At: answer.At}
		case err != nil:
			answers[node] = NodeAnswer{Existence: Unproved, Err: err, At: answer.At}
		}
	}
	return answers
}

func (p *podEvidence) ask(ctx context.Context, node string) NodeAnswer {
	at := p.now() // before the request: the answer is at least as old
	l := p.selector.listing(node, 1)
	l.First, l.Brief = true, true
	switch pods, err := kubeapi.List(ctx, p.client, l, kubeapi.NameItem); {
	case err != nil:
		return NodeAnswer{Existence: Unproved, Err: err}
	case len(pods) > 0:
		return NodeAnswer{Existence: Exists, At: at}
	}
	return NodeAnswer{Existence: Gone, At: at}
}

// waiting are the nodes that pods wait for which are bound to none yet.
func (p *podEvidence) waiting(ctx context.Context) (map[string]bool, error) {
	l := p.selector.listing("", objectsPage)
	l.Fields += "," + fields.OneTermEqualSelector("spec.nodeName", "").String()
	l.Brief = true
	pods, err := kubeapi.List(ctx, p.client, l, readPod)
	nodes := map[string]bool{}
	for _, pod := range pods {
		for _, node := range pod.nodes {
			nodes[node] = true
		}
	}
	return nodes, err
}

// boundPage is how many pods one page asks for of which one that stays is enough.
const boundPage = 20

// bound reports whether any such pod is on a node, and is to stay.
func (p *podEvidence) bound(ctx context.Context) (bool, error) {
	l := p.selector.listing("", boundPage)
	l.Fields += "," + fields.OneTermNotEqualSelector("spec.nodeName", "").String()
	l.Full, l.First, l.Brief = false, true, true
	pods, err := kubeapi.List(ctx, p.client, l, func(d *json.Decoder) (bool, error) {
		pod, err := readPod(d)
		if err == nil && pod.ending {
			err = kubeapi.ErrSkipped
		}
		return true, err
	})
	return len(pods) > 0, err
}
