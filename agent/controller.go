package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/sweep"
)

// runController runs a new controller until ctx is done. It is called each time this agent becomes active.
func (a *Agent) runController(ctx context.Context, cfg *appliedConfig) {
	c, err := controller.New(a.client, controller.Options{
		Sweep:          sweep.Options{Undo: a.undoLog(), History: &a.history},
		ResyncInterval: cfg.SweepInterval.Duration,
		Owns: func(target *status.Target, key types.NamespacedName) bool {
			return a.elector.State().Owner(target, key) == a.opts.Node
		},
		OnResult: a.recordResult,
		OnStatus: a.setTargetStatus,
	}, cfg.targets...)
	if err != nil {
		a.log.Error("failed to create the controller", zap.Error(err))
		return
	}
	a.log.Info("joined the active set")
	a.controller.Store(c)

	members := a.cluster.Subscribe()
	defer members.Close()
	syncMembers := func() {
		changes := members.Drain()
		for _, name := range slices.Concat(changes.Joined, changes.Departed) {
			_, alive := a.cluster.Member(name)
			c.Tracker().SetMember(name, alive)
		}
	}
	syncMembers()
	_, electionChanged := a.elector.Watch()
	var wg sync.WaitGroup
	wg.Go(func() { c.Run(ctx) })
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-members.C:
			syncMembers()
		case <-electionChanged:
			_, electionChanged = a.elector.Watch()
			c.Rebalance()
		}
	}

	a.controller.Store(nil)
	wg.Wait()
	for _, target := range cfg.targets {
		a.setTargetStatus(target.Name, nil)
	}
	a.log.Info("left the active set")
}

// recordResult passes the result of a reconcile to telemetry, the SweepReport and the election.
func (a *Agent) recordResult(target *status.Target, previous, current *sweep.Result, elapsed time.Duration) {
	a.recorder.RecordReconcile(previous, current, elapsed)
	a.reporter.AddRemoved(target.Name, current.Report.Removed())
	a.elector.ObserveAccess(target, current.Forbidden)
	if current.Report.State.Failed() {
		a.elector.Recheck()
	}
}

// setTargetStatus publishes the status of a target. s is nil if this agent owns no part of it.
func (a *Agent) setTargetStatus(target string, s *controller.TargetStatus) {
	a.recorder.SetStatus(target, s)
	a.reporter.SetStatus(target, s)
}

func (a *Agent) resyncController() {
	if c := a.controller.Load(); c != nil {
		c.Resync()
	}
}

// isNodeDeleted reports whether the Node is known not to exist. It returns false unless this agent has a synced Node
// cache.
func (a *Agent) isNodeDeleted(name string) bool {
	c := a.controller.Load()
	if c == nil {
		return false
	}
	observation := c.Tracker().Source(nil).Lookup(name)
	return observation.Err == nil && observation.Node != name
}
