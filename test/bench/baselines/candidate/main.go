// Command candidate is a baseline for the benchmarks: a conventional controller with client-go's Lease-based leader
// election. It is in a separate module, which keeps its dependencies out of unstale's.
//
// If -policy is set, the leader removes the keys of deleted Nodes from that TopologyAwarePolicy after a grace period.
// Changes of leadership are logged as JSON, in the same format as the agent's changes of ownership.
package main

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

// The defaults of kube-controller-manager's --leader-elect-* flags.
const (
	leaseDuration = 15 * time.Second
	renewDeadline = 10 * time.Second
	retryPeriod   = 2 * time.Second
)

// options holds the command-line flags.
type options struct {
	kubeconfig  string
	identity    string
	namespace   string
	lease       string
	policy      string
	gracePeriod time.Duration
}

func main() {
	var o options
	flag.StringVar(&o.kubeconfig, "kubeconfig", "", "kubeconfig `file`")
	flag.StringVar(&o.identity, "identity", "", "`name` of this candidate")
	flag.StringVar(&o.namespace, "namespace", "", "`namespace` of the Lease and the policy")
	flag.StringVar(&o.lease, "lease", "", "`name` of the Lease")
	flag.StringVar(&o.policy, "policy", "", "`name` of the policy to clean up, if any")
	flag.DurationVar(&o.gracePeriod, "grace-period", time.Minute, "time that a Node must be missing before its key is removed")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	log := slog.New(slog.NewJSONHandler(os.Stderr, nil))
	if err := run(ctx, o, log); err != nil {
		log.Error("candidate failed", "error", err)
		os.Exit(1)
	}
}

// run takes part in the election until ctx is done or leadership is lost. While it leads, it cleans up the policy, if any.
func run(ctx context.Context, o options, log *slog.Logger) error {
	config, err := clientcmd.BuildConfigFromFlags("", o.kubeconfig)
	if err != nil {
		return fmt.Errorf("read the kubeconfig: %w", err)
	}
	config.UserAgent = "candidate/" + o.identity
	// Match unstale's rate limit. client-go's default of 5 QPS would delay the removal.
	config.QPS, config.Burst = 100, 200

	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return fmt.Errorf("create a client: %w", err)
	}
	policies, err := dynamic.NewForConfig(config)
	if err != nil {
		return fmt.Errorf("create a dynamic client: %w", err)
	}
	lock, err := newLeaseLock(config, o)
	if err != nil {
		return err
	}

	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock:          lock,
		LeaseDuration: leaseDuration,
		RenewDeadline: renewDeadline,
		RetryPeriod:   retryPeriod,
		// Log the same message as an agent, so that the benchmarks can find the leader as they find an owner.
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(ctx context.Context) {
				log.Info("ownership changed", "resources", 1)
				if o.policy != "" {
					c := &cleaner{options: o, client: client, policies: policies, log: log, missingSince: map[string]time.Time{}}
					c.run(ctx)
				}
			},
			OnStoppedLeading: func() { log.Info("ownership changed", "resources", 0) },
		},
	})
	if err != nil {
		return fmt.Errorf("set up the election: %w", err)
	}
	elector.Run(ctx)
	return nil
}

// newLeaseLock returns the lock for the election. It has a client of its own, whose requests time out early enough to
// be retried before renewDeadline.
func newLeaseLock(config *rest.Config, o options) (resourcelock.Interface, error) {
	lockConfig := *config
	lockConfig.Timeout = renewDeadline / 2 // as in resourcelock.NewFromKubeconfig, which would also change the user agent
	client, err := kubernetes.NewForConfig(&lockConfig)
	if err != nil {
		return nil, fmt.Errorf("create a client for the Lease: %w", err)
	}
	lock, err := resourcelock.New(resourcelock.LeasesResourceLock, o.namespace, o.lease,
		client.CoreV1(), client.CoordinationV1(), resourcelock.ResourceLockConfig{Identity: o.identity})
	if err != nil {
		return nil, fmt.Errorf("create the lock: %w", err)
	}
	return lock, nil
}
