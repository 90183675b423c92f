package sweep

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/utils/clock"
	"k8s.io/utils/lru"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/entries"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/objects"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// BatchInterval separates full batches, so that an operator who notices one can stop the next.
	BatchInterval = 10 * time.Second
	// retryDelay is the delay after a write was skipped or lost a race with another writer.
	retryDelay = 200 * time.Millisecond
	// maxRetries is the number of skipped or lost writes in a row after which the target is reported as Unavailable.
	maxRetries = 3
	// maxFailedResources is the number of unavailable resources after which Sweep and Plan skip the rest.
	maxFailedResources = 5
)

// Store reads and removes the items of one target. Packages entries and objects implement it.
type Store interface {
	// Keys lists the units of reconciliation.
	Keys(ctx context.Context) ([]types.NamespacedName, error)
	// Read calls visit for each item under key. If nodes is not nil, it may skip the items of other nodes.
	Read(ctx context.Context, key types.NamespacedName, nodes sets.Set[string], visit func(*status.Item)) (status.ReadInfo, error)
	// Remove writes undo records and removes the items, provided that they are unchanged. It returns outcomes by item
	// ID, where the verdict Remove means removed. Items without an outcome can be retried.
	Remove(ctx context.Context, batch status.Batch) (map[string]verdict.Decision, error)
}

func newStore(client *kube.Client, target status.Target, undo status.UndoLog, clk clock.PassiveClock) Store {
	if target.Objects != nil {
		return objects.NewStore(client, target, undo, clk)
	}
	return entries.NewStore(client, target, undo)
}

// Options configures a Reconciler. All fields are optional.
type Options struct {
	Undo status.UndoLog
	// History passes maxStale holds and the names of deleted Nodes between reconcilers. Defaults to an empty History.
	History *History
	// AllFindings lists every item in reports and lifts the memory bounds. By default, live items are only counted.
	AllFindings bool
	// FullListInterval is how long after listing all objects of a target the Reconciler may list only those of deleted
	// nodes. By default, it always lists all of them.
	FullListInterval time.Duration
	// Clock must be the clock of the Tracker. Defaults to the real clock.
	Clock clock.PassiveClock
}

// Reconciler removes the stale items of one target. Different keys can be reconciled concurrently.
type Reconciler struct {
	target  status.Target
	opts    Options
	store   Store
	tracker *liveness.Tracker
	// removals maps an itemKey to its removalCount, in order to detect items that are recreated after their removal.
	removals *lru.Cache
	// retained is the number of stale items that all keys together track in memory. See maxItemsPerTarget.
	retained atomic.Int64
	// onlyApproved is true if the Reconciler executes a Plan, in which case keys must be reconciled one at a time.
	onlyApproved bool
	approved     approvedItems

	mu     sync.Mutex
	states map[types.NamespacedName]*keyState // the map is guarded by mu
}

// keyState persists between reconciles of one key. It stores nothing for items whose node exists.
type keyState struct {
	candidates map[string]*candidate // grace period state of each stale item, by item ID
	evaluated  bool                  // the key has been evaluated without a failure at least once
	retained   int                   // number of candidates that are included in Reconciler.retained
	nextBatch  time.Time             // earliest time of the next write
	retries    int                   // consecutive batches that returned neither an outcome nor an error
	backlog    *snapshot             // objects left over from the previous batch, or nil if the key must be read
	fullList   *fullList             // nil if the next read must list all objects
}

// NewReconciler returns a Reconciler, or an error if the target is invalid.
func NewReconciler(client *kube.Client, tracker *liveness.Tracker, target status.Target, opts Options) (*Reconciler, error) {
	if err := target.Complete(); err != nil {
		return nil, err
	}
	if opts.Clock == nil {
		opts.Clock = clock.RealClock{}
	}
	if opts.History == nil {
		opts.History = &History{}
	}
	return &Reconciler{
		target:   target,
		opts:     opts,
		store:    newStore(client, target, opts.Undo, opts.Clock),
		tracker:  tracker,
		removals: lru.New(maxItemsPerTarget),
		states:   map[types.NamespacedName]*keyState{},
	}, nil
}

// Target returns the target with its defaults. The caller must not modify it.
func (r *Reconciler) Target() *status.Target { return &r.target }

// Reconcile reads the items under key, determines which are stale, and removes at most one batch of those that have
// been stale for a full grace period. A removal therefore takes at least two calls: one starts the grace period, and a
// later one writes, if the mode is Enforce. The result reports any failure, and tells the caller when to reconcile again.
func (r *Reconciler) Reconcile(ctx context.Context, key types.NamespacedName) Result {
	run := r.newRun(key, r.stateFor(key))

	// Read the items, and find those whose node is absent from the cache.
	if err := run.read(ctx); err != nil {
		return run.abort(err)
	}
	stale := run.findStale(ctx)
	stale = run.filterApproved(stale)

	// A stale item must wait for its grace period, which starts once the API server has confirmed that the node is
	// absent. If more than maxStale of the items are stale, it must also wait for HoldDuration.
	run.updateCandidates(stale)
	run.applyHold(stale)
	run.startGracePeriods(ctx, stale)
	expired := run.filterExpired(stale)
	if r.target.Mode != status.Enforce {
		return run.finish()
	}

	// For one batch, confirm again that the nodes are absent, and remove the items while that result is recent.
	selected := run.selectBatch(expired)
	batch := run.confirmBatch(ctx, selected)
	if len(batch.Items) > 0 {
		outcomes, err := r.store.Remove(ctx, batch)
		run.recordOutcomes(expired, outcomes, err)
	}

	// Request another reconcile for the items that remain.
	run.scheduleBacklog(expired)
	return run.finish()
}

