package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// runController runs a new controller until ctx is done. It is called each time this agent starts to watch Nodes. A
// standby runs one too, which owns nothing, so that its watch continues when it becomes active.
func (a *Agent) runController(ctx context.Context, cfg *appliedConfig) {
	opts := controller.Options{
		Sweep:          sweep.Options{Undo: a.undoLog()},
		ResyncInterval: cfg.SweepInterval.Duration,
		Owns: func(target *status.Target, key types.NamespacedName) bool {
			return a.elector.State().Owner(target, key) == a.opts.Node
		},
		OnResult: a.recordResult,
		OnStatus: a.setTargetStatus,
	}
	ctrl, err := controller.New(a.client, opts, cfg.targets...)
	if err != nil {
		a.log.Error("failed to create the controller", zap.Error(err))
		return
	}
	// Nodes that vanish while this agent is not watching must count toward maxStale.
	if a.lastTracker != nil {
		ctrl.Tracker().Inherit(a.lastTracker)
	}
	a.mergeReport(ctx, ctrl.Tracker(), cfg.Report.Name)
	a.log.Info("started watching Nodes")
	a.lastTracker = ctrl.Tracker()
	a.controller.Store(ctrl)

	// A new subscription reports all current members as joined, so the controller knows them before its first sweep.
	memberChanges := a.cluster.Subscribe()
	defer memberChanges.Close()
	syncMembers := func() {
		changes := memberChanges.Drain() // unordered, so look up the current state
		for _, name := range slices.Concat(changes.Joined, changes.Departed) {
			_, alive := a.cluster.Member(name)
			ctrl.Tracker().SetMember(name, alive)
		}
	}
	syncMembers()
	_, electionChanged := a.elector.Watch()

	var wg sync.WaitGroup
	wg.Go(func() { ctrl.Run(ctx) })
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-memberChanges.C:
			syncMembers()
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
	a.log.Info("stopped watching Nodes")
}

// mergeReport passes the SweepReport to a Tracker that has not listed yet. It does not use the reporter's copy, which can lack the
// deletion that has made this agent take over. If the read fails, the reporter makes up for it.
func (a *Agent) mergeReport(ctx context.Context, tracker *liveness.Tracker, reportName string) {
	if reportName == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
	defer cancel()
	report, err := a.client.GetReport(ctx, reportName)
	if err != nil {
		a.log.Debug("failed to read the Node history of the SweepReport", zap.Error(err))
		return
	}
	tracker.Merge(&report.Status)
}

// tracker returns the controller's view of the Nodes, or nil unless this agent watches them.
func (a *Agent) tracker() *liveness.Tracker {
	if ctrl := a.controller.Load(); ctrl != nil {
		return ctrl.Tracker()
	}
	return nil
}

func (a *Agent) recordResult(previous, current *status.TargetReport, elapsed time.Duration) {
	a.recorder.RecordReconcile(previous, current, elapsed)
	a.reporter.RecordProgress()
	a.reporter.AddRemoved(current.Target, current.Removed())
	if current.State.Failed() {
		a.elector.Recheck() // another agent may have to take over
	}
}

// setTargetStatus takes nil if this agent owns no part of the target.
func (a *Agent) setTargetStatus(target string, targetStatus *status.TargetReport) {
	a.recorder.SetStatus(target, targetStatus)
	a.reporter.SetStatus(target, targetStatus)
}
