package app

import (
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

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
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
	showAll   bool
	maxStale  string
	batchSize int
	undoFile  string
}

func newSweepCommand(global *globalOptions) *cobra.Command {
	o := &sweepOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "sweep [PRESET|TARGET|RESOURCE]...",
		Short: "Remove stale entries and objects, after confirmation",
		Long: `Print a plan, ask for confirmation, wait for the grace period, and remove the approved entries and objects.

Each item is verified again before its removal. Items that become stale or change after the plan is printed are
skipped. Each removal is first saved to an undo file. This command needs no agents, and is safe to interrupt and repeat.

By default, it sweeps all presets whose resources are installed, or all targets of --config. A target whose own grace
period exceeds 5 minutes is skipped unless you name it.

With --yes, nothing is removed if a resource exceeds maxStale. Use --max-stale to override that limit.

The exit code is 1 if a target could not be evaluated or swept completely.`,
		Example: `  unstale sweep
  unstale sweep nri-plugins --dry-run
  unstale sweep --config unstale.yaml --yes --max-stale=100% --undo-file - >undo.jsonl`,
		ValidArgsFunction: o.completeTargets,
		RunE:              o.run,
	}
	o.targetOptions.addFlags(cmd)
	o.writeOptions.addFlags(cmd)
	addShowAllFlag(cmd, &o.showAll)
	flags := cmd.Flags()
	flags.StringVar(&o.maxStale, "max-stale", "", "Override maxStale, the `percentage` of a resource's entries that may be stale, such as 100%")
	flags.IntVar(&o.batchSize, "batch-size", sweep.DefaultBatchSize, "Maximum number of nodes whose entries are removed in one request")
	flags.StringVar(&o.undoFile, "undo-file", "", "Path of the undo `file` to create, or - for standard output. Defaults to unstale-undo-TIME.jsonl")
	return cmd
}

// validate checks the flags, and returns the value of --max-stale, or 0 if it is not set.
func (o *sweepOptions) validate() (maxStale config.Percent, _ error) {
	if o.maxStale != "" {
		err := maxStale.UnmarshalText([]byte(strings.TrimSuffix(o.maxStale, "%") + "%"))
		if err != nil || maxStale < 1 || maxStale > 100 {
			return 0, usageErrorf("invalid --max-stale %q: must be between 1%% and 100%%", o.maxStale)
		}
	}
	switch {
	case o.batchSize < 1 || o.batchSize > status.MaxRemovalsLimit:
		return 0, usageErrorf("invalid --batch-size %d: must be between 1 and %d", o.batchSize, status.MaxRemovalsLimit)
	case o.undoFile == stdioName && o.output.IsStructured():
		return 0, usageErrorf("--undo-file - and --output %s cannot both use standard output", o.output)
	}
	return maxStale, nil
}

func (o *sweepOptions) run(cmd *cobra.Command, args []string) error {
	maxStale, err := o.validate()
	if err != nil {
		return err
	}
	c, err := o.connect(cmd, args, func(c *cluster, resource kube.APIResource) ([]status.Target, error) {
		return nil, usageErrorf("no preset covers %s; generate a configuration, review it, and pass it with --config:\n  %s", resource, o.suggestCommand(cmd, "init", resource.String()))
	})
	if err != nil {
		return err
	}
	for i := range c.targets {
		if maxStale != 0 {
			c.targets[i].MaxStale = int(maxStale)
		}
	}
	ctx := cmd.Context()
	if o.isDryRun() {
		c.loadTracker(ctx)
	} else {
		stop, err := c.startTracker(ctx)
		if err != nil {
			return err
		}
		defer stop()
	}

	plan, err := o.printPlan(c, len(args) > 0)
	if err != nil {
		return err
	}
	// With --yes, the plan is not reviewed, so maxStale applies.
	if o.yes && len(plan.OverLimit) > 0 {
		return errors.New("nothing was removed, because the plan exceeds maxStale; if the nodes were deleted on purpose, pass --max-stale=100%")
	}
	if o.isDryRun() {
		return checkReports(plan.Reports)
	}
	result := &printer.Sweep{Header: c.newHeader("Sweep"), Approved: plan.Size(), Targets: plan.Reports, Planned: plan.Reports}
	if plan.Size() == 0 {
		return o.printResult(cmd, result)
	}

	clusterUID, err := c.client.ClusterUID(ctx)
	if err != nil {
		return fmt.Errorf("identify the cluster for the undo file: %w", err)
	}
	if approved, err := o.confirm(cmd, confirmationQuestion(plan, result.Context)); !approved {
		return err
	}
	if err := o.executePlan(c, plan, status.UndoLog{ClusterUID: clusterUID}, result); err != nil {
		return err
	}
	return o.printResult(cmd, result)
}

