package noderecovery

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// PausedAnnotation pauses the tainting and deletion of Nodes while it is set on the SweepReport. Its value is a
// free-form reason.
const PausedAnnotation = "unstale.dev/node-recovery-paused"

// readState returns status.recovery of the SweepReport and updates r.paused.
func (r *Recovery) readState(ctx context.Context) (v1alpha1.RecoveryStatus, error) {
	s, err := r.client.GetReport(ctx, r.Report)
	if err != nil {
		return v1alpha1.RecoveryStatus{}, err
	}
	r.observePause(s)
	if s.Status.Recovery == nil {
		return v1alpha1.RecoveryStatus{}, nil
	}
	// checkClusterGuards multiplies the mark by a percentage, which must not overflow an int.
	if n := s.Status.Recovery.HighWaterMark; n < 0 || n > math.MaxInt32/100 {
		return v1alpha1.RecoveryStatus{},
			fmt.Errorf("status.recovery.highWaterMark of SweepReport %s is %d, out of range", r.Report, n)
	}
	return *s.Status.Recovery, nil
}

// observePause updates r.paused from the report's annotations.
func (r *Recovery) observePause(s *v1alpha1.SweepReport) {
	r.paused = ""
	if reason, ok := s.Annotations[PausedAnnotation]; ok {
		r.paused = fmt.Sprintf("SweepReport %s has the annotation %s: %q", r.Report, PausedAnnotation, reason)
	}
}

var errStateChanged = errors.New("another pruner modified status.recovery of the SweepReport")

var errPaused = errors.New("node recovery is paused")

// writeState replaces status.recovery with next. It returns errStateChanged if the current value differs from expected, and
// errPaused if next records a deletion while recovery is paused.
func (r *Recovery) writeState(ctx context.Context, expected, next v1alpha1.RecoveryStatus) error {
	// Keep this short: a deletion that follows is based on evidence gathered before the call.
	ctx, cancel := context.WithTimeout(ctx, nodeWriteTimeout)
	defer cancel()
	recordsDeletion := !next.LastDeletionTime.Equal(&expected.LastDeletionTime)
	changed := false
	_, err := r.client.UpdateReportStatus(ctx, r.Report, func(s *v1alpha1.SweepReport) {
		var current v1alpha1.RecoveryStatus
		if s.Status.Recovery != nil {
			current = *s.Status.Recovery
		}
		r.observePause(s)
		if r.paused != "" && recordsDeletion {
			return
		}
		changed = current.HighWaterMark != expected.HighWaterMark || !current.LastDeletionTime.Equal(&expected.LastDeletionTime)
		if !changed {
			s.Status.Recovery = &next
		}
	})
	switch {
	case err == nil && changed:
		return errStateChanged
	case err == nil && r.paused != "" && recordsDeletion:
		return errPaused
	}
	return err
}

// syncState reads the persistent state if refresh is set or the last attempt failed, and updates the high-water mark,
// which is the largest number of Nodes seen. The mark rises immediately, and is lowered only after stable has been true
// for stablePeriod. stable means that no Node may need recovery. Nodes that are not opted in do not count, because they
// can be unhealthy for months.
func (r *run) syncState(ctx context.Context, refresh, stable bool) {
	if r.Policy.TaintAfter == 0 && r.Policy.PruneAfter == 0 {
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
	total := int64(r.summary.counts.Total)
	switch {
	case !stable:
		r.stableSince = time.Time{}
	case r.stableSince.IsZero():
		r.stableSince = r.startTime
	}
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

// updateState persists next and reports whether it succeeded. After a failure, the next run reads the state again.
func (r *run) updateState(ctx context.Context, next v1alpha1.RecoveryStatus) bool {
	if err := r.writeState(ctx, r.state, next); err != nil {
		if errors.Is(err, errPaused) {
			return false
		}
		r.stateError = err.Error()
		if ctx.Err() == nil && !errors.Is(err, errStateChanged) {
			r.report.AddMessage(status.Unavailable, err.Error())
		}
		return false
	}
	r.state = next
	return true
}
