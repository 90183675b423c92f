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

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/undo"
)

// confirmAndExecute returns nil and changes nothing if the user declines. An empty plan needs no approval.
func (o *sweepOptions) confirmAndExecute(c *cluster, header printer.Header, plan *sweep.Plan, skipped []status.TargetReport) error {
	result := &printer.Sweep{
		Header:        header,
		Approved:      plan.Tally.Total(),
		ApprovedKinds: plan.Tally,
		// executePlan replaces Targets with the outcome, which the output compares with Planned.
		Targets: plan.Reports,
		Planned: plan.Reports,
		Wide:    o.output == printer.Wide,
	}
	if plan.Tally.Total() == 0 {
		return o.printResult(c, result, skipped)
	}

	clusterUID, err := c.client.ClusterUID(c.cmd.Context())
	if err != nil {
		return fmt.Errorf("identify the cluster for the undo file: %w", err)
	}
	approved, err := o.confirm(c.cmd, fmt.Sprintf("Remove %s from context %s?", printer.Describe(plan.Tally), result.Context))
	if err != nil || !approved {
		return err
	}

	if err := o.executePlan(c, plan, clusterUID, result); err != nil {
		return err
	}
	return o.printResult(c, result, skipped)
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
	var attempted atomic.Int64 // entries and objects that a write may have removed; a retry counts them again
	undoLog := status.UndoLog{ClusterUID: clusterUID, Save: func(records ...status.UndoRecord) error {
		for _, record := range records {
			attempted.Add(int64(max(len(record.Entries), 1)))
		}
		return undoWriter.Write(records...)
	}}
	if o.verbosity > 0 {
		undoLog.Logger = newLogger(c.cmd.ErrOrStderr(), logFormatConsole, zap.InfoLevel)
	}

	var removed atomic.Int64
	var agentsWarning sync.Once // comparing the texts would not do, because they include the age of a heartbeat
	c.progress.Status("Verifying %s", printer.Describe(plan.Tally))
	ctx, stop := context.WithCancelCause(c.cmd.Context())
	defer stop(nil)
	result.Targets, err = plan.Execute(ctx, sweep.ExecuteOptions{
		Undo:      undoLog,
		BatchSize: o.batchSize,
		BeforePass: func(ctx context.Context) {
			if err := c.refreshAgents(ctx); err != nil && ctx.Err() == nil && c.agentsErr == nil {
				agentsWarning.Do(func() { c.progress.Printf("Warning: %v", err) })
			}
			if err := o.checkAgents(c); err != nil { // a grace period can take an hour
				stop(err)
			}
		},
		Wait: c.countDown,
		OnRemoved: func(report *status.TargetReport) {
			c.progress.Update("Removed %d of %d", removed.Add(int64(report.Removed())), plan.Tally.Total())
		},
	})
	c.progress.Clear()
	if c.cmd.Context().Err() == nil {
		o.stopped = context.Cause(ctx)
	}
	if closeErr := undoWriter.Close(); closeErr != nil {
		c.progress.Printf("Warning: %v", closeErr) // not fatal, because each record has already been synced
	}
	if err != nil {
		return err
	}

	result.Removed, result.Unrestorable = int(removed.Load()), undo.CountUnrestorable(result.Targets)
	if undoWriter.Empty() {
		return nil
	}
	result.UndoFile = undoFile
	if undoFile == stdioName {
		return nil // only the user knows where standard output was saved
	}
	description := "Restore them"
	switch restorable := result.Removed - result.Unrestorable; {
	case result.Unrestorable == int(attempted.Load()):
		return nil
	case restorable == 0: // Removed counts only confirmed writes, and the reports have only the errors of the last attempt
		description = "If a write succeeded despite an error, undo it"
	case result.Unrestorable > 0:
		description = fmt.Sprintf("Restore the other %d", restorable)
	case restorable == 1:
		description = "Restore it"
	}
	if strings.HasPrefix(undoFile, "-") { // it would be taken for a flag
		undoFile = "./" + undoFile
	}
	args := []string{undoFile}
	if plan.Tally.Objects > 0 {
		args = append(args, "--create-objects")
	}
	result.Hints = []printer.Hint{c.newHint(description, "undo", args...)}
	return nil
}

func (c *cluster) countDown(ctx context.Context, deadline time.Time) {
	cancelHint := ""
	if printer.IsTerminal(c.cmd.ErrOrStderr()) {
		cancelHint = " Press Ctrl-C to cancel."
	}
	c.progress.Printf("Waiting for the grace period, until %s.%s", deadline.Format("15:04:05 MST"), cancelHint)
	defer c.progress.Clear()

	for ctx.Err() == nil {
		remaining := time.Until(deadline)
		if remaining <= 0 {
			return
		}
		roundedUp := (remaining + time.Second - 1).Truncate(time.Second)
		c.progress.Status("Removal starts in %s", roundedUp)
		_ = sleep.For(ctx, remaining-(roundedUp-time.Second)) // until the displayed number changes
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
	if err := errors.Join(printErr, cmd.Context().Err(), cmp.Or(o.stopped, checkReports(result.Targets))); err != nil {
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
	if len(c.Nodes) == 0 {
		return nil
	}
	var problems []string
	for _, node := range c.Nodes {
		if o := c.tracker.Lookup(node); o.Exists() {
			problems = append(problems, "the Node "+o.Node+" exists")
		}
	}
	for _, report := range reports {
		problem := describeRemaining(&report, c.Nodes)
		if problem != "" && (report.State.Failed() || !c.Target(report.Target).ReportOnly) {
			problems = append(problems, problem)
		}
	}
	return incompleteError(append(problems, c.describeStateInAgentTargets()...))
}

// describeRemaining returns "" unless a target has failed, or has state of the nodes that is not meant to stay.
func describeRemaining(report *status.TargetReport, nodes []string) string {
	var left status.Tally
	left.Add(sweep.CountRemaining(report, nodes), report.Kind == status.KindObjects)
	switch {
	case report.State.Failed():
		return fmt.Sprintf("%s is %s", report.Target, report.State)
	case left.Total() > 0:
		return report.Target + " still has " + printer.Describe(left)
	}
	return ""
}

// describeStateInAgentTargets returns a problem for each of the agents' own targets that has state of the nodes in --node. A sweep of
// those nodes has then not finished their cleanup, unless the user has chosen its targets.
func (c *cluster) describeStateInAgentTargets() (problems []string) {
	if c.NamesTargets {
		return nil
	}
	for _, release := range c.Releases {
		api, _ := c.discover() // selectTargets has cached the result
		own := selection.Selection{Targets: release.OwnTargets(), Nodes: c.Nodes, Scope: c.Scope}
		own.Restrict(api)
		plan, err := c.buildPlan(slices.DeleteFunc(own.Targets, func(t status.Target) bool { return t.ReportOnly }), planOptions{omitLive: true})
		if err != nil {
			return append(problems, err.Error())
		}
		for _, report := range plan.Reports {
			if problem := describeRemaining(&report, c.Nodes); problem != "" {
				problems = append(problems, problem+" (pass "+advice.ConfigFlag(release)+")")
			}
		}
	}
	return problems
}
