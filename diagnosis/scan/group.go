package scan

import (
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
)

// evidence is what a scan has read before it searches the other resources.
type evidence struct {
	items     []Item
	targets   []status.Target
	found     *stuck.Result
	existing  Nodes
	deletions []v1alpha1.DeletedNode
	lookup    func(name string) liveness.Observation
}

func (e *evidence) exists(name string) bool {
	o := e.lookup(name)
	return o.Exists()
}

// grouping says which names belong to the same node. Nothing in this file sends a request or reads a clock.
type grouping struct {
	evidence
	deleted    sets.Set[string]    // the names and aliases of deleted nodes
	stuckNames sets.Set[string]    // the names in found.Nodes, except for aliases in templates
	fullNames  map[string][]string // by hostname or short name
	// exactNames holds the names that deleted Nodes are known to have had. It leaves out their aliases, which can also mean
	// something else, such as a node pool, and the names in the affinity of volumes, which are hostname labels.
	exactNames sets.Set[string]

	nodes  []*Node
	byName map[string]*Node // by name or alias
	only   *Node            // the node of Options.Node, if that is set
}

// groupByNode returns a grouping with a node for each one that is deleted or stuck, and for the name only, if that is set.
func groupByNode(e evidence, only string) *grouping {
	g := &grouping{evidence: e, stuckNames: sets.New[string](), nodes: []*Node{}, byName: map[string]*Node{}}
	g.deleted, g.fullNames = e.deletedNames()
	for _, node := range e.found.Nodes {
		if !g.isAliasInTemplate(&node) {
			g.stuckNames.Insert(node.Name)
		}
	}
	names := g.deleted.Clone()
	if only != "" && !e.exists(only) {
		names.Insert(only)
	}
	for name := range names {
		if short, _, isLonger := strings.Cut(name, "."); isLonger && !slices.Contains(g.fullNames[short], name) {
			g.fullNames[short] = append(g.fullNames[short], name)
		}
	}

	for _, name := range sets.List(g.deleted) {
		if node := g.nodeOf(name); e.found.Others[node.Name] == nil {
			node.State = stuck.Deleted
		}
	}
	for _, stuckNode := range e.found.Nodes {
		if g.isAliasInTemplate(&stuckNode) {
			g.addAliasInTemplate(stuckNode, only)
			continue
		}
		node := g.nodeOf(stuckNode.Name)
		stuckNode.Name = node.Name
		if stuckNode.State == stuck.NotFound && node.State == stuck.Deleted {
			stuckNode.State = stuck.Deleted
		}
		stuckNode.Pods = append(stuckNode.Pods, node.Pods...) // of an alias
		stuckNode.Blocks = append(stuckNode.Blocks, node.Blocks...)
		node.Node = stuckNode
	}
	if only != "" && g.only == nil {
		g.only = g.nodeOf(only)
	}
	g.exactNames = g.findExactNames()
	return g
}

// isAliasInTemplate reports whether a name is stuck only because a workload binds its pods to an existing Node's alias.
func (g *grouping) isAliasInTemplate(n *stuck.Node) bool {
	hasFinalizers := func(p stuck.Pod) bool { return len(p.Finalizers) > 0 }
	return n.State == stuck.NotFound && !slices.ContainsFunc(n.Pods, hasFinalizers) && g.exists(n.Name) && !g.deleted.Has(n.Name)
}

// addAliasInTemplate adds a node with only the pods, because any other state under the alias belongs to the existing Node. It adds
// none while that Node is down, so that its own steps come first.
func (g *grouping) addAliasInTemplate(n stuck.Node, only string) {
	owner := g.lookup(n.Name).Node
	if slices.ContainsFunc(g.found.All(), func(other *stuck.Node) bool { return other.Name == owner && other.State.IsDown() }) {
		return
	}
	node := &Node{Node: n}
	g.nodes = append(g.nodes, node)
	if n.Name == only {
		g.only = node
	}
}

