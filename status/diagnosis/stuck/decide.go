package stuck

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sort"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/duration"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/diagnosis/storage"
	"github.com/unstale/unstale/status/kube"
)

const (
	// shortTime is longer than most reboots, than a kubelet needs to remove a pod after its deadline, and than Kubernetes needs
	// to notice all Nodes of one outage.
	shortTime = 5 * time.Minute
	// LongTime is longer than a node needs to join the cluster or to leave it.
	LongTime = 3 * shortTime
)

func isOlder(t time.Time, age time.Duration, now time.Time) bool {
	return !t.IsZero() && now.Sub(t) >= age
}

// cluster is the input of the decisions. Claims are identified as NAMESPACE/NAME.
type cluster struct {
	nodes             map[string]*node
	pods              map[string][]*pod // by spec.nodeName, which may be empty
	podsFailed        bool
	attachments       map[string][]storage.Attachment  // by node
	localVolumes      map[string][]storage.LocalVolume // by node
	pendingByClaim    map[string][]*pod
	claimHolders      map[string]string // see storage.LocalVolume.ClaimHolder
	terminatingClaims sets.Set[string]
}

func (c *cluster) decide(now time.Time) *Result {
	result := &Result{Others: map[string]*Node{}, Unproven: map[string]*Node{}, ReportingByAddress: map[netip.Addr]string{}}
	earlier, outages := c.podsOfEarlierNodes(), c.outages()
	reportingByUUID := map[string][]string{}
	for name, n := range c.nodes {
		if n.ready.Status == corev1.ConditionTrue {
			result.ReadyNodes++
		}
		if n.ready.Reports() {
			reportingByUUID[n.systemUUID] = append(reportingByUUID[n.systemUUID], name)
			for _, ip := range n.addresses {
				result.ReportingByAddress[ip] = max(result.ReportingByAddress[ip], name)
			}
		}
	}

	for _, name := range sets.List(sets.KeySet(c.nodes).Union(sets.KeySet(c.pods)).Delete("")) {
		f := c.describe(name, earlier, now)
		n := f.object
		if n == nil {
			if f.State == Deleted || slices.ContainsFunc(f.Pods, func(p Pod) bool { return len(p.Finalizers) > 0 }) {
				result.Nodes = append(result.Nodes, *f)
			} else {
				result.Unproven[name] = f
			}
			continue
		}

		f.Outage = outages[n]
		if f.State == Unknown && n.systemUUID != "" {
			for _, other := range reportingByUUID[n.systemUUID] { // cloned machines can share a UUID
				if slices.ContainsFunc(c.nodes[other].addresses, func(ip netip.Addr) bool { return slices.Contains(n.addresses, ip) }) {
					f.RenamedTo = max(f.RenamedTo, other)
				}
			}
		}

		inScope := n.selected || len(f.Pods)+len(f.LocalVolumes) > 0 ||
			slices.ContainsFunc(f.Attachments, func(a storage.Attachment) bool { return a.InScope })
		var report bool
		switch {
		case len(f.Blocks) > 0:
			report = true
		case !inScope || n.parked:
		case isOlder(n.deletion, LongTime, now) || (f.Outage != "" && len(f.Pods) > 0): // a scale-down drains the Nodes first
			report = true
		case f.State == Unknown || f.State == NotReady:
			if report = c.podsFailed || isOlder(n.ready.Since, LongTime, now); !report {
				result.BrieflyNotReady = append(result.BrieflyNotReady, name)
			}
		default:
			report = f.State == OutOfService || len(f.Pods) > 0
		}
		if report {
			result.Nodes = append(result.Nodes, *f)
		} else {
			result.Others[name] = f
		}
	}
	return result
}

