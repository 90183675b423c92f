package agent

import (
	"context"
	"reflect"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status/kubeapi"
)

// work is what an agent does by one configuration. A new configuration begins all of it anew: only gossip, HTTP, and
// what this process knows of Nodes go on.
type work struct {
	config   *config.Config
	results  *results
	sweeps   *sweeps
	recovery *recovery
	kernel   *kernel.Cleaner
}

// followConfiguration works by the configuration, and by each new one, until ctx ends.
func (a *Agent) followConfiguration(ctx context.Context) error {
	c := a.present()
	changes := &reloader{
		file: a.options.ConfigFile, every: a.options.reloadEvery, log: a.log.Named("configuration"),
		refused: a.setRefusal,
	}
	for ctx.Err() == nil {
		w, err := a.prepareWork(c)
		if err != nil {
			return err
		}
		working, end := context.WithCancel(ctx)
		var running sync.WaitGroup
		for _, run := range []func(context.Context){w.sweeps.run, w.recovery.run, w.kernel.Run} {
			running.Go(func() { run(working) })
		}
		c = changes.next(ctx, c)
		end()
		running.Wait()
	}
	return nil
}

// prepareWork makes what a configuration needs, and tells everybody of it.
func (a *Agent) prepareWork(c *config.Config) (*work, error) {
	w := &work{config: c, results: newResults(a)}
	w.sweeps, w.recovery = newSweeps(a, w), newRecovery(a, w)
	kernelConfig := c.Kernel
	if previous := a.currentWork(); kernelConfig == nil && previous != nil {
		if kernelConfig = previous.kernel.RestoreOnlyConfig(); kernelConfig != nil {
			a.log.Warn("kernel section removed; tombstones are restored only until the agent exits, so restart the network policy agent")
		}
	}
	var err error
	w.kernel, err = kernel.New(kernel.Options{
		API: a.options.API, Client: a.client, UserAgent: a.options.UserAgent, Node: a.options.Node, Config: kernelConfig,
		Mode:     c.Mode,
		Recorded: a.options.Recorded, Metrics: a.metrics.kernel, OnReports: w.results.recordKernel,
		Warn: a.events.warn, Log: a.log.Named("kernel"),
	})
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	a.generation++
	a.config, a.work, a.refused = c, w, nil
	if a.phase != phaseStopping {
		a.phase = ""
	}
	generation := a.generation
	a.mu.Unlock()
	var names []string
	for _, t := range w.sweeps.targets {
		names = append(names, t.Name)
	}
	if c.NodeRecovery != nil {
		names = append(names, nodesUnit.Name)
	}
	a.metrics.configured(generation, names, time.Duration(c.SweepInterval))
	a.cluster.SetConfig(c.Hash(), uint32(generation), false)
	a.log.Info("configuration applied", zap.Stringer("config", c.Hash()), zap.Int64("generation", generation),
		zap.String("mode", string(c.EffectiveMode(runtime.GOOS))), zap.Strings("targets", names))
	if len(names) == 0 && c.Kernel == nil {
		a.log.Warn("the configuration has no targets, so there is nothing to keep clean; see entries, objects and " +
			"presets")
	}
	return w, nil
}

// setRefusal is told why a new configuration was not taken, or nil when the file is what is in use again.
func (a *Agent) setRefusal(why error) {
	a.mu.Lock()
	a.refused = why
	c, generation := a.config, a.generation
	a.mu.Unlock()
	if why != nil {
		a.metrics.reloaded(why)
	} else {
		a.metrics.takesConfig(true)
	}
	a.cluster.SetConfig(c.Hash(), uint32(generation), why != nil)
}

// reloadInterval is how often the configuration file is looked at. Reading a small file costs nothing; watching it
// would have to follow the symbolic links that Kubernetes swaps under a mounted ConfigMap, and inotify instances run
// out on busy nodes.
const reloadInterval = 5 * time.Second

// A reloader finds new configurations. A bad one changes nothing but what is said about it.
type reloader struct {
	file  string
	every time.Duration
	log   *zap.Logger
	// refused hears why a configuration was not taken, nil when the file is right again without being different.
	refused func(error)

	loaded *config.Config // what the file said last; nil: nothing valid
	said   string         // the last refusal
}

// next returns the next configuration that differs from the present one; the present one when ctx ends before.
func (r *reloader) next(ctx context.Context, present *config.Config) *config.Config {
	for kubeapi.Sleep(ctx, r.every) == nil {
		if c := r.look(present); c != nil {
			r.log.Info("a new configuration", zap.Stringer("from", present.Hash()), zap.Stringer("config", c.Hash()))
			return c
		}
	}
	return present
}

// look reads the file once; nil: there is nothing new.
func (r *reloader) look(present *config.Config) *config.Config {
	loaded, err := config.Load(r.file)
	if err != nil {
		r.loaded = nil
		r.refuse(err, present)
		return nil
	}
	if reflect.DeepEqual(loaded, r.loaded) {
		return nil
	}
	r.loaded = loaded
	next := *loaded
	c := &next
	if !reflect.DeepEqual(c.Gossip, present.Gossip) || !reflect.DeepEqual(c.HTTP, present.HTTP) {
		r.log.Warn("changes below gossip and http take effect when the agent is restarted")
		c.Gossip, c.HTTP = present.Gossip, present.HTTP
	}
	if c.Kernel != nil && present.Kernel != nil && c.Kernel.StateDir != present.Kernel.StateDir {
		r.log.Warn("a change of kernel.stateDir takes effect when the agent is restarted")
		c.Kernel.StateDir = present.Kernel.StateDir
	}
	if reflect.DeepEqual(c, present) {
		if r.said != "" {
			r.log.Info("the file is what is in use again", zap.Stringer("config", present.Hash()))
			r.refused(nil)
		}
		c = nil
	}
	r.said = ""
	return c
}

// refuse says, once, why the file is not taken.
func (r *reloader) refuse(err error, present *config.Config) {
	if err.Error() == r.said {
		return
	}
	r.said = err.Error()
	r.log.Error("the configuration in use stays", zap.Stringer("config", present.Hash()), zap.Error(err))
	r.refused(err)
}
