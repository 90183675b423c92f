package agent

import (
	"context"
	"reflect"
	"runtime"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/report"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
)

// defaultReloadInterval is how often the configuration file is read. Polling avoids following the symlinks of a
// ConfigMap volume with inotify, whose instances run out on busy nodes.
const defaultReloadInterval = 5 * time.Second

// appliedConfig is a configuration and the values derived from it. It is immutable.
type appliedConfig struct {
	*config.Config
	targets []status.Target
	// generation and kernel are zero until the first configuration is applied.
	generation int64
	kernel     *kernel.Cleaner
}

// targetNames lists the targets that have an elected owner.
func (c *appliedConfig) targetNames() []string {
	var names []string
	for _, target := range c.targets {
		names = append(names, target.Name)
	}
	if c.NodeRecovery != nil {
		names = append(names, noderecovery.Target)
	}
	return names
}

// clearOnStopTargets returns the targets from which this agent's entries are removed when it shuts down.
func (c *appliedConfig) clearOnStopTargets() []status.Target {
	var targets []status.Target
	for i, entries := range c.Entries { // StatusTargets lists these first
		if entries.ClearOnStop && c.targets[i].Mode == status.Enforce {
			targets = append(targets, c.targets[i])
		}
	}
	return targets
}

func (c *appliedConfig) electionSettings() election.Settings {
	return election.Settings{ActiveAgents: c.ActiveAgents, MinAge: c.GracePeriod.Duration}
}

func (c *appliedConfig) reportSettings() report.Settings {
	return report.Settings{
		Name: c.Report.Name, Mode: c.AgentMode(), KernelMode: c.KernelMode(runtime.GOOS),
		Targets: c.targetNames(), SweepInterval: c.SweepInterval.Duration,
	}
}

// runConfigs runs the components that depend on the configuration, and restarts them whenever the file changes. It
// returns when ctx is done, or with an error if a configuration cannot be applied.
func (a *Agent) runConfigs(ctx context.Context) error {
	watcher := &reloader{file: a.opts.ConfigFile, interval: a.opts.reloadInterval, log: a.log.Named("configuration"), onError: a.setConfigError}
	next := a.config.Load().Config
	for ctx.Err() == nil {
		cfg, err := a.applyConfig(next)
		if err != nil {
			return err
		}
		components := newStage(ctx)
		components.start(cfg.kernel.Run)
		components.start(func(ctx context.Context) {
			isActive := func(s *election.State) bool { return s.IsActive }
			a.elector.RunWhile(ctx, isActive, func(ctx context.Context) { a.runController(ctx, cfg) })
		})
		if cfg.NodeRecovery != nil && a.opts.Role == gossip.RolePruner {
			components.start(func(ctx context.Context) {
				members := a.cluster.Subscribe() // before the election, to include the previous pruner's departure
				defer members.Close()
				isPruner := func(s *election.State) bool { return s.IsPruner }
				a.elector.RunWhile(ctx, isPruner, func(ctx context.Context) { a.runRecovery(ctx, cfg, members) })
			})
		}
		next = watcher.waitForChange(ctx, next)
		_ = components.stop(context.Background()) // fails only on a timeout
	}
	return nil
}

