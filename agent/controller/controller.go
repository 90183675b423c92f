// Package controller runs sweep.Reconcilers from a rate-limited work queue. It does not depend on gossip, so other
// programs can embed it to remove the state of deleted nodes from their own resources.
//
// Targets are not watched, because their managedFields are large and change often. They are listed again after a Node
// deletion, and at every resync.
package controller

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

const (
	defaultResyncInterval = 5 * time.Minute
	// defaultWorkers bounds memory: each worker holds a decoded resource of up to 1.5 MiB.
	defaultWorkers = 4
	// minRetryDelay is the initial backoff after a failure. It doubles up to the resync interval.
	minRetryDelay = time.Second
	// overloadPause is how long all workers but one pause after a timeout.
	overloadPause = time.Minute
	// maxTriggerDelay coalesces a burst of Node deletions, so that they share a grace period and a patch.
	maxTriggerDelay = time.Second
	// debounce coalesces status changes.
	debounce = 200 * time.Millisecond
	// triggerBurst and maxTriggerInterval limit the resyncs caused by deletions, which never stop in a large autoscaled
	// cluster.
	triggerBurst       = 5
	maxTriggerInterval = 30 * time.Second
	// resyncsPerFullList sets the default sweep.Options.FullListInterval, which is one hour at the default resync
	// interval. In between, only objects created for nodes that were already deleted are missed.
	resyncsPerFullList = 12
)

// Options configures a Controller. All fields are optional, and the functions must be safe for concurrent use.
type Options struct {
	// Sweep configures the Reconciler of each target.
	Sweep sweep.Options
	// ResyncInterval is how often every resource is reconciled, ±10%. Defaults to 5 minutes.
	ResyncInterval time.Duration
	// Workers is the number of concurrent reconciles. Defaults to 4.
	Workers int
	// Owns selects the resources to reconcile. The empty key stands for the target as a whole. Call Rebalance when its
	// results change. By default, the Controller owns everything.
	Owns func(target *status.Target, key types.NamespacedName) bool
	// OnResult is called after each reconcile with the previous result for the same key, which may be nil.
	OnResult func(target *status.Target, previous, current *sweep.Result, elapsed time.Duration)
	// OnStatus receives the merged results for a target, or nil if the Controller owns no part of it.
	OnStatus func(target string, status *TargetStatus)
}

// TargetStatus merges the latest results for all owned resources of a target.
type TargetStatus struct {
	Report status.TargetReport
	// Time is when the oldest of the results was produced.
	Time time.Time
	// Owned and Total count the resources of the target.
	Owned, Total int
}

// Controller removes stale per-node state from a set of targets.
type Controller struct {
	opts    Options
	tracker *liveness.Tracker
	targets []*target
	resync  chan struct{}
	// rebalance and statusChanged coalesce notifications for Run.
	rebalance, statusChanged chan struct{}
}

// target holds the reconciler and the latest results of one target.
type target struct {
	*sweep.Reconciler

	mu      sync.Mutex
	keys    sets.Set[types.NamespacedName]        // all resources, including those of other owners
	list    *timedResult                          // the result of the last list; nil until the first one
	results map[types.NamespacedName]*timedResult // the last result of each owned resource
	dirty   bool                                  // OnStatus has not seen the latest results
}

// wholeTarget is the key that stands for a target as a whole, rather than for one of its resources.
var wholeTarget types.NamespacedName

// timedResult is the result of a list or reconcile, and the time at which that started.
type timedResult struct {
	sweep.Result
	time time.Time
}

// request is a work item. It either lists a target's resources or reconciles one of them.
type request struct {
	target *target
	list   bool
	key    types.NamespacedName
}

type queue = workqueue.TypedRateLimitingInterface[request]

