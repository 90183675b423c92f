package scrub

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"
	"pgregory.net/rapid"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
)

// simulator applies ops to a node's pods, tables and agent, and checks the agent against the model. It plays the roles of the
// API server, the pod informer, the container runtime and the clock. It runs on a single goroutine.
type simulator struct {
	*rapid.T
	actualState
	trace []string // printed on failure
	stats *simStats

	// The node.
	dir         string                  // holds the journal
	tables      []*simTable             // in the order of targets
	boots       int                     // number of reboots so far
	podsCreated int                     // makes UIDs unique
	previousIPs map[string][]netip.Addr // IPs that last disappeared from a pod's status, by pod UID

	// The agent.
	agent           *Scrubber // nil while the agent is down
	targets         []Target
	maxIPs          int
	informerCache   map[string]podip.Pod // by pod name
	pendingEvents   []func()             // undelivered watch events
	journal         []byte               // last saved content; nil if there is no journal
	sweeps          int
	sweeping        bool
	awaitingRecheck bool // entries were removed, and the agent has not listed the pods again yet

	// Injected faults.
	apiDown      bool
	watchLagging bool
	hadErrors    bool                // an error was injected at some point
	midSweepOps  map[sweepStage][]op // applied when a sweep next reaches the stage

	// The model, and the history that determines which entries the agent must have removed.
	model                  *model
	modelCheckpoint        map[string]savedPod      // the model's counterpart of journal
	lastHeld               ownerTimes               // by a pod, a sandbox or the node, actually or as observed
	lastHeldWithoutSandbox ownerTimes               // by a pod that had lost its sandbox
	lastHeldRemotely       map[netip.Addr]time.Time // by a remote or hostNetwork pod
	scrubbedAt             map[netip.Addr]time.Time // time of the last removal that the model allowed
}

// ownerTimes records when each owner of an IP last held it. An owner is a pod UID, the result of sandboxOwner, or nodeOwner.
type ownerTimes map[netip.Addr]map[string]time.Time

const nodeOwner = "the node"

func sandboxOwner(podUID string) string { return "the sandbox of " + podUID }

func (times ownerTimes) record(ip netip.Addr, owner string, now time.Time) {
	if times[ip] == nil {
		times[ip] = map[string]time.Time{}
	}
	times[ip][owner] = now
}

// simCIDR is in every table as a CIDR entry, which must never be removed.
const simCIDR = "10.0.0.0/24"

// simStats counts events across simulations, to verify that they cover all code paths.
type simStats struct {
	removed  int // entries that were removed
	restored int // entries that were restored
	planned  int // removals that Plan predicted
	kept     int // entries that remained at the end
	sweeps   int
	// early counts removals while the containers of a force-deleted pod could still have been running, which only the
	// container runtime can allow.
	early int
}

// simTable checks each removal against the model.
type simTable struct {
	*memTable
	sim         *simulator
	index       int                  // in sim.tables and sim.targets
	writtenAt   map[string]time.Time // time of the last write, by entry
	mustRestore map[string]string    // entries that the sweep must restore, with the reason
}

// setErrBeforeRead makes reads fail with err before they return any entry. A nil err clears the failure. Every read first
// applies the ops queued for stageRead.
func (t *simTable) setErrBeforeRead(err error) {
	t.beforeRead = func(context.Context) error {
		t.sim.runMidSweepOps(stageRead)
		return err
	}
}

const simGracePeriod = 10 * time.Second

// put adds an entry as the table's writer would, and records the write for the model.
func (t *simTable) put(e dataplane.Entry) {
	t.add(e)
	t.writtenAt[e.Text] = t.sim.now
	t.sim.tracef("table %s: added %s", t.name, e.Text)
}

// Remove removes entries and checks each removal against the model. Removing an entry that the model keeps is not an
// error yet, because the IP may have come into use after the agent's last check. Remove records such an entry in
// mustRestore, and the sweep must restore the entry.
func (t *simTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	sim := t.sim
	outcomes := t.memTable.Remove(ctx, entries)
	for i, e := range entries {
		if outcomes[i].Result != dataplane.Removed {
			continue
		}
		sim.tracef("table %s: removed %s", t.name, e.Text)
		sim.stats.removed++

		// Count removals that did not wait until a force-deleted pod's containers must have stopped.
		for _, state := range sim.model.ownerships(e.IP, simGracePeriod) {
			if sim.now.Before(state.until) {
				sim.stats.early++
			}
		}

		reason := sim.model.keepReason(&sim.targets[t.index], e, sim.actualState, simGracePeriod)
		if reason != "" {
			t.mustRestore[e.Text] = reason
		} else {
			sim.scrubbedAt[e.IP] = sim.now
		}
	}
	return outcomes
}

