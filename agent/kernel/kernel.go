package kernel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-logr/logr"
	"go.uber.org/zap"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	"k8s.io/klog/v2"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// Options configures a Cleaner.
type Options struct {
	API       *rest.Config           // used to watch the node's pods
	Client    *kube.Client           // used for all other API requests
	UserAgent string                 // of the pod watch
	Node      string                 // name of this node
	Config    *config.Kernel         // nil disables the Cleaner
	Modes     map[string]status.Mode // by target name
	Metrics   *Metrics
	// OnReports is called after each sweep with its results and duration. A call covers only some of the targets, and
	// calls for different targets may be concurrent.
	OnReports func([]scrub.TargetReport, time.Duration)
	Events    record.EventRecorder
	Log       *zap.Logger
}

// Cleaner watches the node's pods and runs a scrub.Scrubber on its kernel tables. Pending, Kept, AddEarlierSweeps and
// Tombstones may be called concurrently with Run.
type Cleaner struct {
	Options
	pods         *podClient
	removals     *removalEvents
	kept         keptEntries
	scrubber     atomic.Pointer[scrub.Scrubber]      // nil until Run has loaded the journal
	restorer     atomic.Pointer[npm.Restorer]        // likewise
	reservations atomic.Pointer[hostlocal.Collector] // nil unless it runs
}

// New creates a Cleaner. Call Run to start it. If options.Config is nil, the Cleaner does nothing.
func New(options Options) (*Cleaner, error) {
	c := &Cleaner{Options: options, removals: newRemovalEvents(options.Events, options.Node)}
	c.OnReports = func(reports []scrub.TargetReport, elapsed time.Duration) {
		c.removals.count(reports)
		c.kept.update(reports)
		c.kept.prune(c.Pending) // even if nobody reads the metrics
		options.OnReports(reports, elapsed)
	}
	if c.Config == nil {
		return c, nil
	}
	pods, err := newPodClient(c.API, c.Client, c.UserAgent, c.Node, c.Config)
	c.pods = pods
	return c, err
}

// TakeOver lets c continue with the Service backends that an earlier Cleaner has seen leave, so that a change from Report to
// Enforce mode removes what was reported. previous may be nil. Otherwise, its Run must have returned, and that of c not begun.
func (c *Cleaner) TakeOver(previous *Cleaner) {
	if previous != nil && previous.Config != nil && c.Config != nil && c.Config.Conntrack.Enabled {
		c.pods.slices.index = previous.pods.slices.index
		c.pods.slices.index.Restart()
	}
}

// Run scrubs the tables until ctx is canceled, then saves the journal. A startup error is reported as the result of
// each table, and retried with exponential backoff. Run returns immediately if Config is nil.
func (c *Cleaner) Run(ctx context.Context) {
	if c.Config == nil {
		return
	}

	var wg sync.WaitGroup
	wg.Go(func() { c.removals.run(ctx) })
	defer c.removals.flush()
	defer wg.Wait()

	for delay := time.Second; ctx.Err() == nil; delay = min(2*delay, time.Minute) {
		err := c.runScrubber(ctx)
		if err == nil {
			return
		}
		c.Log.Error("failed to start kernel table cleanup; retrying", zap.Error(err))
		var reports []scrub.TargetReport
		for _, name := range c.Config.TargetNames(runtime.GOOS) {
			reports = append(reports, scrub.TargetReport{Target: name, State: status.Unavailable, Message: err.Error(), Partial: true})
		}
		c.OnReports(reports, 0)
		_ = sleep.For(ctx, delay)
	}
}

// RestoreUnheld calls scrub.Scrubber.RestoreUnheld. Call it after Run has returned, unless another Cleaner takes over.
func (c *Cleaner) RestoreUnheld(ctx context.Context) {
	if scrubber := c.scrubber.Load(); scrubber != nil {
		scrubber.RestoreUnheld(ctx)
	}
}

