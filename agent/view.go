package agent

import (
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// view is what this agent shows of itself.
func (a *Agent) view() *server.View {
	return &server.View{
		Node: a.options.Node, Decisions: a.decisions, Conditions: a.conditions, Status: a.status, Members: a.members,
		Owners: a.ownersOfTargets, Targets: a.targets,
		LostAddresses: a.lostAddresses, Config: a.present,
	}
}

// present is the configuration in use.
func (a *Agent) present() *config.Config {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.config
}

// currentWork is what the agent does by the configuration in use; nil: it has not begun, and no part may be asked.
func (a *Agent) currentWork() *work {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.work
}

func (a *Agent) status() server.Status {
	conditions := a.conditions()
	a.mu.Lock()
	s := server.Status{
		Version: a.options.Version, Role: a.options.Role.String(), Started: a.started.UTC(),
		Uptime: config.Duration(time.Since(a.started).Round(time.Second)),
		Config: a.config.Hash().String(), Generation: a.generation, Mode: a.config.EffectiveMode(runtime.GOOS), Conditions: conditions,
		Ready: !slices.ContainsFunc(conditions, func(c server.Condition) bool { return !c.OK }),
	}
	a.mu.Unlock()
	if a.currentWork() != nil {
		s.APIReachable, s.Members = a.health.condition().OK, len(a.cluster.Members())
		for _, o := range a.ownersOfTargets() {
			if o.Owner == a.options.Node {
				s.Owned++
			}
		}
	}
	return s
}

func (a *Agent) members() []server.Member {
	if a.currentWork() == nil {
		return nil
	}
	return server.MembersOf(a.cluster.Members(), a.cluster.Departures())
}

// ownersOfTargets are who owns each target of shared resources, and the Nodes.
func (a *Agent) ownersOfTargets() []server.Owner {
	w := a.currentWork()
	if w == nil {
		return []server.Owner{}
	}
	owners := []server.Owner{}
	for _, t := range w.sweeps.targets {
		key := ownerKey(t.Resource)
		owners = append(owners, server.Owner{Key: key, Target: t.Name,
			Owner: a.owners.of(key, gossip.Agent, gossip.Pruner)})
	}
	if w.config.NodeRecovery != nil {
		key := ownerKey(nodesUnit.Resource)
		owners = append(owners, server.Owner{Key: key, Target: nodesUnit.Name, Owner: a.owners.of(key, gossip.Pruner)})
	}
	return owners
}

// targets are all that are configured, the way to the Nodes and this node's kernel tables among them.
func (a *Agent) targets() []server.Target {
	w := a.currentWork()
	if w == nil {
		return []server.Target{}
	}
	c := w.config
	byName := map[string]status.Target{}
	for _, t := range w.sweeps.targets {
		byName[t.Name] = t
	}
	targets := []server.Target{}
	reported := a.report.read(context.Background())
	for _, o := range a.ownersOfTargets() {
		s := byName[o.Target]
		t := server.Target{Target: o.Target, Kind: s.Kind(), Mode: s.Mode, Grace: config.Duration(s.GracePeriod), Key: o.Key,
			Owner: o.Owner}
		if o.Target == nodesUnit.Name {
			t.Kind, t.Mode = noderecovery.Kind, c.AgentMode()
		}
		if reported != nil {
			t.Removed = reported.Targets[t.Target].Removed
		}
		if t.Owner == a.options.Node {
			t = t.Swept(w.results.last(t.Target))
		} else {
			t = t.Reported(reported)
		}
		targets = append(targets, t)
	}
	if c.Kernel == nil {
		return targets
	}
	for _, k := range c.Kernel.Targets(c.Mode, runtime.GOOS) {
		t := server.Target{Target: k.Name, Kind: kernel.Kind, Mode: status.Report, Grace: c.Kernel.Grace,
			Owner: a.options.Node}
		if k.Enforce {
			t.Mode = status.Enforce
		}
		targets = append(targets, t.Swept(w.results.last(k.Name)))
	}
	return targets
}

func (a *Agent) countTombstones() map[string]int {
	if w := a.currentWork(); w != nil {
		return w.kernel.Tombstones()
	}
	return nil
}

func (a *Agent) lostAddresses() []kernel.LostAddress {
	w := a.currentWork()
	if w == nil {
		return nil
	}
	return a.lost.All(w.kernel.Pending())
}
