package app

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
)

const stdioName = "-"

type sweepOptions struct {
	targetOptions
	writeOptions
	showAll   bool
	maxStale  string
	batchSize int
	undoFile  string

	stopped error // why checkAgents has ended the sweep early
}

func newSweepCommand(global *globalOptions) *cobra.Command {
	o := &sweepOptions{targetOptions: targetOptions{globalOptions: global, removes: true}}
	cmd := &cobra.Command{
		Use:   "sweep [PRESET|TARGET|RESOURCE]...",
		Short: "Remove stale entries and objects, after confirmation",
		Long: `Print a plan, ask for confirmation, and wait for the grace period, which is 60
seconds by default. Then remove the approved entries and objects that are still
stale and unchanged. Each removal is first saved to an undo file. This command
needs no agents, and is safe to interrupt and repeat.

It sweeps the targets of --config, except those that set "reportOnly: true".
Without --config, it sweeps the built-in presets whose resources are installed.
If the agents have a copy of a preset's target, the sweep obeys the limits of
that copy, including "reportOnly". It covers none of their other targets. To
exclude a resource from every sweep, annotate it with unstale.dev/keep=true.

A target with an unusually long grace period is swept only if you name it. For
example, "sweep kured" has a grace period of an hour. If you also pass --node,
it waits only for the default grace period.

--node limits the sweep to one node, including its other names, such as its
short name. It also tells unstale that exactly this name was a Node, and lets it
release the lock of a control plane Node. Every other check still applies.

With --yes, nobody reviews the plan, so more rules apply. If you pass --config,
only what the file lists under "enforce" is removed, and nothing if it is
paused. Otherwise, the sweep fails if the agents are paused, or if it cannot
read their limits. Also, a resource is skipped if more than half of the nodes in
it, and at least five, are gone, or if agents saw those nodes go in a mass
deletion within the last hour. The other resources are cleaned, and the command
exits with 1. Use --max-stale to change the share.

The exit code is also 1 if a target could not be swept completely. With --node,
it is 1 if the Node exists, or if some of its state remains. State that is kept
on purpose, by unstale.dev/keep or by "reportOnly", does not count.`,
		Example: `  unstale sweep
  unstale sweep nri-plugins --dry-run
  unstale sweep --node worker-7 --node worker-8
  unstale sweep --config unstale.yaml --yes --undo-file - >undo.jsonl`,
		ValidArgsFunction: completeNames(o.targetNames),
		RunE:              o.run,
	}
	o.targetOptions.addFlags(cmd)
	o.addNodesFlag(cmd, nodesFlagUsage)
	o.writeOptions.addFlags(cmd, printer.Wide)
	addShowAllFlag(cmd, &o.showAll)
	flags := cmd.Flags()
	flags.StringVar(&o.maxStale, "max-stale", "",
		"With --yes, skip a resource if more than this `percentage` of the nodes in it, and at least five, are gone. Overrides maxStale, which is 50% by default")
	flags.IntVar(&o.batchSize, "batch-size", sweep.DefaultBatchSize, "Maximum number of nodes whose entries are removed in one request, from 1 to 1000")
	flags.StringVar(&o.undoFile, "undo-file", "",
		"Path of the undo `file` to create, or - for standard output. Defaults to unstale-undo-TIME.jsonl")
	return cmd
}

// parseFlags returns the value of --max-stale, or zero.
func (o *sweepOptions) parseFlags() (maxStale config.Percent, err error) {
	if o.maxStale != "" {
		err := maxStale.UnmarshalText([]byte(strings.TrimSuffix(o.maxStale, "%") + "%")) // the sign is optional in the flag
		if err != nil || maxStale < 1 || maxStale > 100 {
			return 0, usageErrorf("invalid --max-stale %q: must be between 1%% and 100%%", o.maxStale)
		}
	}
	if o.batchSize < 1 || o.batchSize > sweep.DefaultBatchSize {
		return 0, usageErrorf("invalid --batch-size %d: must be between 1 and %d", o.batchSize, sweep.DefaultBatchSize)
	}
	o.stdoutReserved = o.undoFile == stdioName
	if o.stdoutReserved && o.output.IsStructured() {
		return 0, usageErrorf("--undo-file - and --output %s cannot both use standard output", o.output)
	}
	return maxStale, nil
}

func (o *sweepOptions) run(cmd *cobra.Command, args []string) error {
	maxStale, err := o.parseFlags()
	if err != nil {
		return err
	}
	c, err := o.connect(cmd, args)
	if err != nil {
		return err
	}
	request := sweep.Request{Reviewed: !o.yes, NamesTargets: len(args) > 0, MaxStale: int(maxStale), DefaultGracePeriod: c.cfg.GracePeriod.Duration}
	included, tooSlow, shortened := request.Select(c.Targets)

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

	if err := o.checkAgents(c); err != nil {
		return err
	}

	skipped, err := c.buildPlan(tooSlow, planOptions{skipOverLimit: o.yes, omitLive: true})
	if err != nil {
		return err
	}
	// A user who reviews the plan may approve more removals than maxStale allows. With --yes, there is no review.
	plan, err := c.buildPlan(included, planOptions{skipOverLimit: o.yes, omitLive: !o.showAll && !o.output.IsStructured()})
	if err != nil {
		return err
	}
	review := &advice.Plan{
		Selection: c.Selection, Adviser: c.adviser(), Planned: plan, Tracker: c.tracker,
		IsSweep: true, Skipped: skipped.Reports, Shortened: shortened,
	}
	warnings := review.Warnings()
	out, format := o.planOutput(cmd)
	printed := &printer.Plan{Header: c.newHeader("Plan", warnings), Targets: plan.Reports, OverLimit: plan.OverLimit, ShowAll: o.showAll}
	printed.Hints = c.lockHints(review)
	if err := printed.Print(out, cmd.ErrOrStderr(), format); err != nil {
		return err
	}

	if o.isDryRun() {
		err = checkReports(plan.Reports)
	} else {
		err = o.confirmAndExecute(c, c.newHeader("Sweep", warnings), plan, skipped.Reports)
	}
	if len(tooSlow) == 0 {
		err = cmp.Or(err, advice.CheckInstalled(c.Selection, func(i int) status.State { return plan.Reports[i].State }))
	}
	if n := len(plan.OverLimit); n > 0 && plan.SkipOverLimit {
		err = errors.Join(err, fmt.Errorf("skipped %s because of maxStale; if the nodes were deleted on purpose, pass --max-stale=100%%", phrase.Count(n, "resource")))
	}
	return err
}

// checkAgents fails if nobody reviews a sweep of the presets, and that sweep could act against the wishes of the agents' operator.
func (o *sweepOptions) checkAgents(c *cluster) error {
	if !o.yes || o.configFile != "" {
		return nil
	}
	reportsErr := c.releasesErr
	if reportsErr != nil { // the API server also forbids access to a resource that it does not serve
		if api, err := c.discover(); err == nil && !api.MayServe(v1alpha1.SweepReports.GroupResource()) {
			reportsErr = nil
		}
	}
	return advice.CheckUnreviewedSweep(c.Releases, c.freshReports(), reportsErr)
}
