package stuck

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/diagnosis/storage"
)

const (
	// shortTime is longer than most reboots, than a kubelet needs to remove a pod after its deadline, than a controller needs to
	// end a machine, and than Kubernetes needs to notice all Nodes of one outage.
	shortTime = 5 * time.Minute
	// LongTime is longer than a node needs to join the cluster or to leave it.
	LongTime = 3 * shortTime
)

// cluster is the input of the decisions. Claims are identified as NAMESPACE/NAME.
type cluster struct {
	now               time.Time
	nodes             map[string]*node  // those that exist
	pods              map[string][]*pod // by spec.nodeName, which may be empty
	apiServers        sets.Set[netip.Addr]
	podsFailed        bool
	complete          bool                             // all pods and storage objects of the cluster were read
	attachments       map[string][]storage.Attachment  // by node
	localVolumes      map[string][]storage.LocalVolume // by node
	pendingByClaim    map[string][]*pod
	claimHolders      map[string]string // see storage.LocalVolume.ClaimHolder
	terminatingClaims sets.Set[string]
}

// isOlder is false for the zero time, which stands for an event that has not happened.
func (c *cluster) isOlder(t time.Time, age time.Duration) bool {
	return !t.IsZero() && c.now.Sub(t) >= age
}

// decide completes the Nodes, adds the names that only pods have, and sorts all of them into a result.
func (c *cluster) decide() *Result {
	result := &Result{Others: map[string]*Node{}, Absent: map[string]*Node{}, ByAddress: map[netip.Addr]string{}, ByHostname: map[string]string{}}
	result.APIServers = c.apiServers.UnsortedList()
	machines := c.groupByMachine()
	markRenamedHosts(machines)
	c.markControlPlane(machines)
	c.markOutages()
	c.markOlderPods()
	result.ByMissingHostname = c.markSelectedNodes()
	earlier := c.podsOfEarlierNodes()

	for _, name := range sets.List(sets.KeySet(c.nodes).Union(sets.KeySet(c.pods)).Delete("")) {
		n := c.describe(name, earlier)
		switch c.sectionOf(n) {
		case listed:
			result.Nodes = append(result.Nodes, n.Node)
		case absent:
			result.Absent[name] = &n.Node
		case brieflyNotReady:
			result.BrieflyNotReady = append(result.BrieflyNotReady, name)
			result.Others[name] = &n.Node
		case unlisted:
			result.Others[name] = &n.Node
		}

		if n.Ready.Status == corev1.ConditionTrue {
			result.ReadyNodes++
		}
		if n.hostname != "" {
			result.ByHostname[n.hostname] = name
		}
		for _, ip := range n.addresses {
			if n.Ready.Reports() || result.ByAddress[ip] == "" {
				result.ByAddress[ip] = name
			}
		}
	}
	return result
}

type section int

const (
	listed          section = iota // Nodes
	absent                         // Absent
	brieflyNotReady                // Others and BrieflyNotReady
	unlisted                       // Others
)

// sectionOf decides whether a node needs attention. The first case that matches wins.
func (c *cluster) sectionOf(n *node) section {
	lasts := func(p Pod) bool { return len(p.Finalizers) > 0 || keepsReturning(p) }
	switch {
	case n.State == NotFound && !slices.ContainsFunc(n.Pods, lasts):
		return absent
	case n.State == Deleted && len(n.Pods) == 0:
		return absent
	case n.State.IsGone(), len(n.Blocks) > 0:
		return listed
	case !n.isInScope(), n.Parked:
		return unlisted
	case c.isOlder(n.DeletionTime, LongTime):
		return listed
	case n.Outage != "" && len(n.Pods) > 0: // a scale-down drains the Nodes first
		return listed
	case n.State.IsDown() && !n.Tainted && c.mayBeJoiningOrLeaving(n):
		return brieflyNotReady
	case n.State.takesNoPods(), len(n.Pods) > 0:
		return listed
	}
	return unlisted
}

// keepsReturning reports whether a workload's template names the pod's node, so that each replacement is bound to it too. Jobs and
// operators do not count, because they also bind pods to the Nodes that a scale-down is about to delete.
func keepsReturning(p Pod) bool {
	return p.Pinned && !p.Finished && !p.Terminating && slices.Contains(replicatedKinds, p.Controller)
}

// mayBeJoiningOrLeaving is false without the pods, because nothing then shows that the Node blocks nothing.
func (c *cluster) mayBeJoiningOrLeaving(n *node) bool {
	return !c.podsFailed && !c.isOlder(n.Ready.Since, LongTime)
}

func (n *node) isInScope() bool {
	hasAttachment := slices.ContainsFunc(n.Attachments, func(a storage.Attachment) bool { return a.InScope })
	return n.selected || hasAttachment || len(n.Pods)+len(n.LocalVolumes) > 0
}

// machine holds the Nodes of one host, which has several after it was renamed. Those whose kubelet reports come first.
type machine struct{ nodes []*node }

func (m *machine) currentNode() *node { return m.nodes[0] }

// groupByMachine groups the Nodes by their system UUID. It compares the addresses too, because cloned machines can share a UUID.
func (c *cluster) groupByMachine() (machines []*machine) {
	var reporting, silent []*node
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		if n := c.nodes[name]; n.Ready.Reports() {
			reporting = append(reporting, n)
		} else {
			silent = append(silent, n)
		}
	}

	type identity struct {
		systemUUID string
		address    netip.Addr
	}
	known := map[identity]*machine{}
	for _, n := range slices.Concat(reporting, silent) {
		var m *machine // if several match, one that is on is the safe choice
		for _, ip := range n.addresses {
			if other := known[identity{n.systemUUID, ip}]; other != nil && (m == nil || other.currentNode().Ready.Reports()) {
				m = other
			}
		}
		if m == nil || n.systemUUID == "" {
			m = &machine{}
			machines = append(machines, m)
		}
		m.nodes = append(m.nodes, n)
		for _, ip := range n.addresses {
			known[identity{n.systemUUID, ip}] = m
		}
	}
	return machines
}

// markRenamedHosts sets RenamedTo for each Unknown Node whose machine reports under another name.
func markRenamedHosts(machines []*machine) {
	for _, m := range machines {
		for _, n := range m.nodes {
			if n.State == Unknown && m.currentNode().Ready.Reports() {
				n.RenamedTo = m.currentNode().Name
			}
		}
	}
}

// All returns the elements of Nodes, Others and Absent.
func (r *Result) All() (all []*Node) {
	for i := range r.Nodes {
		all = append(all, &r.Nodes[i])
	}
	return slices.Concat(all, slices.Collect(maps.Values(r.Others)), slices.Collect(maps.Values(r.Absent)))
}

// AddLock records that an existing Node holds a lock. The lock counts as blocked once the Node has not been Ready for longer
// than a reboot takes, and the Node is then in Nodes.
func (r *Result) AddLock(name string, lock Blocked) {
	n := r.Others[name]
	i, isListed := slices.BinarySearchFunc(r.Nodes, name, func(n Node, name string) int { return cmp.Compare(n.Name, name) })
	if isListed {
		n = &r.Nodes[i]
	}
	if n == nil || !n.State.IsDown() || n.Recent {
		return
	}
	n.Blocks = append(n.Blocks, lock)
	if !isListed {
		delete(r.Others, name)
		r.Nodes = slices.Insert(r.Nodes, i, *n)
		r.BrieflyNotReady = slices.DeleteFunc(r.BrieflyNotReady, func(other string) bool { return other == name })
	}
}
