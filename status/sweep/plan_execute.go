package sweep

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// DefaultBatchSize is the default and the effective maximum of ExecuteOptions.BatchSize. The cost of a patch depends
// mostly on the size of the resource, so large batches are faster.
const DefaultBatchSize = liveness.MaxConfirmNames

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
// It returns a report for each target. Failed requests are recorded in those reports, as are the removals that completed
// before ctx was canceled. An error means that nothing was removed.
func (p *Plan) Execute(ctx context.Context, opts ExecuteOptions) ([]status.TargetReport, error) {
	if opts.BeforePass == nil {
		opts.BeforePass = func(context.Context) {}
	}
	if opts.Wait == nil {
		opts.Wait = func(ctx context.Context, end time.Time) { _ = sleep.For(ctx, time.Until(end)) }
	}

	// Targets that are skipped keep their report from the plan.
	reports := slices.Clone(p.Reports)
	var executions []*execution
	for i, target := range p.targets {
		if target.Mode != status.Enforce || reports[i].State == status.NotInstalled {
			continue
		}
		target.MaxStale = unlimitedMaxStale // the user has approved the items
		target.MaxRemovals = cmp.Or(opts.BatchSize, DefaultBatchSize)
		planned := sets.New[string]()
		for finding := range reports[i].Findings() {
			planned.Insert(finding.Key)
		}
		omitLive := func(name string) bool { return p.OmitLive && !planned.Has(name) }
		reconciler, err := NewReconciler(p.client, p.tracker, target.Target, Options{Undo: opts.Undo, AllFindings: true, OmitLive: omitLive})
		if err != nil {
			return nil, err
		}
		reconciler.onlyApproved = true
		reconciler.approved = maps.Clone(target.items)
		executions = append(executions, &execution{Reconciler: reconciler, opts: &opts, report: &reports[i]})
	}

	var wg sync.WaitGroup
	for _, e := range executions {
		wg.Go(func() { e.startAllGracePeriods(ctx) })
	}
	wg.Wait()

	var graceEnd time.Time // remains zero if no grace period has started
	for _, e := range executions {
		graceEnd = latest(graceEnd, e.graceEnd)
	}
	if !graceEnd.IsZero() && ctx.Err() == nil {
		opts.Wait(ctx, graceEnd)
	}

	for _, e := range executions {
		wg.Go(func() { e.removeApproved(ctx) })
	}
	wg.Wait()
	return reports, nil
}

// execution is the state of Execute for one target.
type execution struct {
	*Reconciler
	opts         *ExecuteOptions
	report       *status.TargetReport    // receives the result
	graceEnd     time.Time               // when the last grace period ends
	removed      []status.ResourceReport // the removals of all passes so far
	requeueAfter time.Duration           // the shortest delay that the last pass asked for
	giveUpAt     time.Time               // when to stop waiting for pending items
}

// startAllGracePeriods starts the grace periods of the approved items under every key, and sets e.graceEnd to the end
// of the last one. Unlike Reconcile, it never removes an item, even if a grace period expires in the meantime.
func (e *execution) startAllGracePeriods(ctx context.Context) {
	if len(e.approved) == 0 {
		return
	}
	startForKey := func(r *run, stale []*item) {
		// inspectEachKey provides a temporary state, but the grace periods must persist until removeApproved runs.
		r.state = e.stateFor(r.key)
		stale = r.filterApproved(stale)
		r.updateCandidates(stale)
		for _, it := range stale {
			e.graceEnd = latest(e.graceEnd, it.candidate.graceEnd())
		}
	}
	retryUnavailable(ctx, func() status.TargetReport {
		e.opts.BeforePass(ctx)
		return e.inspectEachKey(ctx, startForKey)
	})
}

// removeApproved removes the approved items, in repeated passes over all keys. It stops when no approved item is
// waiting, ctx is done, or the next pass would start after e.giveUpAt. Afterward, e.report holds the removals of all
// passes and the other findings of the last pass.
func (e *execution) removeApproved(ctx context.Context) {
	e.resetIdleTimeout()
	for ctx.Err() == nil {
		removedBefore := len(e.removed)
		report := retryUnavailable(ctx, func() status.TargetReport { return e.reconcileAllKeys(ctx) })
		*e.report = report.WithoutRemoved()
		if e.report.State == status.Unavailable && len(e.removed) > removedBefore {
			continue // the target is making progress despite errors
		}

		// Reconcile also requeues to check kept objects again, for example their owners. That is not worth waiting for.
		hasWaitingItems := e.requeueAfter > 0 && e.report.Count(verdict.Wait) > 0
		nextPass := time.Now().Add(e.requeueAfter)
		if !hasWaitingItems || nextPass.After(e.giveUpAt) {
			break
		}
		_ = sleep.For(ctx, e.requeueAfter) // the loop condition handles cancellation
	}
	slices.SortStableFunc(e.removed, func(a, b status.ResourceReport) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	e.report.Resources = mergeResources(slices.Concat(e.removed, e.report.Resources))
}

// reconcileAllKeys makes one pass over the target. It adds the removals to e.removed and passes them to OnRemoved.
func (e *execution) reconcileAllKeys(ctx context.Context) status.TargetReport {
	e.opts.BeforePass(ctx)
	e.requeueAfter = 0
	var mu sync.Mutex
	return e.forEachKey(ctx, concurrentKeys, func(key types.NamespacedName) status.TargetReport {
		report, requeueAfter := e.Reconcile(ctx, key)
		mu.Lock()
		defer mu.Unlock()
		if requeueAfter > 0 {
			e.requeueAfter = min(requeueAfter, cmp.Or(e.requeueAfter, requeueAfter))
		}
		for _, r := range report.Resources {
			if r.Removed > 0 {
				r.Entries = r.Removed
				// The last Clone frees the array, which has room for all findings of the resource.
				r.Findings = slices.Clone(slices.DeleteFunc(slices.Clone(r.Findings), func(f verdict.Finding) bool { return !f.Removed }))
				e.removed = append(e.removed, r)
				e.resetIdleTimeout()
			}
		}
		if report.Removed() > 0 && e.opts.OnRemoved != nil {
			e.opts.OnRemoved(&report)
		}
		return report
	})
}

// resetIdleTimeout sets the deadline for the next removal. It allows two grace periods, because a relist or a returning
// Node can restart a grace period.
func (e *execution) resetIdleTimeout() {
	e.giveUpAt = time.Now().Add(2*e.target.GracePeriod + deadline.Of(kube.RequestTimeout))
}

// mergeResources returns one report for each object UID, in order of first appearance. It adds up the counts and
// findings, so reports for the same object must cover different entries.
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
