package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/status/verdict"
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

// recordHolds updates the SweepReport of --hold-report, if there is one. See sweep.Plan.Holds.
func (o *sweepOptions) recordHolds(c *cluster, plan *sweep.Plan, swept bool) error {
	if o.holdReport == "" || o.isDryRun() || c.cfg.Mode != status.Enforce {
		return nil
	}
	holds, _ := plan.Holds(swept)
	if err := c.client.SetHolds(c.cmd.Context(), o.holdReport, holds); err != nil {
		return fmt.Errorf("record what maxStale holds, so that a later run can remove it: %w", err)
	}
	return nil
}

// checkOverLimit fails if maxStale keeps anything from an unattended sweep, unless the holds are routine.
func (o *sweepOptions) checkOverLimit(c *cluster, plan *sweep.Plan) error {
	if !o.yes || len(plan.OverLimit) == 0 {
		return nil
	}
	resources := printer.Count(len(plan.OverLimit), "resource")
	if o.holdReport == "" {
		return fmt.Errorf("skipped %s because of maxStale; if the nodes were deleted on purpose, pass --max-stale=100%%", resources)
	}
	_, end := plan.Holds(false)
	held := fmt.Sprintf("maxStale holds the removals from %s until %s, when a later run makes them", resources, end.UTC().Format(time.RFC3339))
	if plan.HoldsAreRoutine() {
		c.progress.Printf("%s. This is no failure, because the number of Nodes has not dropped sharply since the last run.", held)
		return nil
	}
	return fmt.Errorf("%s; if the Nodes were deleted by mistake, restore them before then, or suspend the CronJob and delete any running Job", held)
}

// confirmAndExecute returns nil and changes nothing if the user declines. An empty plan needs no approval.
func (o *sweepOptions) confirmAndExecute(c *cluster, plan *sweep.Plan, skipped []status.TargetReport) error {
	result := &printer.Sweep{
		Header:        c.newHeader("Sweep"),
		Approved:      plan.Size(),
		ApprovedKinds: printer.Tally{Entries: plan.Entries, Objects: plan.Objects},
		// executePlan replaces Targets with the outcome, which the output compares with Planned.
		Targets: plan.Reports,
		Planned: plan.Reports,
		Wide:    o.output == printer.Wide,
	}
	if plan.Size() == 0 {
		return o.printResult(c, result, skipped)
	}

	clusterUID, err := c.client.ClusterUID(c.cmd.Context())
	if err != nil {
		return fmt.Errorf("identify the cluster for the undo file: %w", err)
	}
	question := fmt.Sprintf("Remove %s from context %s?", result.ApprovedKinds, result.Context)
	if c.cfg.Mode != status.Enforce {
		question = "The file's mode is Report, so removals may have been stopped on purpose. " + question
	}
	approved, err := o.confirm(c.cmd, question)
	if err != nil || !approved {
		return err
	}

	if err := o.executePlan(c, plan, clusterUID, result); err != nil {
		return err
	}
	return o.printResult(c, result, skipped)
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

// executePlan stores the outcome in result, including failures of individual targets. After an error, nothing was removed.
func (o *sweepOptions) executePlan(c *cluster, plan *sweep.Plan, clusterUID types.UID, result *printer.Sweep) error {
	undoFile := cmp.Or(o.undoFile, time.Now().UTC().Format("unstale-undo-20060102T150405Z.jsonl"))
	var undoWriter *undo.Writer
	var err error
	if undoFile == stdioName {
		undoWriter = undo.NewWriter(c.cmd.OutOrStdout())
	} else if undoWriter, err = undo.Create(undoFile); err != nil {
		return fmt.Errorf("create the undo file: %w; choose another with --undo-file", err)
	}
	undoLog := status.UndoLog{ClusterUID: clusterUID, Save: undoWriter.Write}
	if o.verbosity > 0 {
		undoLog.Logger = newLogger(c.cmd.ErrOrStderr(), logFormatConsole, zap.InfoLevel)
	}

	run := &sweepRun{cluster: c, planned: plan.Size(), undoOnStdout: o.stdoutReserved}
	c.progress.Status("Verifying %s", result.ApprovedKinds)
	result.Targets, err = plan.Execute(c.cmd.Context(), sweep.ExecuteOptions{
		Undo:       undoLog,
		BatchSize:  o.batchSize,
		BeforePass: run.refreshAgents,
		Wait:       run.countDown,
		OnRemoved:  run.reportRemovals,
	})
	c.progress.Clear()
	if closeErr := undoWriter.Close(); closeErr != nil {
		c.progress.Printf("Warning: %v", closeErr) // not fatal, because each record has already been synced
	}
	if err != nil {
		return err
	}

	result.Removed = int(run.removed.Load())
	if undoWriter.Empty() {
		return nil
	}
	result.UndoFile = undoFile
	if undoFile == stdioName {
		return nil // only the user knows where standard output was saved
	}
	args := []string{undoFile}
	if plan.Objects > 0 {
		args = append(args, "--create-objects")
	}
	result.Hints = []printer.Hint{c.newHint("Restore them", "undo", args...)}
	return nil
}

// sweepRun implements the callbacks of sweep.Plan.Execute. It is safe for concurrent use.
type sweepRun struct {
	cluster      *cluster
	planned      int
	undoOnStdout bool

	removed       atomic.Int64
	agentsWarning sync.Once
}

func (r *sweepRun) refreshAgents(ctx context.Context) {
	err := r.cluster.refreshAgents(ctx)
	if err != nil && ctx.Err() == nil {
		r.agentsWarning.Do(func() { r.cluster.progress.Printf("Warning: %v", err) })
	}
}

func (r *sweepRun) countDown(ctx context.Context, deadline time.Time) {
	progress := r.cluster.progress
	cancelHint := ""
	if printer.IsTerminal(r.cluster.cmd.ErrOrStderr()) {
		cancelHint = " Press Ctrl-C to cancel."
	}
	progress.Printf("Waiting for the grace period, until %s.%s", deadline.Format("15:04:05 MST"), cancelHint)
	defer progress.Clear()

	for ctx.Err() == nil {
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return
		}
		roundedUp := (remaining + time.Second - 1).Truncate(time.Second)
		progress.Status("Removal starts in %s", roundedUp)
		_ = sleep.For(ctx, remaining-(roundedUp-time.Second)) // until the displayed number changes
	}
}

