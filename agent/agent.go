package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/report"
	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/agent/telemetry"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/undo"
)

// Options configures an Agent. ConfigFile, Node and API are required.
type Options struct {
	// ConfigFile is the path of the configuration file, which is reloaded when it changes.
	ConfigFile string
	// Node is the name of the agent's Node, and its member name.
	Node string
	// Role defaults to gossip.RoleAgent.
	Role gossip.Role
	// Version is advertised to other agents and in metrics.
	Version string
	// API and UserAgent configure the API server clients.
	API       *rest.Config
	UserAgent string
	// Log defaults to a no-op logger.
	Log *zap.Logger
	// LogLevel drops entries below this level, except those of the components that record removals.
	LogLevel zapcore.Level
	// Gossip can adjust the gossip configuration, for example to replace its transport.
	Gossip func(*gossip.Config)

	// Tests override these durations.
	reloadInterval, settleTime time.Duration
}

// Agent removes stale state from the configured targets, in cooperation with the agents on other nodes.
type Agent struct {
	opts      Options
	log       *zap.Logger
	auditLog  *zap.Logger // for components that record removals; it ignores LogLevel
	client    *kube.Client
	access    *server.Authorizer
	metrics   *telemetry.Metrics
	decisions *server.DecisionLog
	history   *undo.History
	backup    *undo.Backup
	started   time.Time

	// These fields are set by start. HTTP handlers may read them once a configuration has been applied.
	clusterUID types.UID
	cluster    *gossip.Cluster
	elector    *election.Elector
	reporter   *report.Reporter
	cleanup    *selfcleanup.Service
	recorder   *telemetry.Recorder
	events     record.EventRecorder

	config      atomic.Pointer[appliedConfig]
	controller  atomic.Pointer[controller.Controller] // nil unless this agent watches Nodes
	lastTracker *liveness.Tracker                     // used only by runController
	// watchFailed is true if the last health check of the Node watch failed.
	watchFailed atomic.Bool
	// lastQuickGet is when getOwnNode last got its answer in time to confirm a removal. After start, only the elector's goroutine uses it.
	lastQuickGet time.Time

	mu        sync.Mutex
	phase     string // why the agent is not ready, or empty
	configErr error  // why the configuration file was last rejected
}

// New loads the configuration and returns an Agent. It starts nothing and sends no requests.
func New(opts Options) (*Agent, error) {
	if errs := validation.IsDNS1123Subdomain(opts.Node); len(errs) > 0 {
		return nil, fmt.Errorf("invalid Node name %q: %s", opts.Node, errs[0])
	}
	if opts.API == nil {
		return nil, errors.New("a client configuration is required")
	}
	cfg, err := config.Load(opts.ConfigFile)
	if err != nil {
		return nil, err
	}
	// Fail now rather than after waiting for the API server.
	if err := gossip.CheckKeys(cfg.Gossip.KeyFile, cfg.Gossip.Insecure); err != nil {
		return nil, err
	}

	opts.Role = cmp.Or(opts.Role, gossip.RoleAgent)
	opts.reloadInterval = cmp.Or(opts.reloadInterval, defaultReloadInterval)

	metrics := telemetry.NewMetrics(opts.Version)
	opts.API = rest.CopyConfig(opts.API)
	opts.API.Wrap(metrics.InstrumentTransport)
	client, err := kube.NewClient(opts.API, opts.UserAgent)
	if err != nil {
		return nil, err
	}
	// Access reviews have their own rate limiter, so that HTTP clients cannot starve the controller.
	reviewClient, err := kube.NewClient(opts.API, opts.UserAgent)
	if err != nil {
		return nil, err
	}

	auditLog := cmp.Or(opts.Log, zap.NewNop()).With(zap.String("node", opts.Node))
	log := auditLog
	if opts.LogLevel > auditLog.Level() {
		log = auditLog.WithOptions(zap.IncreaseLevel(opts.LogLevel))
	}
	a := &Agent{
		opts:      opts,
		log:       log,
		auditLog:  auditLog,
		client:    client,
		access:    server.NewAuthorizer(reviewClient, log.Named("http")),
		metrics:   metrics,
		decisions: &server.DecisionLog{},
		started:   time.Now(),
		phase:     "starting",
	}
	a.config.Store(newAppliedConfig(cfg))
	a.history = undo.NewHistory(undo.HistoryOptions{
		Client: client,
		Agent:  opts.Node,
		Report: func() string { return a.config.Load().Report.Name },
		Logger: log.Named("history"),
	})
	a.backup = undo.NewBackup(a.history)
	return a, nil
}

