package agent

import (
	"bytes"
	"context"
	"reflect"
	"runtime"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/report"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
)

// defaultReloadInterval is how often the configuration file is read. Polling avoids following the symlinks of a
// ConfigMap volume with inotify, whose instances run out on busy nodes.
const defaultReloadInterval = 5 * time.Second

// appliedConfig is a configuration and the values derived from it. It is immutable.
type appliedConfig struct {
	*config.Config
	targets  []status.Target
	modes    map[string]status.Mode
	enforced map[string][]string // see config.Config.EnforcedTargets
	// generation and kernel are zero until the first configuration is applied.
	generation int64
	kernel     *kernel.Cleaner
}

func newAppliedConfig(cfg *config.Config) *appliedConfig {
	return &appliedConfig{Config: cfg, targets: cfg.StatusTargets(), modes: cfg.Modes(), enforced: cfg.EnforcedTargets(runtime.GOOS)}
}

// isApplied reports whether the agent has finished starting and has applied this configuration. Until then, components
// such as the gossip member and the Elector may not exist.
func (c *appliedConfig) isApplied() bool { return c.generation > 0 }

// targetNames lists the targets that have an elected owner. That includes node recovery, but not the kernel tables,
// which every agent handles for its own node.
func (c *appliedConfig) targetNames() []string {
	var names []string
	for _, target := range c.targets {
		names = append(names, target.Name)
	}
	if c.NodeRecovery != nil {
		names = append(names, v1alpha1.RecoveryTarget)
	}
	return names
}

func (c *appliedConfig) clearOnStopTargets() []status.Target {
	return slices.DeleteFunc(slices.Clone(c.targets), func(t status.Target) bool { return !t.ClearOnStop || t.Mode != status.Enforce })
}

func (c *appliedConfig) reportSettings() report.Settings {
	return report.Settings{
		Name:          c.Report.Name,
		Paused:        c.Paused,
		Modes:         c.modes,
		Targets:       c.targetNames(),
		LinuxTables:   c.Kernel.TargetNames("linux"),
		WindowsTables: c.Kernel.TargetNames("windows"),
		Enforced:      c.enforced,
		SweepInterval: c.SweepInterval.Duration,
		ConfigHash:    c.Hash().String(),
	}
}

// runConfigs runs the components that depend on the configuration, and restarts them whenever the file changes. It
// returns when ctx is done, or with an error if a configuration cannot be applied.
func (a *Agent) runConfigs(ctx context.Context) error {
	configReloader := &reloader{
		file:         a.opts.ConfigFile,
		interval:     a.opts.reloadInterval,
		log:          a.log.Named("configuration"),
		onError:      a.setConfigError,
		onEquivalent: a.setEquivalentConfig,
	}
	next := a.config.Load().Config
	for ctx.Err() == nil {
		cfg, err := a.applyConfig(next)
		if err != nil {
			return err
		}

		components := newStage(ctx)
		components.start(cfg.kernel.Run)
		components.start(func(ctx context.Context) { a.publishKernelState(ctx, cfg) })
		components.start(func(ctx context.Context) {
			watchesNodes := func(state *election.State) bool { return state.WatchesNodes }
			a.elector.RunWhile(ctx, watchesNodes, func(ctx context.Context) { a.runController(ctx, cfg) })
		})
		if cfg.NodeRecovery != nil && a.opts.Role == gossip.RolePruner {
			components.start(func(ctx context.Context) {
				isPruner := func(state *election.State) bool { return state.IsPruner }
				a.elector.RunWhile(ctx, isPruner, func(ctx context.Context) { a.runRecovery(ctx, cfg) })
			})
		}

		next = configReloader.waitForChange(ctx, next)
		_ = components.stop(context.Background()) // cannot fail, because this context never expires
		if ctx.Err() != nil || next.Kernel == nil {
			cfg.kernel.RestoreUnheld(ctx)
		}
	}
	return nil
}

