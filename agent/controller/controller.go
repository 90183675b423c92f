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
	keys    sets.Set[types.NamespacedName] // all resources, including those of other owners
	list    *timedResult                   // nil until the first list
	results map[types.NamespacedName]*timedResult
	dirty   bool // OnStatus has not seen the latest results
}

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
		tracker:       liveness.NewTracker(client, opts.Sweep.Clock, targets...),
		resync:        make(chan struct{}, 1),
		rebalance:     make(chan struct{}, 1),
		statusChanged: make(chan struct{}, 1),
	}
	for _, t := range targets {
		reconciler, err := sweep.NewReconciler(client, c.tracker, t, opts.Sweep)
		if err != nil {
			return nil, err
		}
		c.targets = append(c.targets, &target{Reconciler: reconciler, results: map[types.NamespacedName]*timedResult{}})
	}
	return c, nil
}

// Tracker returns the Controller's view of Nodes and members.
func (c *Controller) Tracker() *liveness.Tracker { return c.tracker }

// Resync schedules all owned resources for reconciliation. It never blocks.
func (c *Controller) Resync() { notify(c.resync) }

// Rebalance reevaluates Options.Owns, reconciles newly owned resources and releases the rest. It never blocks.
func (c *Controller) Rebalance() { notify(c.rebalance) }

// Keys returns the sorted resources of the named target, as last listed.
func (c *Controller) Keys(name string) []types.NamespacedName {
	i := slices.IndexFunc(c.targets, func(t *target) bool { return t.Target().Name == name })
	if i < 0 {
		return nil
	}
	c.targets[i].mu.Lock()
	defer c.targets[i].mu.Unlock()
	return slices.SortedFunc(maps.Keys(c.targets[i].keys), compareKeys)
}

// Run processes the queue until ctx is done and all workers have stopped. It can be called only once.
func (c *Controller) Run(ctx context.Context) {
	q := workqueue.NewTypedRateLimitingQueue(workqueue.NewTypedItemExponentialFailureRateLimiter[request](minRetryDelay, c.opts.ResyncInterval))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer q.ShutDown()

	wg.Go(func() { c.tracker.Run(ctx) })
	wg.Go(func() { c.runResyncs(ctx, q) })
	wg.Go(func() { c.handleDeletions(ctx) })
	for worker := range c.opts.Workers {
		wg.Go(func() { c.runWorker(ctx, q, worker == 0) })
	}
	for kube.Sleep(ctx, debounce) == nil {
		for _, t := range c.targets {
			c.publishStatus(t)
		}
		select {
		case <-ctx.Done():
		case <-c.statusChanged:
		case <-c.rebalance:
			for _, t := range c.targets {
				c.enqueueKeys(q, t, false)
			}
		}
	}
}

// handleDeletions requests a resync after each deletion. If a target is not trusted, it also records the names of
// deleted Nodes right away: the resource's next owner may not have observed them.
func (c *Controller) handleDeletions(ctx context.Context) {
	untrusted := slices.ContainsFunc(c.targets, func(t *target) bool { return !t.Target().Trusted })
	nodes := c.tracker.Source(nil)
	var recorded uint64
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.tracker.Changed():
		}
		if untrusted {
			epoch := nodes.Epoch()
			names, _ := nodes.DeletedSince(recorded)
			c.opts.Sweep.History.AddKnown(names, time.Now())
			recorded = epoch
		}
		c.Resync()
	}
}

// runResyncs lists all targets at startup, periodically, and when entries may have become stale.
func (c *Controller) runResyncs(ctx context.Context, q queue) {
	interval := min(maxTriggerInterval, c.opts.ResyncInterval)
	for _, t := range c.targets {
		interval = min(interval, t.Target().GracePeriod/2)
	}
	limiter := rate.NewLimiter(rate.Every(interval), triggerBurst)
	for ctx.Err() == nil {
		for _, t := range c.targets {
			q.Add(request{target: t, list: true})
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait.Jitter(c.opts.ResyncInterval*9/10, 2.0/9)): // 90% to 110% of the interval
			continue
		case <-c.resync:
		}
		// Wait for further deletions, or longer if the rate limit requires it.
		coalesceDelay := min(maxTriggerDelay, interval/2)
		_ = kube.Sleep(ctx, max(coalesceDelay, limiter.Reserve().Delay()))
		select {
		case <-c.resync: // covered by this resync
		default:
		}
	}
}

// runWorker processes requests until the queue shuts down. Writes have a fixed deadline, so if concurrent writes slow
// the API server down, all of them can time out indefinitely. Therefore, only the primary worker continues after a timeout.
func (c *Controller) runWorker(ctx context.Context, q queue, primary bool) {
	for ctx.Err() == nil {
		req, shutdown := q.Get()
		if shutdown {
			return
		}
		start := time.Now()
		state := c.process(ctx, q, req)
		if !primary && state == status.Unavailable && time.Since(start) >= kube.CheckTimeout {
			_ = kube.Sleep(ctx, overloadPause)
		}
	}
}