// Run runs the agent until ctx is done or a component fails, and then shuts it down within StopTimeout. The error is
// an *EntriesLeftError if this node's entries were not cleared. Other errors have already been logged.
func (a *Agent) Run(ctx context.Context) error {
	stages := newStages()
	err := a.start(ctx, stages)
	if err == nil {
		select {
		case <-ctx.Done():
		case err = <-stages.failed:
		}
	}
	if err != nil {
		a.log.Error("agent failed", zap.Error(err))
	}
	return errors.Join(err, a.shutdown(stages))
}

// Handler serves the debug endpoint and /metrics together, without authentication. It is for a process that runs agents
// without sockets, such as a simulation.
func (a *Agent) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", server.NewHandler(a.view()))
	mux.Handle("/metrics", a.metrics.Handler())
	return mux
}

// start starts the components in dependency order. It blocks until the API server has responded and gossip is ready, and
// returns nil early if ctx is done. The caller must call shutdown afterward, even on an error.
func (a *Agent) start(ctx context.Context, stages *shutdownStages) error {
	// Serve HTTP first, so that the health checks can report which phase the agent is in.
	cfg := a.config.Load()
	servers, err := server.Listen(server.Options{
		HTTP:       cfg.HTTP,
		View:       a.view(),
		Metrics:    a.metrics.Handler(),
		Authorizer: a.access,
		Log:        a.log.Named("http"),
	})
	if err != nil {
		return err
	}
	stages.base.start(stages.fatal("HTTP", servers.Run))

	a.setPhase("waiting for the API server")
	clusterUID, ok := a.waitForClusterUID(ctx)
	if !ok {
		return nil
	}
	a.clusterUID = clusterUID

	a.cluster, err = a.newCluster(string(clusterUID), cfg.Gossip)
	if err != nil {
		return err
	}
	// Advertise the first configuration before joining. applyConfig then has no metadata change to broadcast.
	a.cluster.SetConfig(gossip.ConfigState{Hash: cfg.Hash(), Generation: 1, Paused: cfg.Paused})
	a.cluster.SetKernelState(cfg.initialKernelState())
	a.events = telemetry.StartEvents(stages.base.ctx, a.client, a.opts.Node, a.log.Named("events"))
	a.buildComponents(cfg.Gossip)

	a.setPhase("joining the other agents")
	stages.base.start(stages.fatal("gossip", a.cluster.Run))
	stages.base.start(a.history.Run)
	stages.reporting.start(a.cleanup.Run)
	select {
	case <-a.cluster.Ready():
	case err := <-stages.failed:
		return err
	case <-ctx.Done():
		return nil
	}

	if err := a.getOwnNode(ctx); kube.IsNotFound(err) {
		a.log.Warn("the agent's Node does not exist; check --node")
	}
	stages.reporting.start(a.reporter.Run)
	stages.work.start(a.elector.Run)
	stages.work.start(stages.fatal("configuration", a.runConfigs))
	return nil
}

// getOwnNode has the ordinary timeout of a request. With the short one of GetMetadata, a datastore that stalls for seconds
// would make every owner ineligible, and so restart all grace periods. It records quick answers for checkHealth.
func (a *Agent) getOwnNode(ctx context.Context) error {
	start := time.Now()
	err := a.client.Get(ctx, kube.Ref{Resource: kube.Nodes, Name: a.opts.Node}, &struct{}{})
	if time.Since(start) >= deadline.Of(kube.CheckTimeout) {
		a.elector.Recheck() // if only some answers are quick, the regular checks could miss them all
	} else if err == nil || kube.IsNotFound(err) {
		a.lastQuickGet = time.Now()
	}
	return err
}