// applyConfig publishes a configuration, and marks the agent as started. No configuration's components may be running.
func (a *Agent) applyConfig(next *config.Config) (*appliedConfig, error) {
	previous, cfg := a.config.Load(), newAppliedConfig(next)
	cleaner, err := kernel.New(kernel.Options{
		API:       a.opts.API,
		Client:    a.client,
		UserAgent: a.opts.UserAgent,
		Node:      a.opts.Node,
		Config:    next.Kernel,
		Modes:     cfg.modes,
		Metrics:   a.metrics.Kernel,
		Events:    a.events,
		Log:       a.auditLog.Named("kernel"),
		OnReports: a.recorder.RecordKernel,
	})
	if err != nil {
		return nil, err
	}
	cleaner.TakeOver(previous.kernel)
	// Forget the results of the previous kernel targets, which the new configuration may not have.
	for _, name := range previous.Kernel.TargetNames(runtime.GOOS) {
		a.recorder.SetStatus(name, nil)
	}

	cfg.generation, cfg.kernel = previous.generation+1, cleaner
	targetNames := cfg.targetNames()
	a.config.Store(cfg)
	a.metrics.SetConfig(slices.Concat(targetNames, cfg.Kernel.TargetNames(runtime.GOOS)), cfg.modes, cfg.Paused)
	a.cluster.SetKernelState(cfg.initialKernelState())
	a.publishConfig()
	a.setPhase(phaseRunning)

	a.log.Info("configuration applied",
		zap.Stringer("configHash", cfg.Hash()),
		zap.Int64("generation", cfg.generation),
		zap.Strings("enforce", cfg.Enforce),
		zap.Bool("paused", cfg.Paused),
		zap.Strings("targets", targetNames))
	if len(targetNames) == 0 && cfg.Kernel == nil {
		a.log.Warn("the configuration has no targets; set presets, entries or objects")
	}
	if cfg.Report.Name == "" && slices.ContainsFunc(cfg.targets, func(t status.Target) bool { return t.Mode == status.Enforce }) {
		a.log.Warn("report.name is empty, so there is no history, and removals are recorded only in this log")
	}
	return cfg, nil
}

// setEquivalentConfig publishes the hash of a file that changes nothing, so that unstale status sees that it has been loaded.
func (a *Agent) setEquivalentConfig(next *config.Config) {
	cfg := *a.config.Load()
	cfg.Config = next
	a.config.Store(&cfg)
	a.publishConfig()
}

// setConfigError publishes that the configuration file was rejected, or with nil, that it is valid again.
func (a *Agent) setConfigError(err error) {
	a.mu.Lock()
	a.configErr = err
	a.mu.Unlock()
	a.publishConfig()
}

func (a *Agent) publishConfig() {
	a.mu.Lock()
	err := a.configErr
	a.mu.Unlock()

	cfg := a.config.Load()
	a.metrics.SetConfigError(err)
	a.cluster.SetConfig(gossip.ConfigState{
		Hash:       cfg.Hash(),
		Generation: uint32(cfg.generation),
		Rejected:   err != nil,
		Paused:     cfg.Paused,
	})
}

// reloader polls the configuration file. A file that is invalid or unreadable pauses the agent, because the edit may have
// been an attempt to stop a removal.
type reloader struct {
	file     string
	interval time.Duration
	log      *zap.Logger
	// onError is called with each new error, and with nil once the file is valid again.
	onError func(error)
	// onEquivalent is called with a file that need not be applied.
	onEquivalent func(*config.Config)

	lastData []byte // nil if the file could not be read
	lastErr  string // empty if the file was valid
}

// waitForChange returns the next configuration, or current if ctx is done first.
func (r *reloader) waitForChange(ctx context.Context, current *config.Config) *config.Config {
	for sleep.For(ctx, r.interval) == nil {
		next := r.poll(current)
		if next == nil {
			continue
		}
		r.log.Info("configuration changed",
			zap.Stringer("previousConfigHash", current.Hash()), zap.Stringer("configHash", next.Hash()))
		return next
	}
	return current
}

// poll reads the file once, and returns the configuration to apply, or nil if there is none.
func (r *reloader) poll(current *config.Config) *config.Config {
	data, err := config.ReadFile(r.file)
	var next *config.Config
	if err == nil {
		if r.lastData != nil && bytes.Equal(data, r.lastData) {
			return nil // parsing would take a quarter of an idle agent's CPU time
		}
		next, err = config.ParseFile(r.file, data)
	}
	r.lastData = data
	if err != nil {
		if err.Error() != r.lastErr {
			r.lastErr = err.Error()
			r.log.Error("configuration rejected; this agent is paused until the file is valid", zap.Error(err))
			r.onError(err)
		}
		if current.Paused {
			return nil
		}
		paused := *current
		paused.Paused = true
		return &paused
	}
	if r.lastErr != "" {
		r.lastErr = ""
		r.log.Info("the configuration file is valid again")
		r.onError(nil)
	}

	if !reflect.DeepEqual(next.Gossip, current.Gossip) || !reflect.DeepEqual(next.HTTP, current.HTTP) {
		r.log.Warn("changes to gossip and http take effect when the agent is restarted")
		next.Gossip = current.Gossip
		next.HTTP = current.HTTP
	}
	if next.Kernel != nil && current.Kernel != nil && next.Kernel.StateDir != current.Kernel.StateDir {
		r.log.Warn("a change of kernel.stateDir takes effect when the agent is restarted")
		next.Kernel.StateDir = current.Kernel.StateDir
	}
	if next.IsEquivalentTo(current) {
		r.onEquivalent(next)
		return nil // applying it would restart the grace periods
	}
	return next
}