// Keys lists the keys to reconcile. If that fails, the result describes the failure and its state is not OK.
func (r *Reconciler) Keys(ctx context.Context) ([]types.NamespacedName, Result) {
	result := Result{Report: r.target.NewReport()}
	keys, err := r.store.Keys(ctx)
	result.addError(&r.target, err)
	return keys, result
}

// Forget discards the state of a key. It must not be called concurrently with Reconcile for that key.
func (r *Reconciler) Forget(key types.NamespacedName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if state := r.states[key]; state != nil {
		r.retained.Add(-int64(state.retained))
		delete(r.states, key)
	}
}

// stateFor returns the state of a key, creating it if necessary.
func (r *Reconciler) stateFor(key types.NamespacedName) *keyState {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.states[key] == nil {
		r.states[key] = &keyState{}
	}
	return r.states[key]
}

// Sweep reconciles each key once, merges the results, and discards the state of keys that no longer exist. It is meant
// for callers without a work queue, and must not be called concurrently.
func (r *Reconciler) Sweep(ctx context.Context) Result {
	r.mu.Lock()
	unvisited := sets.KeySet(r.states)
	r.mu.Unlock()

	result := r.forEachKey(ctx, func(ctx context.Context, key types.NamespacedName) Result {
		unvisited.Delete(key)
		return r.Reconcile(ctx, key)
	})

	// After a failure, an unvisited key may have been skipped rather than deleted.
	if !result.Report.State.Failed() {
		for key := range unvisited {
			r.Forget(key)
		}
	}
	return result
}

// Plan reports the items that would be removed if nothing changed for a grace period. It writes nothing and ignores maxStale.
func (r *Reconciler) Plan(ctx context.Context) status.TargetReport {
	return r.inspect(ctx, func(*run, []*item) {}).Report
}

// inspect reads and classifies the items of each key, and returns the merged result. It calls visit with the stale
// items of each key that it could read. inspect removes nothing. Each run gets a temporary keyState, so the grace
// periods of the Reconciler are not affected.
func (r *Reconciler) inspect(ctx context.Context, visit func(*run, []*item)) Result {
	return r.forEachKey(ctx, func(ctx context.Context, key types.NamespacedName) Result {
		run := r.newRun(key, &keyState{})
		if err := run.read(ctx); err != nil {
			return run.abort(err)
		}
		stale := run.findStale(ctx)
		visit(run, stale)
		return run.buildResult()
	})
}

// forEachKey lists the keys, calls fn for each, and merges the results. It stops early if ctx is done, the resource is
// not installed, or too many resources are unreadable (see maxFailedResources).
func (r *Reconciler) forEachKey(ctx context.Context, fn func(context.Context, types.NamespacedName) Result) Result {
	keys, listResult := r.Keys(ctx)
	results := []*Result{&listResult}
	unreadable := 0
	for i, key := range keys {
		if unreadable == maxFailedResources || ctx.Err() != nil {
			listResult.Report.AddMessage(status.Unavailable, fmt.Sprintf("%d more resources were not tried", len(keys)-i))
			break
		}
		result := fn(ctx, key)
		results = append(results, &result)
		if result.Report.State == status.NotInstalled {
			break
		}
		// A report that lists no resource means that the read failed, as opposed to a later step.
		if result.Report.State == status.Unavailable && len(result.Report.Resources) == 0 {
			unreadable++
		}
	}
	return Merge(&r.target, results)
}

// run holds the state of one Reconcile call.
type run struct {
	*Reconciler
	key      types.NamespacedName
	state    *keyState
	snapshot *snapshot
	result   Result
	// hasOutcomes is true if a batch was sent and at least one of its items was removed or rejected.
	hasOutcomes bool
}

func (r *Reconciler) newRun(key types.NamespacedName, state *keyState) *run {
	return &run{Reconciler: r, key: key, state: state, result: Result{Report: r.target.NewReport()}}
}

func (r *run) now() time.Time { return r.opts.Clock.Now() }

func (r *run) addError(err error) { r.result.addError(&r.target, err) }

// abort returns the result of a run whose read failed with err. If the resource was deleted, it discards the state of
// the key and reports no failure. After any other error, it keeps the state, so that grace periods continue.
func (r *run) abort(err error) Result {
	if kube.IsNotFound(err) {
		r.retained.Add(-int64(r.state.retained))
		*r.state = keyState{}
		// An error with the state OK adds a message to the report without failing the target.
		err = status.Errorf(status.OK, "%s does not exist", r.key)
	}
	r.addError(err)
	return r.result
}

// finish ends a run and returns its result. In Report mode, the result explains why stale items were not removed.
func (r *run) finish() Result {
	// Update the number of items that the target holds in memory. Later reads use it to enforce the memory limit.
	retained := len(r.state.candidates)
	r.retained.Add(int64(retained - r.state.retained))
	r.state.retained = retained

	result := r.buildResult()
	if r.target.Mode != status.Enforce && result.Report.Count(verdict.Remove) > 0 {
		result.Report.AddMessage(status.OK, "nothing was removed, because the mode is Report")
	}
	return result
}