// runScrubber runs the pod informer and the scrubber until ctx is canceled. It returns only startup errors.
func (c *Cleaner) runScrubber(ctx context.Context) error {
	bootID, err := dataplane.BootID()
	if err != nil {
		return err
	}
	var client *cri.Client
	var sandboxes scrub.Runtime
	if endpoint := c.Config.RuntimeEndpointFor(runtime.GOOS); endpoint != "" {
		if client, err = cri.New(endpoint); err != nil {
			return err
		}
		defer client.Close()
		sandboxes = client
	}
	targets := c.Config.Targets(c.Modes, runtime.GOOS, c.pods)
	sets := npm.Options{Sets: &ipset.Table{}, Cluster: c.pods}
	if runtime.GOOS == "windows" {
		sets.Sets, sets.LookupReadsAll = &hns.SetTable{Client: hns.TombstoneClient}, true
	}
	restorer := npm.NewRestorer(sets)
	scrubber, err := scrub.New(scrub.Options{
		Targets:     targets,
		GracePeriod: c.Config.GracePeriod.Duration,
		Runtime:     sandboxes,
		Cluster:     c.pods,
		Host:        dataplane.ReadHost,
		Journal:     journal.Dir(c.Config.StateDir),
		BootID:      bootID,
		Restorer:    restorer,
		OnRelease:   c.Metrics.ObserveRelease,
		OnReports:   c.OnReports,
		OnRestore:   c.recordRestore,
		Log:         c.Log,
		Now:         time.Now,
	})
	if err != nil {
		return fmt.Errorf("create scrubber: %w", err)
	}
	c.scrubber.Store(scrubber)
	c.restorer.Store(restorer)

	informer, registration, err := c.pods.newInformer(newPodHandler(scrubber), c.newWatchErrorHandler(scrubber))
	if err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}

	var wg sync.WaitGroup
	if client != nil && slices.Contains(c.Config.TargetNames(runtime.GOOS), hostlocal.TargetName) {
		collector := c.newReservationCollector(client)
		c.reservations.Store(collector)
		wg.Go(func() { collector.Run(ctx, c.OnReports) })
	}

	for _, target := range targets {
		table, ok := target.Table.(*conntrack.Table)
		if !ok {
			continue
		}
		resetsBackends := c.Modes[backend.TargetName] == status.Enforce
		if target.Enforce || resetsBackends {
			c.keepEnabled(ctx, &wg, conntrack.TimestampSysctl, table.EnableTimestamps, "to tell which connections predate a release")
		}
		if resetsBackends {
			c.keepEnabled(ctx, &wg, conntrack.CountersSysctl, table.EnableCounters, "to tell whether a Service's backend still answers")
		}
		wg.Go(func() { c.collectBackends(ctx, table, informer) })
	}

	// Discard client-go's log output. The watch error handler reports failures.
	informerCtx := klog.NewContext(ctx, logr.Discard())
	wg.Go(func() { informer.RunWithContext(informerCtx) })
	wg.Go(func() {
		if cache.WaitForCacheSync(ctx.Done(), registration.HasSynced) {
			scrubber.MarkSynced()
		}
	})
	wg.Go(func() { scrubber.Run(ctx) })
	clusterScope := slices.ContainsFunc(targets, func(t scrub.Target) bool { return t.Scope == scrub.ScopeCluster })
	if clusterScope || len(c.Config.BPFMaps) > 0 {
		wg.Go(func() { c.pods.slices.run(ctx) })
	}
	wg.Wait()
	return nil
}

// keepEnabled sets a sysctl now, so that it precedes the first sweep. It then checks it every second until ctx is canceled,
// because the module may load later, or somebody may reset the sysctl.
func (c *Cleaner) keepEnabled(ctx context.Context, wg *sync.WaitGroup, sysctl string, enable func() (changed bool, err error), purpose string) {
	failing := false
	attempt := func() {
		changed, err := enable()
		if err != nil && !failing {
			c.Log.Warn("failed to set "+sysctl+"=1, which is needed "+purpose+"; retrying", zap.Error(err))
		}
		if changed {
			c.Log.Info("set " + sysctl + "=1 " + purpose + "; it is not reset on exit")
		}
		failing = err != nil
	}
	attempt()
	wg.Go(func() {
		for sleep.For(ctx, time.Second) == nil {
			attempt()
		}
	})
}

func (c *Cleaner) newReservationCollector(client *cri.Client) *hostlocal.Collector {
	return &hostlocal.Collector{
		Networks:    c.Config.HostLocalNetworks,
		Enforce:     c.Modes[hostlocal.TargetName] == status.Enforce,
		Sandboxes:   client.AllSandboxes,
		Pods:        c.pods.ListNodePods,
		Host:        dataplane.ReadHost,
		LogRemovals: func(findings []*scrub.Finding) { scrub.LogRemovals(c.Log, hostlocal.TargetName, findings) },
	}
}

