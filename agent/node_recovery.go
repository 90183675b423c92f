package agent

import (
	"context"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
)

// recoveryDelay postpones a new pruner's first sweep, in case it has just started and does not see all members yet.
const recoveryDelay = 10 * time.Second

// runRecovery taints and deletes failed Nodes until ctx is done. It is called each time this agent is elected as the
// pruner, and relies only on its own observations.
func (a *Agent) runRecovery(ctx context.Context, cfg *appliedConfig, members *gossip.Subscription) {
	defer a.setTargetStatus(noderecovery.Target, nil)
	opts := cfg.RecoveryOptions(a.opts.UserAgent)
	opts.Self = a.opts.Node
	opts.LogVerifier = a.opts.LogVerifier
	opts.Members = recoveryMembers{a.cluster, members}
	recovery := noderecovery.New(opts, a.client, a.auditLog.Named("recovery"))
	recovery.DelayStart(recoveryDelay)
	for {
		select {
		case <-ctx.Done():
			return
		case <-members.C: // a departure can advance the next sweep
			continue
		case <-time.After(time.Until(recovery.Next())):
		}
		start := time.Now()
		result, ok := recovery.Reconcile(ctx)
		acted := slices.ContainsFunc(slices.Collect(result.Findings()), func(f verdict.Finding) bool { return f.Done })
		// A sweep that was canceled is still recorded if it changed a Node.
		interrupted := ctx.Err() != nil && !acted
		if !ok || interrupted {
			continue
		}
		result.Mode = cfg.AgentMode()
		a.recorder.RecordSweep(&result, time.Since(start))
		a.reporter.AddRemoved(noderecovery.Target, result.Removed())
		a.setTargetStatus(noderecovery.Target, &controller.TargetStatus{Report: result, Time: start, Owned: 1, Total: 1})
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
