package sweep

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// DefaultBatchSize is the default of ExecuteOptions.BatchSize. The cost of a patch depends mostly on the size of the
	// resource, so large batches are faster.
	DefaultBatchSize = 1000
	// idleSlack is added to the idle timeout of a target, to allow for slow requests.
	idleSlack = 10 * time.Second
)

// unavailableBackoff allows three retries within 3.5s, which outlasts the first backoff of a client-go Reflector.
var unavailableBackoff = wait.Backoff{Duration: 500 * time.Millisecond, Factor: 2, Steps: 3}

// ExecuteOptions configures Plan.Execute. All fields are optional. Callbacks must be safe for concurrent use.
type ExecuteOptions struct {
	Undo status.UndoLog
	// BatchSize is the maximum number of items in one batch. It replaces the MaxRemovals of all targets.
	BatchSize int
	// BeforePass is called before each pass over a target, for example to refresh the tracker's members.
	BeforePass func(context.Context)
	// Wait blocks until the deadline before which nothing is removed, or until ctx is done. It is called at most once.
	// Defaults to sleeping.
	Wait func(ctx context.Context, deadline time.Time)
	// OnRemoved receives the report of each reconcile that removed something.
	OnRemoved func(*status.TargetReport)
}

// Execute starts the grace periods of all planned items, waits until the last one ends, and then removes the items that
// still satisfy the removal rule, without pauses. Other stale items are reported as NotApproved.
//
// It returns a report for each target, in which failures and removals up to the cancellation of ctx are recorded. An
// error means that nothing was removed.
func (p *Plan) Execute(ctx context.Context, opts ExecuteOptions) ([]status.TargetReport, error) {
	if opts.BeforePass == nil {
		opts.BeforePass = func(context.Context) {}
	}
	if opts.Wait == nil {
		opts.Wait = func(ctx context.Context, deadline time.Time) { _ = kube.Sleep(ctx, time.Until(deadline)) }
	}
	if opts.OnRemoved == nil {
		opts.OnRemoved = func(*status.TargetReport) {}
	}
	reports := slices.Clone(p.Reports)
	var executions []*execution
	for i, target := range p.targets {
		if target.Mode != status.Enforce || reports[i].State == status.NotInstalled {
			continue
		}
		target.MaxStale = 100 // percent; the user has approved the items, so the limit does not apply
		target.MaxRemovals = cmp.Or(opts.BatchSize, DefaultBatchSize)
		r, err := NewReconciler(p.client, p.tracker, target.Target, Options{Undo: opts.Undo, AllFindings: true})
		if err != nil {
			return nil, err
		}
		r.onlyApproved = true
		r.approved = maps.Clone(target.items)
		executions = append(executions, &execution{Reconciler: r, opts: &opts, report: &reports[i]})
	}

	forEach := func(fn func(*execution, context.Context)) {
		var wg sync.WaitGroup
		for _, e := range executions {
			wg.Go(func() { fn(e, ctx) })
		}
		wg.Wait()
	}
	forEach((*execution).startGracePeriods)
	var deadline time.Time
	for _, e := range executions {
		deadline = latest(deadline, e.graceEnd)
	}
	if !deadline.IsZero() && ctx.Err() == nil {
		opts.Wait(ctx, deadline)
	}
	forEach((*execution).removeApproved)
	return reports, nil
}

// execution is the state of Execute for one target.
type execution struct {
	*Reconciler
	opts     *ExecuteOptions
	report   *status.TargetReport
	graceEnd time.Time // when the last grace period ends
}

// startGracePeriods confirms with live reads that the nodes of the approved items are absent, starts their grace
// periods, and records in e.graceEnd when the last one ends. Unlike Reconcile, it never writes, however long it takes.
func (e *execution) startGracePeriods(ctx context.Context) {
	if len(e.approved) == 0 {
		return
	}
	retryUnavailable(ctx, func() Result {
		e.opts.BeforePass(ctx)
		return e.inspect(ctx, func(r *run, stale []*item) {
			r.state = e.stateFor(r.key)
			stale = r.filterApproved(stale)
			r.updateCandidates(stale)
			r.startGracePeriods(ctx, stale)
			for _, it := range stale {
				if c := it.candidate; !c.start.IsZero() {
					e.graceEnd = latest(e.graceEnd, c.start.Add(c.gracePeriod))
				}
			}
		})
	})
}

// removeApproved reconciles all keys until no approved item is pending. A relist or a returning Node restarts a grace
// period, so it gives up only after two grace periods without a removal.
func (e *execution) removeApproved(ctx context.Context) {
	var removed []status.ResourceReport
	idleTimeout := 2*e.target.GracePeriod + idleSlack
	giveUp := time.Now().Add(idleTimeout)
	pass := func() Result {
		e.opts.BeforePass(ctx)
		return e.forEachKey(ctx, func(ctx context.Context, key types.NamespacedName) Result {
			result := e.Reconcile(ctx, key)
			if result.Report.Removed() > 0 {
				removed = append(removed, onlyRemoved(result.Report.Resources)...)
				giveUp = time.Now().Add(idleTimeout)
				e.opts.OnRemoved(&result.Report)
			}
			return result
		})
	}
	for ctx.Err() == nil {
		removedBefore := len(removed)
		result := retryUnavailable(ctx, pass)
		*e.report = result.Report.WithoutRemoved()
		if e.report.State == status.Unavailable && len(removed) > removedBefore {
			continue // the target is making progress despite errors
		}
		// Reconcile also requeues to poll the blockers of kept objects, which is not worth waiting for.
		waiting := result.RequeueAfter > 0 && e.report.Count(verdict.Wait) > 0
		if !waiting || time.Now().Add(result.RequeueAfter).After(giveUp) {
			break
		}
		_ = kube.Sleep(ctx, result.RequeueAfter)
	}
	e.report.Resources = mergeResources(append(removed, e.report.Resources...))
}

// onlyRemoved reduces reports to the entries that were removed.
func onlyRemoved(resources []status.ResourceReport) (removed []status.ResourceReport) {
	for _, r := range resources {
		if r.Removed > 0 {
			r.Entries = r.Removed
			r.Findings = slices.DeleteFunc(slices.Clone(r.Findings), func(f verdict.Finding) bool { return !f.Removed })
			removed = append(removed, r)
		}
	}
	return removed
}

// mergeResources combines disjoint reports for the same object.
func mergeResources(resources []status.ResourceReport) []status.ResourceReport {
	merged := []status.ResourceReport{}
	positions := map[string]int{} // index in merged, by UID
	for _, r := range resources {
		i, ok := positions[r.UID]
		if !ok {
			positions[r.UID] = len(merged)
			merged = append(merged, r)
			continue
		}
		merged[i].Entries += r.Entries
		merged[i].Removed += r.Removed
		merged[i].Findings = append(merged[i].Findings, r.Findings...)
	}
	return merged
}
