package app

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
)

const (
	// longGracePeriod is the grace period above which a target is swept only if it is named, because all other targets
	// would have to wait for it.
	longGracePeriod = 5 * time.Minute
	// stdioName is the file name for standard input or output.
	stdioName = "-"
)

type sweepOptions struct {
	targetOptions
	writeOptions
	showAll    bool
	maxStale   string
	batchSize  int
	undoFile   string
	holdReport string
}

func newSweepCommand(global *globalOptions) *cobra.Command {
	o := &sweepOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "sweep [PRESET|TARGET|RESOURCE]...",
		Short: "Remove stale entries and objects, after confirmation",
		Long: `Print a plan, ask for confirmation, and wait for the grace period, which is 60
seconds by default. Then remove the approved entries and objects that are still
stale and unchanged. Each removal is first saved to an undo file. This command
needs no agents, and is safe to interrupt and repeat.

By default, it sweeps all presets whose resources are installed, or all targets
of --config. A target that sets "mode: Report" is never swept.

A target with a grace period of more than 5 minutes is swept only if you name
it. For example, "sweep kured" waits for an hour before it releases kured's
lock. If you also pass --node, it waits only for the default grace period.

--node limits the sweep to one node, including its other names, such as its
short name. It also tells unstale that exactly this name was a Node. Every other
check still applies.

With --yes, nobody reviews the plan, so two more rules apply. If you pass
--config, the file must set "mode: Enforce". And if most entries of a resource
look stale, or agents are delaying its removals for that reason, that resource
is skipped. The others are cleaned, and the command exits with 1. Use
--max-stale to change that limit.

The exit code is also 1 if a target could not be swept completely. With --node,
it is 1 if the Node exists, or if some of its state remains. State that is kept
on purpose, by unstale.dev/keep or by "mode: Report", does not count.`,
		Example: `  unstale sweep
  unstale sweep nri-plugins --dry-run
  unstale sweep --node worker-7 --node worker-8
  unstale sweep --config unstale.yaml --yes --undo-file - >undo.jsonl`,
		ValidArgsFunction: completePresets,
		RunE:              o.run,
	}
	o.targetOptions.addFlags(cmd)
	o.addNodesFlag(cmd, nodesFlagUsage)
	o.writeOptions.addFlags(cmd, printer.Wide)
	addShowAllFlag(cmd, &o.showAll)
	flags := cmd.Flags()
	flags.StringVar(&o.maxStale, "max-stale", "",
		"With --yes, skip a resource if more than this `percentage` of its entries is stale. Overrides maxStale, which is 50% by default")
	flags.IntVar(&o.batchSize, "batch-size", sweep.DefaultBatchSize, "Maximum number of nodes whose entries are removed in one request, from 1 to 100")
	flags.StringVar(&o.holdReport, "hold-report", "",
		"With --yes, remember the skipped nodes in the SweepReport of this `name`, so that a sweep an hour later removes their state. The CronJob uses this")
	flags.StringVar(&o.undoFile, "undo-file", "",
		"Path of the undo `file` to create, or - for standard output. Defaults to unstale-undo-TIME.jsonl")
	return cmd
}