// New returns a Controller, or an error if a target is invalid. status.Rules and status.NodeRules list the permissions
// that the client needs.
func New(client *kube.Client, opts Options, targets ...status.Target) (*Controller, error) {
	if opts.ResyncInterval < 0 || opts.Workers < 0 {
		return nil, errors.New("the resync interval and the number of workers must not be negative")
	}
	opts.ResyncInterval = cmp.Or(opts.ResyncInterval, defaultResyncInterval)
	opts.Workers = cmp.Or(opts.Workers, defaultWorkers)
	opts.Sweep.FullListInterval = cmp.Or(opts.Sweep.FullListInterval, resyncsPerFullList*opts.ResyncInterval)
	opts.Sweep.History = cmp.Or(opts.Sweep.History, &sweep.History{})

	c := &Controller{
		opts:          opts,
		tracker:       liveness.NewTracker(client, opts.Sweep.Clock),
		resync:        make(chan struct{}, 1),
		rebalance:     make(chan struct{}, 1),
		statusChanged: make(chan struct{}, 1),
	}
	for _, t := range targets {
		reconciler, err := sweep.NewReconciler(client, c.tracker, t, opts.Sweep)
		if err != nil {
			return nil, err
		}
		c.targets = append(c.targets, &target{
			Reconciler: reconciler,
			results:    map[types.NamespacedName]*timedResult{},
		})
	}
	return c, nil
}

// Tracker returns the Controller's view of Nodes and members.
func (c *Controller) Tracker() *liveness.Tracker { return c.tracker }

// Resync schedules all owned resources for reconciliation. It never blocks.
func (c *Controller) Resync() { notify(c.resync) }

// Rebalance makes the Controller call Options.Owns again for each resource. The Controller reconciles newly owned
// resources, and discards the state of lost resources. Rebalance never blocks.
func (c *Controller) Rebalance() { notify(c.rebalance) }

// Keys returns the sorted keys from the last successful list of the named target. They include the resources of other
// owners. Keys returns nil if the target is unknown or has not been listed yet.
func (c *Controller) Keys(name string) []types.NamespacedName {
	i := slices.IndexFunc(c.targets, func(t *target) bool { return t.Target().Name == name })
	if i < 0 {
		return nil
	}
	t := c.targets[i]
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Keys(t.keys), compareKeys)
}

// Run watches Nodes and reconciles the owned resources until ctx is done. It returns once all of its goroutines have
// stopped. It can be called only once.
func (c *Controller) Run(ctx context.Context) {
	backoff := workqueue.NewTypedItemExponentialFailureRateLimiter[request](minRetryDelay, c.opts.ResyncInterval)
	q := workqueue.NewTypedRateLimitingQueue(backoff)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer q.ShutDown()

	wg.Go(func() { c.tracker.Run(ctx) })
	wg.Go(func() { c.runResyncs(ctx, q) })
	wg.Go(func() { c.handleDeletions(ctx) })
	for worker := range c.opts.Workers {
		isPrimary := worker == 0 // the one worker that does not pause after a timeout
		wg.Go(func() { c.runWorker(ctx, q, isPrimary) })
	}
	c.handleNotifications(ctx, q)
}

// handleNotifications publishes changed statuses and serves calls to Rebalance until ctx is done. It handles at most
// one notification per debounce interval.
func (c *Controller) handleNotifications(ctx context.Context, q queue) {
	for kube.Sleep(ctx, debounce) == nil {
		for _, t := range c.targets {
			c.publishStatus(t)
		}
		select {
		case <-ctx.Done():
		case <-c.statusChanged:
		case <-c.rebalance:
			for _, t := range c.targets {
				c.enqueueKeys(q, t, changedKeys)
			}
		}
	}
}

// handleDeletions requests a resync whenever entries may have become stale, for example after a Node deletion. It
// returns when ctx is done.
//
// If any target is untrusted, handleDeletions also records the names of deleted Nodes in the history right away. An
// untrusted target loses a key only if the key is known to have named a Node. The next owner of a resource may never
// have seen that Node, and then depends on the history.
func (c *Controller) handleDeletions(ctx context.Context) {
	hasUntrustedTarget := slices.ContainsFunc(c.targets, func(t *target) bool { return !t.Target().Trusted })
	var recordedEpoch uint64 // the position in the tracker's sequence of changes up to which names are recorded
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.tracker.Changed():
		}

		if hasUntrustedTarget {
			// Read the epoch first, so that a concurrent deletion is recorded twice rather than missed.
			epoch := c.tracker.Epoch()
			names, _ := c.tracker.DeletedSince(recordedEpoch)
			c.opts.Sweep.History.AddKnown(names, time.Now())
			recordedEpoch = epoch
		}
		c.Resync()
	}
}

