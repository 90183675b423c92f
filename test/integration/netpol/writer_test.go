//go:build linux && kernel

package netpol

import (
	"crypto/sha256"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
)

// backend programs the policy into the kernel in the manner of a specific product.
type backend interface {
	// resetState discards all state, as at startup, and installs the policy.
	resetState()
	// syncPod applies the current state of a pod.
	syncPod(p *pod)
}

// product describes a NetworkPolicy implementation.
type product struct {
	preset        string
	webSet, dbSet string // ipsets that select app=web and app=db
	newBackend    func(*node) backend
}

var (
	azureNPM = product{
		preset:     "azure-npm",
		webSet:     npmSetName("podlabel-app:web"),
		dbSet:      npmSetName("podlabel-app:db"),
		newBackend: func(n *node) backend { return &cachingBackend{node: n} },
	}
	kubeRouter = product{
		preset:     "kube-router",
		webSet:     kubeRouterSources,
		dbSet:      kubeRouterTargets,
		newBackend: func(n *node) backend { return &resyncingBackend{node: n} },
	}
)

// writer simulates a policy controller. A healthy writer handles each pod change synchronously.
type writer struct {
	backend backend
	pods    []*pod // in order of creation
	// dirty holds the pods to sync. As in a workqueue, multiple changes to a pod collapse into one.
	dirty  map[*pod]bool
	paused bool
}

// startWriter installs the policy through the given backend, and returns a writer that receives the node's pod changes.
func startWriter(n *node, b backend) *writer {
	w := &writer{backend: b, dirty: map[*pod]bool{}}
	b.resetState()
	n.onPodChange = w.enqueuePod
	return w
}

// enqueuePod records that a pod has changed. It syncs the pod at once, unless the writer is paused by startLagging or
// crash.
func (w *writer) enqueuePod(p *pod) {
	if p.app == markerApp {
		return // marker pods only serve to synchronize with the agent
	}
	if !slices.Contains(w.pods, p) {
		w.pods = append(w.pods, p)
	}
	w.dirty[p] = true
	if !w.paused {
		w.catchUp()
	}
}

// startLagging defers pod changes until catchUp, so that the writer misses intermediate states.
func (w *writer) startLagging() { w.paused = true }

// catchUp resumes the writer, and syncs the current state of each changed pod in order of creation.
func (w *writer) catchUp() {
	w.paused = false
	for _, p := range w.pods {
		if w.dirty[p] {
			w.backend.syncPod(p)
		}
	}
	clear(w.dirty)
}

// crash stops the writer until restart. Its rules and sets remain in the kernel.
func (w *writer) crash() { w.paused = true }

// restart resumes a crashed writer, which discards its state and syncs all pods again.
func (w *writer) restart() {
	w.backend.resetState()
	for _, p := range w.pods {
		w.dirty[p] = true
	}
	w.catchUp()
}

// npmSetName returns the kernel name of an Azure NPM set. It is deliberately independent of the agent's implementation.
func npmSetName(name string) string {
	sum := sha256.Sum256([]byte(name))
	base36 := new(big.Int).SetBytes(sum[:]).Text(36)
	return "azure-npm-" + base36[:20]
}

// npmSetCapacity is small, so that a test can fill a set.
const npmSetCapacity = 16

func npmCreateCommand(set string) string {
	return fmt.Sprintf("create %s hash:net maxelem %d", set, npmSetCapacity)
}

type setMember struct {
	set string
	ip  netip.Addr
}

// cachingBackend behaves like Azure NPM: it writes only changes to its cache, and never reads the kernel. Sets select
// the protected pods too, so a missing member can disable the policy.
type cachingBackend struct {
	node   *node
	owners map[setMember]*pod // the cache: each member that was written, and the last pod that needed it
}

