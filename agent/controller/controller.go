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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/util/workqueue"

	"github.com/unstale/unstale/internal/sleep"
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
	OnResult func(previous, current *status.TargetReport, elapsed time.Duration)
	// OnStatus receives the merged reports for the owned resources of a target, or nil if there are none.
	OnStatus func(target string, report *status.TargetReport)
}

// Controller removes stale per-node state from a set of targets.
type Controller struct {
	opts    Options
	tracker *liveness.Tracker
	targets []*target
	// rebalance and statusChanged coalesce notifications for Run.
	rebalance, statusChanged chan struct{}
}

// target holds the reconciler and the latest results of one target.
type target struct {
	*sweep.Reconciler

	mu      sync.Mutex
	keys    sets.Set[types.NamespacedName]                // all resources, including those of other owners
	list    *status.TargetReport                          // the result of the last list; nil until the first one
	results map[types.NamespacedName]*status.TargetReport // the last result of each owned resource
	dirty   bool                                          // OnStatus has not seen the latest results
}

// wholeTarget is the key that stands for a target as a whole, rather than for one of its resources.
var wholeTarget types.NamespacedName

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

	c := &Controller{
		opts:          opts,
		tracker:       liveness.NewTracker(client, opts.Sweep.Clock),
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
			results:    map[types.NamespacedName]*status.TargetReport{},
		})
	}
	return c, nil
}

// Tracker returns the Controller's view of Nodes and members.
func (c *Controller) Tracker() *liveness.Tracker { return c.tracker }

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
	for worker := range c.opts.Workers {
		isPrimary := worker == 0 // the one worker that does not pause after a timeout
		wg.Go(func() { c.runWorker(ctx, q, isPrimary) })
	}
	c.handleNotifications(ctx, q)
}

// handleNotifications publishes changed statuses and serves calls to Rebalance until ctx is done. It handles at most
// one notification per debounce interval.
func (c *Controller) handleNotifications(ctx context.Context, q queue) {
	for sleep.For(ctx, debounce) == nil {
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

// runResyncs enqueues a list request for every target at startup, once per resync interval, and whenever entries
// may have become stale, for example after a Node deletion. Such triggers are coalesced and rate-limited.
func (c *Controller) runResyncs(ctx context.Context, q queue) {
	triggerInterval := c.triggerInterval()
	limiter := rate.NewLimiter(rate.Every(triggerInterval), triggerBurst)
	coalesceDelay := min(maxTriggerDelay, triggerInterval/2)

	periodic := time.After(jitterInterval(c.opts.ResyncInterval)) // triggers must not postpone it
	for ctx.Err() == nil {
		for _, t := range c.targets {
			q.Add(request{target: t, list: true})
		}
		select {
		case <-ctx.Done():
			return
		case <-periodic:
			periodic = time.After(jitterInterval(c.opts.ResyncInterval))
			// A list reveals a watch that has stalled. If lists fail, the next removal reports that.
			_, _ = c.tracker.Confirm(ctx, time.Time{})
			continue
		case <-c.tracker.Changed():
		}

		// Wait for further deletions, or longer if the rate limit requires it.
		rateLimitDelay := limiter.Reserve().Delay()
		_ = sleep.For(ctx, max(coalesceDelay, rateLimitDelay))
		// The upcoming resync also covers any trigger during that wait.
		select {
		case <-c.tracker.Changed():
		default:
		}
	}
}

// triggerInterval returns the minimum time between triggered resyncs. The limit applies after a burst of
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
			_ = sleep.For(ctx, overloadPause)
		}
	}
}

// processRequest lists a target or reconciles one resource, and returns the resulting state. After a failure, it requeues
// req with backoff.
func (c *Controller) processRequest(ctx context.Context, q queue, req request) status.State {
	defer q.Done(req)
	var state status.State
	if req.list {
		state = c.listKeys(ctx, req.target)
		selection := changedAndOwnedKeys
		if state.Failed() {
			selection = changedKeys // without a current list, follow only changes of ownership
		}
		c.enqueueKeys(q, req.target, selection)
	} else {
		var requeueAfter time.Duration
		state, requeueAfter = c.reconcileKey(ctx, req.target, req.key)
		if requeueAfter > 0 {
			q.AddAfter(req, requeueAfter)
		}
	}
	notify(c.statusChanged)

	if state.Failed() {
		q.AddRateLimited(req)
	} else {
		q.Forget(req)
	}
	return state
}

// listKeys lists the resources of a target and stores their keys in t.keys. If the list fails, the previous keys
// remain.
func (c *Controller) listKeys(ctx context.Context, t *target) status.State {
	start := time.Now()
	keys, report := t.Keys(ctx)
	report.LastSweepTime = metav1.NewTime(start)
	failed := report.State.Failed()

	t.mu.Lock()
	t.list = &report
	if !failed {
		t.keys = sets.New(keys...)
	}
	t.mu.Unlock()

	// No reconcile follows a failed or empty list, so pass the result of the list itself to OnResult. Every Controller
	// reports its own failure. Only the owner of wholeTarget reports an empty list.
	if failed || (len(keys) == 0 && c.owns(t, wholeTarget)) {
		c.reportResult(ctx, nil, &report)
	}
	return report.State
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

// reconcileKey reconciles one resource, passes the report to OnResult and stores it. If the resource no longer exists or
// has another owner, it only discards the resource's state.
func (c *Controller) reconcileKey(ctx context.Context, t *target, key types.NamespacedName) (status.State, time.Duration) {
	t.mu.Lock()
	previous := t.results[key]
	owned := t.keys.Has(key) && c.owns(t, key)
	if !owned {
		delete(t.results, key)
	}
	t.mu.Unlock()
	if !owned {
		t.Forget(key)
		return status.OK, 0
	}

	start := time.Now()
	report, requeueAfter := t.Reconcile(ctx, key)
	report.LastSweepTime = metav1.NewTime(start)
	report.SweptResources = 1
	c.reportResult(ctx, previous, &report)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.results[key] = new(report.WithoutRemoved())
	t.dirty = true
	return report.State, requeueAfter
}

// reportResult passes a report to OnResult, if that callback is set. Once ctx is done, it drops reports without
// removals, because they probably reflect only the cancellation.
func (c *Controller) reportResult(ctx context.Context, previous, current *status.TargetReport) {
	if c.opts.OnResult != nil && (ctx.Err() == nil || current.Removed() > 0) {
		c.opts.OnResult(previous, current, time.Since(current.LastSweepTime.Time))
	}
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
func (c *Controller) takeStatus(t *target) (merged *status.TargetReport, publish bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	listed := t.list != nil
	if !t.dirty || !listed {
		return nil, false
	}
	t.dirty = false

	merged = new(t.Target().NewReport())
	merged.TotalResources = int64(len(t.keys))
	merged.Append(t.list)
	for _, key := range slices.SortedFunc(maps.Keys(t.keys), compareKeys) {
		if !c.owns(t, key) {
			continue
		}
		result := t.results[key]
		if result == nil {
			return nil, false // the pending reconcile sets the dirty flag again
		}
		merged.Append(result)
	}

	// There are no keys if the target has no resources, or if no list has succeeded yet. In that case, the owner of
	// wholeTarget publishes the status.
	ownsEmptyTarget := len(t.keys) == 0 && c.owns(t, wholeTarget)
	if merged.SweptResources == 0 && !ownsEmptyTarget {
		return nil, true
	}
	merged.AddPathHints(t.Target())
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