// runResyncs enqueues a list request for every target at startup, once per resync interval, and after calls to Resync.
// Calls to Resync are coalesced and rate-limited. runResyncs returns when ctx is done.
func (c *Controller) runResyncs(ctx context.Context, q queue) {
	triggerInterval := c.triggerInterval()
	limiter := rate.NewLimiter(rate.Every(triggerInterval), triggerBurst)
	coalesceDelay := min(maxTriggerDelay, triggerInterval/2)

	for ctx.Err() == nil {
		for _, t := range c.targets {
			q.Add(request{target: t, list: true})
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(jitterInterval(c.opts.ResyncInterval)):
			continue
		case <-c.resync:
		}

		// Wait for further deletions, or longer if the rate limit requires it.
		rateLimitDelay := limiter.Reserve().Delay()
		_ = kube.Sleep(ctx, max(coalesceDelay, rateLimitDelay))
		// The upcoming resync also covers any call to Resync during that wait.
		select {
		case <-c.resync:
		default:
		}
	}
}

// triggerInterval returns the minimum time between the resyncs that Resync triggers. The limit applies after a burst of
// triggerBurst resyncs.
func (c *Controller) triggerInterval() time.Duration {
	interval := min(maxTriggerInterval, c.opts.ResyncInterval)
	for _, t := range c.targets {
		interval = min(interval, t.Target().GracePeriod/2)
	}
	return interval
}

// jitterInterval returns a random duration between 90% and 110% of interval.
func jitterInterval(interval time.Duration) time.Duration {
	shortest := interval * 9 / 10
	return wait.Jitter(shortest, 2.0/9) // adds up to 2/9 of 90%, which is 20%
}

// runWorker processes requests until ctx is done or the queue shuts down.
//
// Writes have a fixed deadline. If concurrent writes slow the API server down, every write can keep timing out. To
// reduce the load, a worker pauses after a timeout. The primary worker (isPrimary) never pauses.
func (c *Controller) runWorker(ctx context.Context, q queue, isPrimary bool) {
	for ctx.Err() == nil {
		req, shutdown := q.Get()
		if shutdown {
			return
		}
		start := time.Now()
		state := c.processRequest(ctx, q, req)
		timedOut := state == status.Unavailable && time.Since(start) >= kube.CheckTimeout
		if timedOut && !isPrimary {
			_ = kube.Sleep(ctx, overloadPause)
		}
	}
}

// processRequest lists a target or reconciles one resource, and returns the resulting state. If the state is
// Unavailable, it requeues req with backoff. If the result sets RequeueAfter, it requeues req after that delay.
func (c *Controller) processRequest(ctx context.Context, q queue, req request) status.State {
	defer q.Done(req)
	var result sweep.Result
	if req.list {
		result = c.listKeys(ctx, req.target)
		selection := changedAndOwnedKeys
		if result.Report.State.Failed() {
			selection = changedKeys // without a current list, follow only changes of ownership
		}
		c.enqueueKeys(q, req.target, selection)
	} else {
		result = c.reconcileKey(ctx, req.target, req.key)
	}
	notify(c.statusChanged)

	// Only Unavailable is transient. Other failures need an operator, and are retried at the next resync.
	if result.Report.State == status.Unavailable {
		q.AddRateLimited(req)
	} else {
		q.Forget(req)
	}
	if result.RequeueAfter > 0 {
		q.AddAfter(req, result.RequeueAfter)
	}
	return result.Report.State
}

// listKeys lists the resources of a target and stores their keys in t.keys. If the list fails, the previous keys
// remain. It returns the result of the list.
func (c *Controller) listKeys(ctx context.Context, t *target) sweep.Result {
	start := time.Now()
	keys, result := t.Keys(ctx)
	failed := result.Report.State.Failed()

	t.mu.Lock()
	t.list = &timedResult{Result: result, time: start}
	if !failed {
		t.keys = sets.New(keys...)
	}
	t.mu.Unlock()

	// No reconcile follows a failed or empty list, so pass the result of the list itself to OnResult. Every Controller
	// reports its own failure. Only the owner of wholeTarget reports an empty list.
	if failed || (len(keys) == 0 && c.owns(t, wholeTarget)) {
		c.reportResult(ctx, t, nil, &result, start)
	}
	return result
}

// keySelection selects the keys that enqueueKeys adds to the queue.
type keySelection int

const (
	// changedKeys selects the keys that the Controller has gained or lost, including those of deleted resources.
	changedKeys keySelection = iota
	// changedAndOwnedKeys also selects all other keys that it owns.
	changedAndOwnedKeys
)

