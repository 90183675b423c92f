package sweep

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/entries"
)

const (
	// maxFailedResources is the number of unavailable resources after which forEachKey starts no more.
	maxFailedResources = 5
	// concurrentKeys hides the latency of a distant API server.
	concurrentKeys = 4
)

// Inspect reports the items that would be removed if nothing changed for a grace period. It writes nothing and ignores maxStale.
// It decides from one list, unless the target has FixedKeys, whose resources a user may only be allowed to get.
func (r *Reconciler) Inspect(ctx context.Context) status.TargetReport {
	store, hasEntries := r.store.(*entries.Store)
	if !hasEntries || r.target.FixedKeys() != nil {
		return r.inspectEachKey(ctx, func(*run, []*item) {})
	}
	merged := r.target.NewReport()
	err := store.Each(ctx, func(key types.NamespacedName, listed *entries.Store) {
		run := r.newRun(key, &keyState{})
		run.source = listed
		if _, err := run.read(ctx); err != nil {
			run.addError(err)
		}
		merged.Append(new(run.finish()))
	})
	addError(&merged, &r.target, err)
	r.checkSchema(ctx, &merged)
	merged.CheckPaths(&r.target, true)
	return merged
}

// inspectEachKey reads and classifies the items of each key, and calls visit with the stale ones, for one key at a time. It
// removes nothing, and leaves the Reconciler's grace periods alone.
func (r *Reconciler) inspectEachKey(ctx context.Context, visit func(*run, []*item)) status.TargetReport {
	var mu sync.Mutex
	return r.forEachKey(ctx, concurrentKeys, func(key types.NamespacedName) status.TargetReport {
		run := r.newRun(key, &keyState{})
		stale, err := run.read(ctx)
		if err != nil {
			return run.abort(err)
		}
		mu.Lock()
		visit(run, stale)
		mu.Unlock()
		return run.finish()
	})
}

// forEachKey lists the keys, calls fn for each from that many workers, and merges the reports in the order of the keys. It stops
// early if ctx is done, the resource is not installed, or too many resources are unreadable.
func (r *Reconciler) forEachKey(ctx context.Context, workers int, fn func(types.NamespacedName) status.TargetReport) status.TargetReport {
	keys, merged := r.Keys(ctx)
	reports := make([]*status.TargetReport, len(keys))
	var unreadable atomic.Int64
	var notInstalled atomic.Bool
	var group errgroup.Group
	group.SetLimit(workers)
	for i, key := range keys {
		group.Go(func() error {
			if unreadable.Load() >= maxFailedResources || notInstalled.Load() || ctx.Err() != nil {
				return nil
			}
			reports[i] = new(fn(key))
			switch state := reports[i].State; {
			case state == status.NotInstalled:
				notInstalled.Store(true)
			case state == status.Unavailable && len(reports[i].Resources) == 0: // the read failed, as opposed to a later step
				unreadable.Add(1)
			}
			return nil
		})
	}
	_ = group.Wait() // failures are in the reports

	reports = slices.DeleteFunc(reports, func(report *status.TargetReport) bool { return report == nil })
	// This comes first, because the messages of the resources may fill the limit.
	if skipped := len(keys) - len(reports); skipped > 0 && !notInstalled.Load() {
		merged.AddMessage(status.Unavailable, fmt.Sprintf("%d resources were not tried", skipped))
	}
	for _, report := range reports {
		merged.Append(report)
	}
	merged.CheckPaths(&r.target, true)
	return merged
}
