package sweep

import (
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/entries"
)

// maxFailedResources is the number of unavailable resources after which forEachKey skips the rest.
const maxFailedResources = 5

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
	merged.AddPathHints(&r.target)
	return merged
}

// inspectEachKey reads and classifies the items of each key, and calls visit with the stale ones. It removes nothing, and
// leaves the Reconciler's grace periods alone.
func (r *Reconciler) inspectEachKey(ctx context.Context, visit func(*run, []*item)) status.TargetReport {
	return r.forEachKey(ctx, func(key types.NamespacedName) status.TargetReport {
		run := r.newRun(key, &keyState{})
		stale, err := run.read(ctx)
		if err != nil {
			return run.abort(err)
		}
		visit(run, stale)
		return run.finish()
	})
}

// forEachKey lists the keys, calls fn for each, and merges the reports. It stops early if ctx is done, the resource is
// not installed, or too many resources are unreadable.
func (r *Reconciler) forEachKey(ctx context.Context, fn func(types.NamespacedName) status.TargetReport) status.TargetReport {
	keys, merged := r.Keys(ctx)
	unreadable := 0
	for i, key := range keys {
		if unreadable == maxFailedResources || ctx.Err() != nil {
			// This comes first, because the messages of the resources may fill the limit.
			cause := merged.Message
			merged.Message = ""
			merged.AddMessage(status.Unavailable, fmt.Sprintf("%d resources were not tried", len(keys)-i))
			merged.AddMessage(status.Unavailable, cause)
			break
		}
		report := fn(key)
		merged.Append(&report)
		if report.State == status.NotInstalled {
			break
		}
		// A report that lists no resource means that the read failed, as opposed to a later step.
		if report.State == status.Unavailable && len(report.Resources) == 0 {
			unreadable++
		}
	}
	merged.AddPathHints(&r.target)
	return merged
}