// applyConfig makes next the current configuration, and publishes it in metrics and gossip. The caller starts the
// components that depend on it.
func (a *Agent) applyConfig(next *config.Config) (*appliedConfig, error) {
	previous := a.config.Load()
	kernelCfg := next.Kernel
	if kernelCfg == nil && previous.kernel != nil {
		kernelCfg = previous.kernel.RestoreOnlyConfig()
		if kernelCfg != nil {
			a.log.Warn("kernel section removed; tombstones are restored only until the agent exits, so restart the network policy agent")
		}
	}
	cleaner, err := kernel.New(kernel.Options{
		API: a.opts.API, Client: a.client, UserAgent: a.opts.UserAgent, Node: a.opts.Node, Config: kernelCfg, Mode: next.Mode,
		Recorder: a.opts.LogVerifier, Metrics: a.metrics.Kernel, Warn: a.recorder.Warn, Log: a.auditLog.Named("kernel"),
		OnReports: func(reports []scrub.TargetReport, elapsed time.Duration) {
			a.lost.Add(reports)
			a.recorder.RecordKernel(reports, elapsed)
		},
	})
	if err != nil {
		return nil, err
	}
	if previous.Kernel != nil {
		for _, target := range previous.Kernel.Targets(previous.Mode, runtime.GOOS) {
			a.recorder.SetStatus(target.Name, nil)
		}
	}

	cfg := &appliedConfig{Config: next, targets: next.StatusTargets(), generation: previous.generation + 1, kernel: cleaner}
	names := cfg.targetNames()
	a.config.Store(cfg)
	a.metrics.SetConfig(cfg.generation, names, cfg.SweepInterval.Duration)
	a.setConfigError(nil)
	a.setPhase("")
	a.log.Info("configuration applied", zap.Stringer("configHash", cfg.Hash()), zap.Int64("generation", cfg.generation),
		zap.String("mode", string(cfg.EffectiveMode(runtime.GOOS))), zap.Strings("targets", names))
	if len(names) == 0 && cfg.Kernel == nil {
		a.log.Warn("the configuration has no targets; set presets, entries or objects")
	}
	return cfg, nil
}

// setConfigError publishes why the configuration file was rejected, or nil if it is in use.
func (a *Agent) setConfigError(err error) {
	a.mu.Lock()
	a.configErr = err
	a.mu.Unlock()
	cfg := a.config.Load()
	a.metrics.SetConfigError(err)
	a.cluster.SetConfig(cfg.Hash(), uint32(cfg.generation), err != nil)
}

// reloader polls the configuration file. An invalid file is reported and otherwise ignored.
type reloader struct {
	file     string
	interval time.Duration
	log      *zap.Logger
	// onError is called with each new error, and with nil if the file reverts to the configuration in use.
	onError func(error)

	lastLoaded *config.Config // nil if the file was invalid
	lastErr    string
}

// waitForChange returns the next configuration that differs from current, or current if ctx is done first.
func (r *reloader) waitForChange(ctx context.Context, current *config.Config) *config.Config {
	for kube.Sleep(ctx, r.interval) == nil {
		if next := r.poll(current); next != nil {
			r.log.Info("configuration changed", zap.Stringer("previousConfigHash", current.Hash()), zap.Stringer("configHash", next.Hash()))
			return next
		}
	}
	return current
}

// poll reads the file, and returns nil unless there is a new configuration to apply.
func (r *reloader) poll(current *config.Config) *config.Config {
	loaded, err := config.Load(r.file)
	if err != nil {
		r.lastLoaded = nil
		if err.Error() != r.lastErr {
			r.lastErr = err.Error()
			r.log.Error("configuration rejected; keeping the previous one", zap.Stringer("configHash", current.Hash()), zap.Error(err))
			r.onError(err)
		}
		return nil
	}
	if reflect.DeepEqual(loaded, r.lastLoaded) {
		return nil
	}
	wasRejected := r.lastErr != ""
	r.lastLoaded = loaded
	r.lastErr = ""

	next := new(*loaded)
	if !reflect.DeepEqual(next.Gossip, current.Gossip) || !reflect.DeepEqual(next.HTTP, current.HTTP) {
		r.log.Warn("changes to gossip and http take effect when the agent is restarted")
		next.Gossip, next.HTTP = current.Gossip, current.HTTP
	}
	if next.Kernel != nil && current.Kernel != nil && next.Kernel.StateDir != current.Kernel.StateDir {
		r.log.Warn("a change of kernel.stateDir takes effect when the agent is restarted")
		next.Kernel = new(*next.Kernel)
		next.Kernel.StateDir = current.Kernel.StateDir
	}
	if !reflect.DeepEqual(next, current) {
		return next
	}
	if wasRejected {
		r.log.Info("configuration file matches the one in use again", zap.Stringer("configHash", current.Hash()))
		r.onError(nil)
	}
	return nil
}
