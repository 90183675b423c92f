package scrub

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"pgregory.net/rapid"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// simulator applies ops to a node's pods, tables and agent, and checks the agent against the model. It runs on a single
// goroutine.
type simulator struct {
	*rapid.T
	actualState
	dir           string
	trace         []string // printed on failure
	targets       []Target
	tables        []*simTable
	hasInterfaces []bool // by table: whether entries refer to interfaces
	limit         int
	injected      map[string][]op
	uids          int
	links         uint32
	lastIPs       map[string][]netip.Addr // previous IPs, by pod UID
	link          map[string]uint32       // interface index, by pod UID

	apiDown, lagging, recorderDown bool
	agent                          *Scrubber // nil while the agent is down
	sweeping                       bool
	removing                       bool                 // between a removal and its ownership recheck
	store                          map[string]podip.Pod // informer cache, by pod name
	pendingEvents                  []func()             // undelivered watch events
	model                          *model
	boot                           int
	journal                        []byte // last saved content
	saved                          map[string]savedPod

	claimedAt       map[netip.Addr]map[string]time.Time // when each owner last held the IP, actually or as observed
	sandboxLostAt   map[netip.Addr]map[string]time.Time // likewise, for pods with a lost sandbox
	remoteClaimedAt map[netip.Addr]time.Time            // when a remote or hostNetwork pod last held the IP
	linkDeletedAt   map[uint32]time.Time                // by interface index
	scrubbedAt      map[netip.Addr]time.Time            // time of the last removal
	hadErrors       bool                                // an error was injected at some point
	sweeps          int
	stats           *simStats
}

// simStats counts events across simulations, to verify that they cover all code paths. early counts removals while the
// containers of a force-deleted pod could still have been running, which only the container runtime can allow.
type simStats struct{ removed, restored, planned, kept, sweeps, early int }

// simTable checks each removal against the model.
type simTable struct {
	*memTable
	sim         *simulator
	index       int
	added       map[string]time.Time // time of the last write, by entry
	mustRestore map[string]string    // entries that the sweep must restore, with the reason
}

const simGracePeriod = 10 * time.Second

// put adds an entry as the table's writer would, and records the write for the model.
func (t *simTable) put(e dataplane.Entry) {
	t.add(e)
	t.added[e.Text] = t.sim.now
	t.sim.tracef("table %s: added %s, interface %d", t.name, e.Text, e.Interface)
	if t.sim.interfaceIPs[e.Interface] == nil {
		t.sim.interfaceIPs[e.Interface] = map[netip.Addr]bool{}
	}
	t.sim.interfaceIPs[e.Interface][e.IP] = true
}

// Remove removes entries and notes those that the model keeps, which the sweep must then restore.
func (t *simTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := t.memTable.Remove(ctx, entries)
	for i, e := range entries {
		if outcomes[i].Result != dataplane.Removed {
			continue
		}
		t.sim.tracef("table %s: removed %s", t.name, e.Text)
		t.sim.stats.removed++
		for _, state := range t.sim.model.ownerships(e.IP, simGracePeriod) {
			if t.sim.now.Before(state.until) {
				t.sim.stats.early++
			}
		}
		if reason := t.sim.model.keepReason(&t.sim.targets[t.index], e, t.sim.actualState, simGracePeriod); reason != "" {
			t.mustRestore[e.Text] = reason
		} else {
			t.sim.scrubbedAt[e.IP] = t.sim.now
		}
	}
	return outcomes
}

func (t *simTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	for _, e := range entries {
		t.sim.tracef("table %s: restored %s", t.name, e.Text)
		t.sim.stats.restored++
	}
	return t.memTable.Restore(ctx, entries)
}