func (c *Cleaner) collectBackends(ctx context.Context, table *conntrack.Table, pods cache.SharedInformer) {
	collector := backend.Collector{
		Index:       c.pods.slices.index,
		Table:       table,
		GracePeriod: c.Config.GracePeriod.Duration,
		Enforce:     c.Modes[backend.TargetName] == status.Enforce,
		GetPod:      c.pods.getBackend,
		NodePods: func() (list []podip.Pod) {
			for _, object := range pods.GetStore().List() {
				list = append(list, object.(*watchedPod).pod)
			}
			return list
		},
		OnReports: c.OnReports,
		Log:       c.Log,
	}
	if cache.WaitForCacheSync(ctx.Done(), pods.HasSynced) {
		collector.Run(ctx)
	}
}

func newPodHandler(scrubber *scrub.Scrubber) podHandler {
	onUpdate := func(oldPod, newPod *watchedPod) {
		if oldPod == nil { // an add event
			scrubber.UpdatePod(newPod.pod)
			return
		}

		// Most updates, such as probe results, change nothing that the scrubber reads. They must not rewrite the journal or
		// cut a backoff short. A truncated identity can hide a change.
		if newPod.pod.Identity.IsComplete() && reflect.DeepEqual(oldPod.pod, newPod.pod) {
			return
		}
		if oldPod.UID != newPod.UID {
			// After a relist, the informer reports a pod that was recreated under the same name as an update.
			scrubber.DeletePod(string(oldPod.UID))
		}
		scrubber.UpdatePod(newPod.pod)
	}
	onDelete := func(last *watchedPod) { scrubber.DeletePod(string(last.UID)) }
	return podHandler{onUpdate: onUpdate, onDelete: onDelete, onWatch: scrubber.SetWatchError}
}

// Pending returns the IPs that pods have released and that may still have entries in a kernel table. It returns nil
// until Run has created the scrubber.
func (c *Cleaner) Pending() []podip.Release {
	scrubber := c.scrubber.Load()
	if scrubber == nil {
		return nil
	}
	releases := append(scrubber.Releases(), c.pods.slices.index.Releases()...)
	if collector := c.reservations.Load(); collector != nil {
		releases = append(releases, collector.Releases()...)
	}
	return releases
}

// Kept returns the number of entries that the last sweeps of the pending IPs have left in place.
func (c *Cleaner) Kept() map[KeptKey]int { return c.kept.prune(c.Pending) }

// AddEarlierSweeps completes the counts in the report of a target's last sweep, which covered only the IPs that were due.
// It adds the entries that earlier sweeps have left in place for the other pending IPs.
func (c *Cleaner) AddEarlierSweeps(report *status.TargetReport) {
	c.kept.prune(c.Pending)
	c.kept.addTo(report)
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name. It returns nil
// until Run has created the scrubber.
func (c *Cleaner) Tombstones() map[string]int {
	if restorer := c.restorer.Load(); restorer != nil {
		return restorer.CountRemoved()
	}
	return nil
}

// newWatchErrorHandler returns a handler that logs watch errors. The handler logs the same error again only if the
// informer has reached a new resource version in between.
//
// A failing watch does not stop removals. A stale cache delays restores, but cannot cause a wrong removal, because the
// scrubber confirms each removal with a direct API request.
func (c *Cleaner) newWatchErrorHandler(scrubber *scrub.Scrubber) cache.WatchErrorHandlerWithContext {
	var lastMessage, lastVersion string
	return func(ctx context.Context, reflector *cache.Reflector, err error) {
		if ctx.Err() != nil || errors.Is(err, io.EOF) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
			return // the watch ended normally
		}
		scrubber.SetWatchError(kube.Explain(err))
		message := err.Error()
		version := reflector.LastSyncResourceVersion()
		if message == lastMessage && version == lastVersion {
			return
		}
		lastMessage = message
		lastVersion = version
		c.Log.Warn("failed to watch the node's pods; retrying", zap.Error(kube.Explain(err)))
	}
}
