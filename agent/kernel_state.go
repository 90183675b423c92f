package agent

import (
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/sleep"
	"github.com/unstale/unstale/status"
)

// maxKernelResultAge is how long a result shows that a kernel table works. host-local has the longest time between checks.
const maxKernelResultAge = 2 * hostlocal.GracePeriod

// initialKernelState is what an agent advertises before it has checked the tables of a configuration.
func (c *appliedConfig) initialKernelState() gossip.KernelState {
	if len(c.Kernel.TargetNames(runtime.GOOS)) == 0 {
		return gossip.KernelOK
	}
	return gossip.KernelPending
}

// publishKernelState gossips the state of this node's kernel tables until ctx is done. After a success, a failure counts
// only once it has lasted for a grace period, so that a short API server outage does not change every member's metadata.
func (a *Agent) publishKernelState(ctx context.Context, cfg *appliedConfig) {
	tables := cfg.Kernel.TargetNames(runtime.GOOS)
	if len(tables) == 0 {
		return
	}
	started := time.Now()
	var lastWorked time.Time
	for sleep.For(ctx, time.Second) == nil { // a check that hangs calls nobody, so the results are polled
		now := time.Now()
		results := map[string]*status.TargetReport{}
		for _, table := range tables {
			results[table] = a.recorder.Status(table)
		}
		state := kernelState(results, cfg.enforced, started, now)
		if state == gossip.KernelOK || state == gossip.KernelNotInstalled {
			lastWorked = now
		}
		if state != gossip.KernelFailing || now.Sub(lastWorked) >= cfg.GracePeriod.Duration {
			a.cluster.SetKernelState(state)
		}
	}
}

// kernelState sums up the last result of each kernel table, which is nil if there has been none since started. enforced
// has the targets of each name in enforce.
func kernelState(results map[string]*status.TargetReport, enforced map[string][]string, started, now time.Time) gossip.KernelState {
	isPending := false
	for _, result := range results {
		switch {
		case result == nil && now.Sub(started) < v1alpha1.HeartbeatInterval:
			isPending = true
		case result == nil, result.State.Health() != v1alpha1.Healthy, now.Sub(result.LastSweepTime.Time) > maxKernelResultAge:
			return gossip.KernelFailing
		}
	}
	if isPending {
		return gossip.KernelPending
	}

	for _, targets := range enforced {
		tables := slices.DeleteFunc(slices.Clone(targets), func(target string) bool { return results[target] == nil })
		isInstalled := func(table string) bool { return results[table].State != v1alpha1.NotInstalled }
		if len(tables) > 0 && !slices.ContainsFunc(tables, isInstalled) {
			return gossip.KernelNotInstalled
		}
	}
	return gossip.KernelOK
}
