package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
)

// Options are what an Agent needs to know beside its configuration file. All without a remark are required.
type Options struct {
	ConfigFile string
	// Node is the name of the Node that the agent runs on; also its name among the agents.
	Node string
	// Role says what it may write.
	Role gossip.Role
	// Version is told to the other agents and in metrics.
	Version string
	// API is the way to the API server, UserAgent how its logs and metrics name the agent.
	API       *rest.Config
	UserAgent string
	Log       *zap.Logger
	// Recorded reports whether the log of a removal is written; if not, nothing is removed. Nil: that is not known.
	Recorded status.Recorder
	// LogFailed returns why the last write of the log failed, for readiness, or nil. Nil: that is not known.
	LogFailed func() error
	// Gossip may change how the agent gossips before it does; for tests of many agents. Nil: nobody does.
	Gossip func(*gossip.Config)

	// For this package's tests.
	ownsAll      bool
	reloadEvery  time.Duration
	lonelyAfter  time.Duration
	clearTimeout time.Duration // defaults to defaultClearTimeout
	ownerTimeout time.Duration // defaults to defaultOwnerTimeout
}

// An Agent keeps the configured targets clean, together with the agents of the other nodes.
type Agent struct {
	options Options
	log     *zap.Logger
	client  *kubeapi.Client
	access  *server.Access

	metrics   *metrics
	decisions *server.Decisions
	events    *recorder
	lost      kernel.LostAddresses
	started   time.Time

	// Set while starting, before any part reads them.
	cluster  *gossip.Cluster
	owners   *owners
	evidence *evidence
	health   *health
	report   *reporter

	mu         sync.Mutex
	phase      string         // why it is not ready, empty when it is; guarded by mu
	config     *config.Config // in use; guarded by mu
	generation int64          // how many configurations this process applied; guarded by mu
	refused    error          // why the last change of the file was not taken; guarded by mu
	work       *work          // by the configuration in use; nil before the first; guarded by mu
}

// New loads the configuration and prepares an Agent. It starts nothing and sends nothing.
func New(options Options) (*Agent, error) {
	if problems := validation.IsDNS1123Subdomain(options.Node); len(problems) > 0 {
		return nil, fmt.Errorf("%q cannot be a Node's name: %s", options.Node, problems[0])
	}
	c, err := config.Load(options.ConfigFile)
	if err != nil {
		return nil, err
	}
	if err := gossip.CheckKeys(c.Gossip.KeyFile, c.Gossip.Insecure); err != nil {
		return nil, err // told at once, not only when the API server has answered
	}
	options.lonelyAfter = cmp.Or(options.lonelyAfter, lonelyTime)
	options.reloadEvery = cmp.Or(options.reloadEvery, reloadInterval)
	options.clearTimeout = cmp.Or(options.clearTimeout, defaultClearTimeout)
	options.ownerTimeout = cmp.Or(options.ownerTimeout, defaultOwnerTimeout)
	metrics := newMetrics(options.Version)
	options.API = rest.CopyConfig(options.API)
	options.API.Wrap(metrics.requests.count)
	client, err := kubeapi.NewClient(options.API, options.UserAgent)
	if err != nil {
		return nil, err
	}
	reviews, err := kubeapi.NewClient(options.API, options.UserAgent)
	if err != nil {
		return nil, err
	}
	log := options.Log.With(zap.String("node", options.Node))
	return &Agent{
		options: options, log: log, client: client, config: c, phase: "starting",
		access: server.NewAccess(reviews, log.Named("http")), metrics: metrics, decisions: server.NewDecisions(options.Node),
		events: newRecorder(client, options.Node, log.Named("events")), started: time.Now(),
	}, nil
}

// Run works until ctx ends, then stops in good order: see stop. It returns nil after a stop that left nothing behind,
// an *EntriesLeftError after one that did, and any other error, which is logged, when the agent could not start or go
// on.
func (a *Agent) Run(ctx context.Context) error {
	failed := make(chan error, 1)
	var running parts
	servers, err := server.Listen(server.Options{
		HTTP: a.config.HTTP, View: a.view(), Metrics: a.metrics.handler(), Access: a.access, Log: a.log.Named("http"),
	})
	if err != nil {
		a.log.Error("the agent cannot start", zap.Error(err))
		return err
	}
	running.http = begin("HTTP", failed, servers.Run)
	running.events = begin("events", failed, a.events.Run)
	if err = a.start(ctx, &running, failed); err != nil {
		a.log.Error("the agent cannot start", zap.Error(err))
	} else if ctx.Err() == nil { // else it may have been told to stop before it came that far
		select {
		case <-ctx.Done():
		case err = <-failed:
			a.log.Error("the agent cannot go on", zap.Error(err))
		}
	}
	return errors.Join(err, a.stop(&running))
}

