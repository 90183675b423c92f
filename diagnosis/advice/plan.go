package advice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// Plan is all that the warnings and the hints of a plan or a sweep depend on.
type Plan struct {
	*selection.Selection
	Adviser *Adviser
	// Planned has a report for each target, except for those in Skipped.
	Planned *sweep.Plan
	// Tracker must be loaded.
	Tracker *liveness.Tracker

	// IsSweep is false for the plan command, which also sets neither of the remaining fields. See sweep.Request.Select for those.
	IsSweep   bool
	Skipped   []status.TargetReport
	Shortened []status.Target
}

// planWarnings holds the warnings in the order of the output. The last is the closest to a sweep's question.
var planWarnings = []func(*Plan, *warnings){
	limitedToPresets,
	limitedByFlags,
	func(p *Plan, w *warnings) { w.add(p.Adviser.Warnings...) },
	skippedBySweep,
	overMaxStale,
	unservedResources,
	lockConditions,
	locksThatAgentsRelease,
	pauses,
	notEnforced,
	namedNodes,
	func(p *Plan, w *warnings) { p.warnOfSkippedLocks(w, p.skippedByPlan()) },
	beyondTheAgents,
}

// Warnings returns each warning once.
func (p *Plan) Warnings() []string {
	var w warnings
	for _, rule := range planWarnings {
		rule(p, &w)
	}
	return w
}

type warnings []string

func (w *warnings) add(texts ...string) {
	for _, text := range texts {
		if !slices.Contains(*w, text) {
			*w = append(*w, text)
		}
	}
}

func limitedToPresets(p *Plan, w *warnings) {
	for _, r := range p.Releases {
		if len(r.Adapted) > 0 {
			w.add(fmt.Sprintf("the agents have adapted %s, so this sweep removes only what both they and the preset would; "+
				"to use their version alone, pass %s", phrase.List(r.Adapted, 3), ConfigFlag(r)))
		}
		if len(r.Excluded) > 0 {
			w.add(DescribeExcludedTargets(r))
		}
	}
}

func limitedByFlags(p *Plan, w *warnings) {
	for _, name := range p.Outside {
		if p.NamesTargets {
			w.add(fmt.Sprintf("target %s was skipped, because it is outside namespace %s", name, p.Scope.Namespace))
		}
	}
	for _, target := range p.Shortened {
		w.add(fmt.Sprintf("with --node, the sweep of %s waits for %s instead of %s; make sure that the machine is gone, and not rebooting",
			p.argument(target.Name), p.Config.GracePeriod, target.GracePeriod))
	}
}

func skippedBySweep(p *Plan, w *warnings) {
	for _, report := range p.Skipped {
		if report.State.Failed() {
			w.add(fmt.Sprintf("skipped %s (%s), because its grace period is %s", p.argument(report.Target), report.State, p.Target(report.Target).GracePeriod))
		}
	}
	p.warnOfSkippedLocks(w, p.Skipped)
}

func (p *Plan) warnOfSkippedLocks(w *warnings, skipped []status.TargetReport) {
	for _, report := range skipped {
		holders := lockHolders(&report)
		if len(holders) == 0 {
			continue
		}
		who := holders[0]
		if len(holders) > 1 {
			who += " and " + phrase.Count(len(holders)-1, "more node")
		}
		unless := "that target, whose grace period is " + p.Target(report.Target).GracePeriod.String()
		if report.Stale == 0 { // the name is unverified, or that of a control plane Node
			unless = "that target and --node"
		}
		w.add(fmt.Sprintf("a sweep skips %s for %s unless you pass %s", p.argument(report.Target), who, unless))
	}
}

func overMaxStale(p *Plan, w *warnings) {
	for _, over := range p.Planned.OverLimit {
		w.add(over.Message)
	}
}

func unservedResources(p *Plan, w *warnings) {
	for _, resource := range slices.Sorted(maps.Keys(p.Unserved)) {
		w.add(fmt.Sprintf("%s was not checked: %v", resource, p.Unserved[resource]))
	}
}

func lockConditions(p *Plan, w *warnings) {
	for _, report := range p.Planned.Reports {
		if report.Stale == 0 || !p.Target(report.Target).Lock {
			continue
		}
		w.add(fmt.Sprintf("before a sweep releases the lock of %s, check that %s; also check that %s",
			p.argument(report.Target), controlPlaneIsComplete, noBadUpdateAwaits))
		if report.Mode != status.Enforce && !p.mayBeEnforced(report.Target) {
			w.add(fmt.Sprintf("with this configuration, agents may not release the lock of %s, because nodeRecovery deletes Nodes with "+
				"confirm: Label; only a sweep without --yes can", p.argument(report.Target)))
		}
	}
}

func locksThatAgentsRelease(p *Plan, w *warnings) {
	wasWorker := func(holder string) bool { return !p.Tracker.Lookup(holder).WasControlPlane }
	for _, report := range slices.Concat(p.Planned.Reports, p.Skipped) {
		// Without a fresh report, the agents may have seen the deletion of a holder that is unverified here.
		mayBeStale := report.Stale > 0 || len(p.Adviser.Reports) == 0
		if p.Target(report.Target).Lock && mayBeStale && slices.ContainsFunc(lockHolders(&report), wasWorker) {
			kind := cmp.Or(report.Resources[0].Type.Kind, "object") // a list of metadata omits the kind
			p.Adviser.warnOfRelease(w, report.Target, kind)
		}
	}
}