func (o *sweepOptions) run(cmd *cobra.Command, args []string) error {
	var maxStale config.Percent
	if o.maxStale != "" {
		err := maxStale.UnmarshalText([]byte(strings.TrimSuffix(o.maxStale, "%") + "%")) // the sign is optional in the flag
		if err != nil || maxStale < 1 || maxStale > 100 {
			return usageErrorf("invalid --max-stale %q: must be between 1%% and 100%%", o.maxStale)
		}
	}
	if o.batchSize < 1 || o.batchSize > sweep.DefaultBatchSize {
		return usageErrorf("invalid --batch-size %d: must be between 1 and %d", o.batchSize, sweep.DefaultBatchSize)
	}
	if o.holdReport != "" && !o.yes {
		return usageErrorf("--hold-report requires --yes")
	}
	o.stdoutReserved = o.undoFile == stdioName
	if o.stdoutReserved && o.output.IsStructured() {
		return usageErrorf("--undo-file - and --output %s cannot both use standard output", o.output)
	}

	c, err := o.connect(cmd, args)
	if err != nil {
		return err
	}
	for i := range c.targets {
		target := &c.targets[i]
		target.MaxStale = cmp.Or(int(maxStale), target.MaxStale)
		if !o.yes && !target.ReportOnly { // the top-level mode is about unattended removals
			target.Mode = status.Enforce
		}
		if len(args) > 0 && len(o.nodes) > 0 && c.isSweptOnlyByName(target) {
			c.addWarning(fmt.Errorf("with --node, %s waits for %s instead of %s; make sure that the machine is gone, and not rebooting",
				target.Name, c.cfg.GracePeriod.Duration, target.GracePeriod))
			target.GracePeriod = c.cfg.GracePeriod.Duration
		}
	}

	// A real sweep needs watches, to notice a node that comes back during the grace period.
	if o.isDryRun() {
		c.loadTracker(cmd.Context())
	} else {
		stop, err := c.startTracker(cmd.Context())
		if err != nil {
			return err
		}
		defer stop()
	}

	// A user who reviews the plan may approve more removals than maxStale allows. With --yes, there is no review.
	c.skipOverLimit = o.yes
	if o.holdReport != "" {
		if report, err := c.client.GetReport(cmd.Context(), o.holdReport); err == nil {
			c.earlierHolds = report.Status.JobStatus
		} else if !apierrors.IsNotFound(err) { // the first hold creates the report
			return err
		}
	}
	plan, skipped, err := o.buildAndPrintPlan(c, args)
	if err != nil {
		return err
	}
	recordErr := o.recordHolds(c, plan, false)
	if o.isDryRun() {
		err = checkReports(plan.Reports)
	} else {
		err = o.confirmAndExecute(c, plan, skipped)
	}
	if err == nil {
		recordErr = o.recordHolds(c, plan, true)
	}
	if len(skipped) == 0 {
		err = cmp.Or(err, c.checkInstalled(func(i int) status.State { return plan.Reports[i].State }))
	}
	return errors.Join(err, cmp.Or(recordErr, o.checkOverLimit(c, plan)))
}

// buildAndPrintPlan leaves out the targets with a long grace period unless they are named, and suggests separate sweeps.
// It also returns their reports.
func (o *sweepOptions) buildAndPrintPlan(c *cluster, args []string) (*sweep.Plan, []status.TargetReport, error) {
	var included, skipped []status.Target
	for _, target := range c.targets {
		if len(args) == 0 && target.Mode == status.Enforce && c.isSweptOnlyByName(&target) {
			skipped = append(skipped, target)
		} else {
			included = append(included, target)
		}
	}

	skippedPlan, err := c.buildPlan(c.cmd.Context(), skipped)
	if err != nil {
		return nil, nil, err
	}
	var hints []printer.Hint
	for i, report := range skippedPlan.Reports {
		summary := fmt.Sprint(report.Stale, " stale")
		if report.State.Failed() {
			summary = string(report.State)
		} else if report.Stale == 0 {
			continue
		}
		c.addWarning(fmt.Errorf("skipped %s (%s), because its grace period is %s", report.Target, summary, skipped[i].GracePeriod))
		if !report.State.Failed() {
			hints = append(hints, c.sweepHint("If the machine is gone, and not rebooting", argumentFor(&skipped[i])))
		}
	}

	plan, err := c.buildPlan(c.cmd.Context(), included)
	if err != nil {
		return nil, nil, err
	}
	c.warnAbout(plan, skippedPlan.Reports...)

	out, format := o.planOutput(c.cmd)
	printed := &printer.Plan{Header: c.newHeader("Plan"), Targets: plan.Reports, ShowAll: o.showAll, Hints: hints}
	return plan, skippedPlan.Reports, printed.Print(out, c.cmd.ErrOrStderr(), format)
}

// isSweptOnlyByName is true for a target that would delay all others. The configuration's default grace period never does.
func (c *cluster) isSweptOnlyByName(target *status.Target) bool {
	return !target.ReportOnly && target.GracePeriod > max(longGracePeriod, c.cfg.GracePeriod.Duration)
}