// newSimulator starts an agent on a node with one to three randomly configured tables.
func newSimulator(rt *rapid.T, dir string, stats *simStats) *simulator {
	sim := &simulator{
		T: rt, dir: dir, stats: stats, injected: map[string][]op{}, lastIPs: map[string][]netip.Addr{},
		link: map[string]uint32{}, store: map[string]podip.Pod{}, model: newModel(),
		claimedAt: map[netip.Addr]map[string]time.Time{}, sandboxLostAt: map[netip.Addr]map[string]time.Time{},
		remoteClaimedAt: map[netip.Addr]time.Time{},
		linkDeletedAt:   map[uint32]time.Time{}, scrubbedAt: map[netip.Addr]time.Time{}, links: 10,
		actualState: actualState{
			now: testutil.Epoch, localPods: map[string]podip.Pod{}, remotePods: map[string]podip.Pod{},
			interfaceIPs: map[uint32]map[netip.Addr]bool{}, hasRuntime: rapid.Bool().Draw(rt, "cri"),
			sandboxes: map[string]podip.Sandbox{},
			host: dataplane.HostState{IPs: map[netip.Addr]string{testutil.IP("192.168.0.1"): "eth0"},
				Interfaces: map[uint32]bool{1: true}},
		},
		limit: rapid.IntRange(1, 4).Draw(rt, "limit"),
	}
	// A permanent pod, like the agent's own, lets the Scrubber verify the runtime.
	permanent := podip.Pod{PodRef: podip.PodRef{Namespace: "ns", Name: "z", UID: "z0"}, Phase: podip.PodRunning, HostNetwork: true}
	sim.localPods[permanent.UID] = permanent
	sim.sandboxes[permanent.UID] = podip.Sandbox{Pod: permanent.PodRef}
	for i := range rapid.IntRange(1, 3).Draw(rt, "tables") {
		// A single draw encodes all options of the table.
		bits := rapid.IntRange(0, 31).Draw(rt, fmt.Sprint("table ", i))
		clusterScope := bits&1 != 0
		scrubOnSandboxLoss := bits&2 != 0
		hasInterfaces := bits&4 != 0
		enforce := bits>>3 != 3 // three of the four values of the top two bits
		target := Target{Name: fmt.Sprint("t", i), Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode,
			ScrubOnSandboxLoss: scrubOnSandboxLoss, Enforce: enforce}
		if clusterScope {
			target.Scope = ScopeCluster
		}
		table := &simTable{memTable: newMemTable(rt, target.Name), sim: sim, index: i, added: map[string]time.Time{},
			mustRestore: map[string]string{}}
		table.cidrs["10.0.0.0/24"] = true
		table.beforeRead = func(context.Context) error { sim.runInjected("read"); return nil }
		table.memTable.beforeRemove = func(context.Context) error { sim.runInjected("remove"); return nil }
		table.afterRemove = func(context.Context) error { sim.runInjected("removed"); sim.removing = true; return nil }
		target.Table = table
		sim.tables = append(sim.tables, table)
		sim.targets = append(sim.targets, target)
		sim.hasInterfaces = append(sim.hasInterfaces, hasInterfaces)
		sim.tracef("table %s: scope %s, scrub on loss %v, enforce %v, with interfaces %v", target.Name, target.Scope,
			target.ScrubOnSandboxLoss, target.Enforce, hasInterfaces)
	}
	sim.startAgent(startNormally)
	return sim
}

// tracef appends a timestamped line to the trace that failWithTrace prints.
func (sim *simulator) tracef(format string, args ...any) {
	at := fmt.Sprintf("%6.0fs ", sim.now.Sub(testutil.Epoch).Seconds())
	if sim.sweeping {
		at += "  (in sweep) "
	}
	sim.trace = append(sim.trace, at+fmt.Sprintf(format, args...))
}

func (sim *simulator) failWithTrace(format string, args ...any) {
	sim.Helper()
	sim.Fatalf("%s\n\n%s\n\n%s", fmt.Sprintf(format, args...), strings.Join(sim.trace, "\n"), sim.tablesText())
}