// resetState empties the cache and all ipsets, and installs rules that let only web pods reach db pods.
func (b *cachingBackend) resetState() {
	b.owners = map[setMember]*pod{}
	// NPM keeps one set of pod IPs per namespace and one per label. A rule selects pods by matching both.
	ns := npmSetName("ns-" + b.node.namespace)
	web := npmSetName("podlabel-app:web")
	db := npmSetName("podlabel-app:db")
	b.node.applyIPSets("flush", npmCreateCommand(ns), npmCreateCommand(web), npmCreateCommand(db))

	toDB := fmt.Sprintf("-A POLICY -m set --match-set %s dst -m set --match-set %s dst", ns, db)
	fromWeb := fmt.Sprintf("-m set --match-set %s src -m set --match-set %s src", ns, web)
	b.node.applyRules("filter", "-F POLICY", toDB+" "+fromWeb+" -j ACCEPT", toDB+" -j DENY")
}

// syncPod adds the pod's IP to the sets that select the pod, and removes the IP from all other sets. It skips a member
// that is already in the cache (b.owners), even if that member is missing from the kernel.
func (b *cachingBackend) syncPod(p *pod) {
	if !p.deleted && !p.statusHasIP && p.phase != "Running" {
		return // NPM's needSync ignores a pod that has no IP and is not running.
	}
	var sets []string
	if p.holdsIP() {
		sets = []string{npmSetName("ns-" + b.node.namespace), npmSetName("podlabel-app"), npmSetName("podlabel-app:" + p.app)}
	}

	var commands []string
	for member, owner := range b.owners {
		if owner == p && !slices.Contains(sets, member.set) {
			delete(b.owners, member)
			commands = append(commands, fmt.Sprintf("del %s %s", member.set, member.ip))
		}
	}
	for _, set := range sets {
		member := setMember{set: set, ip: p.ip}
		if b.owners[member] == nil {
			commands = append(commands, npmCreateCommand(set), fmt.Sprintf("add %s %s", set, p.ip))
		}
		b.owners[member] = p
	}
	b.node.applyIPSets(commands...)
}

const (
	kubeRouterSources = "KUBE-SRC-WEBWEBWEBWEBWEB2"
	kubeRouterTargets = "KUBE-DST-DBDBDBDBDBDBDBDB"
)

// resyncingBackend behaves like kube-router: each sync rebuilds the sets and swaps them in. Rules select the protected
// pods by literal IP, so a missing member can only block traffic.
type resyncingBackend struct {
	node *node
	apps map[*pod]string // app label of each pod that holds an IP
}

func (b *resyncingBackend) resetState() {
	b.apps = map[*pod]string{}
	b.syncAll()
}

// syncPod records the pod's label if the pod holds an IP, and otherwise forgets the pod. It then rebuilds all sets and
// rules.
func (b *resyncingBackend) syncPod(p *pod) {
	delete(b.apps, p)
	if p.holdsIP() {
		b.apps[p] = p.app
	}
	b.syncAll()
}

// syncAll rebuilds both sets and all rules. The rules accept traffic from web pods to db pods, based on the sets. The
// rules deny all other traffic to each db pod, based on the pod's IP.
func (b *resyncingBackend) syncAll() {
	b.node.applyIPSets(slices.Concat(
		b.rebuildCommands(kubeRouterSources, "web"),
		b.rebuildCommands(kubeRouterTargets, "db"),
	)...)

	rules := []string{
		"-F POLICY",
		fmt.Sprintf("-A POLICY -m set --match-set %s src -m set --match-set %s dst -j ACCEPT", kubeRouterSources, kubeRouterTargets),
	}
	for p, app := range b.apps {
		if app == "db" {
			rules = append(rules, fmt.Sprintf("-A POLICY -d %s -j DENY", p.ip))
		}
	}
	b.node.applyRules("filter", rules...)
}

// rebuildCommands returns the ipset commands that atomically refill the named set with the IPs of an app's pods.
// "timeout 0" means that members never expire.
func (b *resyncingBackend) rebuildCommands(set, app string) []string {
	commands := []string{"create " + set + " hash:ip timeout 0", "create TMP-SET hash:ip timeout 0"}
	for p, podApp := range b.apps {
		if podApp == app {
			commands = append(commands, fmt.Sprintf("add TMP-SET %s timeout 0", p.ip))
		}
	}
	return append(commands, "swap TMP-SET "+set, "destroy TMP-SET")
}
