package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// runControllerWhileActive runs a controller whenever this agent is in the active set, until ctx is done. The active
// set is the few agents elected to watch Nodes and sweep targets.
func (a *Agent) runControllerWhileActive(ctx context.Context, cfg *appliedConfig) {
	isActive := func(state *election.State) bool { return state.IsActive }
	a.elector.RunWhile(ctx, isActive, func(ctx context.Context) { a.runController(ctx, cfg) })
}

// runController runs a new controller until ctx is done. It is called each time this agent becomes active. It forwards
// membership and election changes to the controller. Before returning, it withdraws this agent's target statuses from
// telemetry and the SweepReport.
func (a *Agent) runController(ctx context.Context, cfg *appliedConfig) {
	ctrl, err := a.newController(cfg)
	if err != nil {
		a.log.Error("failed to create the controller", zap.Error(err))
		return
	}
	a.log.Info("joined the active set")
	// A reload or an API server outage replaces the controller. Nodes that vanish meanwhile must count toward maxStale.
	if a.lastTracker != nil {
		ctrl.Tracker().Inherit(a.lastTracker, time.Now().Add(-sweep.HoldDuration))
	}
	a.lastTracker = ctrl.Tracker()
	a.controller.Store(ctrl)

	// A new subscription reports all current members as joined, so the controller knows them before its first sweep.
	memberChanges := a.cluster.Subscribe()
	defer memberChanges.Close()
	a.syncMembers(ctrl, memberChanges)
	_, electionChanged := a.elector.Watch()

	var wg sync.WaitGroup
	wg.Go(func() { ctrl.Run(ctx) })
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-memberChanges.C:
			a.syncMembers(ctrl, memberChanges)
		case <-electionChanged:
			_, electionChanged = a.elector.Watch()
			ctrl.Rebalance()
		}
	}

	a.controller.Store(nil)
	wg.Wait()
	for _, target := range cfg.targets {
		a.setTargetStatus(target.Name, nil)
	}
	a.log.Info("left the active set")
}

// newController returns a controller that reconciles the resources for which this agent is the elected owner.
func (a *Agent) newController(cfg *appliedConfig) (*controller.Controller, error) {
	opts := controller.Options{
		Sweep:          sweep.Options{Undo: a.undoLog()},
		ResyncInterval: cfg.SweepInterval.Duration,
		Owns: func(target *status.Target, key types.NamespacedName) bool {
			return a.elector.State().Owner(target, key) == a.opts.Node
		},
		OnResult: a.recordResult,
		OnStatus: a.setTargetStatus,
	}
	return controller.New(a.client, opts, cfg.targets...)
}

// tracker returns the controller's view of the Nodes, or nil unless this agent is active.
func (a *Agent) tracker() *liveness.Tracker {
	if ctrl := a.controller.Load(); ctrl != nil {
		return ctrl.Tracker()
	}
	return nil
}

// syncMembers passes the pending membership changes to the controller. The controller needs them to keep the entries of
// running agents. The changes are not ordered, so syncMembers looks up the current state of each changed member.
func (a *Agent) syncMembers(ctrl *controller.Controller, memberChanges *gossip.Subscription) {
	changes := memberChanges.Drain()
	for _, name := range slices.Concat(changes.Joined, changes.Departed) {
		_, alive := a.cluster.Member(name)
		ctrl.Tracker().SetMember(name, alive)
	}
}

// recordResult passes the result of a reconcile to telemetry and the SweepReport. After a failure, it asks
// the Elector to recheck this agent's health, so that another agent can take over if necessary.
func (a *Agent) recordResult(previous, current *status.TargetReport, elapsed time.Duration) {
	a.recorder.RecordReconcile(previous, current, elapsed)
	a.reporter.AddRemoved(current.Target, current.Removed())
	if current.State.Failed() {
		a.elector.Recheck()
	}
}

// setTargetStatus publishes the status of a target in telemetry and the SweepReport. targetStatus is nil if this agent
// owns no part of the target.
func (a *Agent) setTargetStatus(target string, targetStatus *status.TargetReport) {
	a.recorder.SetStatus(target, targetStatus)
	a.reporter.SetStatus(target, targetStatus)
}
