package app

import (
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
)

// readHolds reads the SweepReport of --hold-report, if there is one.
func (o *sweepOptions) readHolds(c *cluster) error {
	if o.holdReport == "" {
		return nil
	}
	report, err := c.client.GetReport(c.cmd.Context(), o.holdReport)
	if err == nil {
		c.earlierHolds = report.Status.JobStatus
	} else if !apierrors.IsNotFound(err) { // the first hold creates the report
		return err
	}
	return nil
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
