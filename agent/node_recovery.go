package agent

import (
	"context"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/sleep"
)

// recoveryDelay postpones a new pruner's first sweep, in case it has just started and does not see all members yet.
const recoveryDelay = 10 * time.Second

// runRecovery runs for one term. A new pruner inherits only status.recovery in the SweepReport, and no observations.
func (a *Agent) runRecovery(ctx context.Context, cfg *appliedConfig) {
	nodeChanged := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { noderecovery.WatchNodes(ctx, a.client, a.log.Named("recovery"), nodeChanged) })
	if sleep.For(ctx, recoveryDelay) != nil {
		return
	}
	if len(nodeChanged) > 0 {
		<-nodeChanged // the first list covers it
	}
	defer a.setTargetStatus(v1alpha1.RecoveryTarget, nil)

	memberChanges := a.cluster.Subscribe()
	defer memberChanges.Close()

	opts := cfg.RecoveryOptions(a.opts.UserAgent)
	opts.Self = a.opts.Node
	opts.History = a.history
	opts.IsPaused = func() bool { // several taints fit between two polls of the reloader
		latest, err := config.Load(a.opts.ConfigFile)
		return err != nil || latest.Paused
	}
	opts.Members = recoveryMembers{Cluster: a.cluster, changes: memberChanges}
	recovery := noderecovery.New(opts, a.client, a.auditLog.Named("recovery"))

	for {
		select {
		case <-ctx.Done():
			return
		case <-memberChanges.C:
			continue // a departure can advance the next sweep, so compute its time again
		case <-nodeChanged:
			recovery.ListSoon()
			continue
		case <-time.After(time.Until(recovery.Next())):
		}

		start := time.Now()
		result, swept := recovery.Reconcile(ctx)
		changedNode := false
		for finding := range result.Findings() {
			changedNode = changedNode || finding.Done
		}
		if !swept || (ctx.Err() != nil && !changedNode) {
			continue
		}

		result.Mode = opts.Mode
		a.recorder.RecordSweep(&result, time.Since(start))
		a.reporter.AddRemoved(v1alpha1.RecoveryTarget, result.Removed())
		result.SweptResources, result.TotalResources = 1, 1 // all Nodes together count as one resource
		result.LastSweepTime = metav1.NewTime(start)
		a.setTargetStatus(v1alpha1.RecoveryTarget, &result)
		if result.State.Failed() {
			a.elector.Recheck()
		}
	}
}

// recoveryMembers implements noderecovery.Members.
type recoveryMembers struct {
	*gossip.Cluster
	changes *gossip.Subscription
}

func (m recoveryMembers) Departed() []string { return m.changes.Drain().Departed }

func (m recoveryMembers) Alive(name string) bool {
	_, alive := m.Member(name)
	return alive
}
