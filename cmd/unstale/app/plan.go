package app

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/sweep"
)

// planOutputOptions holds the output flags of plan and kernel plan.
type planOutputOptions struct {
	output   printer.Format
	showAll  bool
	exitCode bool
}

func (o *planOutputOptions) addFlags(cmd *cobra.Command) {
	addOutputFlag(cmd, &o.output, printer.Wide, printer.Name)
	addShowAllFlag(cmd, &o.showAll)
	cmd.Flags().BoolVar(&o.exitCode, "exit-code", false, "Exit with code 3 if anything is not live. Objects with the annotation unstale.dev/keep=true do not count")
}

func addShowAllFlag(cmd *cobra.Command, showAll *bool) {
	cmd.Flags().BoolVar(showAll, "all", false, "Also list live entries, and combine no rows or warnings")
}

// printPlan fails if the plan is incomplete, or with --exit-code if an item is not live, even in a skipped target.
func (o *planOutputOptions) printPlan(cmd *cobra.Command, plan *printer.Plan, skipped ...status.TargetReport) error {
	plan.ShowAll = o.showAll
	if err := plan.Print(cmd.OutOrStdout(), cmd.ErrOrStderr(), o.output); err != nil {
		return err
	}
	if err := checkReports(plan.Targets); err != nil {
		return err
	}
	if o.exitCode && slices.ContainsFunc(slices.Concat(plan.Targets, skipped), func(t status.TargetReport) bool { return t.NeedsAttention() }) {
		return &exitError{code: exitAttention}
	}
	return nil
}

func newPlanCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	out := &planOutputOptions{}
	cmd := &cobra.Command{
		Use:   "plan [PRESET|TARGET|RESOURCE]...",
		Short: "Show what would be removed, and why the rest is kept",
		Long: `Show what a sweep would remove, and why it would keep the rest. This command
changes nothing. Unlike a scan, it reads only the targets, which are the rules
that say where per-node state is stored.

Each entry or object is in one class. It is live if its Node exists, and stale
if its Node is deleted. It is blocked if its Node is deleted but something else
protects it, such as a finalizer. It is unverified if no Node has its name, and
nothing shows that one ever did.

By default, it evaluates the presets whose resources are installed, and the
agents' own targets. With --config, it evaluates only the targets of that
configuration. For a resource without a target, run init first.

If --config enables nodeRecovery, the plan includes the earliest action for each
unhealthy Node. It assumes that gossip does not reach the Node's agent and that
its Lease is not renewed, which only agents can verify.

The exit code is 1 if a target could not be evaluated completely.`,
		Example: `  unstale plan
  unstale plan nri-plugins -n kube-system
  unstale plan --node worker-7
  unstale plan --config unstale.yaml -o json`,
		ValidArgsFunction: completeNames(o.targetNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return runPlan(cmd, args, o, out) },
	}
	o.addFlags(cmd)
	o.addNodesFlag(cmd, nodesFlagUsage)
	out.addFlags(cmd)
	return cmd
}

func runPlan(cmd *cobra.Command, args []string, o *targetOptions, out *planOutputOptions) error {
	c, err := o.connect(cmd, args)
	if err != nil {
		return err
	}
	ctx := cmd.Context()
	c.loadTracker(ctx)
	plan, err := c.buildPlan(ctx, c.targets, planOptions{listsLive: out.showAll || out.output.IsStructured()})
	if err != nil {
		return err
	}
	c.warnAbout(plan)

	reports, skipped := []status.TargetReport{}, []status.TargetReport{}
	var swept []status.TargetReport // enforced or not, because a sweep that asks ignores enforce
	for i, report := range plan.Reports {
		isSwept := c.namesTargets || !c.isSweptOnlyByName(&c.targets[i])
		if isSwept && report.Stale > 0 {
			swept = append(swept, report)
		}
		// With --node, the plan is that of the same sweep. Without it, the plan also shows what only agents would remove.
		// A failed target always stays, so that its error is shown.
		if !isSwept && len(o.nodes) > 0 && !report.State.Failed() {
			skipped = append(skipped, report)
		} else {
			reports = append(reports, report)
		}
	}
	coversEverything := len(args) == 0 && len(o.nodes) == 0 && o.scope() == (scan.Scope{})
	if c.cfg.NodeRecovery != nil && coversEverything {
		recovery := noderecovery.New(c.cfg.RecoveryOptions(o.userAgent()), c.client, zap.NewNop())
		reports = append(reports, recovery.Plan(ctx))
	}

	hints := append(c.suggestSweeps(swept, args), c.explainSkippedLocks(plan.Reports)...)
	c.warnAboutBuiltinPresets(reports)
	err = out.printPlan(cmd, &printer.Plan{Header: c.newHeader("Plan"), Targets: reports, OverLimit: plan.OverLimit, Hints: hints}, skipped...)
	if err == nil && out.exitCode {
		err = c.checkAgentTargets()
	}
	return cmp.Or(err, c.checkInstalled(func(i int) status.State { return plan.Reports[i].State }))
}

