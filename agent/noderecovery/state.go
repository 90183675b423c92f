package noderecovery

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
)

// maxHighWaterMark is the largest valid high-water mark. checkGuards multiplies the mark by a percentage, which
// must not overflow an int.
const maxHighWaterMark = math.MaxInt32 / 100

// observeReport updates r.paused from the report's annotations, and returns its status.recovery.
func (r *Recovery) observeReport(report *v1alpha1.SweepReport) v1alpha1.RecoveryStatus {
	r.paused = ""
	if reason, ok := report.Annotations[v1alpha1.PausedAnnotation]; ok {
		r.paused = fmt.Sprintf("SweepReport %s has the annotation %s: %q", r.Report, v1alpha1.PausedAnnotation, reason)
	}
	if report.Status.Recovery == nil {
		return v1alpha1.RecoveryStatus{}
	}
	return *report.Status.Recovery
}

func (r *Recovery) readState(ctx context.Context) (v1alpha1.RecoveryStatus, error) {
	report, err := r.client.GetReport(ctx, r.Report)
	if err != nil {
		return v1alpha1.RecoveryStatus{}, err
	}
	state := r.observeReport(report)
	if state.HighWaterMark < 0 || state.HighWaterMark > maxHighWaterMark {
		return v1alpha1.RecoveryStatus{},
			fmt.Errorf("status.recovery.highWaterMark of SweepReport %s is %d, out of range", r.Report, state.HighWaterMark)
	}
	return state, nil
}

// readPause updates r.paused just before a write, because a batch of actions can take a minute. A failure sets r.stateError.
func (r *run) readPause(ctx context.Context) {
	if _, err := r.readState(ctx); err != nil {
		r.setStateError(ctx, err)
	}
	if r.IsPaused != nil && r.IsPaused() {
		r.paused = "the configuration file is paused or invalid"
	}
}

// syncState reads the state if refresh is true or the last read or write failed. It then updates the high-water mark,
// which rises at once, but drops only after no Node has needed recovery for stablePeriod.
func (r *run) syncState(ctx context.Context, refresh, stable bool) {
	if refresh || r.stateError != "" {
		state, err := r.readState(ctx)
		if err != nil {
			r.setStateError(ctx, err)
			return
		}
		r.state = state
		r.stateError = ""
	}

	switch {
	case !stable:
		r.stableSince = time.Time{}
	case r.stableSince.IsZero():
		r.stableSince = r.startTime
	}
	next := r.state
	next.HighWaterMark = int64(r.summary.counts.Total)
	if !stable || r.startTime.Sub(r.stableSince) < stablePeriod {
		next.HighWaterMark = max(next.HighWaterMark, r.state.HighWaterMark)
	}

	if r.dryRun || next.HighWaterMark == r.state.HighWaterMark {
		return
	}
	if r.enforces() {
		r.writeState(ctx, next)
	} else {
		r.state = next // in memory only
	}
}

// writeState changes status.recovery from r.state to next, as a compare-and-swap, and reports whether it did. It records
// no deletion while recovery is paused. Any other failure sets r.stateError.
func (r *run) writeState(ctx context.Context, next v1alpha1.RecoveryStatus) bool {
	// Keep this short: a deletion that follows is based on evidence gathered before the call.
	writeCtx, cancel := context.WithTimeout(ctx, deadline.Of(writeTimeout))
	defer cancel()

	var paused, changed bool
	_, err := r.client.UpdateReportStatus(writeCtx, r.Report, func(report *v1alpha1.SweepReport) {
		stored := r.observeReport(report)
		paused = r.paused != "" && !next.LastDeletionTime.Equal(&r.state.LastDeletionTime)
		changed = stored.HighWaterMark != r.state.HighWaterMark || !stored.LastDeletionTime.Equal(&r.state.LastDeletionTime)
		if !paused && !changed {
			report.Status.Recovery = &next
		}
	})
	switch {
	case err != nil:
		r.setStateError(ctx, err)
		return false
	case paused:
		return false
	case changed: // losing a race does not make the report Unavailable
		r.stateError = "another pruner modified status.recovery of the SweepReport"
		return false
	}
	r.state = next
	return true
}

// setStateError blocks all taints and deletions until a later run reads the state again.
func (r *run) setStateError(ctx context.Context, err error) {
	r.stateError = err.Error()
	if ctx.Err() == nil {
		r.report.AddMessage(status.Unavailable, err.Error())
	}
}