func (sim *simulator) tablesText() string {
	var b strings.Builder
	for _, table := range sim.tables {
		b.WriteString(table.String())
	}
	return b.String()
}

// runInjected applies the ops queued for the given stage of a sweep.
func (sim *simulator) runInjected(stage string) {
	ops := sim.injected[stage]
	sim.injected[stage] = nil
	for _, o := range ops {
		sim.applyOp(o)
	}
}

// ListNodePods implements Cluster.
func (sim *simulator) ListNodePods(context.Context) ([]podip.Pod, error) {
	pods := slices.Collect(maps.Values(sim.localPods))
	down := sim.apiDown
	if !sim.removing { // the agent cannot detect changes after its final recheck
		sim.runInjected("query")
	}
	sim.removing = false
	if down {
		return nil, errors.New("API server unavailable")
	}
	return pods, nil
}

func (sim *simulator) ListPodsByIP(_ context.Context, ip netip.Addr) ([]podip.Pod, error) {
	if sim.apiDown {
		return nil, errors.New("API server unavailable")
	}
	var found []podip.Pod
	for _, pods := range []map[string]podip.Pod{sim.localPods, sim.remotePods} {
		for _, p := range pods {
			if len(p.IPs) > 0 && p.IPs[0] == ip {
				found = append(found, p)
			}
		}
	}
	return found, nil
}

func (sim *simulator) ListPoliciesForPod(context.Context, podip.PodRef) ([]string, error) {
	return nil, errors.New("unexpected call: no table has policy entries")
}

func (sim *simulator) PodCIDRs(context.Context) ([]netip.Prefix, error) {
	return nil, errors.New("unexpected call: no table needs tombstones")
}

// Sandboxes implements Runtime.
func (sim *simulator) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	if sim.runtimeDown {
		return nil, errors.New("container runtime unavailable")
	}
	return slices.Collect(maps.Values(sim.sandboxes)), nil
}

// runtime returns the agent's Runtime, or nil if none is configured.
func (sim *simulator) runtime() Runtime {
	if sim.hasRuntime {
		return sim
	}
	return nil
}

func (sim *simulator) Host() (dataplane.HostState, error) {
	return dataplane.HostState{IPs: maps.Clone(sim.host.IPs), Interfaces: maps.Clone(sim.host.Interfaces)}, nil
}

// recordOwners records the current owners of each IP.
func (sim *simulator) recordOwners() {
	recordOwner := func(m map[netip.Addr]map[string]time.Time, ip netip.Addr, uid string) {
		if m[ip] == nil {
			m[ip] = map[string]time.Time{}
		}
		m[ip][uid] = sim.now
	}
	for _, ip := range slices.Concat(v4s, v6s) {
		for uid, p := range sim.localPods {
			if p.HasIP(ip) && p.HasLostSandbox() {
				recordOwner(sim.sandboxLostAt, ip, uid)
			} else if p.HasIP(ip) {
				recordOwner(sim.claimedAt, ip, uid)
			}
		}
		for uid, state := range sim.model.ownerships(ip, simGracePeriod) {
			if state.kind == "held" {
				recordOwner(sim.claimedAt, ip, uid)
			}
		}
		for _, p := range slices.AppendSeq(slices.Collect(maps.Values(sim.remotePods)), maps.Values(sim.localPods)) {
			isRemote := sim.localPods[p.UID].UID == ""
			isPrimaryIP := len(p.IPs) > 0 && p.IPs[0] == ip
			if (p.HostNetwork || isRemote) && !p.IsTerminal() && isPrimaryIP {
				sim.remoteClaimedAt[ip] = sim.now
			}
		}
		for uid, s := range sim.sandboxes {
			if sim.hasRuntime && slices.Contains(s.IPs, ip) {
				recordOwner(sim.claimedAt, ip, "the sandbox of "+uid)
			}
		}
		if _, ok := sim.host.IPs[ip]; ok {
			recordOwner(sim.claimedAt, ip, "the node")
		}
	}
}