// suggestSweeps returns one sweep for each configuration that the reports' targets come from. args holds the arguments of the plan.
func (c *cluster) suggestSweeps(reports []status.TargetReport, args []string) (hints []printer.Hint) {
	byFlag := map[string][]status.TargetReport{}
	for _, report := range reports {
		flag := c.configFlagFor(report.Target)
		byFlag[flag] = append(byFlag[flag], report)
	}
	for _, flag := range slices.Sorted(maps.Keys(byFlag)) {
		var stale status.Tally
		var sweepArgs []string
		for _, report := range byFlag[flag] {
			stale.Add(int(report.Stale), report.Kind == status.KindObjects)
			sweepArgs = append(sweepArgs, config.ArgumentFor(c.target(report.Target)))
		}
		if flag != "" {
			sweepArgs = append(sweepArgs, flag)
		} else if len(byFlag) == 1 {
			sweepArgs = slices.Clone(args)
		}
		for _, node := range c.opts.nodes {
			sweepArgs = append(sweepArgs, "--node="+node)
		}
		hints = append(hints, c.newHint("Remove "+printer.Describe(stale), "sweep", sweepArgs...))
	}
	return hints
}

// explainSkippedLocks warns about what a sweep leaves in the targets that it must be given by name, and suggests the command that
// the scan does.
func (c *cluster) explainSkippedLocks(reports []status.TargetReport) (hints []printer.Hint) {
	for i := range reports {
		target, holders := c.target(reports[i].Target), advice.LockHolders(&reports[i])
		if c.namesTargets || !c.isSweptOnlyByName(target) || len(holders) == 0 {
			continue
		}
		who := holders[0]
		if len(holders) > 1 {
			who += " and " + phrase.Count(len(holders)-1, "more node")
		}
		if reports[i].Stale > 0 {
			c.addWarning(fmt.Errorf("a sweep skips %s for %s unless you pass that target, whose grace period is %s", config.ArgumentFor(target), who, target.GracePeriod))
		} else { // the name is unverified, or that of a control plane Node
			c.addWarning(fmt.Errorf("a sweep skips %s for %s unless you pass that target and --node", config.ArgumentFor(target), who))
		}
		hints = append(hints, c.newHint(reviewLock, "why", holders[0]))
	}
	return hints
}