// enqueueKeys enqueues these resources of a target:
//   - Resources that the Controller has gained.
//   - Resources that the Controller has lost, so that a worker discards their state.
//   - All other owned resources, if selection is changedAndOwnedKeys.
func (c *Controller) enqueueKeys(q queue, t *target, selection keySelection) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dirty = true

	keysWithResults := sets.KeySet(t.results)
	for key := range t.keys.Union(keysWithResults) {
		owned := t.keys.Has(key) && c.owns(t, key)
		wasOwned := keysWithResults.Has(key)
		ownershipChanged := owned != wasOwned
		if ownershipChanged || (owned && selection == changedAndOwnedKeys) {
			q.Add(request{target: t, key: key})
		}
	}
}

// reconcileKey reconciles one resource. It passes the result to OnResult, stores the result in t.results, and returns
// it. If the resource no longer exists or has another owner, reconcileKey only discards the resource's state and
// returns an empty result.
func (c *Controller) reconcileKey(ctx context.Context, t *target, key types.NamespacedName) sweep.Result {
	var previous *sweep.Result
	t.mu.Lock()
	owned := t.keys.Has(key) && c.owns(t, key)
	if !owned {
		delete(t.results, key)
	} else if last := t.results[key]; last != nil {
		previous = &last.Result
	}
	t.mu.Unlock()
	if !owned {
		t.Forget(key)
		return sweep.Result{}
	}

	start := time.Now()
	result := t.Reconcile(ctx, key)
	c.reportResult(ctx, t, previous, &result, start)

	// The stored result describes the current state of the resource, so it omits the entries that were just removed.
	stored := &timedResult{Result: result, time: start}
	stored.Report = result.Report.WithoutRemoved()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.results[key] = stored
	t.dirty = true
	return result
}

// reportResult passes a result to OnResult, if that callback is set. Once ctx is done, it drops results without
// removals, because they probably reflect only the cancellation.
func (c *Controller) reportResult(ctx context.Context, t *target, previous, current *sweep.Result, start time.Time) {
	if c.opts.OnResult == nil {
		return
	}
	if ctx.Err() != nil && current.Report.Removed() == 0 {
		return
	}
	c.opts.OnResult(t.Target(), previous, current, time.Since(start))
}

// publishStatus calls OnStatus, if it is set and the target has a new status.
func (c *Controller) publishStatus(t *target) {
	if c.opts.OnStatus == nil {
		return
	}
	targetStatus, publish := c.takeStatus(t)
	if publish {
		c.opts.OnStatus(t.Target().Name, targetStatus)
	}
}

// takeStatus merges the results of a target's owned resources, and clears its dirty flag. It returns:
//   - nil and false if nothing has changed, or if the target or an owned resource has no result yet
//   - nil and true if the Controller owns no part of the target
//   - the merged status and true otherwise
func (c *Controller) takeStatus(t *target) (merged *TargetStatus, publish bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listed := t.list != nil
	if !t.dirty || !listed {
		return nil, false
	}
	t.dirty = false

	merged = &TargetStatus{Time: t.list.time, Total: len(t.keys)}
	results := []*sweep.Result{&t.list.Result}
	for _, key := range slices.SortedFunc(maps.Keys(t.keys), compareKeys) {
		if !c.owns(t, key) {
			continue
		}
		result := t.results[key]
		if result == nil {
			return nil, false // the pending reconcile sets the dirty flag again
		}
		if result.time.Before(merged.Time) {
			merged.Time = result.time
		}
		results = append(results, &result.Result)
		merged.Owned++
	}

	// Total is 0 if the target has no resources, or if no list has succeeded yet. In that case, the owner of
	// wholeTarget publishes the status.
	ownsEmptyTarget := merged.Total == 0 && c.owns(t, wholeTarget)
	if merged.Owned == 0 && !ownsEmptyTarget {
		return nil, true
	}
	merged.Report = sweep.Merge(t.Target(), results).Report
	return merged, true
}

// owns reports whether the Controller is responsible for a resource. Without Options.Owns, it owns all of them.
func (c *Controller) owns(t *target, key types.NamespacedName) bool {
	return c.opts.Owns == nil || c.opts.Owns(t.Target(), key)
}

func compareKeys(a, b types.NamespacedName) int {
	return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
}

// notify signals ch without blocking. If a signal is already pending, the two are coalesced.
func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
