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
	API       *rest.Config // used to watch the node's pods
	Client    *kube.Client
	UserAgent string
	Node      string
	Config    *config.Kernel // nil disables the Cleaner
	Mode      status.Mode    // top-level mode of the configuration
	Recorder  status.LogVerifier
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
	k := &Cleaner{Options: options}
	if k.Config == nil {
		return k, nil
	}
	var err error
	k.pods, err = newPodClient(k.API, k.Client, k.UserAgent, k.Node, k.Config)
	return k, err
}

// Run scrubs the tables until ctx is canceled, then saves the journal. Startup errors are logged and retried with
// exponential backoff. Run returns immediately if Config is nil.
func (k *Cleaner) Run(ctx context.Context) {
	if k.Config == nil {
		return
	}
	backoff := wait.Backoff{Duration: time.Second, Factor: 2, Steps: 10, Cap: time.Minute}.DelayFunc()
	_ = backoff.Until(ctx, true, true, func(ctx context.Context) (done bool, _ error) { // fails only on cancellation
		err := k.runScrubber(ctx)
		if err != nil {
			k.Log.Error("failed to start kernel table cleanup; retrying", zap.Error(err))
		}
		return err == nil, nil
	})
}

// RestoreOnlyConfig returns a configuration without tables, under which a new Cleaner continues to restore k's tombstones.
// It returns nil if there are none. Call it after Run has returned.
func (k *Cleaner) RestoreOnlyConfig() *config.Kernel {
	if len(k.Tombstones()) == 0 {
		return nil
	}
	return &config.Kernel{StateDir: k.Config.StateDir, RuntimeEndpoint: k.Config.RuntimeEndpoint}
}

// runScrubber runs the pod informer and the scrubber until ctx is canceled. It returns only startup errors.
func (k *Cleaner) runScrubber(ctx context.Context) error {
	bootID, err := dataplane.BootID()
	if err != nil {
		return err
	}
	scrubber, err := scrub.New(scrub.Options{
		Cluster: k.pods, Host: dataplane.ReadHost, Journal: scrub.JournalDir(k.Config.StateDir), BootID: bootID,
		Recorder:  scrub.Recorder(k.Recorder),
		OnRelease: k.Metrics.ObserveRelease, OnReports: k.OnReports, Log: k.Log, Now: time.Now,
		GetPod: k.pods.getPod, Sets: &ipset.Table{}, OnRestore: k.recordRestore, OnRevoke: k.Metrics.observeRevocation,
	})
	if err != nil {
		return fmt.Errorf("create scrubber: %w", err)
	}
	k.setScrubber(scrubber)
	informer, registration, err := k.pods.newInformer(k.newPodHandler(scrubber))
	if err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}
	if err := informer.SetWatchErrorHandlerWithContext(k.newWatchErrorHandler()); err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}
	runtime, err := k.configureScrubber(scrubber)
	if err != nil {
		return err
	}
	defer runtime.close()
	var wg sync.WaitGroup
	if runtime != nil {
		wg.Go(func() { runtime.checkConnection(ctx) })
	}
	// Discard client-go's log output. The watch error handler reports failures.
	wg.Go(func() { informer.RunWithContext(klog.NewContext(ctx, logr.Discard())) })
	wg.Go(func() {
		if cache.WaitForCacheSync(ctx.Done(), registration.HasSynced) {
			scrubber.MarkSynced()
		}
	})
	wg.Go(func() { _ = scrubber.Run(ctx) }) // always nil
	wg.Wait()
	return nil
}

// newPodHandler returns a handler that forwards pod events to scrubber, dropping irrelevant updates.
func (k *Cleaner) newPodHandler(scrubber *scrub.Scrubber) podHandler {
	return podHandler{
		onUpdate: func(oldPod, newPod *watchedPod) {
			if oldPod != nil {
				relevant := podip.IsRelevantUpdate(oldPod.pod, newPod.pod)
				k.Metrics.ObservePodUpdate(relevant, len(newPod.pod.IPs) > 0)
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
func (k *Cleaner) Pending() []podip.Release {
	k.mu.Lock()
	scrubber := k.scrubber
	k.mu.Unlock()
	if scrubber == nil {
		return nil
	}
	return scrubber.Releases()
}

// Tombstones returns the number of removed entries that may still have to be restored, by target name.
func (k *Cleaner) Tombstones() map[string]int {
	k.mu.Lock()
	scrubber := k.scrubber
	k.mu.Unlock()
	if scrubber == nil {
		return nil
	}
	return scrubber.Tombstones()
}

func (k *Cleaner) setScrubber(scrubber *scrub.Scrubber) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.scrubber = scrubber
}

// newWatchErrorHandler returns a handler that logs watch errors, suppressing duplicates until the informer makes
// progress. A stale cache delays restores, but the scrubber confirms each removal with a direct API request.
func (k *Cleaner) newWatchErrorHandler() cache.WatchErrorHandlerWithContext {
	var lastErr, lastVersion string
	return func(ctx context.Context, reflector *cache.Reflector, err error) {
		if ctx.Err() != nil || errors.Is(err, io.EOF) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
			// The watch ended normally.
			return
		}
		if text, version := err.Error(), reflector.LastSyncResourceVersion(); text != lastErr || version != lastVersion {
			lastErr, lastVersion = text, version
			k.Log.Warn("failed to watch the node's pods; retrying", zap.Error(kube.Explain(err)))
		}
	}
}

// configureScrubber applies the configuration to scrubber and enables conntrack timestamps if conntrack is enforced. It
// returns the container runtime client, which the caller must close, or nil if no endpoint is configured.
func (k *Cleaner) configureScrubber(scrubber *scrub.Scrubber) (*containerRuntime, error) {
	cfg := k.Config
	client, err := newContainerRuntime(cfg.RuntimeEndpoint, k.Log)
	if err != nil {
		return nil, err
	}
	targets := cfg.Targets(k.Mode, runtime.GOOS)
	if slices.ContainsFunc(targets, func(t scrub.Target) bool {
		return t.Name == conntrack.TargetName && t.Enforce
	}) {
		switch changed, err := conntrack.EnableTimestamps(); {
		case err != nil:
			k.Log.Warn("failed to enable conntrack timestamps; connections of reused IPs are kept", zap.Error(err))
		case changed:
			k.Log.Info("set net.netfilter.nf_conntrack_timestamp=1 to detect stale connections of reused IPs; it is not reset on exit")
		}
	}
	var scrubRuntime scrub.Runtime // avoid a typed nil in the interface
	if client != nil {
		scrubRuntime = client
	}
	scrubber.Configure(targets, time.Duration(cfg.GracePeriod), cfg.MaxRemovals, scrubRuntime)
	return client, nil
}