// warnAbout adds the warnings about maxStale, locks, enforce, paused and --node. skipped has the reports of targets outside the plan.
func (c *cluster) warnAbout(plan *sweep.Plan, skipped ...status.TargetReport) {
	for _, over := range plan.OverLimit { // several targets can have the same resource
		c.addWarning(errors.New(over.Message))
	}
	for _, resource := range slices.Sorted(maps.Keys(c.unserved)) {
		c.addWarning(fmt.Errorf("%s was not checked: %w", resource, c.unserved[resource]))
	}
	var reported, reportedByAgents []string
	for _, report := range plan.Reports {
		if report.Stale == 0 {
			continue
		}
		target := c.target(report.Target)
		if target.Lock {
			c.addWarning(fmt.Errorf("before a sweep releases the lock of %s, check that %s; also check that %s",
				config.ArgumentFor(target), advice.ControlPlaneIsComplete, advice.NoBadUpdateAwaits))
		}
		switch cfg, _ := c.configOf(target.Name); {
		case report.Mode == status.Enforce:
		case target.Lock && !cfg.MayEnforceLocks():
			c.addWarning(fmt.Errorf("with this configuration, agents may not release the lock of %s, because nodeRecovery deletes Nodes with "+
				"confirm: Label; only a sweep without --yes can", config.ArgumentFor(target)))
		case cfg.Paused:
		case cfg != c.cfg:
			reportedByAgents = append(reportedByAgents, target.Name)
		default:
			reported = append(reported, config.ArgumentFor(target))
		}
	}
	wasWorker := func(holder string) bool { return !c.tracker.Lookup(holder).WasControlPlane }
	for _, report := range slices.Concat(plan.Reports, skipped) {
		// Without a fresh report, the agents may have seen the deletion of a holder that is unverified here.
		mayBeStale := report.Stale > 0 || len(c.freshReports()) == 0
		if target := c.target(report.Target); target.Lock && mayBeStale && slices.ContainsFunc(advice.LockHolders(&report), wasWorker) {
			c.warnAboutRelease(target, cmp.Or(report.Resources[0].Type.Kind, "object")) // a list of metadata omits the kind
		}
	}
	if paused := pausedReports(c.freshReports()); len(paused) > 0 && !c.cfg.Paused {
		c.addWarning(fmt.Errorf("agents of SweepReport %s are paused, so someone may have stopped removals on purpose; their pause does not stop a sweep",
			strings.Join(paused, ", ")))
	}
	if c.cfg.Paused {
		c.addWarning(fmt.Errorf("%s is paused, so removals were stopped on purpose; with this configuration, agents and sweeps with --yes remove nothing", c.opts.configFile))
	}
	if len(reported) > 0 {
		c.addWarning(fmt.Errorf("with this configuration, agents and sweeps with --yes remove nothing from %s; "+
			"to change that, add the preset or the target to enforce", strings.Join(reported, ", ")))
	}
	if len(reportedByAgents) > 0 {
		c.addWarning(fmt.Errorf("the agents only report the stale state in %s; to have them remove it, add those targets to enforce",
			strings.Join(reportedByAgents, ", ")))
	}

	var found []string
	for _, report := range slices.Concat(plan.Reports, skipped) {
		for f := range report.Findings() {
			found = append(found, f.Key)
		}
	}
	for _, node := range c.opts.nodes {
		switch existing := c.tracker.Lookup(node).Node; {
		case existing == node:
			c.addWarning(fmt.Errorf("the Node %s exists, so its state is kept", node))
		case existing != "":
			c.addWarning(fmt.Errorf("%s is an alias of the existing Node %s, so its state is kept", node, existing))
		case !slices.ContainsFunc(found, nodeMatcher(c.tracker, node)):
			c.addWarning(fmt.Errorf("found no state of %s in the targets", node))
		}
	}
}

// warnAboutRelease says how to stop the agents from releasing a lock, unless the cluster has none. kind is that of the object with the lock.
// It is a warning, because an urgent step hides the advice. It says "if", because the agents can have a renamed copy of the target.
func (c *cluster) warnAboutRelease(target *status.Target, kind string) {
	hasNoAgents := c.agents != nil && c.agents.FoundNoReport()
	if hasNoAgents || target.ReportOnly {
		return
	}
	c.addWarning(fmt.Errorf("if agents enforce %s, they can release a deleted Node's lock without asking; to stop them, annotate its %s "+
		"with %s=true, which also hides it from the scan until you remove the annotation", config.ArgumentFor(target), kind, document.KeepAnnotation))
}

// pausedReports returns the names of the reports in which some running agent is paused.
func pausedReports(reports []*v1alpha1.SweepReport) (names []string) {
	for _, report := range reports {
		if report.Status.IsAnyAgentPaused() {
			names = append(names, report.Name)
		}
	}
	return names
}
