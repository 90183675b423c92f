package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// PausedAnnotation pauses the tainting and deletion of Nodes while it is set on the SweepReport. Its value is a
// free-form reason.
const PausedAnnotation = "unstale.dev/node-recovery-paused"

// maxHighWaterMark is the largest valid high-water mark. checkClusterGuards multiplies the mark by a percentage, which
// must not overflow an int.
const maxHighWaterMark = math.MaxInt32 / 100

// readState reads the SweepReport and returns its status.recovery, or the zero value if that is unset. It fails if the
// high-water mark is out of range. It also updates r.paused from the report's annotations.
func (r *Recovery) readState(ctx context.Context) (v1alpha1.RecoveryStatus, error) {
	report, err := r.client.GetReport(ctx, r.Report)
	if err != nil {
		return v1alpha1.RecoveryStatus{}, err
	}
	r.observePause(report)

	state := recoveryStatusOf(report)
	if state.HighWaterMark < 0 || state.HighWaterMark > maxHighWaterMark {
		return v1alpha1.RecoveryStatus{},
			fmt.Errorf("status.recovery.highWaterMark of SweepReport %s is %d, out of range", r.Report, state.HighWaterMark)
	}
	return state, nil
}

// recoveryStatusOf returns the report's status.recovery, or the zero value if it is unset.
func recoveryStatusOf(report *v1alpha1.SweepReport) v1alpha1.RecoveryStatus {
	if report.Status.Recovery == nil {
		return v1alpha1.RecoveryStatus{}
	}
	return *report.Status.Recovery
}

// observePause updates r.paused from the report's annotations.
func (r *Recovery) observePause(report *v1alpha1.SweepReport) {
	r.paused = ""
	if reason, ok := report.Annotations[PausedAnnotation]; ok {
		r.paused = fmt.Sprintf("SweepReport %s has the annotation %s: %q", r.Report, PausedAnnotation, reason)
	}
}

var errStateChanged = errors.New("another pruner modified status.recovery of the SweepReport")

var errPaused = errors.New("node recovery is paused")

// writeState changes status.recovery of the SweepReport from the expected state to the next state, as a
// compare-and-swap. It skips the write in two cases:
//   - The next state records a deletion while recovery is paused. The error is errPaused.
//   - The stored state differs from the expected state. The error is errStateChanged.
//
// As a side effect, writeState updates r.paused from the report's annotations.
func (r *Recovery) writeState(ctx context.Context, expected, next v1alpha1.RecoveryStatus) error {
	// Keep this short: a deletion that follows is based on evidence gathered before the call.
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(nodeWriteTimeout))
	defer cancel()

	recordsDeletion := !next.LastDeletionTime.Equal(&expected.LastDeletionTime)
	// The callback cannot return an error, so it skips the write by leaving the report unmodified. The switch below
	// turns the reason for the skip into an error.
	changed := false
	_, err := r.client.UpdateReportStatus(ctx, r.Report, func(report *v1alpha1.SweepReport) {
		r.observePause(report)
		if r.paused != "" && recordsDeletion {
			return
		}
		changed = !equalStates(recoveryStatusOf(report), expected)
		if !changed {
			report.Status.Recovery = &next
		}
	})
	switch {
	case err != nil:
		return err
	case changed:
		return errStateChanged
	case r.paused != "" && recordsDeletion:
		return errPaused
	}
	return nil
}

func equalStates(a, b v1alpha1.RecoveryStatus) bool {
	return a.HighWaterMark == b.HighWaterMark && a.LastDeletionTime.Equal(&b.LastDeletionTime)
}

// syncState brings the recovery state in the SweepReport up to date. It does nothing if the policy neither taints nor
// deletes Nodes. Otherwise, it takes two steps:
//   - It reads the state if the refresh argument is true, or if the last read or write failed.
//   - It updates the high-water mark, which is the largest number of Nodes seen.
//
// The stable argument is true if no Node may need recovery. Only a stable cluster can lower the high-water mark.
func (r *run) syncState(ctx context.Context, refresh, stable bool) {
	if !r.Policy.enablesRecovery() {
		return
	}
	if refresh || r.stateError != "" {
		state, err := r.readState(ctx)
		if err != nil {
			r.stateError = err.Error()
			if ctx.Err() == nil {
				r.report.AddMessage(status.Unavailable, err.Error())
			}
			return
		}
		r.state = state
		r.stateError = ""
	}
	r.updateHighWaterMark(ctx, stable)
}

// updateHighWaterMark maintains the high-water mark, which is the largest number of Nodes seen. checkClusterGuards uses
// the mark to count deleted Nodes. The mark rises immediately. It drops to the current number of Nodes only after the
// cluster has been stable for stablePeriod.
//
// The stable argument is true if no Node may need recovery. Nodes that have not opted in do not affect stability,
// because they can be unhealthy for months.
func (r *run) updateHighWaterMark(ctx context.Context, stable bool) {
	switch {
	case !stable:
		r.stableSince = time.Time{}
	case r.stableSince.IsZero():
		r.stableSince = r.startTime
	}

	total := int64(r.summary.counts.Total)
	mayLower := !r.stableSince.IsZero() && r.startTime.Sub(r.stableSince) >= stablePeriod
	needsUpdate := total > r.state.HighWaterMark || (total < r.state.HighWaterMark && mayLower)
	if r.dryRun || !needsUpdate {
		return
	}

	next := r.state
	next.HighWaterMark = total
	if !r.enforces() { // track it in memory only
		r.state = next
		return
	}
	r.updateState(ctx, next)
}

// updateState stores the state next in the SweepReport, and reports whether the write succeeded. A failure sets
// r.stateError, which blocks all taints and deletions until a later run reads the state again. A pause is not a
// failure: if a pause prevents the write, updateState returns false and leaves r.stateError unchanged.
func (r *run) updateState(ctx context.Context, next v1alpha1.RecoveryStatus) bool {
	err := r.writeState(ctx, r.state, next)
	if err == nil {
		r.state = next
		return true
	}
	if errors.Is(err, errPaused) {
		return false
	}

	r.stateError = err.Error()
	// Neither cancellation nor losing a race against another agent makes the report Unavailable.
	if ctx.Err() == nil && !errors.Is(err, errStateChanged) {
		r.report.AddMessage(status.Unavailable, err.Error())
	}
	return false
}