// deliverEvent delivers a watch event. It is queued if the watch lags, and dropped during an outage.
func (sim *simulator) deliverEvent(fn func()) {
	switch {
	case sim.agent == nil || sim.apiDown:
	case sim.lagging:
		sim.pendingEvents = append(sim.pendingEvents, fn)
	default:
		fn()
	}
}

// updatePod stores a pod in the API server.
func (sim *simulator) updatePod(p podip.Pod) {
	p.IPs, p.AnnotatedIPs = slices.Clone(p.IPs), slices.Clone(p.AnnotatedIPs)
	sim.localPods[p.UID] = p
	sim.tracef("pod %s (%s) is %s", p.Name, p.UID, formatPod(p))
	sim.deliverEvent(func() { sim.onPodUpdate(p) })
	sim.recordOwners()
}

func formatPod(p podip.Pod) string {
	text := fmt.Sprint(p.Phase, " ", p.IPs)
	for i, ok := range []bool{p.HostNetwork, p.Terminating, p.SandboxLost, p.Stopped} {
		if ok {
			text += []string{" hostNetwork", " terminating", " sandbox lost", " stopped"}[i]
		}
	}
	if len(p.AnnotatedIPs) > 0 {
		text += fmt.Sprint(" annotated ", p.AnnotatedIPs)
	}
	return text
}

// deletePod deletes a pod from the API server.
func (sim *simulator) deletePod(p podip.Pod) {
	delete(sim.localPods, p.UID)
	sim.tracef("pod %s (%s) deleted", p.Name, p.UID)
	sim.deliverEvent(func() { sim.onPodDelete(p.Name) })
	sim.recordOwners()
}

// onPodUpdate mirrors the agent's informer event handler.
func (sim *simulator) onPodUpdate(p podip.Pod) {
	before, known := sim.store[p.Name]
	sim.store[p.Name] = p
	if known && !podip.IsRelevantUpdate(before, p) {
		sim.model.observeUpdate(p, sim.now)
		return
	}
	if known && before.UID != p.UID {
		sim.agent.DeletePod(before.UID)
		sim.model.observeDelete(before.UID, sim.now)
	}
	sim.agent.UpdatePod(p)
	sim.model.observeUpdate(p, sim.now)
}

func (sim *simulator) onPodDelete(name string) {
	if p, known := sim.store[name]; known {
		delete(sim.store, name)
		sim.agent.DeletePod(p.UID)
		sim.model.observeDelete(p.UID, sim.now)
	}
}

// relist simulates an informer relist.
func (sim *simulator) relist() {
	listed := map[string]bool{}
	for _, uid := range slices.Sorted(maps.Keys(sim.localPods)) {
		listed[sim.localPods[uid].Name] = true
		sim.onPodUpdate(sim.localPods[uid])
	}
	for _, name := range slices.Sorted(maps.Keys(sim.store)) {
		if !listed[name] {
			sim.onPodDelete(name)
		}
	}
}

// Scenarios for startAgent. Any other value is equivalent to startNormally.
const (
	startNormally = iota
	startWithoutJournal
	startWithCorruptJournal
	startAfterReboot
)

