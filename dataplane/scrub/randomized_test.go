package scrub

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/podip"
)

var simulations = flag.Int("simulations", 1000, "number of simulations in TestRandomizedSweeps (seeded by -rapid.seed)")

// TestRandomizedSweeps verifies that no sweep in a random simulation drops an entry that the model keeps, and that stale
// entries are eventually removed.
func TestRandomizedSweeps(t *testing.T) {
	setFlag(t, "rapid.checks", fmt.Sprint(*simulations))
	setFlag(t, "rapid.nofailfile", "true")
	if flag.Lookup("rapid.seed").Value.String() == "0" { // deterministic unless a seed is given
		setFlag(t, "rapid.seed", "1")
	}

	stats := &simStats{}
	dir := t.TempDir()
	runs := 0 // fewer than *simulations with -short
	rapid.Check(t, func(rt *rapid.T) {
		runs++
		sim := newSimulator(rt, dir, stats)
		ops := rapid.SliceOfN(drawOp(topLevelKinds), 60, 100).Draw(rt, "ops")
		for _, o := range ops {
			sim.applyOp(o)
		}
		sim.settleAndCheck()
	})
	t.Logf("%+v", *stats)

	// The simulations prove little unless each outcome occurs regularly.
	expectAtLeast := func(outcome string, got, want int) {
		t.Helper()
		if got < want {
			t.Errorf("insufficient coverage: got %d %s in %d simulations, want at least %d", got, outcome, runs, want)
		}
	}
	expectAtLeast("removals", stats.removed, runs/2)
	expectAtLeast("restores", stats.restored, runs/100)
	expectAtLeast("planned removals", stats.planned, runs/50)
	expectAtLeast("kept entries", stats.kept, runs)
	expectAtLeast("early removals", stats.early, runs/50) // before a force-deleted pod's containers must have stopped
}

// setFlag overrides a flag for the duration of the test.
func setFlag(t *testing.T, name, value string) {
	before := flag.Lookup(name).Value.String()
	testutil.NoError(t, flag.Set(name, value))
	t.Cleanup(func() { testutil.NoError(t, flag.Set(name, before)) })
}

// settleAndCheck ends a simulation. It clears all faults, gives the agent time to converge, and checks the result.
func (sim *simulator) settleAndCheck() {
	sim.clearFaults()

	// In a random subset of the simulations, Plan must predict the removals of a newly started agent.
	var planned []TargetReport
	if rapid.Bool().Draw(sim.T, "planned") {
		if sim.agent != nil {
			sim.saveJournal()
			sim.killAgent()
		}
		sim.startAgent(startNormally)
		planned = sim.runPlan()
	}
	if sim.agent == nil {
		sim.startAgent(startNormally)
	}

	sim.tracef("waiting for convergence")
	sim.wait(3 * time.Hour)
	sim.checkPlan(planned)
	sim.checkRemainingEntries()
	sim.checkAgent()
}

// clearFaults ends all injected failures, drops the ops that are queued for sweeps, and removes leftover sandboxes.
func (sim *simulator) clearFaults() {
	clear(sim.midSweepOps)
	sim.runtimeDown = false
	for range len(sim.sandboxes) { // each op removes at most one
		sim.applyOp(op{kind: opRemoveSandbox})
	}
	for _, table := range sim.tables {
		table.setErrAfterRead(nil)
		table.beforeRead = nil
	}
	if sim.apiDown {
		sim.applyOp(op{kind: opToggleAPI})
	}
	if sim.watchLagging {
		sim.applyOp(op{kind: opToggleLag})
	}
}

// checkRemainingEntries checks that the CIDR entries are intact and that no stale entry remains. An entry counts as
// stale if the model allows the removal and the agent cannot have missed the entry.
func (sim *simulator) checkRemainingEntries() {
	for i, table := range sim.tables {
		if !table.cidrs[simCIDR] {
			sim.failWithTrace("CIDR entry was removed")
		}
		target := &sim.targets[i]
		for _, text := range table.entryTexts() {
			sim.stats.kept++
			e := table.entries[text]
			reason := sim.mustRemoveReason(target, table, e)
			if reason != "" && sim.model.keepReason(target, e, sim.actualState, simGracePeriod) == "" {
				sim.failWithTrace("stale entry %s remains in %s: %s", text, table.name, reason)
			}
		}
	}
}

// runPlan returns the result of Plan for the current pods and the saved journal, and checks that it modified no table.
func (sim *simulator) runPlan() []TargetReport {
	var checkpoint podip.Checkpoint
	if sim.journal != nil {
		checkpoint = testutil.Must(journal.Parse(sim.journal))
	}
	if checkpoint.BootID != sim.agent.BootID {
		checkpoint = podip.Checkpoint{} // the agent ignores a journal from a previous boot
	}
	local := slices.Collect(maps.Values(sim.localPods))
	pods := &Snapshot{Node: local, Endpoints: sim.EndpointPods, CIDRs: sim.PodCIDRs, Runtime: sim.runtime()}

	before := sim.tablesText()
	planned := Plan(context.Background(), sim.targets, checkpoint, pods, sim.Host, simGracePeriod, sim.now)
	if after := sim.tablesText(); after != before {
		sim.failWithTrace("Plan modified the tables")
	}

	for _, report := range planned {
		for _, finding := range report.Findings {
			sim.tracef("plan: %s in %s: %s %s", finding.Text, report.Target, finding.Verdict, finding.Reason)
		}
	}
	return planned
}