// describe returns the state of a node, and what is stuck on it. Aliases do not count, because a kubelet runs only the pods
// that have the name of its Node.
func (c *cluster) describe(name string, earlier map[*pod]string, now time.Time) *Node {
	n, pods := c.nodes[name], c.pods[name]
	f := &Node{Name: name, State: NotFound, LocalVolumes: c.localVolumes[name], object: n}
	// Whoever creates a pod can put any name in spec.nodeName, such as that of a Node that is about to register. Only a
	// kubelet sets the start time, and only a binding sets the condition PodScheduled.
	provesNode := func(p *pod) bool { return !p.started.IsZero() || isOlder(p.scheduled, LongTime, now) }
	if n != nil {
		f.State, f.Ready, f.DeletionTime, f.Finalizers = n.state(), n.ready, n.deletion, n.finalizers
		f.Recent = !isOlder(n.ready.Since, shortTime, now)
		f.Tainted, f.ShutDown = n.hasTaint(corev1.TaintNodeOutOfService), n.hasTaint(kube.ShutdownTaint)
		f.Parked, f.ControlPlane, f.Karpenter, f.Machine = n.parked, n.controlPlane, n.karpenter, n.machine
		for _, taint := range n.taints {
			f.Taints = append(f.Taints, taint.ToString())
		}
	} else if slices.ContainsFunc(pods, provesNode) {
		f.State = Deleted
	}
	if f.State == Exists && slices.ContainsFunc(pods, func(p *pod) bool { return earlier[p] != "" }) {
		f.State = Replaced
	}

	blocks := sets.New[Blocked]()
	counted, ignored := sets.New[string](), sets.New[string]() // claims
	for _, p := range pods {
		message, blocked := c.decidePod(p, f, earlier[p], now)
		for _, claim := range p.claims {
			if message != "" {
				counted.Insert(p.namespace + "/" + claim)
			} else if p.perNode {
				ignored.Insert(p.namespace + "/" + claim)
			}
		}
		if message != "" {
			f.Pods = append(f.Pods, f.describePod(p, message, now))
			blocks.Insert(blocked...)
		}
	}
	ignored = ignored.Difference(counted)
	for _, a := range c.attachments[name] {
		// The shared volume of a pod that does not count stays attached for as long as the Node exists.
		isStuck := (f.State == Unknown || f.State == NotReady) && (a.Exclusive || !ignored.Has(a.Claim))
		// A Terminating Node may well be running pods that use its volumes.
		if isStuck || (a.Terminating && isOlder(f.DeletionTime, LongTime, now)) {
			a.Overdue = isOlder(a.DeletionTime, shortTime, now)
			f.Attachments = append(f.Attachments, a)
			blocks.Insert(c.waitingFor(a)...)
		}
	}
	for i, v := range f.LocalVolumes {
		f.LocalVolumes[i].ClaimHolder = c.claimHolders[v.Claim]
		for _, p := range c.pendingByClaim[v.Claim] {
			if p.node == "" {
				f.LocalVolumes[i].Awaited = true
				blocks.Insert(Blocked{Kind: "Pod", Namespace: p.namespace, Name: p.name})
			}
		}
	}

	slices.SortFunc(f.Pods, func(a, b Pod) int { return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name)) })
	order := []string{"StatefulSet", "Pod", "PersistentVolumeClaim"}
	f.Blocks = slices.SortedFunc(maps.Keys(blocks), func(a, b Blocked) int {
		return cmp.Or(slices.Index(order, a.Kind)-slices.Index(order, b.Kind), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	return f
}

func (n *Node) describePod(p *pod, message string, now time.Time) Pod {
	return Pod{
		Namespace: p.namespace, Name: p.name, Message: message, Finalizers: p.finalizers, Controller: p.controller,
		Started: !p.started.IsZero(), Finished: p.finished(), Terminating: !p.deletion.IsZero(), Held: p.held,
		Overdue:   n.isOverdue(p, now),
		Evicted:   n.object != nil && n.object.evicts(p),
		Attracted: n.object != nil && n.object.attracts(p),
		// A kubelet adds the condition PodScheduled to a pod that had no binding, so only one that has not started shows this.
		Pinned: p.controller != "" && p.controller != "Node" && p.started.IsZero() && p.scheduled.IsZero(),
	}
}

// AddLock records that an existing Node holds a lock. The lock counts as blocked once the Node has not been Ready for longer
// than a reboot takes, and the Node is then in Nodes.
func (r *Result) AddLock(name string, lock Blocked) {
	n := r.Others[name]
	i, listed := slices.BinarySearchFunc(r.Nodes, name, func(n Node, name string) int { return cmp.Compare(n.Name, name) })
	if listed {
		n = &r.Nodes[i]
	}
	if n == nil || (n.State != Unknown && n.State != NotReady) || n.Recent {
		return
	}
	n.Blocks = append(n.Blocks, lock)
	if !listed {
		delete(r.Others, name)
		r.Nodes = slices.Insert(r.Nodes, i, *n)
		r.BrieflyNotReady = slices.DeleteFunc(r.BrieflyNotReady, func(other string) bool { return other == name })
	}
}

// state returns the state as far as the Node itself shows it.
func (n *node) state() State {
	switch {
	case n.ready.Status == corev1.ConditionUnknown:
		return Unknown
	case n.ready.Status == corev1.ConditionFalse:
		return NotReady
	case n.ready.Status == corev1.ConditionTrue && n.hasTaint(corev1.TaintNodeOutOfService):
		return OutOfService
	case !n.deletion.IsZero():
		return Terminating
	}
	return Exists
}

func (s State) takesNoPods() bool { return s == Unknown || s == NotReady || s == OutOfService }

// outages returns the Nodes that became Unknown together with many others of the cluster or of their zone, with a sentence
// that says so. Node recovery's maxUnhealthy does not fit here, because it also counts Nodes that are joining, or that died
// long ago.
func (c *cluster) outages() map[*node]string {
	type scope struct {
		total, ready int
		silent       []*node
	}
	scopes := map[string]*scope{} // by zone, and "" for the cluster
	for _, n := range c.nodes {
		for _, zone := range slices.Compact([]string{"", n.zone}) {
			if scopes[zone] == nil {
				scopes[zone] = &scope{}
			}
			s := scopes[zone]
			s.total++
			if n.ready.Status == corev1.ConditionTrue {
				s.ready++
			} else if n.ready.Status == corev1.ConditionUnknown && !n.parked {
				s.silent = append(s.silent, n)
			}
		}
	}

	outages := map[*node]string{}
	for _, zone := range slices.Sorted(maps.Keys(scopes)) { // a zone is the more useful answer, and so comes later
		s, where := scopes[zone], ""
		if zone != "" {
			where = " in zone " + zone
		}
		slices.SortFunc(s.silent, func(a, b *node) int { return a.ready.Since.Compare(b.ready.Since) })
		silentBefore := func(t time.Time) int {
			return sort.Search(len(s.silent), func(i int) bool { return !s.silent[i].ready.Since.Before(t) })
		}
		for _, n := range s.silent {
			count := silentBefore(n.ready.Since.Add(shortTime)) - silentBefore(n.ready.Since.Add(-shortTime))
			if (count > 2 && 100*count > 40*(count+s.ready)) || (count > 1 && s.ready == 0) {
				outages[n] = fmt.Sprintf("%d of %d Nodes%s stopped reporting together", count, s.total, where)
			}
		}
	}
	return outages
}

// isOverdue reports whether the kubelet has had the time to stop a terminating pod. It has none while the Node is not Ready.
func (n *Node) isOverdue(p *pod, now time.Time) bool {
	return n.Ready.Status == corev1.ConditionTrue && !n.Recent && isOlder(p.deletion, shortTime, now)
}

// holdsVolume reports whether one of the pod's volumes cannot be used on another node.
func (c *cluster) holdsVolume(node string, p *pod) bool {
	return slices.ContainsFunc(p.claims, func(name string) bool {
		claim := p.namespace + "/" + name
		return slices.ContainsFunc(c.attachments[node], func(a storage.Attachment) bool { return a.Claim == claim && a.Exclusive }) ||
			slices.ContainsFunc(c.localVolumes[node], func(v storage.LocalVolume) bool { return v.Claim == claim })
	})
}

// decidePod returns why a pod is stuck on a node, and what it blocks. The message is empty for any other pod.
// earlier is the evidence that the pod belongs to an earlier Node, if there is any.
func (c *cluster) decidePod(p *pod, n *Node, earlier string, now time.Time) (message string, blocks []Blocked) {
	isOverdue := n.isOverdue(p, now)
	switch n.State {
	case Deleted, NotFound, Unknown, NotReady:
	default:
		if !isOverdue && n.State == Replaced {
			return earlier, nil // a kubelet may be running the pod
		} else if !isOverdue {
			return "", nil
		}
	}

	terminating := !p.deletion.IsZero()
	// A StatefulSet replaces a pod only after the pod is gone, but deletes a finished one by itself.
	if p.statefulSet != "" && (terminating || !p.finished()) {
		blocks = append(blocks, Blocked{Kind: "StatefulSet", Namespace: p.namespace, Name: p.statefulSet})
	} else if !p.finished() && !p.perNode && c.holdsVolume(n.Name, p) { // whatever its controller is
		blocks = append(blocks, Blocked{Kind: "Pod", Namespace: p.namespace, Name: p.name})
	}
	for _, claim := range p.claims {
		if c.terminatingClaims.Has(p.namespace + "/" + claim) {
			blocks = append(blocks, Blocked{Kind: "PersistentVolumeClaim", Namespace: p.namespace, Name: claim, Deletion: true})
		}
	}

	switch {
	// A DaemonSet's pod would not run elsewhere, but its volume might.
	case n.object != nil && len(blocks) == 0 && ((p.perNode && !c.holdsVolume(n.Name, p)) || (p.finished() && !terminating)):
		return "", nil
	case p.held:
		return "terminating, and held only by finalizers", blocks
	case isOverdue:
		return "terminating, and " + duration.ShortHumanDuration(now.Sub(p.deletion)) + " past its deadline", blocks
	case terminating && n.State == Unknown && !n.Tainted:
		return "terminating, and only the kubelet can finish that", blocks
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

// attracts reports whether a replacement of the pod can be scheduled onto the Unknown Node: the pod tolerates every taint, or
// was itself scheduled long after the Node had stopped reporting.
func (n *node) attracts(p *pod) bool {
	toleratesAll := slices.ContainsFunc(p.tolerations, func(t corev1.Toleration) bool { return t.Key == "" && t.Effect == "" })
	return p.controller != "" && (toleratesAll || p.scheduled.After(n.ready.Since.Add(time.Minute)))
}

// evicts reports whether the Node's out-of-service taint makes Kubernetes delete the pod at once.
func (n *node) evicts(p *pod) bool {
	return slices.ContainsFunc(n.taints, func(taint corev1.Taint) bool {
		tolerates := func(t corev1.Toleration) bool {
			return t.Operator == corev1.TolerationOpExists || t.Value == taint.Value
		}
		return taint.Key == corev1.TaintNodeOutOfService && taint.Effect == corev1.TaintEffectNoExecute && !slices.ContainsFunc(p.tolerations, tolerates)
	})
}
