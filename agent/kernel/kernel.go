package kernel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/go-logr/logr"
	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/ipset"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// maxIPsPerSweep bounds the duration of a sweep, and paces bulk removals.
const maxIPsPerSweep = 64

// Options configures a Cleaner.
type Options struct {
	API       *rest.Config       // used to watch the node's pods
	Client    *kube.Client       // used for all other API requests
	UserAgent string             // of the pod watch
	Node      string             // name of this node
	Config    *config.Kernel     // nil disables the Cleaner
	Mode      status.Mode        // top-level mode of the configuration
	Recorder  status.LogVerifier // verifies that removals are logged
	Metrics   *Metrics
	// OnReports is called after each sweep with its results and duration.
	OnReports func([]scrub.TargetReport, time.Duration)
	// Warn emits a Warning Event.
	Warn func(object corev1.ObjectReference, reason, message string)
	Log  *zap.Logger
}

// Cleaner watches the node's pods and runs a scrub.Scrubber on its kernel tables. Pending and Tombstones may be called
// concurrently with Run.
type Cleaner struct {
	Options
	pods *podClient

	mu       sync.Mutex
	scrubber *scrub.Scrubber // nil until Run has loaded the journal; guarded by mu
}

// New creates a Cleaner. Call Run to start it. If options.Config is nil, the Cleaner does nothing.
func New(options Options) (*Cleaner, error) {
	c := &Cleaner{Options: options}
	if c.Config == nil {
		return c, nil
	}
	pods, err := newPodClient(c.API, c.Client, c.UserAgent, c.Node, c.Config)
	c.pods = pods
	return c, err
}

// Run scrubs the tables until ctx is canceled, then saves the journal. Startup errors are logged and retried with
// exponential backoff. Run returns immediately if Config is nil.
func (c *Cleaner) Run(ctx context.Context) {
	if c.Config == nil {
		return
	}

	attempt := func(ctx context.Context) (done bool, _ error) {
		if err := c.runScrubber(ctx); err != nil {
			c.Log.Error("failed to start kernel table cleanup; retrying", zap.Error(err))
			return false, nil
		}
		return true, nil
	}
	// Make the first attempt without a delay, and measure each delay from the end of the previous attempt.
	const immediate, sliding = true, true
	backoff := wait.Backoff{Duration: time.Second, Factor: 2, Steps: 10, Cap: time.Minute}
	_ = backoff.DelayFunc().Until(ctx, immediate, sliding, attempt) // fails only on cancellation
}

// RestoreOnlyConfig returns the configuration to use when a reload removes the kernel section. That configuration has
// no tables, so the next Cleaner removes nothing. The next Cleaner still restores the entries that c removed, once a
// pod needs them again.
//
// RestoreOnlyConfig returns nil if c has no tombstones. A tombstone is a removed entry that may have to be restored.
// Call RestoreOnlyConfig after Run has returned.
func (c *Cleaner) RestoreOnlyConfig() *config.Kernel {
	if len(c.Tombstones()) == 0 {
		return nil
	}
	return &config.Kernel{StateDir: c.Config.StateDir, RuntimeEndpoint: c.Config.RuntimeEndpoint}
}

// runScrubber runs the pod informer and the scrubber until ctx is canceled. It returns only startup errors.
func (c *Cleaner) runScrubber(ctx context.Context) error {
	scrubber, err := c.newScrubber()
	if err != nil {
		return err
	}
	c.setScrubber(scrubber)

	informer, registration, err := c.pods.newInformer(c.newPodHandler(scrubber))
	if err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}
	if err := informer.SetWatchErrorHandlerWithContext(c.newWatchErrorHandler()); err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}

	runtimeClient, err := c.configureScrubber(scrubber)
	if err != nil {
		return err
	}

	var wg sync.WaitGroup
	if runtimeClient != nil {
		defer runtimeClient.Close()
		wg.Go(func() { runtimeClient.checkConnection(ctx) })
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
	wg.Wait()
	return nil
}

// newScrubber creates a Scrubber that keeps its journal in the state directory and reports to c's callbacks and
// metrics. The Scrubber has no tables until configureScrubber is called.
func (c *Cleaner) newScrubber() (*scrub.Scrubber, error) {
	bootID, err := dataplane.BootID()
	if err != nil {
		return nil, err
	}
	scrubber, err := scrub.New(scrub.Options{
		Cluster:   c.pods,
		Host:      dataplane.ReadHost,
		Journal:   scrub.JournalDir(c.Config.StateDir),
		BootID:    bootID,
		Recorder:  scrub.Recorder(c.Recorder),
		Sets:      &ipset.Table{}, // removes and restores members of any ipset, so it selects none
		GetPod:    c.pods.getPod,
		OnRelease: c.Metrics.ObserveRelease,
		OnReports: c.OnReports,
		OnRestore: c.recordRestore,
		OnRevoke:  c.Metrics.observeRevocation,
		Log:       c.Log,
		Now:       time.Now,
	})
	if err != nil {
		return nil, fmt.Errorf("create scrubber: %w", err)
	}
	return scrubber, nil
}