// Restore restores entries, and records that in the trace and the statistics.
func (t *simTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	for _, e := range entries {
		t.sim.tracef("table %s: restored %s", t.name, e.Text)
		t.sim.stats.restored++
	}
	return t.memTable.Restore(ctx, entries)
}

// newSimulator starts an agent on a node with one to three randomly configured tables.
func newSimulator(rt *rapid.T, dir string, stats *simStats) *simulator {
	hasRuntime := rapid.Bool().Draw(rt, "cri")
	maxIPs := rapid.IntRange(1, 4).Draw(rt, "limit")
	tableCount := rapid.IntRange(1, 3).Draw(rt, "tables")

	sim := &simulator{
		T: rt,
		actualState: actualState{
			now:        testutil.Epoch,
			localPods:  map[string]podip.Pod{},
			remotePods: map[string]podip.Pod{},
			host: dataplane.HostState{
				IPs: map[netip.Addr]string{testutil.IP("192.168.0.1"): "eth0"},
			},
			hasRuntime: hasRuntime,
			sandboxes:  map[string]podip.Sandbox{},
		},
		stats:                  stats,
		dir:                    dir,
		previousIPs:            map[string][]netip.Addr{},
		maxIPs:                 maxIPs,
		midSweepOps:            map[sweepStage][]op{},
		lastHeld:               ownerTimes{},
		lastHeldWithoutSandbox: ownerTimes{},
		lastHeldRemotely:       map[netip.Addr]time.Time{},
		scrubbedAt:             map[netip.Addr]time.Time{},
	}

	// A permanent pod, like the agent's own, lets the Scrubber verify the runtime.
	permanent := podip.Pod{
		PodRef:      podip.PodRef{Namespace: "ns", Name: "z", UID: "z0"},
		Phase:       podip.PodRunning,
		HostNetwork: true,
	}
	sim.localPods[permanent.UID] = permanent
	sim.sandboxes[permanent.UID] = podip.Sandbox{Pod: permanent.PodRef}

	for range tableCount {
		sim.addRandomTable()
	}
	sim.startAgent(startNormally)
	return sim
}

// addRandomTable adds a table and its target, with random options. At each stage of a sweep, the table's hooks apply
// the ops queued for that stage.
func (sim *simulator) addRandomTable() {
	index := len(sim.tables)
	name := fmt.Sprint("t", index)

	// A single draw encodes all options of the table.
	bits := rapid.IntRange(0, 7).Draw(sim.T, fmt.Sprint("table ", index))
	clusterScope := bits&1 != 0
	enforce := bits>>1 != 3 // three of the four values of the top two bits

	table := &simTable{
		memTable:    newMemTable(sim.T, name),
		sim:         sim,
		index:       index,
		writtenAt:   map[string]time.Time{},
		mustRestore: map[string]string{},
	}
	table.cidrs[simCIDR] = true
	table.setErrBeforeRead(nil) // installs the hook for reads, without an error
	table.beforeRemove = func(context.Context) error {
		sim.runMidSweepOps(stageBeforeRemove)
		return nil
	}
	table.afterRemove = func() {
		sim.runMidSweepOps(stageAfterRemove)
		sim.awaitingRecheck = true
	}
	sim.tables = append(sim.tables, table)

	target := newNodeTarget(name, table)
	target.Enforce = enforce
	if clusterScope {
		target.Scope = ScopeCluster
	}
	sim.targets = append(sim.targets, target)
	sim.tracef("table %s: scope %s, enforce %v", name, target.Scope, enforce)
}

// tracef appends a timestamped line to the trace that failWithTrace prints.
func (sim *simulator) tracef(format string, args ...any) {
	prefix := fmt.Sprintf("%6.0fs ", sim.now.Sub(testutil.Epoch).Seconds())
	if sim.sweeping {
		prefix += "  (in sweep) "
	}
	sim.trace = append(sim.trace, prefix+fmt.Sprintf(format, args...))
}

