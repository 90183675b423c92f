package stuck

import (
	"cmp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/storage"
)

// describe returns a node with what is stuck on it. Aliases do not count, because a kubelet runs only the pods that have the
// name of its Node. earlier is the result of podsOfEarlierNodes.
func (c *cluster) describe(name string, earlier map[*pod]string) *node {
	n, pods := cmp.Or(c.nodes[name], &node{Node: Node{Name: name, State: NotFound}}), c.pods[name]
	switch {
	case n.State == NotFound && slices.ContainsFunc(pods, c.provesNode):
		n.State = Deleted
	case n.State == Exists && slices.ContainsFunc(pods, func(p *pod) bool { return earlier[p] != "" }):
		n.State = Replaced
	}

	c.addLocalVolumes(n) // they decide what its pods block
	ignoredClaims := c.addPods(n, earlier)
	c.addAttachments(n, ignoredClaims)
	for _, p := range n.SelectedBy {
		n.Blocks = append(n.Blocks, BlockedPod(p.Namespace, p.Name))
	}
	for _, p := range pods {
		if n.State == Terminating && p.isWorkload() && !p.held {
			n.Undrained = append(n.Undrained, p.asBlocked().String())
		}
	}

	slices.Sort(n.Undrained)
	slices.SortFunc(n.Pods, func(a, b Pod) int { return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name)) })
	order := []string{"StatefulSet", "Pod", "PersistentVolumeClaim"}
	slices.SortFunc(n.Blocks, func(a, b Blocked) int {
		return cmp.Or(slices.Index(order, a.Kind)-slices.Index(order, b.Kind), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	n.Blocks = slices.Compact(n.Blocks)
	return n
}

// provesNode reports whether the pod shows that its node was a Node. Whoever creates a pod can put any name in spec.nodeName,
// such as that of a Node that is about to register. Only a kubelet sets the start time, and only a binding sets the condition
// PodScheduled.
func (c *cluster) provesNode(p *pod) bool {
	return !p.started.IsZero() || c.isOlder(p.scheduled, LongTime)
}

// addPods adds the stuck pods and what they block. It returns the claims that only the other, per-node pods use.
func (c *cluster) addPods(n *node, earlier map[*pod]string) (ignoredClaims sets.Set[string]) {
	counted, ignored := sets.New[string](), sets.New[string]()
	for _, p := range c.pods[n.Name] {
		message, blocks := c.decidePod(p, n, earlier[p])
		if message != "" {
			n.Pods, n.Blocks = append(n.Pods, c.describePod(p, n, message)), append(n.Blocks, blocks...)
			counted.Insert(p.claims...)
		} else if p.perNode {
			ignored.Insert(p.claims...)
		}
	}
	return ignored.Difference(counted)
}

func (c *cluster) addAttachments(n *node, ignoredClaims sets.Set[string]) {
	for _, a := range c.attachments[n.Name] {
		// The shared volume of a pod that does not count stays attached for as long as the Node exists.
		isStuck := n.State.IsDown() && (a.Exclusive || !ignoredClaims.Has(a.Claim))
		// A Terminating Node may well be running pods that use its volumes.
		delaysDeletion := a.Terminating && c.isOlder(n.DeletionTime, LongTime)
		if isStuck || delaysDeletion {
			a.Overdue = c.isOlder(a.DeletionTime, shortTime)
			n.Attachments, n.Blocks = append(n.Attachments, a), append(n.Blocks, c.waitingFor(a)...)
		}
	}
}

// waitingFor returns the pods that cannot start on other Nodes while the attachment exists.
func (c *cluster) waitingFor(a storage.Attachment) (blocks []Blocked) {
	if !a.Exclusive {
		return nil
	}
	for _, p := range c.pendingByClaim[a.Claim] {
		if c.nodes[p.node] != nil && !p.terminating() && !c.isAttachedOnlyTo(p.node, a.Claim) {
			blocks = append(blocks, p.asBlocked())
		}
	}
	return blocks
}

func (c *cluster) isAttachedOnlyTo(node, claim string) bool {
	return slices.ContainsFunc(c.attachments[node], func(a storage.Attachment) bool { return a.Claim == claim && a.Exclusive })
}

func (c *cluster) addLocalVolumes(n *node) {
	for _, v := range c.localVolumes[n.Name] {
		if v.Replicated {
			continue
		}
		n.OnlyCopies = append(n.OnlyCopies, v)
		if takesPods := !n.State.takesNoPods() && n.State != Terminating; takesPods || v.Claim == "" {
			continue
		}
		v.ClaimHolder = c.claimHolders[v.Claim]
		for _, p := range c.pendingByClaim[v.Claim] {
			if p.node == "" {
				v.Awaited, n.Blocks = true, append(n.Blocks, p.asBlocked())
			}
		}
		n.LocalVolumes = append(n.LocalVolumes, v)
	}
}

// decidePod returns why a pod is stuck on a node, and what it blocks. The message is empty for any other pod.
// earlier is the evidence that the pod belongs to an earlier Node, if there is any.
func (c *cluster) decidePod(p *pod, n *node, earlier string) (message string, blocks []Blocked) {
	isInTrouble := n.State.IsGone() || n.State.IsDown() || c.isOverdue(p, n)
	if !isInTrouble {
		if n.State == Replaced {
			return earlier, nil // a kubelet may be running the pod
		}
		return "", nil
	}
	blocks = c.blockedBy(p, n)
	if len(blocks) == 0 && c.canStay(p, n) {
		return "", nil
	}
	return c.explainPod(p, n), blocks
}

// canStay reports whether an operator would gain nothing by removing the pod. A per-node pod would not run elsewhere, but its
// volume might.
func (c *cluster) canStay(p *pod, n *node) bool {
	if c.isOverdue(p, n) { // even a DaemonSet creates no other pod on the Node until this one is gone
		return false
	}
	isIdleDaemon := p.perNode && !c.holdsVolume(p, n)
	if n.State.IsGone() { // Kubernetes deletes its pods within a minute, unless finalizers hold them
		return (isIdleDaemon || p.finished()) && len(p.finalizers) == 0
	}
	return isIdleDaemon || (p.finished() && !p.terminating())
}

// blockedBy returns what cannot make progress until a stuck pod is gone.
func (c *cluster) blockedBy(p *pod, n *node) (blocks []Blocked) {
	switch {
	// A StatefulSet replaces a pod only after the pod is gone, but deletes a finished one by itself. On a deleted Node,
	// Kubernetes marks each pod as Failed just before it deletes the pod, so one that is still there suggests a refused deletion.
	case p.statefulSet != "" && (p.terminating() || !p.finished() || n.State == Deleted):
		blocks = append(blocks, Blocked{Kind: "StatefulSet", Namespace: p.namespace, Name: p.statefulSet})
	case p.isWorkload() && (p.mayDelayReplacement() || c.holdsVolume(p, n)):
		blocks = append(blocks, p.asBlocked())
	}
	for _, claim := range p.claims {
		if c.terminatingClaims.Has(claim) {
			_, name, _ := strings.Cut(claim, "/")
			blocks = append(blocks, Blocked{Kind: "PersistentVolumeClaim", Namespace: p.namespace, Name: name, Deletion: true})
		}
	}
	return blocks
}

// holdsVolume reports whether one of the pod's volumes cannot be used on another node.
func (c *cluster) holdsVolume(p *pod, n *node) bool {
	return slices.ContainsFunc(p.claims, func(claim string) bool {
		isLocal := slices.ContainsFunc(n.LocalVolumes, func(v storage.LocalVolume) bool { return v.Claim == claim })
		return isLocal || c.isAttachedOnlyTo(n.Name, claim)
	})
}

// isOverdue reports whether the kubelet has had the time to stop a terminating pod. It has none while the Node is not Ready.
func (c *cluster) isOverdue(p *pod, n *node) bool {
	return n.Ready.Status == corev1.ConditionTrue && !n.Recent && c.isOlder(p.deletion, shortTime)
}

func (c *cluster) explainPod(p *pod, n *node) string {
	switch {
	case !p.terminating():
		return "last reported as " + string(p.phase)
	case p.held:
		return "terminating, and held only by finalizers"
	case c.isOverdue(p, n):
		return "terminating, and " + duration.ShortHumanDuration(c.now.Sub(p.deletion)) + " past its deadline"
	case n.State == Unknown && !n.Tainted:
		return "terminating, and only the kubelet can finish that"
	}
	return "terminating"
}

func (c *cluster) describePod(p *pod, n *node, message string) Pod {
	hasTemplate := !p.controller.Empty() && p.controller != nodeKind
	return Pod{
		Namespace: p.namespace, Name: p.name, Message: message, Finalizers: p.finalizers, Controller: p.controller,
		Started: !p.started.IsZero(), Finished: p.finished(), Terminating: p.terminating(), Held: p.held,
		Overdue:   c.isOverdue(p, n),
		Evicted:   n.evicts(p),
		Attracted: !n.State.IsGone() && n.attracts(p),
		// A kubelet adds the condition PodScheduled to a pod that had no binding, so only one that has not started shows this.
		Pinned: hasTemplate && p.started.IsZero() && p.scheduled.IsZero(),
	}
}

// attracts reports whether a replacement of the pod can be scheduled onto the Unknown Node: the pod tolerates every taint, or
// was itself scheduled long after the Node had stopped reporting.
func (n *node) attracts(p *pod) bool {
	return !p.controller.Empty() && (p.toleratesAll || p.scheduled.After(n.Ready.Since.Add(time.Minute)))
}

// evicts reports whether the Node's out-of-service taint makes Kubernetes delete the pod at once.
func (n *node) evicts(p *pod) bool {
	return slices.ContainsFunc(n.outOfService, func(taint corev1.Taint) bool {
		tolerates := func(t corev1.Toleration) bool {
			return t.Operator == corev1.TolerationOpExists || t.Value == taint.Value
		}
		return taint.Effect == corev1.TaintEffectNoExecute && !slices.ContainsFunc(p.tolerations, tolerates)
	})
}
