package sweep

import (
	"cmp"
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

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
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
// It needs no access to Nodes, and waits neither for a grace period nor between batches. The report lists the removed items.
func ClearNodes(ctx context.Context, client *kube.Client, target status.Target, opts ClearOptions, nodes ...string) (status.TargetReport, error) {
	if err := target.Complete(); err != nil || target.Mode != status.Enforce {
		return target.NewReport(), err
	}
	if target.RemovesFinalizers() {
		return target.NewReport(), errors.New("finalizers cannot be cleared on shutdown, because the node may still have to finalize the resource")
	}
	if slices.Contains(nodes, "") {
		return target.NewReport(), errors.New("the node name is empty")
	}
	if opts.Filter == nil {
		opts.Filter = func(types.NamespacedName, string) bool { return true }
	}

	store := newStore(client, target, opts.Undo, clock.RealClock{})
	result := Result{Report: target.NewReport()}
	keys, err := store.Keys(ctx)
	result.addError(&target, err)
	var mu sync.Mutex // guards result
	workqueue.ParallelizeUntil(ctx, clearParallelism, len(keys), func(i int) {
		filter := func(node string) bool { return opts.Filter(keys[i], node) }
		if !slices.ContainsFunc(nodes, filter) {
			return
		}
		var cleared snapshot
		err := retry.OnError(retry.DefaultBackoff, func(err error) bool { return status.StateOf(err) == status.Unavailable && !kube.IsNotFound(err) }, func() error {
			for {
				before := len(cleared.items)
				err := clearOnce(ctx, store, keys[i], sets.New(nodes...), filter, target.MaxRemovals, &cleared)
				if !errors.Is(err, errClearIncomplete) || len(cleared.items) == before {
					return err
				}
			}
		})
		mu.Lock()
		defer mu.Unlock()
		result.addError(&target, err)
		result.Report.Resources = append(result.Report.Resources, cleared.resourceReports()...)
	})
	result.addError(&target, ctx.Err())
	if result.Report.State.Failed() {
		return result.Report, errors.New(result.Report.Message)
	}
	return result.Report, nil
}

// clearOnce reads a resource, removes one batch of the nodes' unprotected items, and adds the removed items to cleared.
// It returns errClearIncomplete if such items remain.
func clearOnce(ctx context.Context, store Store, key types.NamespacedName, nodes sets.Set[string], filter func(string) bool, maxItems int, cleared *snapshot) error {
	var items []*status.Item
	entries := 0
	info, err := store.Read(ctx, key, nodes, func(it *status.Item) {
		entries += it.Size
		isProtected := it.Protection.Verdict != "" || it.CheckBlockers != nil
		if nodes.Has(it.Node) && !isProtected && filter(it.Node) {
			items = append(items, it)
		}
	})
	if err != nil || len(items) == 0 {
		return err
	}
	cleared.ReadInfo, cleared.entries = info, cmp.Or(cleared.entries, entries)

	batch := status.Batch{Reason: verdict.AgentStopped, TimeLeft: func(it *status.Item) time.Duration {
		if !filter(it.Node) {
			return 0
		}
		return writeWindow
	}}
	size := 0
	for i, it := range items[:min(len(items), maxItems)] { // the chart's admission policies reject larger batches
		if size += it.Size; i == 0 || size <= status.MaxRemovalsLimit {
			batch.Items = append(batch.Items, it)
		}
	}
	outcomes, err := store.Remove(ctx, batch)
	for _, it := range items {
		if outcomes[it.ID].Verdict != verdict.Remove {
			err = cmp.Or(err, errClearIncomplete)
			continue
		}
		decision := verdict.Remove.Because(verdict.AgentStopped, "the node's agent is shutting down")
		cleared.items = append(cleared.items, &item{Item: it, decision: decision, removed: true})
	}
	return err
}
