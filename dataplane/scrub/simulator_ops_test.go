package scrub

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// op is one simulation step. pod, addr and table select the objects that it applies to. n is a random number whose bits
// select among the variants of the kind; see applyOp.
type op struct {
	kind                string
	pod, addr, table, n int
}

// GoString formats the op for rapid's failure output.
func (o op) GoString() string {
	if o.kind == noOp {
		return noOp
	}
	return fmt.Sprintf("\n\t%s pod=%d addr=%d table=%d n=%d", o.kind, o.pod, o.addr, o.table, o.n)
}

// weightedKinds returns the sorted kinds, each repeated according to its weight.
func weightedKinds(weights map[string]int) (kinds []string) {
	for _, kind := range slices.Sorted(maps.Keys(weights)) {
		kinds = append(kinds, slices.Repeat([]string{kind}, weights[kind])...)
	}
	return kinds
}

// noOp sorts first, so rapid shrinks irrelevant steps to it.
const noOp = "-"

var (
	kinds = weightedKinds(map[string]int{
		noOp: 1, "wait": 30, "run": 16, "pend": 2, "empty": 6, "back": 3, "sandbox": 5, "finish": 3, "delete": 10,
		"recreate": 3, "annotate": 1, "there": 3,
		"host": 1, "interface": 2, "write": 6, "kill": 1, "start": 3, "api": 2, "lag": 2, "table": 1, "mode": 1,
		"recorder": 1, "during": 8, "cri": 1, "stop": 3,
	})
	// midSweepKinds are the operations that can be injected during a sweep.
	midSweepKinds = weightedKinds(map[string]int{
		"run": 6, "empty": 2, "back": 2, "sandbox": 2, "finish": 1, "delete": 3, "recreate": 2, "flash": 3,
		"annotate": 1, "there": 3, "host": 1, "write": 3, "api": 1, "slow": 2, "stop": 2,
	})
	sweepStages = []string{"read", "query", "remove", "removed"}
	waits       = []time.Duration{0, 1, 5, 9, 10, 11, 20, 30, 45, 61, 100, 310}
	v4s         = []netip.Addr{testutil.IP("10.0.0.1"), testutil.IP("10.0.0.2"), testutil.IP("10.0.0.3")}
	v6s         = []netip.Addr{testutil.IP("fd00::1"), testutil.IP("fd00::2"), testutil.IP("fd00::3")}
)

// drawOp returns a generator of ops with one of the given kinds.
func drawOp(kinds []string) *rapid.Generator[op] {
	return rapid.Custom(func(t *rapid.T) op {
		return op{
			kind: rapid.SampledFrom(kinds).Draw(t, "kind"), pod: rapid.IntRange(0, 3).Draw(t, "pod"),
			addr:  rapid.IntRange(0, len(v4s)-1).Draw(t, "addr"),
			table: rapid.IntRange(0, 2).Draw(t, "table"), n: rapid.IntRange(0, 63).Draw(t, "n"),
		}
	})
}

// findPod returns the nth local pod, if it exists.
func (sim *simulator) findPod(n int) (podip.Pod, bool) {
	for _, p := range sim.localPods {
		if p.Name == podName(n) {
			return p, true
		}
	}
	return podip.Pod{}, false
}

func podName(n int) string { return string(rune('a' + n)) }

// newPod returns a Pending pod with a new UID. o.n selects its grace period and whether it uses the host network.
func (sim *simulator) newPod(o op) podip.Pod {
	sim.uids++
	return podip.Pod{
		PodRef:  podip.PodRef{Namespace: "ns", Name: podName(o.pod), UID: fmt.Sprint(podName(o.pod), sim.uids)},
		Created: sim.now.Truncate(time.Second), HostNetwork: o.n%16 == 15, Phase: podip.PodPending,
		GracePeriod: time.Duration(o.n%3) * 30 * time.Second,
	}
}

