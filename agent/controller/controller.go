// Package controller runs sweep.Reconcilers from a rate-limited work queue. It does not depend on gossip, so other
// programs can embed it to remove the state of deleted nodes from their own resources.
//
// Targets are not watched, because their managedFields are large and change often. After a Node deletion, and at every
// resync, the known resources are read at once, and a list then finds the new ones. That list waits for 100 times as long as the
// previous one took, or until the next resync, so a new resource in a large target can be cleaned a few minutes later than the others.
package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	"k8s.io/klog/v2"

	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

const (
	defaultResyncInterval = 5 * time.Minute
	// workers bounds memory: each worker holds a decoded resource of up to 1.5 MiB.
	workers = 4
	// overloadPause is the longest that a worker pauses after a timeout.
	overloadPause = time.Minute
	// debounce coalesces status changes, and deletions.
	debounce = 200 * time.Millisecond
	// listPauseFactor keeps the lists that deletions cause to 1% of the time. Even the metadata of a resource can be large.
	listPauseFactor = 100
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
	// Owns selects the resources to reconcile. The empty key stands for the target as a whole. Call Rebalance when its
	// results change. By default, the Controller owns everything.
	Owns func(target *status.Target, key types.NamespacedName) bool
	// OnResult is called after each reconcile with the previous result for the same key, which may be nil. By default,
	// failures and removals are logged with the klog logger of Run's context.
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

type target struct {
	*sweep.Reconciler

	mu       sync.Mutex
	keys     sets.Set[types.NamespacedName]                // all resources, including those of other owners
	list     *status.TargetReport                          // the result of the last list; nil until the first one
	results  map[types.NamespacedName]*status.TargetReport // the last result of each owned resource
	nextList time.Time                                     // the earliest list that a deletion can cause
	dirty    bool                                          // OnStatus has not seen the latest results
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
	if opts.ResyncInterval < 0 {
		return nil, errors.New("the resync interval must not be negative")
	}
	opts.ResyncInterval = cmp.Or(opts.ResyncInterval, defaultResyncInterval)
	if opts.Owns == nil {
		opts.Owns = func(*status.Target, types.NamespacedName) bool { return true }
	}
	if opts.OnStatus == nil {
		opts.OnStatus = func(string, *status.TargetReport) {}
	}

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
		if name := reconciler.Target().Name; c.findTarget(name) != nil {
			return nil, fmt.Errorf("two targets are named %s", name)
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
func (c *Controller) Rebalance() { sleep.Wake(c.rebalance) }

// Keys returns the sorted keys from the last successful list of the named target. They include the resources of other
// owners. Keys returns nil if the target is unknown or has not been listed yet.
func (c *Controller) Keys(name string) []types.NamespacedName {
	t := c.findTarget(name)
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Keys(t.keys), compareKeys)
}

func (c *Controller) findTarget(name string) *target {
	for _, t := range c.targets {
		if t.Target().Name == name {
			return t
		}
	}
	return nil
}

// Run watches Nodes and reconciles the owned resources until ctx is done. It returns once all of its goroutines have
// stopped. It can be called only once.
func (c *Controller) Run(ctx context.Context) {
	backoff := workqueue.NewTypedItemExponentialFailureRateLimiter[request](time.Second, c.opts.ResyncInterval)
	q := workqueue.NewTypedRateLimitingQueue(backoff)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer q.ShutDown()

	wg.Go(func() { c.tracker.Run(ctx) })
	wg.Go(func() { c.runResyncs(ctx, q) })
	for i := range workers {
		wg.Go(func() { c.runWorker(ctx, q, i == 0) })
	}

	for sleep.For(ctx, debounce) == nil {
		for _, t := range c.targets {
			if merged, changed := c.takeStatus(t); changed {
				c.opts.OnStatus(t.Target().Name, merged)
			}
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

// runResyncs enqueues the known resources and a list of every target at startup, once per resync interval, and whenever
// entries may have become stale, for example after a Node deletion. Such triggers are coalesced and rate-limited.
func (c *Controller) runResyncs(ctx context.Context, q queue) {
	triggerInterval := min(maxTriggerInterval, c.opts.ResyncInterval)
	for _, t := range c.targets {
		triggerInterval = min(triggerInterval, t.Target().GracePeriod/2)
	}
	limiter := rate.NewLimiter(rate.Every(triggerInterval), triggerBurst)
	burstDelay := min(time.Second, triggerInterval/2) // lets a burst of deletions share a grace period and a patch

	nextResync := func() <-chan time.Time { return time.After(wait.Jitter(c.opts.ResyncInterval*9/10, 2.0/9)) } // ±10%
	periodic := nextResync()                                                                                    // triggers must not postpone it
	for isResync := true; ctx.Err() == nil; {
		enqueuedAt := time.Now()
		for _, t := range c.targets {
			c.enqueueKeys(q, t, true)
			var listDelay time.Duration
			if !isResync {
				t.mu.Lock()
				listDelay = time.Until(t.nextList)
				t.mu.Unlock()
			}
			q.AddAfter(request{target: t, list: true}, listDelay)
		}
		select {
		case <-ctx.Done():
			return
		case <-periodic:
			periodic, isResync = nextResync(), true
			// A list reveals a watch that has stalled. If lists fail, the next removal reports that.
			_, _ = c.tracker.Confirm(ctx, time.Now().Add(-c.opts.ResyncInterval/2))
			continue
		case <-c.tracker.Changed():
			isResync = false
		}

		// Wait for the rate limit, and then until the triggers pause, but not beyond burstDelay. A trigger soon after the last
		// round belongs to a burst, so rounds are at least burstDelay apart.
		burstEnd := time.Now().Add(burstDelay)
		_ = sleep.For(ctx, max(limiter.Reserve().Delay(), burstDelay-time.Since(enqueuedAt)))
		for waiting := true; waiting; {
			select {
			case <-c.tracker.Changed():
				waiting = time.Now().Before(burstEnd)
			case <-time.After(min(debounce, burstDelay)):
				waiting = false
			}
		}
	}
}

// runWorker processes requests until ctx is done or the queue shuts down.
//
// Writes have a fixed deadline. If concurrent writes slow the API server down, every write can keep timing out. To
// reduce the load, a worker pauses after a timeout. One worker, the primary, goes on, so that other resources are still
// cleaned. But even one write from each agent can overload the server, so the primary pauses briefly if its next request
// times out too.
func (c *Controller) runWorker(ctx context.Context, q queue, isPrimary bool) {
	timedOutBefore := false
	for ctx.Err() == nil {
		req, shutdown := q.Get()
		if shutdown {
			return
		}
		start := time.Now()
		var state status.State
		if req.list {
			var recovered bool
			state, recovered = c.listKeys(ctx, req.target)
			c.enqueueKeys(q, req.target, recovered)
		} else {
			var requeueAfter time.Duration
			state, requeueAfter = c.reconcileKey(ctx, req.target, req.key)
			if requeueAfter > 0 {
				q.AddAfter(req, requeueAfter)
			}
		}
		sleep.Wake(c.statusChanged)

		if state.Failed() {
			q.AddRateLimited(req)
		} else {
			q.Forget(req)
		}
		q.Done(req)

		elapsed := time.Since(start)
		timedOut := state == status.Unavailable && elapsed >= kube.CheckTimeout
		switch {
		case timedOut && !isPrimary:
			_ = sleep.For(ctx, overloadPause)
		case timedOut && timedOutBefore:
			_ = sleep.For(ctx, min(wait.Jitter(elapsed, 1), overloadPause)) // random, so that the agents do not retry together
		}
		timedOutBefore = timedOut
	}
}

// listKeys updates t.keys, unless the list fails. recovered is true if only the previous list failed.
func (c *Controller) listKeys(ctx context.Context, t *target) (state status.State, recovered bool) {
	start := time.Now()
	keys, report := t.Keys(ctx)
	report.LastSweepTime = metav1.NewTime(start)
	failed := report.State.Failed()

	t.mu.Lock()
	recovered = !failed && t.list != nil && t.list.State.Failed()
	t.list = &report
	t.nextList = time.Now().Add(listPauseFactor * time.Since(start))
	if !failed {
		t.keys = sets.New(keys...)
	}
	t.mu.Unlock()

	// No reconcile follows a failed or empty list, so pass the result of the list itself to OnResult. Every Controller
	// reports its own failure. Only the owner of wholeTarget reports an empty list.
	if failed || (len(keys) == 0 && c.opts.Owns(t.Target(), wholeTarget)) {
		c.reportResult(ctx, nil, &report)
	}
	return report.State, recovered
}

// enqueueKeys enqueues the resources that the Controller has gained, and those that it has lost, so that a worker
// discards their state. With all, it also enqueues the other resources that the Controller owns.
func (c *Controller) enqueueKeys(q queue, t *target, all bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.dirty = true

	keysWithResults := sets.KeySet(t.results)
	for key := range t.keys.Union(keysWithResults) {
		owned := t.keys.Has(key) && c.opts.Owns(t.Target(), key)
		if owned != keysWithResults.Has(key) || (owned && all) {
			q.Add(request{target: t, key: key})
		}
	}
}

// reconcileKey only discards the state of a resource that no longer exists or has another owner.
func (c *Controller) reconcileKey(ctx context.Context, t *target, key types.NamespacedName) (status.State, time.Duration) {
	t.mu.Lock()
	previous := t.results[key]
	owned := t.keys.Has(key) && c.opts.Owns(t.Target(), key)
	if !owned {
		delete(t.results, key)
	}
	// If the whole target fails, as when its version is no longer served, retrying its list is enough.
	awaitsList := previous != nil && previous.State.Failed() && t.list.State.Failed()
	t.mu.Unlock()
	if !owned {
		t.Forget(key)
	}
	if !owned || awaitsList {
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

func (c *Controller) reportResult(ctx context.Context, previous, current *status.TargetReport) {
	if ctx.Err() != nil && current.Removed() == 0 {
		return // the report probably reflects only the cancellation
	}
	if c.opts.OnResult != nil {
		c.opts.OnResult(previous, current, time.Since(current.LastSweepTime.Time))
		return
	}

	logger := klog.FromContext(ctx).WithValues("target", current.Target)
	for _, resource := range current.Resources {
		nodes := sets.New[string]()
		for _, finding := range resource.Findings {
			if finding.Removed {
				nodes.Insert(finding.Key)
			}
		}
		if len(nodes) > 0 {
			logger.Info("Removed stale "+current.Kind, "object", klog.KRef(resource.Namespace, resource.Name), "nodes", sets.List(nodes))
		}
	}
	if current.State != status.OK {
		logger.Error(errors.New(current.Message), "Cannot remove stale "+current.Kind, "reason", current.State)
	}
}

// takeStatus merges the results of a target's owned resources, if they have changed and are complete. The result is nil
// if the Controller owns no part of the target.
func (c *Controller) takeStatus(t *target) (merged *status.TargetReport, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.dirty || t.list == nil {
		return nil, false
	}
	t.dirty = false

	owns := func(key types.NamespacedName) bool { return c.opts.Owns(t.Target(), key) }
	merged = new(t.Target().NewReport())
	merged.TotalResources = int64(len(t.keys))
	merged.Append(t.list)
	for _, key := range slices.SortedFunc(maps.Keys(t.keys), compareKeys) {
		if !owns(key) {
			continue
		}
		result := t.results[key]
		if result == nil {
			return nil, false // the pending reconcile sets the dirty flag again
		}
		merged.Append(result)
	}

	// There are no keys if the target has no resources, or if no list has succeeded yet. In that case, the owner of
	// wholeTarget publishes the status. So does the owner of a fixed key: such keys need no list request, so only a GET
	// reveals that their resource type is gone.
	ownsEmptyTarget := len(t.keys) == 0 && (owns(wholeTarget) || slices.ContainsFunc(t.Target().FixedKeys(), owns))
	if merged.SweptResources == 0 && !ownsEmptyTarget {
		return nil, true
	}
	merged.CheckPaths(t.Target(), merged.SweptResources == merged.TotalResources)

	switch {
	case merged.State == status.NotInstalled:
		merged.TotalResources = 0 // see Result.LacksResourceType
	case merged.State == status.OK && len(t.Target().FixedKeys()) == 1 && len(merged.Resources) == 0:
		// The target's only resource is missing. One that exists is listed even if it has no entries.
		merged.State = status.NotInstalled
	}
	return merged, true
}

func compareKeys(a, b types.NamespacedName) int {
	return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
}