// parts are the running parts that a stop ends, nil where one has not begun.
type parts struct{ http, events, gossip, evidence, health, report, work *part }

// start brings the agent up to where it works. It returns nil also when ctx ends before.
func (a *Agent) start(ctx context.Context, running *parts, failed chan error) error {
	c := a.config // nobody else is there yet
	a.setPhase("waiting for the API server")
	label, err := a.clusterUID(ctx)
	if err != nil {
		return nil
	}
	if a.cluster, err = a.newCluster(label, c); err != nil {
		return err
	}
	a.owners = newOwners(a)
	a.evidence = newEvidence(status.NewNodes(a.client), a.cluster)
	a.health = newHealth(func(ctx context.Context) error { return reachable(ctx, a.client) }, a.able, a.log)
	a.report = newReporter(a)
	a.cluster.Handle(stoppedQuestion, a.report.handleStopped)
	a.metrics.observe(a.cluster.Stats, a.lostAddresses, a.countTombstones)

	// What the others are told from the start need not be told as a change, which takes minutes in a large cluster.
	a.health.set(true, "")
	a.cluster.SetConfig(c.Hash(), 1, false)
	a.setPhase("joining the other agents")
	running.gossip = begin("gossip", failed, a.cluster.Run)
	select {
	case <-a.cluster.Ready():
	case err := <-failed:
		return err
	case <-ctx.Done():
		return nil
	}
	if a.evidence.nodes.Missing(ctx, a.options.Node) {
		a.log.Warn("there is no Node of this name; is --node right?")
	}
	running.evidence = begin("evidence", failed, func(ctx context.Context) error {
		return a.evidence.run(ctx, a.cluster.Subscribe())
	})
	running.health = begin("health", failed, a.health.run)
	running.report = begin("report", failed, a.report.run)
	running.work = begin("targets", failed, a.followConfiguration)
	return nil
}

// clusterUID asks until it is answered or ctx ends: without it this agent does not know which agents are of its own
// cluster.
func (a *Agent) clusterUID(ctx context.Context) (uid string, _ error) {
	said := ""
	pauses := wait.Backoff{Duration: time.Second, Factor: 2, Steps: 10, Cap: 30 * time.Second}.DelayFunc()
	err := pauses.Until(ctx, true, true, func(ctx context.Context) (bool, error) {
		var err error
		if uid, err = clusterUID(ctx, a.client); err != nil && err.Error() != said && ctx.Err() == nil {
			a.log.Warn("waiting for the API server", zap.Error(err))
			said = err.Error()
		}
		return err == nil, nil
	})
	return uid, err
}

// newCluster prepares gossip.
func (a *Agent) newCluster(label string, c *config.Config) (*gossip.Cluster, error) {
	g := c.Gossip
	bind, advertise, err := gossipAddresses(g, a.options.API.Host, os.Getenv)
	if err != nil {
		return nil, err
	}
	options := gossip.Config{
		Name: a.options.Node, Label: label, Role: a.options.Role, Version: a.options.Version,
		BindAddress: bind, AdvertiseAddress: advertise, Port: g.Port, KeyFile: g.KeyFile, Insecure: g.Insecure,
		Logger: a.log.Named("gossip"),
	}
	switch {
	case g.Service != nil:
		options.Peers = func(ctx context.Context) ([]string, error) {
			return peers(ctx, a.client, *g.Service, g.Port, familyOf(advertise))
		}
	case len(g.Peers) > 0:
		options.Peers = func(context.Context) ([]string, error) { return g.Peers, nil }
	default:
		a.log.Warn("no gossip.peers and no gossip.service: this agent waits for others to find it")
	}
	if a.options.Gossip != nil {
		a.options.Gossip(&options)
	}
	return gossip.New(options)
}

// able is told when this agent can or cannot do an owner's work.
func (a *Agent) able(able bool) {
	a.cluster.SetAble(able)
	a.metrics.able(able)
}

func (a *Agent) setPhase(phase string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.phase = phase
}

// conditions are what readiness is made of.
func (a *Agent) conditions() []server.Condition {
	a.mu.Lock()
	phase, refused := a.phase, a.refused
	a.mu.Unlock()
	conditions := []server.Condition{{Name: "started", OK: phase == "", Message: phase}}
	if phase == "" {
		conditions = append(conditions, a.health.condition())
	}
	if a.options.LogFailed != nil {
		if err := a.options.LogFailed(); err != nil {
			conditions = append(conditions,
				server.Condition{Name: "log", Message: "cannot be written, so nothing is removed: " + err.Error()})
		}
	}
	if refused != nil { // said, but no reason to be taken for dead: the earlier configuration works
		conditions = append(conditions, server.Condition{Name: server.RefusedConfiguration, OK: true,
			Message: "the earlier one is in use: " + refused.Error()})
	}
	return conditions
}
