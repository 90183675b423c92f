package sweep

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/retry"
	"k8s.io/client-go/util/workqueue"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// clearParallelism is the number of resources that ClearNodes processes concurrently.
const clearParallelism = 4

var errClearIncomplete = errors.New("entries remain because of concurrent writes")

// ClearOptions configures ClearNodes. All fields are optional.
type ClearOptions struct {
	Undo status.UndoLog
	// Filter limits which nodes are cleared in which resources. It is called before a resource is read, and again
	// immediately before the write. It must be safe for concurrent use.
	Filter func(resource types.NamespacedName, node string) bool
}

// ClearNodes immediately removes the items of nodes that are shutting down, whether or not their Nodes exist. Names
// must match exactly. Protected items are kept, and nothing is removed unless the target's mode is Enforce. A
// target that removes finalizers is an error.
//
// It needs no access to Nodes, and waits neither for a grace period nor between batches. The report lists the removed
// items, even if an error is returned.
func ClearNodes(
	ctx context.Context, client *kube.Client, target status.Target, opts ClearOptions, nodes ...string,
) (status.TargetReport, error) {
	if err := target.Complete(); err != nil {
		return target.NewReport(), err
	}
	if target.Mode != status.Enforce {
		return target.NewReport(), nil
	}
	if target.RemovesFinalizers() {
		err := errors.New("finalizers cannot be cleared on shutdown, because the node may still have to finalize the resource")
		return target.NewReport(), err
	}
	if slices.Contains(nodes, "") {
		return target.NewReport(), errors.New("the node name is empty")
	}
	if opts.Filter == nil {
		opts.Filter = func(types.NamespacedName, string) bool { return true }
	}

	store := newStore(client, target, opts.Undo, clock.RealClock{})
	report := target.NewReport()
	var failure error // the first error that has caused the report's state
	recordError := func(err error) {
		before := report.State
		addError(&report, &target, err)
		if report.State != before && report.State.Failed() {
			failure = kube.Explain(err, status.Rules(&target)...)
		}
	}
	keys, err := store.Keys(ctx)
	recordError(err)

	var mu sync.Mutex // guards report and failure
	workqueue.ParallelizeUntil(ctx, clearParallelism, len(keys), func(i int) {
		mayClear := func(node string) bool { return opts.Filter(keys[i], node) }
		if !slices.ContainsFunc(nodes, mayClear) {
			return
		}
		clearer := keyClearer{store: store, key: keys[i], nodes: sets.New(nodes...), mayClear: mayClear, maxItems: target.MaxRemovals}
		isTransient := func(err error) bool { return status.StateOf(err) == status.Unavailable && !kube.IsNotFound(err) }
		err := retry.OnError(retry.DefaultBackoff, isTransient, func() error {
			for {
				clearedBefore := len(clearer.cleared.items)
				err := clearer.clearBatch(ctx)
				if !errors.Is(err, errClearIncomplete) || len(clearer.cleared.items) == clearedBefore {
					return err
				}
			}
		})

		mu.Lock()
		defer mu.Unlock()
		recordError(err)
		report.Resources = append(report.Resources, clearer.cleared.resourceReports()...)
	})

	recordError(ctx.Err())
	return report, failure
}

// keyClearer is the state of ClearNodes for one key.
type keyClearer struct {
	store    Store
	key      types.NamespacedName
	nodes    sets.Set[string]
	mayClear func(node string) bool // ClearOptions.Filter for this key
	maxItems int                    // in one batch
	cleared  snapshot               // the items that have been removed so far
}

// clearBatch removes one batch of the unprotected items that c.nodes have under c.key, and adds the removed items to
// c.cleared. It returns errClearIncomplete if unprotected items remain although no request failed.
func (c *keyClearer) clearBatch(ctx context.Context) error {
	var items []*status.Item
	totalEntries := 0
	info, err := c.store.Read(ctx, c.key, func(it *status.Item) {
		totalEntries += it.Size()
		isProtected := it.Protection.Verdict != "" || !it.LeaseExpiry.IsZero()
		if c.nodes.Has(it.Node) && !isProtected && c.mayClear(it.Node) {
			items = append(items, it)
		}
	})
	if err != nil || len(items) == 0 {
		return err
	}
	c.cleared.ReadInfo = info
	if c.cleared.entries == 0 { // report the number of entries before the first batch
		c.cleared.entries = totalEntries
	}

	batch := status.Batch{
		Reason: verdict.AgentStopped,
		TimeLeft: func(it *status.Item) time.Duration {
			if !c.mayClear(it.Node) { // the agent may have restarted
				return 0
			}
			return deadline.Of(writeWindow)
		},
	}
	entries := 0
	for i, it := range items[:min(len(items), c.maxItems)] {
		entries += it.Size()
		if i == 0 || entries <= status.MaxRemovalsLimit {
			batch.Items = append(batch.Items, it)
		}
	}
	outcomes, err := c.store.Remove(ctx, batch)
	for _, it := range items {
		if outcomes[it.ID].Verdict == verdict.Remove {
			decision := verdict.Remove.Because(verdict.AgentStopped, "the node's agent is shutting down")
			c.cleared.items = append(c.cleared.items, &item{Item: it, class: v1alpha1.Stale, decision: decision, removed: true})
		} else if err == nil {
			err = errClearIncomplete
		}
	}
	return err
}