// deletedNames returns the names and aliases that belong to deleted nodes, and the names of those nodes by hostname label.
func (e *evidence) deletedNames() (deleted sets.Set[string], byHostname map[string][]string) {
	deleted, byHostname = sets.New[string](), map[string][]string{}
	for _, item := range e.items {
		if item.Class == v1alpha1.Stale || item.Class == v1alpha1.Blocked {
			deleted.Insert(item.Key)
		}
	}
	for _, node := range e.found.Nodes {
		if node.State == stuck.Deleted {
			deleted.Insert(node.Name)
		}
	}
	for _, finding := range e.found.Storage {
		// Whoever can write a claim can put any name in its annotation.
		if finding.NodesDeleted() && finding.Reason != verdict.SelectedNodeDeleted {
			deleted.Insert(finding.Nodes...)
		}
	}
	for _, node := range e.deletions {
		if e.exists(node.Name) {
			continue
		}
		deleted.Insert(node.Name)
		if node.Hostname != "" && !e.exists(node.Hostname) {
			deleted.Insert(node.Hostname)
			byHostname[node.Hostname] = append(byHostname[node.Hostname], node.Name)
		}
	}
	return deleted, byHostname
}

// nodeOf returns the node with the name or alias, and adds it if it is new.
func (g *grouping) nodeOf(name string) *Node {
	if node := g.byName[name]; node != nil {
		return node
	}
	fullName := name
	// A stuck name stays apart, because a kubelet does not run the pods that are bound to an alias of its Node.
	if o := g.lookup(name); o.Exists() && !g.deleted.Has(name) && !g.stuckNames.Has(name) {
		fullName = o.Node
	} else if candidates := g.fullNames[name]; len(candidates) == 1 && o.Node != name {
		// With more candidates, the name is ambiguous. An existing Node always keeps its own name.
		fullName = candidates[0]
	}
	node := g.byName[fullName]
	if node == nil {
		node = &Node{Node: stuck.Node{Name: fullName, State: stuck.NotFound}}
		if created, exists := g.existing[fullName]; exists {
			node.State, node.Created = stuck.Exists, created
		} else if absent := g.found.Absent[fullName]; absent != nil {
			node.Node = *absent
		}
		if other := g.found.Others[fullName]; other != nil {
			node.Node = *other
		}
		g.byName[fullName] = node
		g.nodes = append(g.nodes, node)
	}
	if name != fullName {
		node.Aliases = append(node.Aliases, name)
		g.byName[name] = node
	}
	return node
}

func (g *grouping) findExactNames() sets.Set[string] {
	names, exactTargets := sets.New[string](), map[string]bool{}
	for i := range g.targets {
		exactTargets[g.targets[i].Name] = namesNodesExactly(&g.targets[i])
	}
	for _, item := range g.items {
		if !exactTargets[item.Target] || (item.Class != v1alpha1.Stale && item.Class != v1alpha1.Blocked) {
			continue
		}
		// A name with a deletion time is added below, unless it is an alias.
		if g.byName[item.Key].Name == item.Key && g.lookup(item.Key).DeletionTime.IsZero() {
			names.Insert(item.Key)
		}
	}
	for _, node := range g.deletions {
		names.Insert(node.Name)
	}
	for _, node := range g.found.All() {
		if node.State == stuck.Deleted {
			names.Insert(node.Name)
		}
	}
	for _, finding := range g.found.Storage {
		if finding.Reason == verdict.AttachedToDeletedNode {
			names.Insert(finding.Nodes...)
		}
	}
	return names
}

// assignStorage adds the storage findings to their nodes, and returns those that belong in the result.
func (g *grouping) assignStorage() []storage.Finding {
	var findings []storage.Finding
	for _, finding := range g.found.Storage {
		if finding.Kept && len(finding.PendingPods) == 0 && g.only == nil {
			continue
		}
		nodes := sets.New[*Node]()
		for _, name := range finding.Nodes {
			nodes.Insert(g.nodeOf(name))
		}
		for node := range nodes {
			node.Storage = append(node.Storage, finding)
		}
		if g.only == nil || nodes.Has(g.only) {
			findings = append(findings, finding)
		}
	}
	return findings
}