// buildComponents creates the components that outlive a configuration reload, without starting them. They read the
// current configuration through callbacks.
func (a *Agent) buildComponents(cfg config.Gossip) {
	a.recorder = telemetry.NewRecorder(telemetry.Options{
		Metrics:     a.metrics,
		Events:      a.events,
		OnDecisions: a.decisions.Add,
		ReportName:  func() string { return a.config.Load().Report.Name },
		Logger:      a.log.Named("sweep"),
	})

	roster := election.PeerRoster(cfg.Peers, net.DefaultResolver, func() gossip.Member {
		return gossip.Member{Name: a.opts.Node, Address: a.cluster.Address()}
	})
	if cfg.Service != nil {
		roster = election.ServiceRoster(a.client, types.NamespacedName(*cfg.Service), a.cluster.Members)
	}
	a.elector = election.New(election.Options{
		Node:          a.opts.Node,
		Cluster:       a.cluster,
		GracePeriod:   func() time.Duration { return a.config.Load().GracePeriod.Duration },
		Roster:        roster,
		VerifyMembers: cfg.Service != nil,
		HealthCheck:   a.checkHealth,
		SettleTime:    a.opts.settleTime,
		Logger:        a.log.Named("election"),
	})

	a.reporter = report.New(report.Options{
		Node:      a.opts.Node,
		Client:    a.client,
		Cluster:   a.cluster,
		Elector:   a.elector,
		Settings:  func() report.Settings { return a.config.Load().reportSettings() },
		Tracker:   a.tracker,
		Result:    a.recorder.Status,
		IsRunning: func(ctx context.Context, name string) bool { return selfcleanup.IsRunning(ctx, a.cluster, name) },
		Logger:    a.log.Named("report"),
	})

	a.cleanup = selfcleanup.New(selfcleanup.Options{
		Node:        a.opts.Node,
		Client:      a.client,
		Cluster:     a.cluster,
		Elector:     a.elector,
		Targets:     func() []status.Target { return a.config.Load().clearOnStopTargets() },
		ClearReport: a.reporter.ClearAgents,
		OnRemoved: func(cleared *status.TargetReport) {
			a.recorder.RecordCleared(cleared)
			a.reporter.AddRemoved(cleared.Target, cleared.Removed())
		},
		Undo:   a.undoLog(),
		Logger: a.log.Named("selfcleanup"),
	})

	a.metrics.RegisterSources(telemetry.Sources{
		Eligible: func() bool { return a.elector.State().Ineligible == "" },
		Active:   func() bool { return a.elector.State().IsActive },
		Health:   a.reporter.Health,
		Gossip:   a.cluster.Stats,
		Kept: func() map[kernel.KeptKey]int {
			if cleaner := a.config.Load().kernel; cleaner != nil {
				return cleaner.Kept()
			}
			return nil
		},
		Tombstones: func() map[string]int {
			if cleaner := a.config.Load().kernel; cleaner != nil {
				return cleaner.Tombstones()
			}
			return nil
		},
	})
}

func (a *Agent) undoLog() status.UndoLog {
	return status.UndoLog{ClusterUID: a.clusterUID, Logger: a.auditLog.Named("sweep"), History: a.history, Backup: a.backup}
}

// waitForClusterUID retries until it has the UID of the kube-system namespace, or returns false if ctx is done first.
func (a *Agent) waitForClusterUID(ctx context.Context) (types.UID, bool) {
	backoff := wait.Backoff{Duration: time.Second, Factor: 2, Jitter: 0.2, Steps: 10, Cap: 30 * time.Second}
	lastErr := ""
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
		uid, err := a.client.ClusterUID(attemptCtx)
		cancel()
		if err == nil {
			return uid, true
		}

		if err.Error() != lastErr && ctx.Err() == nil {
			lastErr = err.Error()
			a.log.Warn("waiting for the API server", zap.Error(err))
		}
		if sleep.For(ctx, backoff.Step()) != nil {
			return "", false
		}
	}
}

// newCluster creates this agent's gossip member. Members with different labels reject each other.
func (a *Agent) newCluster(label string, cfg config.Gossip) (*gossip.Cluster, error) {
	bind, advertise, err := gossipAddresses(cfg, os.Getenv(hostIPEnv))
	if err != nil {
		return nil, err
	}
	gossipCfg := gossip.Config{
		Name:             a.opts.Node,
		Label:            label,
		Role:             a.opts.Role,
		Version:          a.opts.Version,
		BindAddress:      bind,
		AdvertiseAddress: advertise,
		Port:             cfg.Port,
		KeyFile:          cfg.KeyFile,
		Insecure:         cfg.Insecure,
		Logger:           a.log.Named("gossip"),
	}

	switch {
	case cfg.Service != nil:
		gossipCfg.Peers = func(ctx context.Context) ([]string, error) {
			return election.ServicePeers(ctx, a.client, types.NamespacedName(*cfg.Service), familyOf(advertise), cfg.Port)
		}
	case len(cfg.Peers) > 0:
		gossipCfg.Peers = func(context.Context) ([]string, error) { return cfg.Peers, nil }
	default:
		a.log.Warn("neither gossip.peers nor gossip.service is set; waiting for other agents to join")
	}

	if a.opts.Gossip != nil {
		a.opts.Gossip(&gossipCfg)
	}
	return gossip.New(gossipCfg)
}
