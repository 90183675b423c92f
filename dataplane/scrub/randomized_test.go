package scrub

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/verdict"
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
		for _, o := range rapid.SliceOfN(drawOp(kinds), 60, 100).Draw(rt, "ops") {
			sim.applyOp(o)
		}
		sim.settle()
	})
	t.Logf("%+v", *stats)
	// The simulations prove little unless each outcome occurs regularly.
	if stats.removed < runs/2 || stats.restored < runs/100 || stats.planned < runs/50 ||
		stats.kept < runs || stats.early < runs/50 {
		t.Errorf("insufficient coverage: %+v", *stats)
	}
}

// setFlag overrides a flag for the duration of the test.
func setFlag(t *testing.T, name, value string) {
	before := flag.Lookup(name).Value.String()
	testutil.NoError(t, flag.Set(name, value))
	t.Cleanup(func() { testutil.NoError(t, flag.Set(name, before)) })
}

// settle clears injected errors, waits for convergence, and checks the remaining entries against the model.
func (sim *simulator) settle() {
	clear(sim.injected)
	sim.recorderDown, sim.runtimeDown = false, false
	for range len(sim.sandboxes) { // the loop deletes from the map
		sim.applyOp(op{kind: "stop"})
	}
	for _, table := range sim.tables {
		table.setReadErr(nil)
		table.beforeRead = nil
	}
	if sim.apiDown {
		sim.applyOp(op{kind: "api"})
	}
	if sim.lagging {
		sim.applyOp(op{kind: "lag"})
	}
	var planned []TargetReport
	if rapid.Bool().Draw(sim.T, "planned") { // Plan must predict the removals of a newly started agent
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
	strict := sim.actualState
	strict.interfaceIPs = nil // an interface that exists may protect an entry
	for i, table := range sim.tables {
		if !strings.HasSuffix(table.String(), table.name+" 10.0.0.0/24 (CIDR)\n") {
			sim.failWithTrace("CIDR entry was removed")
		}
		for _, text := range strings.Fields(table.entryTexts()) {
			sim.stats.kept++
			e := table.entries[text]
			reason := sim.mustRemoveReason(&sim.targets[i], table, e)
			if reason != "" && sim.model.keepReason(&sim.targets[i], e, strict, simGracePeriod) == "" {
				sim.failWithTrace("stale entry %s remains in %s: %s", text, table.name, reason)
			}
		}
	}
	sim.checkAgent()
}

// runPlan calls Plan on the current state and checks that it is read-only.
func (sim *simulator) runPlan() []TargetReport {
	var journal podip.Checkpoint
	if sim.journal != nil {
		journal = testutil.Must(parseJournal(sim.journal))
	}
	if journal.BootID != sim.agent.BootID {
		journal = podip.Checkpoint{}
	}
	local := slices.Collect(maps.Values(sim.localPods))
	pods := &Snapshot{Node: local, All: slices.AppendSeq(local, maps.Values(sim.remotePods)), Runtime: sim.runtime()}
	before := sim.tablesText()
	planned := Plan(context.Background(), sim.targets, journal, pods, sim.Host, simGracePeriod, sim.now)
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

// checkPlan checks that the agent removed exactly the planned entries.
func (sim *simulator) checkPlan(planned []TargetReport) {
	for i, report := range planned {
		for _, finding := range report.Findings {
			isPendingWithIP := func(p podip.Pod) bool {
				return p.Phase == podip.PodPending && slices.Contains(p.AnnotatedIPs, finding.IP)
			}
			if finding.Reason == verdict.IPInAnnotation && slices.ContainsFunc(slices.Collect(maps.Values(sim.localPods)), isPendingWithIP) {
				continue // the annotation expired after the plan; the model has checked any removal
			}
			wantRemoved := finding.Verdict == verdict.Remove && sim.targets[i].Enforce
			if wantRemoved {
				sim.stats.planned++
			}
			if wantRemoved == sim.tables[i].has(finding.Text) {
				sim.failWithTrace("outcome for %s in %s differs from plan %s %s (%s)", finding.Text, report.Target,
					finding.Verdict, finding.Reason, finding.Message)
			}
		}
	}
}

// mustRemoveReason explains why the agent must have removed e by now, assuming that the model allows its removal. It returns
// "" if the agent may have missed e: the entry was written after the release completed, or the IP had another owner then.
func (sim *simulator) mustRemoveReason(target *Target, t *simTable, e dataplane.Entry) string {
	ownerships := sim.model.ownerships(e.IP, simGracePeriod)
	for _, state := range ownerships {
		if target.Scope == ScopeCluster && !state.primary {
			return "" // a secondary IP cannot be looked up
		}
		if state.unconfirmed {
			return "" // the agent may consider the IP held
		}
	}
	for _, uid := range slices.Sorted(maps.Keys(ownerships)) {
		state := ownerships[uid]
		if !state.certain || state.kind == "held" {
			continue
		}
		ready := state.readyAt(simGracePeriod, sim.hasRuntime)
		scrubbed := sim.scrubbedAt[e.IP]
		written := t.added[e.Text]
		// After a removal, the agent watches for re-added entries for another grace period.
		writtenSoonAfterRemoval := !scrubbed.Before(state.since) && written.Before(scrubbed.Add(simGracePeriod))
		writtenInTime := written.Before(ready) || (!sim.hadErrors && writtenSoonAfterRemoval)
		// free is true if the IP has had no other owner since this release.
		free := target.Scope == ScopeNode || !sim.remoteClaimedAt[e.IP].After(state.since)
		for other, at := range sim.claimedAt[e.IP] {
			free = free && (!at.After(state.since) || other == "the sandbox of "+uid)
		}
		for other, at := range sim.sandboxLostAt[e.IP] {
			free = free && (!at.After(state.since) || (other == uid && state.kind == "sandboxLost"))
		}
		deletedAt, interfaceDeleted := sim.linkDeletedAt[e.Interface]
		_, heldByNode := sim.claimedAt[e.IP]["the node"]
		orphanedByInterface := interfaceDeleted && deletedAt.Before(ready) && !heldByNode
		if writtenInTime && (free || orphanedByInterface) {
			return fmt.Sprintf("ownership by pod %s is %q since %s", uid, state.kind, state.since.Sub(testutil.Epoch))
		}
	}
	return ""
}

// checkAgent checks that the agent's cache is current and leaks no pods or releases.
func (sim *simulator) checkAgent() {
	var cachedPods, local []string
	for _, p := range sim.agent.tracker.Pods() {
		cachedPods = append(cachedPods, p.UID)
	}
	local = slices.Sorted(maps.Keys(sim.localPods))
	if !slices.Equal(cachedPods, local) {
		sim.failWithTrace("got cached pods %v, want %v", cachedPods, local)
	}
	for _, r := range sim.agent.Releases() {
		justified := r.Reason == verdict.SandboxLost
		for _, table := range sim.tables {
			justified = justified || slices.ContainsFunc(strings.Fields(table.entryTexts()), func(text string) bool {
				return newEntry("", text).IP == r.IP
			})
		}
		if !justified {
			sim.failWithTrace("release of %s by %s is pending but has no entries", r.IP, r.Pod.UID)
		}
	}
	if n := sim.agent.tracker.Len(); n > len(sim.localPods)+len(sim.agent.Releases()) {
		sim.failWithTrace("tracker leaks pods: Len() = %d", n)
	}
}