// assignItems adds the items to their nodes. It returns the unverified ones instead, as one guess for each target. An unverified
// lock is no guess, because it blocks the other nodes whether or not its holder was a Node.
func (g *grouping) assignItems(items []Item) []Guess {
	unverified := map[string]*Guess{} // by target
	for _, item := range items {
		isSilenced := item.Reason == verdict.KeptByAnnotation && !item.blocksDeletion()
		switch {
		case g.only == nil && (item.Class == v1alpha1.Live || isSilenced):
		case g.only != nil || item.Class != v1alpha1.Unverified || item.isLockWithoutNode():
			node := g.nodeOf(item.Key)
			names := slices.Concat([]string{item.Key, node.Name}, node.Aliases)
			if i := slices.IndexFunc(names, g.exactNames.Has); i >= 0 {
				item.NodeName = names[i]
			}
			node.Items = append(node.Items, item)
		default:
			if unverified[item.Target] == nil {
				unverified[item.Target] = &Guess{Resource: item.Resource, Target: item.Target, Object: item.String(), Location: "target " + item.Target}
			}
			guess := unverified[item.Target]
			if guess.Object != item.String() {
				guess.Object = ""
			}
			guess.Names = append(guess.Names, item.Key)
			guess.Entries += item.Entries
		}
	}
	var guesses []Guess
	for _, guess := range unverified {
		guess.Names = sets.List(sets.New(guess.Names...))
		guesses = append(guesses, *guess)
	}
	return guesses
}

// assignSelectors adds the pods that select a missing hostname to the node of that name. They are no evidence that it was a Node.
func (g *grouping) assignSelectors() {
	for _, hostname := range slices.Sorted(maps.Keys(g.found.ByMissingHostname)) {
		name := hostname
		if candidates := g.fullNames[hostname]; len(candidates) == 1 {
			name = candidates[0]
		}
		if !g.exists(hostname) {
			node := g.nodeOf(name)
			node.SelectedBy = append(node.SelectedBy, g.found.ByMissingHostname[hostname]...)
		}
	}
}

// result returns the nodes to report, and those to search for in other resources, by name and alias.
func (g *grouping) result() (nodes []*Node, wanted map[string]*Node) {
	wanted = maps.Clone(g.byName)
	if g.only != nil {
		maps.DeleteFunc(wanted, func(_ string, node *Node) bool { return node != g.only })
		return []*Node{g.only}, wanted
	}
	// A pod can be bound to a name that is also a live Node's alias.
	maps.DeleteFunc(wanted, func(name string, node *Node) bool { return node.State != stuck.Deleted || g.exists(name) })
	return g.nodes, wanted
}

// addBlocks adds the pods that wait for the node or its storage, the locks of a name that is no Node, and the terminating
// objects of a deleted node.
func (n *Node) addBlocks() {
	seen := sets.New(n.Blocks...)
	add := func(blocked stuck.Blocked) {
		if !seen.Has(blocked) {
			seen.Insert(blocked)
			n.Blocks = append(n.Blocks, blocked)
		}
	}
	for _, pod := range n.SelectedBy {
		add(stuck.BlockedPod(pod.Namespace, pod.Name))
	}
	for _, finding := range n.Storage {
		for _, pod := range finding.PendingPods {
			namespace, name, _ := strings.Cut(pod, "/")
			add(stuck.BlockedPod(namespace, name))
		}
	}
	// Only the node's own finalizer is certain to hold an object. Any other reference may be a coincidence.
	addDeletion := func(o Object, isFinalizer bool) {
		blocked := stuck.Blocked{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name, Deletion: true}
		if o.Terminating && n.State == stuck.Deleted && !seen.Has(blocked) {
			blocked.Possibly = !isFinalizer
			add(blocked)
		}
	}
	for _, item := range n.Items {
		if item.blocksDeletion() {
			addDeletion(item.Object, true)
		} else if item.isLockWithoutNode() {
			add(item.Lock())
		}
	}
	for _, mention := range n.Mentions {
		addDeletion(mention.Object, mention.Finalizer != "")
	}
}