// process handles one request, requeues it if necessary, and returns the resulting state.
func (c *Controller) process(ctx context.Context, q queue, req request) status.State {
	defer q.Done(req)
	var result sweep.Result
	if req.list {
		result = c.listKeys(ctx, req.target)
		c.enqueueKeys(q, req.target, !result.Report.State.Failed())
	} else {
		result = c.reconcile(ctx, req.target, req.key)
	}
	notify(c.statusChanged)

	// Other failures need an operator, and are retried at the next resync.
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

// listKeys updates the keys of a target. It keeps the previous keys if the list fails.
func (c *Controller) listKeys(ctx context.Context, t *target) sweep.Result {
	start := time.Now()
	keys, result := t.Keys(ctx)
	failed := result.Report.State.Failed()
	t.mu.Lock()
	t.list = &timedResult{result, start}
	if !failed {
		t.keys = sets.New(keys...)
	}
	t.mu.Unlock()
	// Report a failed list. If the target has no resources, only the owner of the target as a whole reports that.
	if failed || (len(keys) == 0 && c.owns(t, types.NamespacedName{})) {
		c.reportResult(ctx, t, nil, &result, start)
	}
	return result
}

// enqueueKeys enqueues the keys whose ownership has changed and, if all is set, every owned key.
func (c *Controller) enqueueKeys(q queue, t *target, all bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dirty = true
	for key := range t.keys.Union(sets.KeySet(t.results)) {
		owned := t.keys.Has(key) && c.owns(t, key)
		wasOwned := t.results[key] != nil
		if owned != wasOwned || (owned && all) {
			q.Add(request{target: t, key: key})
		}
	}
}

// reconcile reconciles a key and stores the result, or discards the key's state if it is no longer owned.
func (c *Controller) reconcile(ctx context.Context, t *target, key types.NamespacedName) sweep.Result {
	var previous *sweep.Result
	t.mu.Lock()
	owned := t.keys.Has(key) && c.owns(t, key)
	if !owned {
		delete(t.results, key)
	} else if t.results[key] != nil {
		previous = &t.results[key].Result
	}
	t.mu.Unlock()
	if !owned {
		t.Forget(key)
		return sweep.Result{}
	}

	start := time.Now()
	result := t.Reconcile(ctx, key)
	c.reportResult(ctx, t, previous, &result, start)
	stored := &timedResult{result, start}
	stored.Report = result.Report.WithoutRemoved()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.results[key] = stored
	t.dirty = true
	return result
}

// reportResult calls OnResult, unless the result only reflects the cancellation of ctx.
func (c *Controller) reportResult(ctx context.Context, t *target, previous, current *sweep.Result, start time.Time) {
	if c.opts.OnResult != nil && (ctx.Err() == nil || current.Report.Removed() > 0) {
		c.opts.OnResult(t.Target(), previous, current, time.Since(start))
	}
}

// publishStatus calls OnStatus if the target's status has changed.
func (c *Controller) publishStatus(t *target) {
	if c.opts.OnStatus == nil {
		return
	}
	if s, ok := c.takeStatus(t); ok {
		c.opts.OnStatus(t.Target().Name, s)
	}
}

// takeStatus merges the target's results and marks them as published. It returns false if nothing has changed, or if an
// owned resource has not been reconciled yet. The status is nil if the Controller owns no part of the target.
func (c *Controller) takeStatus(t *target) (*TargetStatus, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.dirty || t.list == nil {
		return nil, false
	}
	t.dirty = false
	s := &TargetStatus{Time: t.list.time, Total: len(t.keys)}
	results := []*sweep.Result{&t.list.Result}
	for _, key := range slices.SortedFunc(maps.Keys(t.keys), compareKeys) {
		if !c.owns(t, key) {
			continue
		}
		result := t.results[key]
		if result == nil {
			return nil, false
		}
		if result.time.Before(s.Time) {
			s.Time = result.time
		}
		results = append(results, &result.Result)
		s.Owned++
	}
	// One owner reports on a target that has no resources, or whose resources cannot be listed.
	if s.Owned == 0 && (s.Total > 0 || !c.owns(t, types.NamespacedName{})) {
		return nil, true
	}
	s.Report = sweep.Merge(t.Target(), results).Report
	return s, true
}

func (c *Controller) owns(t *target, key types.NamespacedName) bool {
	return c.opts.Owns == nil || c.opts.Owns(t.Target(), key)
}

func compareKeys(a, b types.NamespacedName) int {
	return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
}

func notify(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
