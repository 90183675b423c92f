package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// The phases that follow the startup. Until then, the phase describes the current step, such as "starting".
const (
	phaseRunning  = ""
	phaseStopping = "stopping"
)

// setPhase treats phaseStopping as final, so that a concurrent reload cannot make the agent ready again.
func (a *Agent) setPhase(phase string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.phase != phaseStopping {
		a.phase = phase
	}
}

// conditions returns the readiness conditions. The agent is unready while it starts or stops. The other
// conditions are informational.
//
// In particular, an agent that is ineligible for election stays ready, because the majority check expects only ready
// agents. If the agents in a minority became unready, a partition could change which side is the majority.
func (a *Agent) conditions() []server.Condition {
	a.mu.Lock()
	phase := a.phase
	configErr := a.configErr
	a.mu.Unlock()

	conditions := []server.Condition{{Name: "started", OK: phase == phaseRunning, Message: phase}}
	warn := func(name, message string) {
		conditions = append(conditions, server.Condition{Name: name, OK: true, Message: message})
	}
	if phase == phaseRunning {
		if state := a.elector.State(); state.Ineligible != "" {
			warn("election", "this agent is ineligible: "+state.Ineligible)
		} else if len(state.Unreachable) > 0 {
			warn("gossip", fmt.Sprintf("cannot reach %d of the expected agents", len(state.Unreachable)))
		}
		if err := a.reporter.Err(); err != nil {
			warn("report", "this agent cannot update the SweepReport: "+err.Error())
		}
	}
	if configErr != nil {
		warn("configuration", "this agent is paused until its configuration file is valid: "+configErr.Error())
	}
	return conditions
}

// maxSlowTime is how long an agent stays eligible while it is too slow to confirm a removal. It is long because a change of owner
// restarts the grace periods, so one of an hour would never end on an API server that is slow now and then.
const maxSlowTime = 5 * time.Minute

// checkHealth returns an error if the agent cannot get or watch Nodes, or if no GET within maxSlowTime was quick enough.
func (a *Agent) checkHealth(ctx context.Context) error {
	if err := a.getOwnNode(ctx); err != nil && !kube.IsNotFound(err) {
		return kube.Explain(err, status.NodeRules()...)
	}

	// A failed watch makes the agent ineligible, which stops the controller. It must stay so until watches work again.
	var err error
	if tracker := a.tracker(); tracker != nil {
		err = tracker.WatchErr()
	} else if a.watchFailed.Load() {
		err = liveness.ProbeNodeWatch(ctx, a.client)
	}
	a.watchFailed.Store(err != nil)
	if err != nil {
		return kube.Explain(err, status.NodeRules()...)
	}

	if time.Since(a.lastQuickGet) > maxSlowTime {
		return fmt.Errorf("%w: reading a Node takes more than %s; check the load on the API server, and this node's connection to it",
			election.ErrSlow, kube.CheckTimeout)
	}
	return nil
}