// checkPlan checks that the agent removed exactly the entries that Plan marked for removal from enforced tables. planned holds
// one report per table, or is nil if Plan was not run.
func (sim *simulator) checkPlan(planned []TargetReport) {
	for i, report := range planned {
		for _, finding := range report.Findings {
			if finding.Reason == verdict.IPInAnnotation && sim.isAnnotatedByPendingPod(finding.IP) {
				continue // the annotation expired after the plan; the model has checked any removal
			}
			wantRemoved := finding.Verdict == verdict.Remove && sim.targets[i].Enforce
			if wantRemoved {
				sim.stats.planned++
			}
			removed := !sim.tables[i].has(finding.Text)
			if removed != wantRemoved {
				sim.failWithTrace("outcome for %s in %s differs from plan %s %s (%s)",
					finding.Text, report.Target, finding.Verdict, finding.Reason, finding.Message)
			}
		}
	}
}

// isAnnotatedByPendingPod reports whether a local pod in phase Pending lists ip in an annotation.
func (sim *simulator) isAnnotatedByPendingPod(ip netip.Addr) bool {
	for _, p := range sim.localPods {
		if p.Phase == podip.PodPending && slices.Contains(p.AnnotatedIPs, ip) {
			return true
		}
	}
	return false
}

// mustRemoveReason explains why the agent must have removed e by now. It assumes that the model allows the removal. It
// returns "" if the agent may have missed e, for example because:
//   - The writer added e after the agent had finished with the IP.
//   - The IP had another owner when the agent checked.
func (sim *simulator) mustRemoveReason(target *Target, table *simTable, e dataplane.Entry) string {
	ownerships := sim.model.ownerships(e.IP, simGracePeriod)
	for _, state := range ownerships {
		if state.unconfirmed {
			// The pod released the IP before the agent restarted, and no pod event has confirmed that since. The agent
			// may believe that the pod still holds the IP, and would then keep all of the IP's entries.
			return ""
		}
	}

	// One release that the agent must have acted on is enough. The loss of a sandbox counts as a release.
	for _, uid := range slices.Sorted(maps.Keys(ownerships)) {
		if ownerships[uid].kind == ipHeld {
			continue // this pod has not released the IP
		}
		release := ownerships[uid]
		if !release.certain {
			continue // the agent may not know about this release, for example because its journal has dropped the IP
		}
		if !sim.wasWrittenInTime(table, e, release) {
			continue // the agent may have finished with this release before e was written
		}

		// If the IP got another owner, the agent may have kept e for that owner.
		if sim.hadOtherOwner(e.IP, target.Scope, uid, release) {
			continue
		}
		return fmt.Sprintf("ownership by pod %s is %q since %s", uid, release.kind, release.since.Sub(testutil.Epoch))
	}
	return ""
}

// wasWrittenInTime reports whether e was last written early enough for a sweep that follows the given release to see it.
func (sim *simulator) wasWrittenInTime(table *simTable, e dataplane.Entry, release ownership) bool {
	writtenAt := table.writtenAt[e.Text]
	if writtenAt.Before(release.readyAt(simGracePeriod, sim.hasRuntime)) {
		return true
	}

	// After a removal, the agent watches for re-added entries for another grace period. That is only
	// certain if no error was injected, because errors change the time of the sweep.
	scrubbedAt := sim.scrubbedAt[e.IP]
	scrubbedSinceRelease := !scrubbedAt.Before(release.since)
	return !sim.hadErrors && scrubbedSinceRelease && writtenAt.Before(scrubbedAt.Add(simGracePeriod))
}

// hadOtherOwner reports whether ip has had an owner since release.since. At that time, the pod with the given UID
// released the IP or lost its sandbox. These do not count as owners:
//   - The pod's leftover sandbox.
//   - The pod itself, while the same sandbox loss continues.
//   - Remote pods, unless the scope is ScopeCluster.
func (sim *simulator) hadOtherOwner(ip netip.Addr, scope Scope, uid string, release ownership) bool {
	if scope == ScopeCluster && sim.lastHeldRemotely[ip].After(release.since) {
		return true
	}
	for owner, heldAt := range sim.lastHeld[ip] {
		if heldAt.After(release.since) && owner != sandboxOwner(uid) {
			return true
		}
	}
	for owner, heldAt := range sim.lastHeldWithoutSandbox[ip] {
		sameLoss := owner == uid && release.kind == ipSandboxLost
		if heldAt.After(release.since) && !sameLoss {
			return true
		}
	}
	return false
}

// checkAgent checks that the agent's pod cache matches the API server, and that it retains no state that it no longer needs.
func (sim *simulator) checkAgent() {
	var cachedUIDs []string
	for _, p := range sim.agent.tracker.Pods() {
		cachedUIDs = append(cachedUIDs, p.UID)
	}
	wantUIDs := slices.Sorted(maps.Keys(sim.localPods))
	if !slices.Equal(cachedUIDs, wantUIDs) {
		sim.failWithTrace("got cached pods %v, want %v", cachedUIDs, wantUIDs)
	}

	// The loss of a sandbox is tracked for as long as it lasts. Any other release must be dropped once its IP has no entries.
	releases := sim.agent.Releases()
	for _, r := range releases {
		if r.Reason != verdict.SandboxLost && !sim.hasEntryFor(r.IP) {
			sim.failWithTrace("release of %s by %s is pending but has no entries", r.IP, r.Pod.UID)
		}
	}

	// A deleted pod may be tracked only for one of its releases.
	if n := sim.agent.tracker.Len(); n > len(sim.localPods)+len(releases) {
		sim.failWithTrace("tracker leaks pods: Len() = %d", n)
	}
}

// hasEntryFor reports whether any table has an entry for ip.
func (sim *simulator) hasEntryFor(ip netip.Addr) bool {
	for _, table := range sim.tables {
		for _, e := range table.entries {
			if e.IP == ip {
				return true
			}
		}
	}
	return false
}
