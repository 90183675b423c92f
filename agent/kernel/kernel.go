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
	"github.com/unstale/unstale/status/kubeapi"
)

// Options are what a Cleaner needs to know.
type Options struct {
	API       *rest.Config // for the watch of the node's pods
	Client    *kubeapi.Client
	UserAgent string
	Node      string
	Config    *config.Kernel // nil: kernel tables are left alone
	Mode      status.Mode    // of the configuration as a whole
	Recorded  status.Recorder
	Metrics   *Metrics
	// OnReports hears what each look at the tables found, and how long it took.
	OnReports func([]scrub.TargetReport, time.Duration)
	// Warn emits a Warning Event.
	Warn func(object corev1.ObjectReference, reason, message string)
	Log  *zap.Logger
}

// A Cleaner keeps the node's kernel tables clean: it watches the node's pods and tells the scrubber of them.
type Cleaner struct {
	Options
	pods *pods

	mu       sync.Mutex
	scrubber *scrub.Scrubber // nil while it does not run; guarded by mu
}

// New prepares a Cleaner. It starts nothing.
func New(options Options) (*Cleaner, error) {
	k := &Cleaner{Options: options}
	if k.Config == nil {
		return k, nil
	}
	var err error
	k.pods, err = newPods(k.API, k.Client, k.UserAgent, k.Node, k.Config)
	return k, err
}

// Run keeps the tables clean until ctx ends, and saves the journal.
func (k *Cleaner) Run(ctx context.Context) {
	if k.Config == nil {
		return
	}
	pauses := wait.Backoff{Duration: time.Second, Factor: 2, Steps: 10, Cap: time.Minute}.DelayFunc()
	_ = pauses.Until(ctx, true, true, func(ctx context.Context) (done bool, _ error) { // it ends with ctx only
		err := k.scrub(ctx)
		if err != nil {
			k.Log.Error("kernel tables are not kept clean, for now", zap.Error(err))
		}
		return err == nil, nil
	})
}

// scrub is one try of Run.
func (k *Cleaner) scrub(ctx context.Context) error {
	boot, err := dataplane.BootID()
	if err != nil {
		return err
	}
	scrubber, err := scrub.New(scrub.Options{
		Cluster: k.pods, Host: dataplane.ReadHost, Journal: scrub.JournalDir(k.Config.StateDir), BootID: boot,
		Recorder:  scrub.Recorder(k.Recorded),
		OnRelease: k.Metrics.Lost, OnReports: k.OnReports, Log: k.Log, Now: time.Now,
		GetPod: k.pods.getPod, Sets: &ipset.Table{}, OnRestore: k.recordRestore,
	})
	if err != nil {
		return fmt.Errorf("begin with the kernel tables: %w", err)
	}
	k.runs(scrubber)
	defer k.runs(nil)
	informer, heard, err := k.pods.informer(k.handler(scrubber))
	if err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}
	if err := informer.SetWatchErrorHandlerWithContext(k.notWatched()); err != nil {
		return fmt.Errorf("watch the node's pods: %w", err)
	}
	runtime, err := k.configure(scrubber)
	if err != nil {
		return err
	}
	defer runtime.close()
	var running sync.WaitGroup
	if runtime != nil {
		running.Go(func() { runtime.greet(ctx) })
	}
	// What client-go would log in a form of its own is told by notWatched.
	running.Go(func() { informer.RunWithContext(klog.NewContext(ctx, logr.Discard())) })
	running.Go(func() {
		if cache.WaitForCacheSync(ctx.Done(), heard.HasSynced) {
			scrubber.MarkSynced()
		}
	})
	running.Go(func() { _ = scrubber.Run(ctx) }) // always nil
	running.Wait()
	return nil
}

// handler tells the scrubber of pods, but for updates that cannot matter to it.
func (k *Cleaner) handler(scrubber *scrub.Scrubber) podHandler {
	return podHandler{
		saw: func(before, now *watchedPod) {
			if before != nil {
				relevant := podip.IsRelevantUpdate(before.pod, now.pod)
				k.Metrics.PodUpdate(relevant, len(now.pod.IPs) == 0)
				if !relevant {
					return
				}
				if before.UID != now.UID {
					scrubber.DeletePod(string(before.UID))
				}
			}
			scrubber.UpdatePod(now.pod)
		},
		gone: func(last *watchedPod) { scrubber.DeletePod(string(last.UID)) },
	}
}

// Pending are the addresses that pods have lost and that may still be in a table.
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

func (k *Cleaner) runs(scrubber *scrub.Scrubber) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.scrubber = scrubber
}

// notWatched logs why the pods cannot be watched, once for each reason. Meanwhile nothing is removed: that is confirmed
// by requests of its own.
func (k *Cleaner) notWatched() cache.WatchErrorHandlerWithContext {
	said := ""
	return func(ctx context.Context, _ *cache.Reflector, err error) {
		if ctx.Err() != nil || errors.Is(err, io.EOF) || apierrors.IsResourceExpired(err) || apierrors.IsGone(err) {
			// as watches end
			return
		}
		if text := err.Error(); text != said {
			said = text
			k.Log.Warn("the node's pods are not seen for now",
				zap.Error(kubeapi.Explain(kubeapi.NewError(kubeapi.Request{Verb: "watch", Resource: podsResource},
					err))))
		}
	}
}

// configure gives the scrubber its targets, and the container runtime, which it returns; nil: none.
func (k *Cleaner) configure(scrubber *scrub.Scrubber) (*containerRuntime, error) {
	c := k.Config
	now, err := newContainerRuntime(c.RuntimeEndpoint, k.Log)
	if err != nil {
		return nil, err
	}
	targets := c.Targets(k.Mode, runtime.GOOS)
	if slices.ContainsFunc(targets, func(t scrub.Target) bool {
		return t.Name == conntrack.TargetName && t.Enforce
	}) {
		switch changed, err := conntrack.EnableTimestamps(); {
		case err != nil:
			k.Log.Warn("connections whose address another pod has by now are kept", zap.Error(err))
		case changed:
			k.Log.Info("net.netfilter.nf_conntrack_timestamp is 1 now, so that connections are known which are older " +
				"than the pod with their address; it stays so when the agent stops")
		}
	}
	var asked scrub.Runtime // an interface that is nil, not one that holds nil
	if now != nil {
		asked = now
	}
	scrubber.Configure(targets, time.Duration(c.Grace), c.MaxRemovals, asked)
	return now, nil
}
