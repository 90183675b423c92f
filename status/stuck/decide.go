package stuck

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/storage"
)

// longTime is longer than a reboot, and than Kubernetes needs to recover by itself: by default, it evicts the pods of an
// unreachable Node after five minutes, and forces their volumes to detach after six more.
const longTime = 15 * time.Minute

func isLongAgo(t, now time.Time) bool { return !t.IsZero() && now.Sub(t) >= longTime }

// cluster is the input of the decisions. Claims are identified as NAMESPACE/NAME.
type cluster struct {
	nodes             map[string]*node
	pods              map[string][]*pod               // by spec.nodeName, which may be empty
	attachments       map[string][]storage.Attachment // by node
	pendingByClaim    map[string][]*pod
	terminatingClaims sets.Set[string]
}

func (c *cluster) decide(now time.Time) []Node {
	var findings []Node
	earlier := c.podsOfEarlierNodes()
	for _, name := range sets.List(sets.KeySet(c.nodes).Union(sets.KeySet(c.pods)).Delete("")) {
		n := c.nodes[name]
		f := Node{Name: name}
		f.State, f.Since = decideNode(n, c.pods[name], earlier, now)
		if f.State == "" {
			continue
		}

		blocks := sets.New[Blocked]()
		for _, p := range c.pods[name] {
			if message, blocked := c.decidePod(p, f.State, earlier[p], now); message != "" {
				f.Pods = append(f.Pods, Pod{Namespace: p.namespace, Name: p.name, Message: message, Finalizers: p.finalizers})
				blocks.Insert(blocked...)
			}
		}
		for _, a := range c.attachments[name] {
			// A Terminating Node may well be running pods that use its volumes.
			if f.State == Unknown || (f.State == Terminating && a.Terminating) {
				f.Attachments = append(f.Attachments, a)
				blocks.Insert(c.waitingFor(a)...)
			}
		}
		if n != nil {
			f.Finalizers = n.finalizers
			if !n.selected && len(f.Pods)+len(f.Attachments) == 0 {
				continue
			}
		}

		slices.SortFunc(f.Pods, func(a, b Pod) int { return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name)) })
		order := []string{"StatefulSet", "Pod", "PersistentVolumeClaim"}
		f.Blocks = slices.SortedFunc(maps.Keys(blocks), func(a, b Blocked) int {
			return cmp.Or(slices.Index(order, a.Kind)-slices.Index(order, b.Kind), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
		})
		findings = append(findings, f)
	}
	return findings
}

// decideNode returns the state of a node that needs attention, and otherwise "". n is nil if no Node has exactly this
// name. Aliases do not count, because a kubelet runs only the pods that have the name of its Node.
func decideNode(n *node, pods []*pod, earlier map[*pod]string, now time.Time) (State, time.Time) {
	// Whoever creates a pod can put any name in spec.nodeName, such as that of a Node that is about to register. Only a
	// kubelet sets the start time, and only a binding sets the condition PodScheduled.
	provesNode := func(p *pod) bool { return !p.started.IsZero() || isLongAgo(p.scheduled, now) }
	switch {
	case n == nil && slices.ContainsFunc(pods, provesNode):
		return Deleted, time.Time{}
	case n == nil && slices.ContainsFunc(pods, func(p *pod) bool { return len(p.finalizers) > 0 }):
		return NotFound, time.Time{}
	case n == nil:
	case isLongAgo(n.unknown, now):
		return Unknown, n.unknown
	case isLongAgo(n.deletion, now):
		return Terminating, n.deletion
	case slices.ContainsFunc(pods, func(p *pod) bool { return earlier[p] != "" }):
		return Replaced, time.Time{}
	}
	return "", time.Time{}
}

// decidePod returns why a pod on a reported node is stuck, and what it blocks. The message is empty for any other pod.
// earlier is the evidence that the pod belongs to an earlier Node, if there is any.
func (c *cluster) decidePod(p *pod, state State, earlier string, now time.Time) (message string, blocks []Blocked) {
	if state == Replaced || (state == Terminating && !isLongAgo(p.deletion, now)) {
		return earlier, nil // a kubelet may be running the pod
	}
	if state == NotFound && len(p.finalizers) == 0 {
		return "", nil // the Node may be about to register
	}

	terminating := !p.deletion.IsZero()
	// A StatefulSet replaces a pod only after the pod is gone, but deletes a finished one by itself.
	if p.statefulSet != "" && (terminating || !p.finished()) {
		blocks = append(blocks, Blocked{Kind: "StatefulSet", Namespace: p.namespace, Name: p.statefulSet})
	}
	for _, claim := range p.claims {
		if c.terminatingClaims.Has(p.namespace + "/" + claim) {
			blocks = append(blocks, Blocked{Kind: "PersistentVolumeClaim", Namespace: p.namespace, Name: claim, Deletion: true})
		}
	}

	switch {
	case state != Deleted && (p.perNode || p.finished()) && len(blocks)+len(p.finalizers) == 0:
		return "", nil
	case terminating:
		return "terminating", blocks
	}
	return "last reported as " + string(p.phase), blocks
}

// waitingFor returns the pods that cannot start on other Nodes while the attachment exists.
func (c *cluster) waitingFor(a storage.Attachment) (blocks []Blocked) {
	if !a.Exclusive {
		return nil
	}
	for _, p := range c.pendingByClaim[a.Claim] {
		attachedThere := slices.ContainsFunc(c.attachments[p.node], func(b storage.Attachment) bool { return b.Claim == a.Claim && b.Exclusive })
		if c.nodes[p.node] != nil && !attachedThere && p.deletion.IsZero() {
			blocks = append(blocks, Blocked{Kind: "Pod", Namespace: p.namespace, Name: p.name})
		}
	}
	return blocks
}