// startAgent applies a scenario to the journal and the node, and then starts an agent.
func (sim *simulator) startAgent(scenario int) {
	file := filepath.Join(sim.dir, journalName)
	switch scenario {
	case startWithoutJournal:
		sim.tracef("journal deleted")
		sim.journal, sim.saved = nil, nil
	case startWithCorruptJournal:
		if len(sim.journal) > 0 {
			sim.tracef("journal corrupted")
			sim.journal[len(sim.journal)/2] ^= 1
			sim.saved = nil
		}
	case startAfterReboot:
		sim.tracef("node rebooted")
		sim.boot++
		sim.saved = nil
		for _, table := range sim.tables {
			for text := range table.added {
				table.remove(text)
			}
		}
	}
	if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
		sim.Fatal(err)
	}
	if sim.journal != nil {
		if err := os.WriteFile(file, sim.journal, 0o600); err != nil {
			sim.Fatal(err)
		}
	}
	agent, err := New(Options{
		Cluster: sim, Host: sim.Host, Journal: JournalDir(sim.dir), BootID: fmt.Sprint("boot", sim.boot), Log: zap.NewNop(),
		Now: func() time.Time { return sim.now },
		Recorder: func() (func() error, error) {
			if sim.recorderDown {
				return nil, errors.New("log unavailable")
			}
			return func() error { return nil }, nil
		},
		OnReports: func([]TargetReport, time.Duration) {},
	})
	if err != nil {
		sim.failWithTrace("start the agent: %v", err)
	}
	if _, err := os.Stat(file); err != nil {
		sim.journal = nil // quarantined
	}
	sim.tracef("agent started")
	sim.agent = agent
	sim.model = restoreModel(sim.saved)
	sim.store = map[string]podip.Pod{}
	sim.configure()
	if !sim.apiDown {
		sim.initialSync()
	}
}

// initialSync simulates the informer's initial list.
func (sim *simulator) initialSync() {
	sim.relist()
	sim.agent.MarkSynced()
	sim.model.markSynced(sim.now)
	sim.tracef("informer synced")
	sim.recordOwners()
}

func (sim *simulator) killAgent() {
	sim.tracef("agent killed")
	sim.agent = nil
	sim.pendingEvents = nil
	sim.lagging = false
}

func (sim *simulator) configure() {
	if sim.agent != nil {
		sim.agent.Configure(sim.targets, simGracePeriod, sim.limit, sim.runtime())
	}
}

// saveJournal checkpoints the agent and the model.
func (sim *simulator) saveJournal() {
	if sim.agent != nil && sim.agent.synced {
		if sim.agent.tracker.Changed() {
			sim.journal = formatJournal(sim.agent.tracker.Checkpoint(sim.agent.BootID))
		}
		sim.saved = sim.model.checkpoint(sim.now, simGracePeriod, sim.hasRuntime)
	}
}

// wait advances the clock by d and runs the sweeps that become due.
func (sim *simulator) wait(d time.Duration) {
	end := sim.now.Add(d)
	sim.saveJournal()
	for sim.agent != nil {
		at, ok := sim.agent.nextSweepTime()
		if !ok || at.After(end) {
			break
		}
		if at.After(sim.now) {
			sim.now = at
			sim.recordOwners()
		}
		sim.runSweep()
		end = maxTime(end, sim.now) // a slow sweep advances the clock
	}
	sim.recordOwners()
	sim.now = end
	sim.recordOwners()
	sim.saveJournal()
}

func maxTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// runSweep runs one sweep. It checks that the agent does not busy-loop, and has restored every entry that the model keeps.
func (sim *simulator) runSweep() {
	before := sim.now
	sim.sweeping, sim.removing = true, false
	sim.agent.runSweep(context.Background())
	sim.sweeping = false
	sim.sweeps++
	sim.stats.sweeps++
	// Allow one sweep per simulated second, plus 50 for bursts.
	if limit := 50 + int(sim.now.Sub(testutil.Epoch)/time.Second); sim.sweeps > limit {
		sim.failWithTrace("too many sweeps: %d in %s", sim.sweeps, sim.now.Sub(testutil.Epoch))
	}
	if at, ok := sim.agent.nextSweepTime(); ok && !at.After(before) {
		sim.failWithTrace("next sweep is due without a cooldown")
	}
	for _, table := range sim.tables {
		for text, reason := range table.mustRestore {
			if !table.has(text) {
				sim.failWithTrace("%s was removed from %s, though %s", text, table.name, reason)
			}
		}
		clear(table.mustRestore)
	}
}
