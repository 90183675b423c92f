package agent

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// recoveryDelay postpones a new pruner's first sweep, in case it has just started and does not see all members yet.
const recoveryDelay = 10 * time.Second

// runRecoveryWhilePruner runs node recovery whenever this agent is the elected pruner. The pruner is the one agent that
// taints and deletes failed Nodes. runRecoveryWhilePruner returns when ctx is done.
func (a *Agent) runRecoveryWhilePruner(ctx context.Context, cfg *appliedConfig) {
	// Subscribe before being elected, so that the changes include the departure of the previous pruner.
	memberChanges := a.cluster.Subscribe()
	defer memberChanges.Close()

	isPruner := func(state *election.State) bool { return state.IsPruner }
	a.elector.RunWhile(ctx, isPruner, func(ctx context.Context) { a.runRecovery(ctx, cfg, memberChanges) })
}

// runRecovery taints and deletes failed Nodes until ctx is done. It runs each time this agent is elected as the pruner.
// A new pruner does not inherit the previous pruner's observations, only status.recovery in the SweepReport.
// memberChanges reports departures from gossip, which can trigger an earlier sweep.
func (a *Agent) runRecovery(ctx context.Context, cfg *appliedConfig, memberChanges *gossip.Subscription) {
	defer a.setTargetStatus(noderecovery.Target, nil)

	opts := cfg.RecoveryOptions(a.opts.UserAgent)
	opts.Self = a.opts.Node
	opts.LogVerifier = a.opts.LogVerifier
	opts.Members = recoveryMembers{Cluster: a.cluster, changes: memberChanges}
	recovery := noderecovery.New(opts, a.client, a.auditLog.Named("recovery"))
	recovery.DelayStart(recoveryDelay)

	for {
		select {
		case <-ctx.Done():
			return
		case <-memberChanges.C:
			continue // a departure can advance the next sweep, so compute its time again
		case <-time.After(time.Until(recovery.Next())):
		}

		start := time.Now()
		// swept is false if Reconcile only polled Leases, which yields no result to record.
		result, swept := recovery.Reconcile(ctx)

		// A sweep that was canceled is still recorded if it changed a Node.
		interrupted := ctx.Err() != nil && !hasChangedNode(&result)
		if swept && !interrupted {
			result.Mode = cfg.AgentMode()
			a.recordRecovery(&result, start)
		}
	}
}

// hasChangedNode reports whether a node recovery sweep has tainted, untainted or deleted a Node.
func hasChangedNode(result *status.TargetReport) bool {
	for finding := range result.Findings() {
		if finding.Done {
			return true
		}
	}
	return false
}

// recordRecovery passes the result of a node recovery sweep to telemetry and the SweepReport. If the sweep failed, it
// asks the Elector to check whether this agent is still healthy.
func (a *Agent) recordRecovery(result *status.TargetReport, start time.Time) {
	a.recorder.RecordSweep(result, time.Since(start))
	a.reporter.AddRemoved(noderecovery.Target, result.Removed())
	// All Nodes together count as one resource.
	result.SweptResources, result.TotalResources = 1, 1
	result.LastSweepTime = metav1.NewTime(start)
	a.setTargetStatus(noderecovery.Target, result)
	if result.State.Failed() {
		a.elector.Recheck()
	}
}

// recoveryMembers implements noderecovery.Members.
type recoveryMembers struct {
	*gossip.Cluster
	changes *gossip.Subscription
}

// Departed returns the members that have left or failed since the last call.
func (m recoveryMembers) Departed() []string { return m.changes.Drain().Departed }

// Alive reports whether the named agent is a gossip member.
func (m recoveryMembers) Alive(name string) bool {
	_, alive := m.Member(name)
	return alive
}
