package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	// startsPerSecond is the rate at which in-process agents and gossip members are started.
	startsPerSecond   = 50
	fleetStartTimeout = 10 * time.Minute
	// fleetBytesPerAgent sets the soft memory limit. With 1,000 members, an agent's live heap is 2 to 3 MB.
	fleetBytesPerAgent = 8 << 20
	// noFailureSlowdown is the probe slowdown for scenarios that need no failure detection. A cold start saturates the
	// shared CPUs, so probes time out, and the false suspicions and their refutations prolong the overload.
	noFailureSlowdown = 120
	// maxPacketsInFlight allows 32,000 packets per second at a 1 ms delay, twice the peak gossip rate of 1,000 members.
	maxPacketsInFlight = 32
)

// defaultProbeSlowdown returns the factor by which gossip probes are slowed down, so that the given number of members
// fit on two CPUs. It grows by one for every 300 members.
func defaultProbeSlowdown(members int) int { return 1 + members/300 }

// fleetOptions configures a fleetFixture.
type fleetOptions struct {
	agents        int
	service       string // see agentfleet.Options
	gracePeriod   time.Duration
	policies      []string // each has a key for every node
	clearOnStop   bool
	probeSlowdown int    // defaults to defaultProbeSlowdown(agents)
	extraConfig   string // additional YAML fields of the agent configuration
}

// fleetFixture runs many agents in this process, against a control plane with an audit log.
type fleetFixture struct {
	*runner
	*cluster
	fleet         *agentfleet.Fleet
	audit         auditLog
	reportHistory *objectHistory
	nodes         []string
	config        string // see agentfleet.Options
	gracePeriod   time.Duration
}

// startFleet starts a control plane and the agents, and waits until the SweepReport lists all of them. The caller must
// close the fixture.
func (r *runner) startFleet(ctx context.Context, opts fleetOptions) (_ *fleetFixture, err error) {
	target := newEntriesTarget(apiserver.TopologyAwarePolicies, opts.policies)
	target["clearOnStop"] = opts.clearOnStop
	targetJSON, err := json.Marshal(target)
	if err != nil {
		return nil, err
	}
	f := &fleetFixture{
		runner:      r,
		nodes:       nodeNames(opts.agents),
		config:      fmt.Sprintf("gracePeriod: %s\nentries: [%s]\n%s", opts.gracePeriod, targetJSON, opts.extraConfig),
		gracePeriod: opts.gracePeriod,
	}

	// All agents run in this process. At the default GOGC of 100, collecting the heap of 1,000 agents starves them of
	// CPU. Collect less often, and bound the heap with a soft limit that allows for at least 1,000 agents.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(max(int64(opts.agents), 1000) * fleetBytesPerAgent)

	f.cluster, f.audit, err = r.startAuditedCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			f.close(&err)
		}
	}()
	if err := f.createReportNodesAndPolicies(ctx, f.nodes, opts.policies...); err != nil {
		return nil, err
	}
	f.reportHistory, err = f.watchHistory(ctx, v1alpha1.SweepReports, "", reportName)
	if err != nil {
		return nil, err
	}

	f.fleet, err = f.newFleet(opts)
	if err != nil {
		return nil, err
	}
	return f, f.startAllAgents(ctx)
}

// newFleet returns a fleet whose agents gossip over an in-memory network. It does not start any agent.
func (f *fleetFixture) newFleet(opts fleetOptions) (*agentfleet.Fleet, error) {
	dir, err := os.MkdirTemp(f.tempDir, "fleet-")
	if err != nil {
		return nil, err
	}
	network := &memnet.Network{
		Delay:         time.Millisecond,
		ProbeSlowdown: cmp.Or(opts.probeSlowdown, defaultProbeSlowdown(opts.agents)),
		MaxInFlight:   maxPacketsInFlight,
	}
	return agentfleet.New(agentfleet.Options{
		API:     f.server.Config(),
		Network: network,
		Dir:     dir,
		Config:  f.config,
		Service: opts.service,
	})
}

// startAllAgents starts the agents and waits until each has published its key in the SweepReport.
func (f *fleetFixture) startAllAgents(ctx context.Context) error {
	f.logf("starting %d agents", len(f.nodes))
	start := time.Now()
	spread := time.Duration(len(f.nodes)) * time.Second / startsPerSecond
	if err := f.fleet.Play(ctx, agentfleet.Event{Action: agentfleet.Start, Nodes: f.nodes, Spread: spread}); err != nil {
		return err
	}

	published := 0
	lastLog := time.Now()
	err := pollUntil(ctx, "all agents have published their keys", fleetStartTimeout, 100*time.Millisecond, func() (bool, error) {
		report, err := f.reportHistory.latest()
		published = len(report.entries)
		if time.Since(lastLog) > progressInterval {
			lastLog = time.Now()
			f.logf("%d agents ready, %d keys published", f.fleet.LogCount(agentfleet.AppliedMessage), published)
		}
		return published == len(f.nodes), err
	})
	if err != nil {
		return fmt.Errorf("%w: %d of %d keys published\n%s", err, published, len(f.nodes), f.fleet.Summary())
	}

	f.logf("all keys published after %s", time.Since(start).Round(time.Second))
	if u, ok := readUsage(os.Getpid()); ok {
		f.logf("RSS with all agents: %d MiB", u.memory>>20)
	}
	return nil
}

// waitForStableElection waits until the SweepReport is Ready and the set of active agents has stopped changing. An
// active agent is an agent that is elected to clean up.
//
// Only active agents watch Nodes, and a newly elected agent starts its watch after settleTime. The set is therefore
// stable once exactly activeAgents watches are open, and no watch has been opened for settleTime plus a margin.
func (f *fleetFixture) waitForStableElection(ctx context.Context) error {
	f.logf("waiting for a stable election")
	if err := f.waitForReady(ctx, len(f.nodes), f.gracePeriod); err != nil {
		return err
	}

	last := f.fleet.Stats()
	stableSince := time.Now()
	err := pollUntil(ctx, "the active set is stable", readyTimeout, statusPollInterval, func() (bool, error) {
		stats := f.fleet.Stats()
		watchOpened := stats.TotalWatches != last.TotalWatches
		if watchOpened || stats.OpenWatches != activeAgents {
			last = stats
			stableSince = time.Now()
		}
		return time.Since(stableSince) > settleTime+time.Second, nil
	})
	if err != nil {
		return fmt.Errorf("%w: %+v", err, last)
	}
	return nil
}

// close stops the agents and the control plane, and joins any error to *errp.
func (f *fleetFixture) close(errp *error) {
	if f.fleet != nil {
		f.fleet.Close()
	}
	debug.FreeOSMemory() // the next run must not inherit a heap goal of many GB
	f.cluster.close(errp)
}
