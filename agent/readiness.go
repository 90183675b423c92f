package agent

import (
	"context"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

const phaseStopping = "stopping"

// setPhase sets the reason why the agent is not ready, or clears it. phaseStopping is final.
func (a *Agent) setPhase(phase string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.phase != phaseStopping {
		a.phase = phase
	}
}

// conditions returns the readiness conditions. An ineligible agent stays ready, because the majority check expects only
// ready agents. If the agents in a minority became unready, a partition could change which side is the majority.
func (a *Agent) conditions() []server.Condition {
	a.mu.Lock()
	phase, configErr := a.phase, a.configErr
	a.mu.Unlock()
	conditions := []server.Condition{{Name: "started", OK: phase == "", Message: phase}}
	if phase == "" {
		if reason := a.elector.State().Ineligible; reason != "" {
			conditions = append(conditions, server.Condition{Name: "election", OK: true, Message: "this agent is ineligible: " + reason})
		}
	}
	if a.opts.LogFailed != nil {
		if err := a.opts.LogFailed(); err != nil {
			conditions = append(conditions, server.Condition{Name: "log", Message: "cannot be written, so nothing is removed: " + err.Error()})
		}
	}
	if configErr != nil {
		conditions = append(conditions, server.Condition{Name: server.ConfigurationCondition, OK: true, Message: "the previous configuration is in use: " + configErr.Error()})
	}
	return conditions
}

// checkHealth returns an error if the agent cannot write undo records, or cannot get or watch Nodes.
func (a *Agent) checkHealth(ctx context.Context) error {
	if _, err := a.opts.LogVerifier.Begin(); err != nil {
		return err
	}
	_, err := a.client.GetMetadata(ctx, kube.Ref{Resource: kube.Nodes, Name: a.opts.Node})
	if kube.IsNotFound(err) {
		err = nil
	}
	if c := a.controller.Load(); c != nil && err == nil {
		err = c.Tracker().WatchErr()
		a.watchFailed.Store(err != nil)
	} else if err == nil && a.watchFailed.Load() {
		// Otherwise, the agent would become eligible as soon as its controller has stopped.
		err = liveness.ProbeNodeWatch(ctx, a.client)
		a.watchFailed.Store(err != nil)
	}
	return kube.Explain(err, status.NodeRules()...)
}