func pauses(p *Plan, w *warnings) {
	if p.Config.Paused {
		w.add(fmt.Sprintf("%s is paused, so removals were stopped on purpose; with this configuration, agents and sweeps with --yes remove nothing", p.Config.Source))
	} else if err := checkNotPaused(p.Releases, p.Adviser.Reports); err != nil {
		w.add(err.Error() + "; their pause stops neither a sweep that asks, nor one with a configuration of its own")
	}
}

func notEnforced(p *Plan, w *warnings) {
	var own, ofAgents []string
	for _, report := range p.Planned.Reports {
		switch cfg := p.ConfigOf(report.Target); {
		case report.Stale == 0 || report.Mode == status.Enforce:
		case cfg.Paused || !p.mayBeEnforced(report.Target): // those have their own warnings
		case cfg == &p.Config:
			own = append(own, p.argument(report.Target))
		default:
			ofAgents = append(ofAgents, report.Target)
		}
	}
	if len(own) > 0 {
		w.add(fmt.Sprintf("with this configuration, agents and sweeps with --yes remove nothing from %s; "+
			"to change that, add the preset or the target to enforce", strings.Join(own, ", ")))
	}
	if len(ofAgents) > 0 {
		w.add(fmt.Sprintf("the agents only report the stale state in %s; to have them remove it, add those targets to enforce", strings.Join(ofAgents, ", ")))
	}
}

func namedNodes(p *Plan, w *warnings) {
	var found []string
	for _, report := range slices.Concat(p.Planned.Reports, p.Skipped) {
		for f := range report.Findings() {
			found = append(found, f.Key)
		}
	}
	for _, node := range p.Nodes {
		switch existing := p.Tracker.Lookup(node).Node; {
		case existing == node:
			w.add(fmt.Sprintf("the Node %s exists, so its state is kept", node))
		case existing != "":
			w.add(fmt.Sprintf("%s is an alias of the existing Node %s, so its state is kept", node, existing))
		case !slices.ContainsFunc(found, selection.NodeMatcher(p.Tracker, node)):
			w.add(fmt.Sprintf("found no state of %s in the targets", node))
		}
	}
}

func beyondTheAgents(p *Plan, w *warnings) {
	shown, _ := p.Divide()
	for _, r := range p.Releases {
		exceedsAgents := func(report status.TargetReport) bool {
			target := p.Target(report.Target)
			removes := target.FromPreset && report.Mode == status.Enforce && report.Count(verdict.Remove) > 0
			return removes && !slices.ContainsFunc(r.Targets, func(theirs status.Target) bool { return selection.Covers(&theirs, target) })
		}
		// Even an outdated report shows that someone has chosen targets. An invalid configuration lets no agent start and report.
		if (len(r.Report.Status.Targets) > 0 || r.Err != nil) && slices.ContainsFunc(shown, exceedsAgents) {
			w.add(fmt.Sprintf("this plan uses the built-in presets, so it may include state that the agents of SweepReport %s "+
				"leave out on purpose; to exclude that state, pass %s", r.Report.Name, configFlagOrError(r)))
		}
	}
}

func (p *Plan) argument(target string) string { return p.Adviser.Target(target).Argument }

func (p *Plan) mayBeEnforced(target string) bool {
	return !p.Target(target).Lock || p.ConfigOf(target).MayEnforceLocks
}

// sweepWouldSkip is for the plan command, which reads even the targets that a sweep with the same arguments would skip.
func (p *Plan) sweepWouldSkip(report status.TargetReport) bool {
	return !p.IsSweep && !p.NamesTargets && p.Adviser.Target(report.Target).SweptOnlyByName
}

func (p *Plan) skippedByPlan() []status.TargetReport {
	return slices.DeleteFunc(slices.Clone(p.Planned.Reports), func(report status.TargetReport) bool { return !p.sweepWouldSkip(report) })
}

// Divide returns the reports that the output shows, and the others. With --node, a plan is that of the same sweep. Without it, the
// plan also shows what only agents would remove. A failed target is always shown, so that its error is.
func (p *Plan) Divide() (shown, hidden []status.TargetReport) {
	shown = []status.TargetReport{} // not null in JSON
	for _, report := range p.Planned.Reports {
		if p.sweepWouldSkip(report) && len(p.Nodes) > 0 && !report.State.Failed() {
			hidden = append(hidden, report)
		} else {
			shown = append(shown, report)
		}
	}
	return shown, hidden
}

// LocksToReview is the counterpart of LockToReview for a plan. It returns a holder for each target that a sweep skips.
func (p *Plan) LocksToReview() (nodes []string) {
	for _, report := range slices.Concat(p.Skipped, p.skippedByPlan()) {
		if holders := lockHolders(&report); len(holders) > 0 {
			nodes = append(nodes, holders[0])
		}
	}
	return nodes
}

// Removals returns the sweeps that carry out a plan with the given arguments, except for its --node.
func (p *Plan) Removals(args []string) []Removal {
	var swept []string // enforced or not, because a sweep that asks ignores enforce
	reports := map[string]status.TargetReport{}
	for _, report := range p.Planned.Reports {
		if report.Stale > 0 && !p.sweepWouldSkip(report) {
			swept, reports[report.Target] = append(swept, report.Target), report
		}
	}
	return p.Adviser.forEachConfig(swept, func(targets []string, mustNameTargets bool) Removal {
		removal := Removal{Args: slices.Clone(args)}
		if mustNameTargets {
			removal.Args = p.Adviser.arguments(targets)
		}
		for _, name := range targets {
			removal.Add(int(reports[name].Stale), reports[name].Kind == status.KindObjects)
		}
		return removal
	})
}
