//go:build linux && kernel

package netpol

import (
	"crypto/sha256"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
)

const npmPreset = "azure-npm"

// The ipsets that select app=web and app=db.
var webSet, dbSet = npmSetName("podlabel-app:web"), npmSetName("podlabel-app:db")

// writer simulates Azure NPM: it writes only changes to its cache, and never reads the kernel. Sets select the protected
// pods too, so a missing member can disable the policy. A healthy writer handles each pod change synchronously.
type writer struct {
	node   *node
	owners map[setMember]*pod // the cache: each member that was written, and the last pod that needed it
	pods   []*pod             // in order of creation
	// dirty holds the pods to sync. As in a workqueue, multiple changes to a pod collapse into one.
	dirty  map[*pod]bool
	paused bool
}

// startWriter installs the policy, and returns a writer that receives the node's pod changes.
func startWriter(n *node) *writer {
	w := &writer{node: n, dirty: map[*pod]bool{}}
	w.resetState()
	n.onPodChange = w.enqueuePod
	return w
}

// enqueuePod records that a pod has changed. It syncs the pod at once, unless the writer is paused by startLagging or
// crash.
func (w *writer) enqueuePod(p *pod) {
	if p.app == markerApp {
		return // marker pods only serve to synchronize with the agent
	}
	if !p.deleted && !p.statusHasIP && p.phase != "Running" {
		return // NPM's needSync drops the update. It does act on a finished pod whose status still lists an IP.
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
			w.syncPod(p)
		}
	}
	clear(w.dirty)
}

// crash stops the writer until restart. Its rules and sets remain in the kernel.
func (w *writer) crash() { w.paused = true }

// restart resumes a crashed writer, which discards its state and syncs all pods again.
func (w *writer) restart() {
	w.resetState()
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

// resetState empties the cache and all ipsets, and installs rules that let only web pods reach db pods.
func (w *writer) resetState() {
	w.owners = map[setMember]*pod{}
	// NPM keeps one set of pod IPs per namespace and one per label. A rule selects pods by matching both.
	ns := npmSetName("ns-" + w.node.namespace)
	w.node.applyIPSets("flush", npmCreateCommand(ns), npmCreateCommand(webSet), npmCreateCommand(dbSet))

	toDB := fmt.Sprintf("-A POLICY -m set --match-set %s dst -m set --match-set %s dst", ns, dbSet)
	fromWeb := fmt.Sprintf("-m set --match-set %s src -m set --match-set %s src", ns, webSet)
	w.node.applyRules("filter", "-F POLICY", toDB+" "+fromWeb+" -j ACCEPT", toDB+" -j DENY")
}

// syncPod adds the pod's IP to the sets that select the pod, and removes the IP from all other sets. It skips a member
// that is already in the cache (w.owners), even if that member is missing from the kernel.
func (w *writer) syncPod(p *pod) {
	var sets []string
	if p.holdsIP() {
		sets = []string{npmSetName("ns-" + w.node.namespace), npmSetName("podlabel-app"), npmSetName("podlabel-app:" + p.app)}
	}

	var commands []string
	for member, owner := range w.owners {
		if owner == p && (member.ip != p.ip || !slices.Contains(sets, member.set)) {
			delete(w.owners, member)
			commands = append(commands, fmt.Sprintf("del %s %s", member.set, member.ip))
		}
	}
	for _, set := range sets {
		member := setMember{set: set, ip: p.ip}
		if w.owners[member] == nil {
			commands = append(commands, npmCreateCommand(set), fmt.Sprintf("add %s %s", set, p.ip))
		}
		w.owners[member] = p
	}
	w.node.applyIPSets(commands...)
}