func (r *sweepRun) reportRemovals(report *status.TargetReport) {
	removed := r.removed.Add(int64(report.Removed()))
	if r.undoOnStdout {
		// Unlike Update, Status prints only to a terminal. A container log merges standard output and standard error,
		// so a progress line could end up inside a long undo record.
		r.cluster.progress.Status("Removed %d of %d", removed, r.planned)
	} else {
		r.cluster.progress.Update("Removed %d of %d", removed, r.planned)
	}
}

// printResult fails if the sweep is incomplete. Skipping an item that the user did not approve is not an error.
func (o *sweepOptions) printResult(c *cluster, result *printer.Sweep, skipped []status.TargetReport) error {
	cmd := c.cmd
	out := cmd.OutOrStdout()
	if o.stdoutReserved {
		out = cmd.ErrOrStderr()
	}
	printErr := printer.Print(out, o.output, result)
	if err := errors.Join(printErr, cmd.Context().Err(), checkReports(result.Targets)); err != nil {
		return err
	}

	hasWaitingItems := func(report status.TargetReport) bool { return report.Count(verdict.Wait) > 0 }
	if slices.ContainsFunc(result.Targets, hasWaitingItems) {
		return errors.New("the result is incomplete: some grace periods kept restarting; run the sweep again")
	}
	return c.checkNodesSwept(slices.Concat(result.Targets, skipped))
}

// checkNodesSwept fails if a sweep with --node has left state that was not meant to stay.
func (c *cluster) checkNodesSwept(reports []status.TargetReport) error {
	if len(c.opts.nodes) == 0 {
		return nil
	}
	var problems []string
	for _, node := range c.opts.nodes {
		if o := c.tracker.Lookup(node); o.Exists() {
			problems = append(problems, "the Node "+o.Node+" exists")
		}
	}
	for _, report := range reports {
		var left printer.Tally
		for f := range report.Findings() {
			// An unverified alias need not mean the node. It may be the name of its pool.
			isNamed := slices.Contains(c.opts.nodes, f.Key) || slices.ContainsFunc(c.opts.nodes, (&status.Item{Node: f.Key}).IsTruncationOf)
			if !f.Removed && f.Class != v1alpha1.Live && f.Reason != verdict.KeptByAnnotation && (isNamed || f.Reason != verdict.UnknownName) {
				left.Add(f.Entries, report.Kind == status.KindObjects)
			}
		}
		switch {
		case report.State.Failed():
			problems = append(problems, fmt.Sprintf("%s is %s", report.Target, report.State))
		case left.Total() > 0 && !c.target(report.Target).ReportOnly:
			problems = append(problems, report.Target+" still has "+left.String())
		}
	}
	return incompleteError(problems)
}

// isSweptOnlyByName is true for a target that would delay all others. The configuration's default grace period never does.
func (c *cluster) isSweptOnlyByName(target *status.Target) bool {
	return !target.ReportOnly && target.GracePeriod > max(longGracePeriod, c.cfg.GracePeriod.Duration)
}
