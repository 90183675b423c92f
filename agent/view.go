package agent

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/status"
)

// view returns the data sources of the debug endpoint. The endpoint starts serving before the other components exist. A
// source must therefore not use those components until a configuration has been applied.
func (a *Agent) view() *server.View {
	return &server.View{
		Node:        a.opts.Node,
		Decisions:   a.decisions,
		Conditions:  a.conditions,
		Health:      a.health,
		Status:      a.status,
		Owners:      a.owners,
		Targets:     a.targets,
		ReleasedIPs: a.releasedIPs,
		Config:      func() *config.Config { return a.config.Load().Config },
		Members: func() []server.Member {
			if !a.config.Load().isApplied() {
				return nil
			}
			return server.ConvertMembers(a.cluster.Members(), a.cluster.Departures())
		},
	}
}

// health returns the verdict in the SweepReport.
func (a *Agent) health() (v1alpha1.State, string) {
	switch cfg := a.config.Load(); {
	case !cfg.isApplied():
		return v1alpha1.Pending, "this agent has not read the SweepReport yet"
	case cfg.Report.Name == "":
		return v1alpha1.NoAgents, "report.name is empty, so the agents do not report their health"
	}
	reported := a.reporter.Get(context.Background())
	return reported.State(a.client.Now().Nearest(reported.LastHeartbeatTime.Time))
}

func (a *Agent) status() server.Status {
	cfg := a.config.Load()
	conditions := a.conditions()
	agentStatus := server.Status{
		Version:    a.opts.Version,
		Role:       a.opts.Role.String(),
		StartTime:  a.started.UTC(),
		Uptime:     metav1.Duration{Duration: time.Since(a.started).Round(time.Second)},
		Config:     cfg.Hash().String(),
		Generation: cfg.generation,
		Paused:     cfg.Paused,
		Conditions: conditions,
		Ready:      !slices.ContainsFunc(conditions, func(c server.Condition) bool { return !c.OK }),
	}
	if !cfg.isApplied() {
		return agentStatus
	}

	state := a.elector.State()
	agentStatus.Eligible = state.Ineligible == ""
	agentStatus.Active = state.IsActive
	agentStatus.Members = len(a.cluster.Members())
	for _, name := range cfg.targetNames() {
		if target := a.recorder.Status(name); target != nil {
			agentStatus.OwnedResources += int(target.SweptResources)
		}
	}
	return agentStatus
}

func (a *Agent) owners() []server.Owner {
	cfg := a.config.Load()
	owners := []server.Owner{}
	if !cfg.isApplied() {
		return owners
	}

	state := a.elector.State()
	ctrl := a.controller.Load()
	for _, target := range cfg.targets {
		keys := target.FixedKeys()
		if len(keys) == 0 && ctrl != nil {
			keys = ctrl.Keys(target.Name)
		}

		// Without a controller, no resources are listed, so any active agent could be an owner. A target of objects has only one.
		hasUnknownKeys := len(keys) == 0 && ctrl == nil && target.Objects == nil
		if hasUnknownKeys && len(state.Active) > 0 {
			wildcard := election.Key(target.Resource, types.NamespacedName{}) + "/*"
			for _, name := range state.Active {
				owners = append(owners, server.Owner{Key: wildcard, Target: target.Name, Owner: name})
			}
			continue
		}

		if len(keys) == 0 {
			keys = []types.NamespacedName{{}} // stands for the whole target
		}
		for _, key := range keys {
			owners = append(owners, server.Owner{
				Key:    election.Key(target.Resource, key),
				Target: target.Name,
				Owner:  state.Owner(&target, key),
			})
		}
	}
	if cfg.NodeRecovery != nil {
		owners = append(owners, server.Owner{Key: election.PrunerKey, Target: v1alpha1.RecoveryTarget, Owner: state.Pruner})
	}
	return owners
}

// targets returns this agent's results from its last sweeps, and those of other owners from the SweepReport.
func (a *Agent) targets() []server.Target {
	cfg := a.config.Load()
	targets := []server.Target{}
	if !cfg.isApplied() {
		return targets
	}

	owners := map[string][]string{}
	for _, owner := range a.owners() {
		if owner.Owner != "" {
			owners[owner.Target] = append(owners[owner.Target], owner.Owner)
		}
	}

	for _, target := range cfg.targets {
		targets = append(targets, server.Target{
			TargetReport: status.TargetReport{
				Target: target.Name, Kind: target.Kind(), Resource: target.Resource.GroupResource(), Result: v1alpha1.Result{Mode: target.Mode},
			},
			GracePeriod: metav1.Duration{Duration: target.GracePeriod},
			Key:         election.Key(target.Resource, types.NamespacedName{}),
		})
	}
	if cfg.NodeRecovery != nil {
		targets = append(targets, server.Target{
			TargetReport: status.TargetReport{
				Target: v1alpha1.RecoveryTarget, Kind: noderecovery.Kind, Result: v1alpha1.Result{Mode: cfg.modes[v1alpha1.RecoveryTarget]},
			},
			Key: election.PrunerKey,
		})
	}
	for _, name := range cfg.Kernel.TargetNames(runtime.GOOS) {
		gracePeriod := cfg.Kernel.GracePeriod
		if name == hostlocal.TargetName {
			gracePeriod.Duration = hostlocal.GracePeriod
		}
		targets = append(targets, server.Target{
			TargetReport: status.TargetReport{Target: name, Kind: kernel.Kind, Result: v1alpha1.Result{Mode: cfg.modes[name]}},
			GracePeriod:  metav1.Duration(gracePeriod),
		})
		owners[name] = []string{a.opts.Node} // every agent owns the tables of its node
	}

	reported := a.reporter.Get(context.Background())
	now := a.client.Now().Nearest(reported.LastHeartbeatTime.Time)
	for i := range targets {
		name := targets[i].Target
		targets[i].Owners = sets.List(sets.New(owners[name]...))
		targets[i].SetResults(a.opts.Node, a.recorder.Status(name), reported, now)
		// The SweepReport lags behind, may not exist, and does not count the removals from kernel tables.
		targets[i].Removed = max(targets[i].Removed, a.metrics.Removed(name))
		if targets[i].Kind == kernel.Kind {
			cfg.kernel.AddEarlierSweeps(&targets[i].TargetReport)
		}
	}
	return targets
}

// releasedIPs returns the pending releases of kernel cleanup, newest first.
func (a *Agent) releasedIPs() (released []server.ReleasedIP) {
	if cleaner := a.config.Load().kernel; cleaner != nil {
		for _, r := range cleaner.Pending() {
			released = append(released, server.ReleasedIP{IP: r.IP.String(), Pod: r.Pod, Since: r.Since.UTC(), Reason: r.Reason})
		}
	}
	slices.SortFunc(released, func(a, b server.ReleasedIP) int { return cmp.Or(b.Since.Compare(a.Since), cmp.Compare(a.IP, b.IP)) })
	return released
}