// writePodEntries adds the pod's IPs to the tables selected by the bits of o.n.
func (sim *simulator) writePodEntries(p podip.Pod, o op) {
	for i, table := range sim.tables {
		if o.n>>i&1 != 0 {
			for _, ip := range p.IPs {
				e := newEntry(table.name, ip.String())
				if sim.hasInterfaces[i] {
					e.Interface = sim.link[p.UID]
				}
				table.put(e)
			}
		}
	}
}

// createSandbox creates or replaces the pod's sandbox.
func (sim *simulator) createSandbox(p podip.Pod) {
	s := podip.Sandbox{Pod: p.PodRef}
	if !p.HostNetwork {
		s.IPs = slices.Clone(p.IPs)
	}
	sim.sandboxes[p.UID] = s
	sim.tracef("the sandbox of %s has %s", p.UID, s.IPs)
}

// deleteSandbox deletes a pod's sandbox and interface.
func (sim *simulator) deleteSandbox(uid string) {
	if sim.sandboxes[uid].Pod.UID != "" {
		delete(sim.sandboxes, uid)
		sim.tracef("sandbox of %s deleted", uid)
	}
	if link := sim.link[uid]; link != 0 && sim.host.Interfaces[link] {
		delete(sim.host.Interfaces, link)
		sim.linkDeletedAt[link] = sim.now
		sim.tracef("interface %d of %s deleted", link, uid)
	}
}