// printPlan creates and prints the plan. Unless the targets were named, it leaves out those with a long grace period.
func (o *sweepOptions) printPlan(c *cluster, named bool) (*sweep.Plan, error) {
	var included, deferred []status.Target
	for _, target := range c.targets {
		if !named && target.Mode == status.Enforce && target.GracePeriod > max(longGracePeriod, c.cfg.GracePeriod.Duration) {
			deferred = append(deferred, target)
		} else {
			included = append(included, target)
		}
	}
	deferredPlan, err := c.buildPlan(c.cmd.Context(), deferred)
	if err != nil {
		return nil, err
	}
	var hints []printer.Hint
	for i, report := range deferredPlan.Reports {
		if stale := report.Count(verdict.Remove); stale > 0 || report.State.Failed() {
			state := printer.Count(stale, "stale item")
			if report.State.Failed() {
				state = string(report.State)
			}
			description := fmt.Sprintf("Skipped %s (%s), because its grace period is %s. To sweep it", report.Target, state, deferred[i].GracePeriod)
			hints = append(hints, c.newHint(description, "sweep", report.Target))
		}
	}

	plan, err := c.buildPlan(c.cmd.Context(), included)
	if err != nil {
		return nil, err
	}
	c.warnings = append(c.warnings, plan.OverLimit...)
	out, format := o.planOutput(c.cmd, o.undoFile == stdioName)
	return plan, printer.Print(out, format, &printer.Plan{Header: c.newHeader("Plan"), Targets: plan.Reports, ShowAll: o.showAll, Hints: hints})
}

func confirmationQuestion(plan *sweep.Plan, contextName string) string {
	var items []string
	if plan.Entries > 0 {
		items = append(items, printer.Count(plan.Entries, "entry"))
	}
	if plan.Objects > 0 {
		items = append(items, printer.Count(plan.Objects, "object"))
	}
	return fmt.Sprintf("Remove %s from context %s?", strings.Join(items, " and "), document.Printable(contextName))
}

// executePlan removes the approved items, and records the outcome in result.
func (o *sweepOptions) executePlan(c *cluster, plan *sweep.Plan, undoLog status.UndoLog, result *printer.Sweep) error {
	writer, name, err := o.createUndoFile(c.cmd)
	if err != nil {
		return fmt.Errorf("create the undo file: %w; choose another with --undo-file", err)
	}
	undoLog.Save = writer.Write
	if o.verbosity > 0 {
		undoLog.Logger = newLogger(c.cmd.ErrOrStderr(), logFormatConsole, zap.InfoLevel)
	}

	showProgress := c.progress.Update
	if name == stdioName {
		// A container log merges both streams, so a progress line could end up inside a long undo record.
		showProgress = c.progress.Status
	}

	var removed atomic.Int64
	var agentsWarning sync.Once
	recordEvents := c.newEventRecorder()
	c.progress.Status("Verifying %s", printer.Count(plan.Size(), "item"))
	result.Targets, err = plan.Execute(c.cmd.Context(), sweep.ExecuteOptions{
		Undo:      undoLog,
		BatchSize: o.batchSize,
		BeforePass: func(ctx context.Context) {
			if _, err := c.refreshAgents(ctx); err != nil && ctx.Err() == nil {
				agentsWarning.Do(func() { c.progress.Println("Warning: %v", err) })
			}
		},
		Wait: func(ctx context.Context, deadline time.Time) { countDown(ctx, c.progress, deadline) },
		OnRemoved: func(report *status.TargetReport) {
			showProgress("Removed %d of %d", removed.Add(int64(report.Removed())), plan.Size())
			recordEvents(report)
		},
	})
	c.progress.Clear()
	if closeErr := writer.Close(); closeErr != nil {
		c.progress.Println("Warning: %v", closeErr) // each record has already been synced
	}
	if err != nil {
		return err
	}

	result.Removed = int(removed.Load())
	if !writer.Empty() {
		args := []string{name}
		if name == stdioName {
			args = []string{"FILE"}
		}
		if plan.Objects > 0 {
			args = append(args, "--create-objects")
		}
		result.UndoFile = name
		result.Hints = []printer.Hint{c.newHint("To restore them", "undo", args...)}
	}
	return nil
}

