package agent

import (
	"context"
	"runtime"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
)

// view returns the data sources of the debug endpoint. The endpoint starts serving before the other components exist. A
// source must therefore not use those components until a configuration has been applied.
func (a *Agent) view() *server.View {
	return &server.View{
		Node:        a.opts.Node,
		Decisions:   a.decisions,
		Conditions:  a.conditions,
		Status:      a.status,
		Members:     a.members,
		Owners:      a.owners,
		Targets:     a.targets,
		ReleasedIPs: a.releasedIPs,
		Config:      func() *config.Config { return a.config.Load().Config },
	}
}

// status describes this agent. The election fields are unset until the first configuration is applied.
func (a *Agent) status() server.Status {
	cfg := a.config.Load()
	conditions := a.conditions()
	isFailing := func(c server.Condition) bool { return !c.OK }
	uptime := time.Since(a.started).Round(time.Second)
	agentStatus := server.Status{
		Version:    a.opts.Version,
		Role:       a.opts.Role.String(),
		StartTime:  a.started.UTC(),
		Uptime:     metav1.Duration{Duration: uptime},
		Config:     cfg.Hash().String(),
		Generation: cfg.generation,
		Mode:       cfg.EffectiveMode(runtime.GOOS),
		Conditions: conditions,
		Ready:      !slices.ContainsFunc(conditions, isFailing),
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

// members returns the live and the recently departed gossip members.
func (a *Agent) members() []server.Member {
	if !a.config.Load().isApplied() {
		return nil
	}
	return server.ConvertMembers(a.cluster.Members(), a.cluster.Departures())
}

// owners returns the agent that is elected for each resource of each target, and for node recovery. The list is empty
// until the first configuration is applied.
func (a *Agent) owners() []server.Owner {
	cfg := a.config.Load()
	owners := []server.Owner{}
	if !cfg.isApplied() {
		return owners
	}

	state := a.elector.State()
	ctrl := a.controller.Load()
	for _, target := range cfg.targets {
		owners = append(owners, listTargetOwners(&target, state, ctrl)...)
	}
	if cfg.NodeRecovery != nil {
		owners = append(owners, server.Owner{Key: election.PrunerKey, Target: noderecovery.Target, Owner: state.Pruner})
	}
	return owners
}

// listTargetOwners returns the agent that owns each resource of a target. The names of the resources come from the
// configuration, or else from ctrl's last list. If there are no names, it returns one owner for the whole target.
//
// ctrl is nil on an inactive agent (one that is not elected to own resources), which lists nothing. If that leaves the
// names unknown, any active agent could be an owner, so the result has one wildcard item for each active agent.
func listTargetOwners(target *status.Target, state *election.State, ctrl *controller.Controller) []server.Owner {
	keys := target.FixedKeys()
	if len(keys) == 0 && ctrl != nil {
		keys = ctrl.Keys(target.Name)
	}

	var owners []server.Owner
	namesUnknown := len(keys) == 0 && ctrl == nil
	ownedPerResource := target.Objects == nil // a target that deletes whole objects has a single owner
	if namesUnknown && ownedPerResource && len(state.Active) > 0 {
		wildcard := election.Key(target.Resource, types.NamespacedName{}) + "/*" // GROUP/RESOURCE/*
		for _, name := range state.Active {
			owners = append(owners, server.Owner{Key: wildcard, Target: target.Name, Owner: name})
		}
		return owners
	}

	if len(keys) == 0 {
		var wholeTarget types.NamespacedName // in the election, the empty name stands for the whole target
		keys = append(keys, wholeTarget)
	}
	for _, key := range keys {
		owners = append(owners, server.Owner{
			Key:    election.Key(target.Resource, key),
			Target: target.Name,
			Owner:  state.Owner(target, key),
		})
	}
	return owners
}

// targets returns all configured targets with their owners and results. This agent's results come from its last sweeps.
// The results of other owners come from the SweepReport. The list is empty until the first configuration is applied.
func (a *Agent) targets() []server.Target {
	cfg := a.config.Load()
	if !cfg.isApplied() {
		return []server.Target{}
	}

	ownersByTarget := map[string][]string{}
	for _, owner := range a.owners() {
		if owner.Owner != "" {
			ownersByTarget[owner.Target] = append(ownersByTarget[owner.Target], owner.Owner)
		}
	}
	targets := describeElectedTargets(cfg)
	for _, target := range describeKernelTargets(cfg) {
		ownersByTarget[target.Target] = []string{a.opts.Node} // every agent owns the tables of its node
		targets = append(targets, target)
	}

	reported := a.reporter.Get(context.Background())
	for i := range targets {
		name := targets[i].Target
		uniqueOwners := sets.New(ownersByTarget[name]...)
		targets[i].Owners = sets.List(uniqueOwners)
		targets[i].SetResults(a.opts.Node, a.recorder.Status(name), reported)
	}
	return targets
}

// describeElectedTargets describes the targets that have an elected owner. The caller fills in the owners and results.
func describeElectedTargets(cfg *appliedConfig) []server.Target {
	targets := []server.Target{}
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
				Target: noderecovery.Target, Kind: noderecovery.Kind, Result: v1alpha1.Result{Mode: cfg.AgentMode()},
			},
			Key: election.PrunerKey,
		})
	}
	return targets
}

// describeKernelTargets describes the kernel tables that are configured for this OS. The caller fills in the owners and
// results.
func describeKernelTargets(cfg *appliedConfig) []server.Target {
	if cfg.Kernel == nil {
		return nil
	}
	var targets []server.Target
	for _, target := range cfg.Kernel.Targets(cfg.Mode, runtime.GOOS) {
		mode := status.Report
		if target.Enforce {
			mode = status.Enforce
		}
		targets = append(targets, server.Target{
			TargetReport: status.TargetReport{Target: target.Name, Kind: kernel.Kind, Result: v1alpha1.Result{Mode: mode}},
			GracePeriod:  cfg.Kernel.GracePeriod,
		})
	}
	return targets
}

// countTombstones returns the number of tombstones for each target, or nil if kernel cleanup is off. A tombstone
// records a removed kernel entry that can still be restored.
func (a *Agent) countTombstones() map[string]int {
	if cleaner := a.config.Load().kernel; cleaner != nil {
		return cleaner.Tombstones()
	}
	return nil
}

// releasedIPs returns the IPs that this node's pods recently released, or nil if kernel cleanup is off.
func (a *Agent) releasedIPs() []kernel.ReleasedIP {
	if cleaner := a.config.Load().kernel; cleaner != nil {
		return a.releases.All(cleaner.Pending())
	}
	return nil
}