// applyOp performs one simulation step. An op that does not apply to the current state is ignored.
func (sim *simulator) applyOp(o op) {
	p, ok := sim.findPod(o.pod)
	alive := ok && !p.IsTerminal() && !p.HostNetwork
	switch o.kind {
	case "wait":
		sim.wait(waits[o.n%len(waits)] * time.Second)
	case "slow": // a slow table operation
		sim.recordOwners()
		sim.now = sim.now.Add(2 * time.Second)
		sim.recordOwners()
	case "run": // a pod starts running or changes its IP
		if !ok {
			p = sim.newPod(o)
		} else if !alive {
			return
		}
		p.Phase, p.SandboxLost = podip.PodRunning, false
		p.IPs = v4s[o.addr : o.addr+1 : o.addr+1]
		if o.n&8 != 0 { // dual-stack
			p.IPs = append(p.IPs, v6s[o.addr])
		}
		if sim.link[p.UID] == 0 || o.n&16 != 0 { // new interface
			sim.deleteSandbox(p.UID)
			sim.links++
			sim.link[p.UID], sim.host.Interfaces[sim.links] = sim.links, true
		}
		sim.createSandbox(p)
		if o.n&32 != 0 {
			sim.writePodEntries(p, o) // before the status update
			sim.updatePod(p)
		} else {
			sim.updatePod(p)
			sim.writePodEntries(p, o)
		}
	case "pend": // a pod is created in phase Pending, or returns to it
		if !ok {
			sim.updatePod(sim.newPod(o))
		} else if alive {
			sim.lastIPs[p.UID] = p.IPs
			p.Phase, p.IPs = podip.PodPending, nil
			sim.updatePod(p)
		}
	case "empty": // some or all IPs disappear from a pod's status
		if alive && len(p.IPs) > 0 {
			sim.lastIPs[p.UID] = p.IPs
			switch {
			case o.n%3 == 0 && len(p.IPs) > 1:
				p.IPs = p.IPs[:1]
			case o.n%3 == 1 && len(p.IPs) > 1:
				p.IPs = p.IPs[1:]
			default:
				p.IPs = nil
			}
			sim.updatePod(p)
		}
	case "back": // the previous IPs reappear in a pod's status
		if alive && len(sim.lastIPs[p.UID]) > 0 {
			p.Phase, p.IPs = podip.PodRunning, sim.lastIPs[p.UID]
			sim.updatePod(p)
		}
	case "sandbox": // a pod loses or regains its sandbox
		if !alive || p.Phase != podip.PodRunning {
			return
		}
		if p.SandboxLost = !p.SandboxLost; p.SandboxLost && o.n&1 != 0 {
			sim.deleteSandbox(p.UID)
		}
		if !p.SandboxLost && o.n&2 != 0 {
			p.IPs = v4s[o.addr : o.addr+1]
		}
		if !p.SandboxLost {
			sim.createSandbox(p)
		}
		sim.updatePod(p)
	case "finish": // a pod succeeds or fails
		if ok {
			p.Phase = []podip.Phase{podip.PodSucceeded, podip.PodFailed}[o.n&1]
			if o.n&2 != 0 {
				p.IPs = nil
			}
			if p.Stopped = o.n&4 != 0; p.Stopped {
				sim.deleteSandbox(p.UID)
			}
			sim.updatePod(p)
		}
	case "delete": // o.n%4 selects: terminating (0), containers stopped (1), graceful deletion (2), force deletion (3)
		if !ok {
			return
		}
		if o.n%4 < 3 {
			p.Terminating = true
			if p.Stopped = o.n%4 > 0; p.Stopped {
				sim.deleteSandbox(p.UID)
			}
			sim.updatePod(p)
		}
		if o.n%4 >= 2 {
			sim.deletePod(p)
		}
	case "recreate": // a pod is replaced by one with the same name
		if ok {
			sim.deletePod(p)
		}
		sim.applyOp(op{"run", o.pod, o.addr, o.table, o.n})
	case "flash": // a pod is created and immediately force-deleted
		if !ok {
			sim.applyOp(op{"run", o.pod, o.addr, o.table, o.n})
			sim.applyOp(op{"delete", o.pod, 0, 0, 3})
		}
	case "annotate": // a pod's IP annotation is set or cleared
		if ok {
			if p.AnnotatedIPs = nil; o.n&1 != 0 {
				p.AnnotatedIPs = v4s[o.addr : o.addr+1]
			}
			sim.updatePod(p)
		}
	case "there": // a pod on another node is created, finishes or is deleted
		uid := "x" + podName(o.pod)
		delete(sim.remotePods, uid)
		if o.n%4 != 0 {
			x := podip.Pod{PodRef: podip.PodRef{Namespace: "ns", Name: uid, UID: uid}, Phase: podip.PodRunning,
				IPs: []netip.Addr{v4s[o.addr], v6s[o.addr]}, HostNetwork: o.n%16 == 15}
			if o.n%4 == 3 {
				x.Phase = podip.PodSucceeded
			}
			sim.remotePods[uid] = x
			sim.tracef("pod %s of another node is %s", uid, formatPod(x))
		} else {
			sim.tracef("remote pod %s deleted", uid)
		}
	case "host": // a pod IP is assigned to a host interface, or removed from it
		if _, ok := sim.host.IPs[v4s[o.addr]]; ok {
			delete(sim.host.IPs, v4s[o.addr])
			sim.tracef("the node no longer has %s", v4s[o.addr])
		} else if o.n&1 != 0 {
			sim.host.IPs[v4s[o.addr]] = "eth1"
			sim.tracef("the node has %s", v4s[o.addr])
		}
	case "interface": // a pod's sandbox and interface are deleted without a status update
		if ok {
			sim.deleteSandbox(p.UID)
		}
	case "write":
		sim.runWriter(o)
	case "cri": // the container runtime fails or recovers
		sim.runtimeDown, sim.hadErrors = !sim.runtimeDown, true
		sim.tracef("the container runtime is down: %v", sim.runtimeDown)
	case "stop": // the runtime removes a leftover sandbox
		for _, uid := range slices.Sorted(maps.Keys(sim.sandboxes)) {
			if p, ok := sim.localPods[uid]; !ok || p.IsTerminal() {
				sim.deleteSandbox(uid)
				break
			}
		}
	case "kill": // the agent crashes
		if sim.agent != nil && !sim.sweeping {
			sim.killAgent()
		}
	case "start": // the agent starts or restarts
		if sim.sweeping {
			return
		}
		if sim.agent != nil && o.n&32 != 0 {
			sim.saveJournal() // graceful shutdown
		}
		if sim.agent != nil {
			sim.killAgent()
		}
		sim.startAgent(o.n % 8)
	case "api": // the API server fails or recovers
		sim.apiDown = !sim.apiDown
		sim.hadErrors = true
		sim.tracef("the API server is down: %v", sim.apiDown)
		if !sim.apiDown && sim.agent != nil {
			sim.catchUp()
		}
	case "lag": // the pod watch falls behind or catches up
		agentRunning := sim.agent != nil
		sim.lagging = agentRunning && !sim.lagging
		if agentRunning && !sim.lagging && !sim.apiDown {
			sim.catchUp()
		}
		sim.tracef("watch lagging: %v", sim.lagging)
	case "table": // reading a table fails or recovers
		table := sim.tables[o.table%len(sim.tables)]
		sim.hadErrors = true
		err := &dataplane.TableError{State: []dataplane.TableState{dataplane.StateForbidden,
			dataplane.StateUnavailable, dataplane.StateInvalid}[o.n%3], Message: "injected error"}
		table.setReadErr(nil)
		table.beforeRead = func(context.Context) error { sim.runInjected("read"); return nil }
		switch o.n >> 2 % 3 {
		case 0:
			sim.tracef("table %s recovered", table.name)
		case 1:
			table.setReadErr(err)
			sim.tracef("table %s is %s after reporting entries", table.name, err.State)
		case 2:
			table.beforeRead = func(context.Context) error { sim.runInjected("read"); return err }
			sim.tracef("table %s is %s", table.name, err.State)
		}
	case "mode": // a target is reconfigured
		target := &sim.targets[o.table%len(sim.targets)]
		if o.n&1 != 0 {
			target.Enforce = !target.Enforce
		} else {
			target.ScrubOnSandboxLoss = !target.ScrubOnSandboxLoss
		}
		sim.targets = slices.Clone(sim.targets)
		sim.tracef("table %s: enforce %v, scrub on loss %v", target.Name, target.Enforce, target.ScrubOnSandboxLoss)
		sim.configure()
	case "recorder": // the log fails or recovers
		sim.recorderDown, sim.hadErrors = !sim.recorderDown, true
		sim.tracef("recorder down: %v", sim.recorderDown)
	case "during": // another op is queued for a stage of the next sweep
		inner := op{midSweepKinds[(o.n*4+o.pod)%len(midSweepKinds)], o.pod, o.addr, o.table, o.n}
		stage := sweepStages[(o.n+o.table)%len(sweepStages)]
		sim.injected[stage] = append(sim.injected[stage], inner)
		sim.tracef("queued for sweep stage %q: %s pod=%d addr=%d n=%d", stage, inner.kind, o.pod, o.addr, o.n)
	}
	sim.recordOwners()
}

