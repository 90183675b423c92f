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

var simulations = flag.Int("histories", 1000, "number of simulations in TestRandomized (seeded by -rapid.seed)")

// TestRandomized verifies that no sweep in a random simulation drops an entry that the model keeps, and that stale
// entries are eventually removed.
func TestRandomized(t *testing.T) {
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
	for _, t := range sim.tables {
		t.setReadErr(nil)
		t.beforeRead = nil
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
		sim.startAgent(0)
		planned = sim.runPlan()
	}
	if sim.agent == nil {
		sim.startAgent(0)
	}
	sim.tracef("waiting for convergence")
	sim.wait(3 * time.Hour)
	sim.checkPlan(planned)
	strict := sim.actualState
	strict.interfaceIPs = nil // an interface that exists may protect an entry
	for i, t := range sim.tables {
		if !strings.HasSuffix(t.String(), t.name+" 10.0.0.0/24 (CIDR)\n") {
			sim.failWithTrace("CIDR entry was removed")
		}
		for _, text := range strings.Fields(t.entryTexts()) {
			sim.stats.kept++
			e := t.entries[text]
			if reason := sim.mustRemoveReason(&sim.targets[i], t, e); reason != "" &&
				sim.model.keepReason(&sim.targets[i], e, strict,
					simGrace) == "" {
				sim.failWithTrace("stale entry %s remains in %s: %s", text, t.name, reason)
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
	planned := Plan(context.Background(), sim.targets, journal, pods, sim.Host, simGrace, sim.now)
	if after := sim.tablesText(); after != before {
		sim.failWithTrace("Plan modified the tables")
	}
	for _, report := range planned {
		for _, f := range report.Findings {
			sim.tracef("plan: %s in %s: %s %s", f.Text, report.Target, f.Verdict, f.Reason)
		}
	}
	return planned
}

// checkPlan checks that the agent removed exactly the planned entries.
func (sim *simulator) checkPlan(planned []TargetReport) {
	for i, report := range planned {
		for _, f := range report.Findings {
			if f.Reason == verdict.IPInAnnotation && slices.ContainsFunc(slices.Collect(maps.Values(sim.localPods)),
				func(p podip.Pod) bool {
					return p.Phase == podip.PodPending && slices.Contains(p.AnnotatedIPs, f.IP)
				}) {
				continue // the annotation expired after the plan; the model has checked any removal
			}
			wantRemoved := f.Verdict == verdict.Remove && sim.targets[i].Enforce
			if wantRemoved {
				sim.stats.planned++
			}
			if wantRemoved == sim.tables[i].has(f.Text) {
				sim.failWithTrace("outcome for %s in %s differs from plan %s %s (%s)", f.Text, report.Target,
					f.Verdict, f.Reason, f.Message)
			}
		}
	}
}

// mustRemoveReason returns why a removable entry must have been removed by now. It returns "" if the release may have
// completed before the entry was written, or while the IP had another owner.
func (sim *simulator) mustRemoveReason(target *Target, t *simTable, e dataplane.Entry) string {
	ownerships := sim.model.ownerships(e.IP, simGrace)
	for _, s := range ownerships {
		if target.Scope == ScopeCluster && !s.primary {
			return "" // a secondary IP cannot be looked up
		}
		if s.unconfirmed {
			return "" // the agent may consider the IP held
		}
	}
	for _, uid := range slices.Sorted(maps.Keys(ownerships)) {
		s := ownerships[uid]
		if !s.certain || s.kind == "held" {
			continue
		}
		ready := s.readyAt(simGrace, sim.hasRuntime)
		scrubbed := sim.scrubbedAt[e.IP]
		inTime := t.added[e.Text].Before(ready) ||
			(!sim.hadErrors && !scrubbed.Before(s.since) && t.added[e.Text].Before(scrubbed.Add(simGrace)))
		free := target.Scope == ScopeNode || !sim.remoteClaimedAt[e.IP].After(s.since)
		for other, at := range sim.claimedAt[e.IP] {
			free = free && (!at.After(s.since) || (other == uid && s.kind == "sandboxLost" && !at.After(s.since)) ||
				other == "the sandbox of "+uid)
		}
		for other, at := range sim.sandboxLostAt[e.IP] {
			free = free && (!at.After(s.since) || (other == uid && s.kind == "sandboxLost"))
		}
		gone, isGone := sim.linkDeletedAt[e.Interface]
		_, byNode := sim.claimedAt[e.IP]["the node"]
		if inTime && (free || (isGone && gone.Before(ready) && !byNode)) {
			return fmt.Sprintf("ownership by pod %s is %q since %s", uid, s.kind, s.since.Sub(testutil.Epoch))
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
		left := r.Reason == verdict.SandboxLost
		for _, t := range sim.tables {
			left = left || slices.ContainsFunc(strings.Fields(t.entryTexts()), func(text string) bool {
				return newEntry("", text).IP == r.IP
			})
		}
		if !left {
			sim.failWithTrace("release of %s by %s is pending but has no entries", r.IP, r.Pod.UID)
		}
	}
	if left := sim.agent.tracker.Len(); left > len(sim.localPods)+len(sim.agent.Releases()) {
		sim.failWithTrace("tracker leaks pods: Len() = %d", left)
	}
}