// failWithTrace stops the simulation with a message, followed by the trace of all steps and the contents of the tables.
func (sim *simulator) failWithTrace(format string, args ...any) {
	sim.Helper()
	sim.Fatalf("%s\n\n%s\n\n%s", fmt.Sprintf(format, args...), strings.Join(sim.trace, "\n"), sim.tablesText())
}

// tablesText formats the contents of all tables.
func (sim *simulator) tablesText() string {
	var b strings.Builder
	for _, table := range sim.tables {
		b.WriteString(table.String())
	}
	return b.String()
}

// runMidSweepOps applies the ops queued for the given stage of a sweep, and clears that queue.
func (sim *simulator) runMidSweepOps(stage sweepStage) {
	ops := sim.midSweepOps[stage]
	sim.midSweepOps[stage] = nil
	for _, o := range ops {
		sim.applyOp(o)
	}
}

// ListNodePods implements Cluster. It computes the response before it applies the ops queued for stageQuery, so the
// agent acts on an outdated list. The list that follows a removal applies no ops, because that list is the agent's last
// chance to notice a change.
func (sim *simulator) ListNodePods(context.Context) ([]podip.Pod, error) {
	pods := slices.Collect(maps.Values(sim.localPods))
	wasDown := sim.apiDown

	if !sim.awaitingRecheck {
		sim.runMidSweepOps(stageQuery)
	}
	sim.awaitingRecheck = false

	if wasDown {
		return nil, errors.New("API server unavailable")
	}
	return pods, nil
}

// EndpointPods implements Cluster, as if every pod were behind a Service.
func (sim *simulator) EndpointPods(_ context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	if sim.apiDown {
		return nil, errors.New("API server unavailable")
	}
	return listEndpoints(sim.allPods(), ip), nil
}

// simRoamingIP is the only IP outside the node's pod CIDRs.
var simRoamingIP = testutil.IP("fd00::1")

