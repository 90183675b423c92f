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

// New creates a Cleaner. Call Run to start it.
func New(options Options) (*Cleaner, error) {
	c := &Cleaner{Options: options}
	if c.Config == nil {
		return c, nil
	}
	var err error
	c.pods, err = newPodClient(c.API, c.Client, c.UserAgent, c.Node, c.Config)
	return c, err
}

// Run scrubs the tables until ctx is canceled, then saves the journal. Startup errors are logged and retried with
// exponential backoff. Run returns immediately if Config is nil.
func (c *Cleaner) Run(ctx context.Context) {
	if c.Config == nil {
		return
	}
	backoff := wait.Backoff{Duration: time.Second, Factor: 2, Steps: 10, Cap: time.Minute}.DelayFunc()
	_ = backoff.Until(ctx, true, true, func(ctx context.Context) (done bool, _ error) { // fails only on cancellation
		err := c.runScrubber(ctx)
		if err != nil {
			c.Log.Error("failed to start kernel table cleanup; retrying", zap.Error(err))
		}
		return err == nil, nil
	})
}

// RestoreOnlyConfig is for a reload that removes the kernel section. It returns a configuration without tables, under
// which a new Cleaner removes nothing but still restores the entries that c removed. It returns nil if there are no
// tombstones. Call it after Run has returned.
func (c *Cleaner) RestoreOnlyConfig() *config.Kernel {
	if len(c.Tombstones()) == 0 {
		return nil
	}
	return &config.Kernel{StateDir: c.Config.StateDir, RuntimeEndpoint: c.Config.RuntimeEndpoint}
}

// runScrubber runs the pod informer and the scrubber until ctx is canceled. It returns only startup errors.
func (c *Cleaner) runScrubber(ctx context.Context) error {
	bootID, err := dataplane.BootID()
	if err != nil {
		return err
	}
	scrubber, err := scrub.New(scrub.Options{
		Cluster:   c.pods,
		Host:      dataplane.ReadHost,
		Journal:   scrub.JournalDir(c.Config.StateDir),
		BootID:    bootID,
		Recorder:  scrub.Recorder(c.Recorder),
		Sets:      &ipset.Table{},
		GetPod:    c.pods.getPod,
		OnRelease: c.Metrics.ObserveRelease,
		OnReports: c.OnReports,
		OnRestore: c.recordRestore,
		OnRevoke:  c.Metrics.observeRevocation,
		Log:       c.Log,
		Now:       time.Now,
	})
	if err != nil {
		return fmt.Errorf("create scrubber: %w", err)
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
	wg.Go(func() { informer.RunWithContext(klog.NewContext(ctx, logr.Discard())) })
	wg.Go(func() {
		if cache.WaitForCacheSync(ctx.Done(), registration.HasSynced) {
			scrubber.MarkSynced()
		}
	})
	wg.Go(func() { scrubber.Run(ctx) })
	wg.Wait()
	return nil
}

// newPodHandler returns a handler that forwards pod events to scrubber, dropping irrelevant updates.
func (c *Cleaner) newPodHandler(scrubber *scrub.Scrubber) podHandler {
	return podHandler{
		onUpdate: func(oldPod, newPod *watchedPod) {
			if oldPod != nil {
				relevant := podip.IsRelevantUpdate(oldPod.pod, newPod.pod)
				c.Metrics.ObservePodUpdate(relevant, len(newPod.pod.IPs) > 0)
				if !relevant {
					return
				}
				if oldPod.UID != newPod.UID {
					scrubber.DeletePod(string(oldPod.UID))
				}
			}
			scrubber.UpdatePod(newPod.pod)
		},
		onDelete: func(last *watchedPod) { scrubber.DeletePod(string(last.UID)) },
	}
}

// Pending returns the released IPs that may still have entries. It returns nil if the scrubber is not running.
func (c *Cleaner) Pending() []podip.Release {
	c.mu.Lock()
	scrubber := c.scrubber
	c.mu.Unlock()
	if scrubber == nil {
		return nil
	}
	return scrubber.Releases()
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name.
func (c *Cleaner) Tombstones() map[string]int {
	c.mu.Lock()
	scrubber := c.scrubber
	c.mu.Unlock()
	if scrubber == nil {
		return nil
	}
	return scrubber.Tombstones()
}

func (c *Cleaner) setScrubber(scrubber *scrub.Scrubber) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scrubber = scrubber
}

// newWatchErrorHandler returns a handler that logs watch errors, suppressing duplicates until the informer makes
// progress. A stale cache delays restores, but the scrubber confirms each removal with a direct API request.
func (c *Cleaner) newWatchErrorHandler() cache.WatchErrorHandlerWithContext {
	var lastErr, lastVersion string
	return func(ctx context.Context, reflector *cache.Reflector, err error) {
		if ctx.Err() != nil || errors.Is(err, io.EOF) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
			// The watch ended normally.
			return
		}
		text := err.Error()
		version := reflector.LastSyncResourceVersion()
		if text != lastErr || version != lastVersion {
			lastErr, lastVersion = text, version
			c.Log.Warn("failed to watch the node's pods; retrying", zap.Error(kube.Explain(err)))
		}
	}
}

// configureScrubber applies the configuration to scrubber and enables conntrack timestamps if conntrack is enforced. It
// returns the container runtime client, which the caller must close, or nil if no endpoint is configured.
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
		changed, err := conntrack.EnableTimestamps()
		switch {
		case err != nil:
			c.Log.Warn("failed to enable conntrack timestamps; connections of reused IPs are kept", zap.Error(err))
		case changed:
			c.Log.Info("set net.netfilter.nf_conntrack_timestamp=1 to detect stale connections of reused IPs; it is not reset on exit")
		}
	}
	var scrubRuntime scrub.Runtime // avoid a typed nil in the interface
	if client != nil {
		scrubRuntime = client
	}
	scrubber.Configure(targets, cfg.GracePeriod.Duration, cfg.MaxRemovals, scrubRuntime)
	return client, nil
}
