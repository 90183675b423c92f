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

// PausedAnnotation on the SweepReport keeps pruners from tainting and deleting Nodes. Its value is the reason.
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

// writeState replaces status.recovery with next. It returns errStateChanged if the current value is not expected, and
// errPaused if next records a deletion while recovery is paused.
func (r *Recovery) writeState(ctx context.Context, expected, next v1alpha1.RecoveryStatus) error {
	// The evidence for a pending deletion ages during this call.
	ctx, cancel := context.WithTimeout(ctx, nodeWriteTimeout)
	defer cancel()
	changed := false
	_, err := r.client.UpdateReportStatus(ctx, r.Report, func(s *v1alpha1.SweepReport) {
		var current v1alpha1.RecoveryStatus
		if s.Status.Recovery != nil {
			current = *s.Status.Recovery
		}
		if r.observePause(s); r.paused != "" && !next.LastDeletionTime.Equal(&expected.LastDeletionTime) {
			return
		}
		if changed = current.HighWaterMark != expected.HighWaterMark ||
			!current.LastDeletionTime.Equal(&expected.LastDeletionTime); !changed {
			s.Status.Recovery = &next
		}
	})
	switch {
	case err == nil && changed:
		return errStateChanged
	case err == nil && r.paused != "" && !next.LastDeletionTime.Equal(&expected.LastDeletionTime):
		return errPaused
	}
	return err
}

// syncState reads the persistent state if needed and updates the high-water mark. stable means that no Node eligible
// for recovery is Unknown. Other Nodes can remain unhealthy for months and are ignored.
func (p *run) syncState(ctx context.Context, needed, stable bool) {
	r := p.Recovery
	if p.Policy.TaintAfter == 0 && p.Policy.PruneAfter == 0 {
		return
	}
	if needed || r.stateError != "" {
		state, err := r.readState(ctx)
		if err != nil {
			r.stateError = err.Error()
			if ctx.Err() == nil {
				p.report.AddMessage(status.Unavailable, err.Error())
			}
			return
		}
		r.state, r.stateError = state, ""
	}
	total := int64(p.nodeCounts.counts.Total)
	switch {
	case !stable:
		r.stableSince = time.Time{}
	case r.stableSince.IsZero():
		r.stableSince = p.startTime
	}
	stable = !r.stableSince.IsZero() && p.startTime.Sub(r.stableSince) >= stablePeriod
	if p.plan || total == r.state.HighWaterMark || total < r.state.HighWaterMark && !stable {
		return
	}
	next := r.state
	next.HighWaterMark = total
	if !p.enforces() { // track it in memory only
		r.state = next
		return
	}
	p.updateState(ctx, next)
}

// updateState persists next and reports whether it succeeded. After a failure, the next run reads the state again.
func (p *run) updateState(ctx context.Context, next v1alpha1.RecoveryStatus) bool {
	r := p.Recovery
	if err := r.writeState(ctx, r.state, next); err != nil {
		if errors.Is(err, errPaused) {
			return false
		}
		r.stateError = err.Error()
		if ctx.Err() == nil && !errors.Is(err, errStateChanged) {
			p.report.AddMessage(status.Unavailable, err.Error())
		}
		return false
	}
	r.state = next
	return true
}