// catchUp delivers the queued events and relists.
func (sim *simulator) catchUp() {
	for _, fn := range sim.pendingEvents {
		fn()
	}
	sim.pendingEvents = nil
	if sim.agent.synced {
		sim.relist()
	} else {
		sim.initialSync()
	}
}

// runWriter adds, modifies or removes an entry independently of pod events.
func (sim *simulator) runWriter(o op) {
	table := sim.tables[o.table%len(sim.tables)]
	ip := v4s[o.addr]
	if o.n&8 != 0 {
		ip = v6s[o.addr]
	}
	e := newEntry(table.name, ip.String())
	if sim.hasInterfaces[table.index] && sim.links > 10 {
		e.Interface = 11 + uint32(o.n)%(sim.links-10)
	}
	switch o.n % 8 {
	case 0, 1, 2:
		table.put(e)
	case 3, 4:
		e.Text += ",tcp:80"
		table.put(e)
	case 5:
		e.Text, e.Protected = e.Text+",tcp:53", "host entry"
		table.put(e)
	case 6:
		table.modifyValue(e.Text)
		table.added[e.Text] = sim.now
		sim.tracef("table %s: writer modified %s", table.name, e.Text)
	case 7:
		table.remove(e.Text)
		sim.tracef("table %s: writer removed %s", table.name, e.Text)
	}
}
