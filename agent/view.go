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
	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// view returns the data sources of the debug endpoint, which is served before the other components exist. The
// sources use those components only once the configuration generation is nonzero.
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
	s := server.Status{
		Version:    a.opts.Version,
		Role:       a.opts.Role.String(),
		StartTime:  a.started.UTC(),
		Uptime:     metav1.Duration{Duration: time.Since(a.started).Round(time.Second)},
		Config:     cfg.Hash().String(),
		Generation: cfg.generation,
		Mode:       cfg.EffectiveMode(runtime.GOOS),
		Conditions: conditions,
		Ready:      !slices.ContainsFunc(conditions, func(c server.Condition) bool { return !c.OK }),
	}
	if cfg.generation > 0 {
		state := a.elector.State()
		s.Eligible = state.Ineligible == ""
		s.Active = state.IsActive
		s.Members = len(a.cluster.Members())
		for _, name := range cfg.targetNames() {
			if target := a.recorder.Status(name); target != nil {
				s.OwnedResources += target.Owned
			}
		}
	}
	return s
}

// members returns the live and the recently departed gossip members.
func (a *Agent) members() []server.Member {
	if a.config.Load().generation == 0 {
		return nil
	}
	return server.ConvertMembers(a.cluster.Members(), a.cluster.Departures())
}

// owners returns the owner of each resource. Only active agents list resources, so the others return one item with a
// wildcard key for each possible owner.
func (a *Agent) owners() []server.Owner {
	cfg := a.config.Load()
	owners := []server.Owner{}
	if cfg.generation == 0 {
		return owners
	}
	state := a.elector.State()
	ctrl := a.controller.Load()
	for _, target := range cfg.targets {
		keys := target.FixedKeys()
		if keys == nil && ctrl != nil {
			keys = ctrl.Keys(target.Name)
		}
		keysUnknown := keys == nil && ctrl == nil && target.Objects == nil
		if keysUnknown && len(state.Active) > 0 {
			for _, name := range state.Active {
				owners = append(owners, server.Owner{Key: election.Key(target.Resource, types.NamespacedName{}) + "/*", Target: target.Name, Owner: name})
			}
			continue
		}
		if len(keys) == 0 {
			keys = []types.NamespacedName{{}} // the target as a whole
		}
		for _, key := range keys {
			owners = append(owners, server.Owner{Key: election.Key(target.Resource, key), Target: target.Name, Owner: state.Owner(&target, key)})
		}
	}
	if cfg.NodeRecovery != nil {
		owners = append(owners, server.Owner{Key: election.PrunerKey, Target: noderecovery.Target, Owner: state.Pruner})
	}
	return owners
}

// targets returns all configured targets, combining this agent's results with the other owners' rows in the SweepReport.
func (a *Agent) targets() []server.Target {
	cfg := a.config.Load()
	targets := []server.Target{}
	if cfg.generation == 0 {
		return targets
	}
	owners := map[string][]string{}
	for _, o := range a.owners() {
		if o.Owner != "" && !slices.Contains(owners[o.Target], o.Owner) {
			owners[o.Target] = append(owners[o.Target], o.Owner)
		}
	}
	for _, t := range cfg.targets {
		targets = append(targets, server.Target{
			Target: t.Name, Kind: t.Kind(), Mode: t.Mode, GracePeriod: metav1.Duration{Duration: t.GracePeriod}, Key: election.Key(t.Resource, types.NamespacedName{}),
		})
	}
	if cfg.NodeRecovery != nil {
		targets = append(targets, server.Target{Target: noderecovery.Target, Kind: noderecovery.Kind, Mode: cfg.AgentMode(), Key: election.PrunerKey})
	}
	if cfg.Kernel != nil {
		for _, t := range cfg.Kernel.Targets(cfg.Mode, runtime.GOOS) {
			mode := status.Report
			if t.Enforce {
				mode = status.Enforce
			}
			owners[t.Name] = []string{a.opts.Node}
			targets = append(targets, server.Target{Target: t.Name, Kind: kernel.Kind, Mode: mode, GracePeriod: cfg.Kernel.GracePeriod})
		}
	}

	reported := a.reporter.Get(context.Background())
	for i := range targets {
		t := &targets[i]
		t.Owners = sets.List(sets.New(owners[t.Target]...))
		t.SetResults(a.opts.Node, a.recorder.Status(t.Target), reported.Target(t.Target))
	}
	return targets
}

// countTombstones returns the number of tombstones by target, or nil if kernel cleanup is off.
func (a *Agent) countTombstones() map[string]int {
	if cleaner := a.config.Load().kernel; cleaner != nil {
		return cleaner.Tombstones()
	}
	return nil
}

// releasedIPs returns the IPs that this node's pods recently released, or nil if kernel cleanup is off.
func (a *Agent) releasedIPs() []kernel.ReleasedIP {
	if cleaner := a.config.Load().kernel; cleaner != nil {
		return a.lost.All(cleaner.Pending())
	}
	return nil
}