// newPodHandler returns a handler that forwards pod events to the scrubber. The handler counts every update in the
// metrics, but forwards only the updates that can affect a decision of the scrubber.
func (c *Cleaner) newPodHandler(scrubber *scrub.Scrubber) podHandler {
	onUpdate := func(oldPod, newPod *watchedPod) {
		if oldPod == nil { // an add event
			scrubber.UpdatePod(newPod.pod)
			return
		}

		relevant := podip.IsRelevantUpdate(oldPod.pod, newPod.pod)
		hasIP := len(newPod.pod.IPs) > 0
		c.Metrics.ObservePodUpdate(relevant, hasIP)
		if !relevant {
			return
		}
		if oldPod.UID != newPod.UID {
			// After a relist, the informer reports a pod that was recreated under the same name as an update.
			scrubber.DeletePod(string(oldPod.UID))
		}
		scrubber.UpdatePod(newPod.pod)
	}
	onDelete := func(last *watchedPod) { scrubber.DeletePod(string(last.UID)) }
	return podHandler{onUpdate: onUpdate, onDelete: onDelete}
}

// Pending returns the IPs that pods have released and that may still have entries in a kernel table. It returns nil
// until Run has created the scrubber.
func (c *Cleaner) Pending() []podip.Release {
	scrubber := c.getScrubber()
	if scrubber == nil {
		return nil
	}
	return scrubber.Releases()
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name. It returns nil
// until Run has created the scrubber.
func (c *Cleaner) Tombstones() map[string]int {
	scrubber := c.getScrubber()
	if scrubber == nil {
		return nil
	}
	return scrubber.Tombstones()
}

func (c *Cleaner) getScrubber() *scrub.Scrubber {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.scrubber
}

func (c *Cleaner) setScrubber(scrubber *scrub.Scrubber) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scrubber = scrubber
}

// newWatchErrorHandler returns a handler that logs watch errors. The handler logs the same error again only if the
// informer has reached a new resource version in between.
//
// A failing watch is only a warning. A stale cache delays restores, but cannot cause a wrong removal, because the
// scrubber confirms each removal with a direct API request.
func (c *Cleaner) newWatchErrorHandler() cache.WatchErrorHandlerWithContext {
	var lastMessage, lastVersion string
	return func(ctx context.Context, reflector *cache.Reflector, err error) {
		if ctx.Err() != nil || isNormalWatchEnd(err) {
			return
		}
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

// isNormalWatchEnd reports whether err only means that the server closed the watch or that its resource version expired.
func isNormalWatchEnd(err error) bool {
	return errors.Is(err, io.EOF) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err)
}

// configureScrubber applies the configuration to the scrubber. If the conntrack table is enforced, it also enables
// conntrack timestamps. It returns the container runtime client, or nil if no endpoint is configured. The caller must
// close the client.
func (c *Cleaner) configureScrubber(scrubber *scrub.Scrubber) (*containerRuntime, error) {
	cfg := c.Config
	client, err := newContainerRuntime(cfg.RuntimeEndpoint, c.Log)
	if err != nil {
		return nil, err
	}

	targets := cfg.Targets(c.Mode, runtime.GOOS)
	enforcesConntrack := slices.ContainsFunc(targets, func(t scrub.Target) bool {
		return t.Name == conntrack.TargetName && t.Enforce
	})
	if enforcesConntrack {
		c.enableConntrackTimestamps()
	}

	var scrubRuntime scrub.Runtime // avoid a typed nil in the interface
	if client != nil {
		scrubRuntime = client
	}
	scrubber.Configure(targets, cfg.GracePeriod.Duration, maxIPsPerSweep, scrubRuntime)
	return client, nil
}

// enableConntrackTimestamps makes the kernel record when each connection starts. Once an IP is reused, the start time
// tells the previous pod's connections from the new pod's connections. A failure is safe, and is only logged: without
// timestamps, the scrubber keeps the connections of reused IPs.
func (c *Cleaner) enableConntrackTimestamps() {
	changed, err := conntrack.EnableTimestamps()
	switch {
	case err != nil:
		c.Log.Warn("failed to enable conntrack timestamps; connections of reused IPs are kept", zap.Error(err))
	case changed:
		c.Log.Info("set net.netfilter.nf_conntrack_timestamp=1 to detect stale connections of reused IPs; it is not reset on exit")
	}
}