// createUndoFile returns a writer for --undo-file, and the name of the file. The default name includes a timestamp.
func (o *sweepOptions) createUndoFile(cmd *cobra.Command) (_ *undo.Writer, name string, err error) {
	name = o.undoFile
	if name == stdioName {
		return undo.NewWriter(cmd.OutOrStdout()), name, nil
	}
	if name == "" {
		name = time.Now().UTC().Format("unstale-undo-20060102T150405Z.jsonl")
	}
	writer, err := undo.Create(name)
	return writer, name, err
}

// countDown shows the remaining seconds until the deadline. It returns at the deadline, or when ctx is done.
func countDown(ctx context.Context, progress *printer.Progress, deadline time.Time) {
	progress.Println("Waiting for the grace period. Nothing is removed before %s. Press Ctrl-C to cancel.", deadline.Format("15:04:05 MST"))
	defer progress.Clear()
	for left := time.Until(deadline); left > 0 && ctx.Err() == nil; left = time.Until(deadline) {
		seconds := (left + time.Second - 1).Truncate(time.Second)
		progress.Status("Removal starts in %s", seconds)
		_ = kube.Sleep(ctx, left-seconds+time.Second)
	}
}

// newEventRecorder returns a function that records an Event for each deleted object in a report. It is synchronous,
// because client-go's broadcaster drops its queue when the process exits. After one failure, it warns and records no
// more.
func (c *cluster) newEventRecorder() func(*status.TargetReport) {
	var failed atomic.Bool
	ctx := context.WithoutCancel(c.cmd.Context())
	return func(report *status.TargetReport) {
		for _, r := range report.Resources {
			isDeletedObject := report.Kind == status.KindObjects && r.Removed > 0
			if !isDeletedObject || r.Type.Kind == "" || failed.Load() {
				continue
			}
			f := r.Findings[0]
			if err := c.client.CreateEvent(ctx, r.ObjectReference(), string(f.Reason), status.DeletionMessage(report.Target, f.Key)); err != nil && !failed.Swap(true) {
				c.progress.Println("Warning: deletions are not recorded as Events: %v", kube.Explain(err))
			}
		}
	}
}

// printResult prints the result, and returns an error if the sweep failed or timed out. Skipped items are not errors.
func (o *sweepOptions) printResult(cmd *cobra.Command, result *printer.Sweep) error {
	out := cmd.OutOrStdout()
	if o.undoFile == stdioName {
		out = cmd.ErrOrStderr()
	}
	if err := errors.Join(printer.Print(out, o.output, result), cmd.Context().Err(), checkReports(result.Targets)); err != nil {
		return err
	}
	if slices.ContainsFunc(result.Targets, func(t status.TargetReport) bool { return t.Count(verdict.Wait) > 0 }) {
		return errors.New("the result is incomplete: the grace period of some items kept restarting; run the sweep again")
	}
	return nil
}