func (sim *simulator) PodCIDRs(context.Context) ([]netip.Prefix, error) {
	return []netip.Prefix{netip.MustParsePrefix(simCIDR), netip.MustParsePrefix("fd00::2/127")}, nil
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

// Host implements Options.Host. It returns a copy of the node's IPs.
func (sim *simulator) Host() (dataplane.HostState, error) {
	return dataplane.HostState{IPs: maps.Clone(sim.host.IPs)}, nil
}

// recordOwners records the owners of each IP at sim.now. mustRemoveReason uses this history to tell whether an IP has
// been unused since its release. Call recordOwners whenever the owners or the time change.
func (sim *simulator) recordOwners() {
	for _, ip := range slices.Concat(simIPv4s, simIPv6s) {
		sim.recordLocalOwners(ip)
		sim.recordRemoteOwners(ip)
	}
}

// recordLocalOwners records the owners of ip on this node:
//   - Pods that hold the IP, in reality or in the agent's view.
//   - Sandboxes with the IP, if the agent has a container runtime.
//   - The node itself.
func (sim *simulator) recordLocalOwners(ip netip.Addr) {
	for uid, p := range sim.localPods {
		if !p.HasIP(ip) {
			continue
		}
		if p.HasLostSandbox() {
			sim.lastHeldWithoutSandbox.record(ip, uid, sim.now)
		} else {
			sim.lastHeld.record(ip, uid, sim.now)
		}
	}
	for uid, state := range sim.model.ownerships(ip, simGracePeriod) {
		if state.kind == ipHeld {
			sim.lastHeld.record(ip, uid, sim.now)
		}
	}
	for uid, sandbox := range sim.sandboxes {
		if sim.hasRuntime && slices.Contains(sandbox.IPs, ip) {
			sim.lastHeld.record(ip, sandboxOwner(uid), sim.now)
		}
	}
	if _, isHostIP := sim.host.IPs[ip]; isHostIP {
		sim.lastHeld.record(ip, nodeOwner, sim.now)
	}
}

// recordRemoteOwners records whether ip has an owner that only the EndpointSlices show: a pod on another node, or a
// hostNetwork pod on any node.
func (sim *simulator) recordRemoteOwners(ip netip.Addr) {
	for _, p := range sim.allPods() {
		_, isLocal := sim.localPods[p.UID]
		needsLookup := p.HostNetwork || !isLocal
		if needsLookup && !p.IsTerminal() && slices.Contains(p.IPs, ip) {
			sim.lastHeldRemotely[ip] = sim.now
		}
	}
}

// deliverEvent delivers a watch event by calling handle. The event is queued if the watch lags, and dropped if the agent or
// the API server is down.
func (sim *simulator) deliverEvent(handle func()) {
	switch {
	case sim.agent == nil || sim.apiDown: // a later list makes up for the event
	case sim.watchLagging:
		sim.pendingEvents = append(sim.pendingEvents, handle)
	default:
		handle()
	}
}

// updatePod stores a pod in the API server, and sends the watch event.
func (sim *simulator) updatePod(p podip.Pod) {
	p.IPs = slices.Clone(p.IPs)
	p.AnnotatedIPs = slices.Clone(p.AnnotatedIPs)
	sim.localPods[p.UID] = p
	sim.tracef("pod %s (%s) is %s", p.Name, p.UID, formatPod(p))
	sim.deliverEvent(func() { sim.onPodUpdate(p) })
	sim.recordOwners()
}

// formatPod describes a pod's status for the trace.
func formatPod(p podip.Pod) string {
	text := fmt.Sprint(p.Phase, " ", p.IPs)
	if p.HostNetwork {
		text += " hostNetwork"
	}
	if p.Terminating {
		text += " terminating"
	}
	if p.SandboxLost {
		text += " sandbox lost"
	}
	if p.Stopped {
		text += " stopped"
	}
	if len(p.AnnotatedIPs) > 0 {
		text += fmt.Sprint(" annotated ", p.AnnotatedIPs)
	}
	return text
}

// deletePod deletes a pod from the API server, and sends the watch event.
func (sim *simulator) deletePod(p podip.Pod) {
	delete(sim.localPods, p.UID)
	sim.tracef("pod %s (%s) deleted", p.Name, p.UID)
	sim.deliverEvent(func() { sim.onPodDelete(p.Name) })
	sim.recordOwners()
}

// onPodUpdate mirrors the agent's informer event handler. The model observes every update, including those that the handler
// filters out, which verifies that they really are irrelevant.
func (sim *simulator) onPodUpdate(p podip.Pod) {
	before, known := sim.informerCache[p.Name]
	sim.informerCache[p.Name] = p
	if known && reflect.DeepEqual(before, p) {
		sim.model.observeUpdate(p, sim.now)
		return
	}
	if known && before.UID != p.UID { // the pod was replaced by one with the same name
		sim.agent.DeletePod(before.UID)
		sim.model.observeDelete(before.UID, sim.now)
	}
	sim.agent.UpdatePod(p)
	sim.model.observeUpdate(p, sim.now)
}

// onPodDelete mirrors the agent's informer event handler. It ignores a pod that is not in the cache.
func (sim *simulator) onPodDelete(name string) {
	if p, known := sim.informerCache[name]; known {
		delete(sim.informerCache, name)
		sim.agent.DeletePod(p.UID)
		sim.model.observeDelete(p.UID, sim.now)
	}
}

// relist simulates an informer relist. It delivers an update for every pod in the API server, and a deletion for every other
// pod in the cache.
func (sim *simulator) relist() {
	listed := map[string]bool{}
	for _, uid := range slices.Sorted(maps.Keys(sim.localPods)) {
		listed[sim.localPods[uid].Name] = true
		sim.onPodUpdate(sim.localPods[uid])
	}
	for _, name := range slices.Sorted(maps.Keys(sim.informerCache)) {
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

// startAgent applies a scenario to the journal and the node, and then starts a new agent and a new model from their saved state.
// The agent's informer syncs immediately, unless the API server is down.
func (sim *simulator) startAgent(scenario int) {
	sim.applyStartScenario(scenario)
	file := filepath.Join(sim.dir, "journal")
	sim.writeJournalFile(file)

	agent, err := New(Options{
		Targets:     sim.targets,
		GracePeriod: simGracePeriod,
		Runtime:     sim.runtime(),
		Cluster:     sim,
		Host:        sim.Host,
		Restorer:    npm.NewRestorer(npm.Options{}),
		Journal:     journal.Dir(sim.dir),
		BootID:      fmt.Sprint("boot", sim.boots),
		OnReports:   func([]TargetReport, time.Duration) {},
		Log:         zap.NewNop(),
		Now:         func() time.Time { return sim.now },
	})
	if err != nil {
		sim.failWithTrace("start the agent: %v", err)
	}
	if _, err := os.Stat(file); err != nil {
		sim.journal = nil // the agent has quarantined it
	}

	sim.tracef("agent started")
	agent.maxIPs = sim.maxIPs
	sim.agent = agent
	sim.model = restoreModel(sim.modelCheckpoint)
	sim.informerCache = map[string]podip.Pod{}
	if !sim.apiDown {
		sim.initialSync()
	}
}

// applyStartScenario deletes or corrupts the journal, or reboots the node. In each of these cases the agent cannot use the
// journal, so the model loses its saved state too.
func (sim *simulator) applyStartScenario(scenario int) {
	switch scenario {
	case startWithoutJournal:
		sim.tracef("journal deleted")
		sim.journal = nil
		sim.modelCheckpoint = nil
	case startWithCorruptJournal:
		if len(sim.journal) > 0 {
			sim.tracef("journal corrupted")
			sim.journal = sim.journal[:len(sim.journal)/2]
			sim.modelCheckpoint = nil
		}
	case startAfterReboot:
		sim.tracef("node rebooted")
		sim.boots++
		sim.modelCheckpoint = nil
		for _, table := range sim.tables { // kernel tables do not survive a reboot
			for text := range table.writtenAt {
				table.remove(text)
			}
		}
	}
}

// writeJournalFile replaces file with the contents of sim.journal, or deletes it if there is no journal.
func (sim *simulator) writeJournalFile(file string) {
	if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
		sim.Fatal(err)
	}
	if sim.journal == nil {
		return
	}
	if err := os.WriteFile(file, sim.journal, 0o600); err != nil {
		sim.Fatal(err)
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

// killAgent discards the agent and its pod watch, without saving the journal.
func (sim *simulator) killAgent() {
	sim.tracef("agent killed")
	sim.agent = nil
	sim.pendingEvents = nil
	sim.watchLagging = false
}

// saveJournal saves the state of the agent and the model in memory, for the next startAgent. Like the real agent, it saves
// nothing before the initial sync.
func (sim *simulator) saveJournal() {
	if sim.agent == nil || !sim.agent.synced {
		return
	}
	if sim.agent.tracker.Changed() {
		checkpoint := sim.agent.tracker.Checkpoint(sim.agent.BootID, sim.now)
		sim.journal = testutil.Must(json.Marshal(checkpoint))
	}
	sim.modelCheckpoint = sim.model.checkpoint(sim.now, simGracePeriod, sim.hasRuntime)
}

// wait advances the clock by d and runs the sweeps that become due. It saves the journal before and after, as the agent's
// journal writer would.
func (sim *simulator) wait(d time.Duration) {
	end := sim.now.Add(d)
	sim.saveJournal()

	for sim.agent != nil {
		nextSweep, ok := sim.agent.nextSweepTime()
		if !ok || nextSweep.After(end) {
			break
		}
		if nextSweep.After(sim.now) {
			sim.now = nextSweep
			sim.recordOwners()
		}
		sim.runSweep()
		end = maxTime(end, sim.now) // a slow sweep advances the clock
	}

	// The owners do not change for the rest of the wait. Record them at both of its ends.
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
	start := sim.now
	if len(sim.agent.removals) > 0 {
		sim.agent.putBack(context.Background())
	}
	sim.sweeping = true
	sim.awaitingRecheck = false
	sim.agent.runSweep(context.Background())
	sim.sweeping = false
	sim.sweeps++
	sim.stats.sweeps++

	// Allow one sweep per simulated second, plus 50 for bursts.
	elapsed := sim.now.Sub(testutil.Epoch)
	limit := 50 + int(elapsed/time.Second)
	if sim.sweeps > limit {
		sim.failWithTrace("too many sweeps: %d in %s", sim.sweeps, elapsed)
	}
	if nextSweep, ok := sim.agent.nextSweepTime(); ok && !nextSweep.After(start) {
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
