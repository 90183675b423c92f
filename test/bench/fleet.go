package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/memnet"
)

const (
	startsPerSecond = 50
	// fleetMemoryLimit allows 8 MiB for each of 1,000 agents, whose live heap is 2 to 3 MB.
	fleetMemoryLimit = 1000 * 8 << 20
	// maxPacketsInFlight allows 32,000 packets per second at a 1 ms delay, twice the peak gossip rate of 1,000 members.
	maxPacketsInFlight = 32
)

type fleetOptions struct {
	entriesOptions
	agents        int
	hasService    bool // otherwise, the agents join each other directly
	probeSlowdown int  // see memnet.Network
}

// fleet runs many agents in this process, against a control plane of their own.
type fleet struct {
	*cluster
	agents *agentfleet.Fleet
	nodes  []string
}

// startFleet starts a control plane and the agents, and waits until the election is stable. The caller must close the
// fleet.
func (r *runner) startFleet(ctx context.Context, opts fleetOptions) (_ *fleet, err error) {
	// At the default GOGC of 100, collecting the heap of 1,000 agents starves them of CPU.
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(fleetMemoryLimit)

	c, err := r.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	f := &fleet{cluster: c, nodes: nodeNames(opts.agents)}
	defer func() {
		if err != nil {
			f.close(&err)
		}
	}()
	if err := c.createNodesAndPolicies(ctx, f.nodes, opts.names...); err != nil {
		return nil, err
	}

	if err := r.installChart(ctx, c, opts.config()); err != nil {
		return nil, err
	}
	var service types.NamespacedName
	if opts.hasService {
		service = types.NamespacedName{Namespace: namespace, Name: release}
	}
	dir, err := os.MkdirTemp(r.tempDir, "fleet-")
	if err != nil {
		return nil, err
	}
	f.agents, err = agentfleet.New(agentfleet.Options{
		API:     c.server.Config(),
		Network: &memnet.Network{Delay: time.Millisecond, ProbeSlowdown: opts.probeSlowdown, MaxInFlight: maxPacketsInFlight},
		Dir:     dir,
		Config:  opts.config(),
		Service: service,
	})
	if err != nil {
		return nil, err
	}
	log.Printf("starting %d agents", len(f.nodes))
	for _, node := range f.nodes {
		api, err := c.agentConfig(ctx, node)
		if err != nil {
			return nil, err
		}
		if err := f.agents.Start(ctx, node, api); err != nil {
			return nil, err
		}
		time.Sleep(time.Second / startsPerSecond)
	}

	log.Print("waiting for a stable election")
	if err := c.waitForReady(ctx, len(f.nodes), opts.gracePeriod); err != nil {
		return nil, err
	}
	// Only active agents watch Nodes, and a newly elected agent starts its watch after settleTime.
	last, stableSince := f.agents.Stats(), time.Now()
	err = pollUntil(ctx, "the active set is stable", readyTimeout, statusPollInterval, func() (bool, error) {
		stats := f.agents.Stats()
		if stats.TotalWatches != last.TotalWatches || stats.OpenWatches != min(opts.agents, activeAgents) {
			last, stableSince = stats, time.Now()
		}
		return time.Since(stableSince) > settleTime+time.Second, nil
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %+v", err, last)
	}
	return f, nil
}

// close stops the agents and the control plane, and joins any error to *errp.
func (f *fleet) close(errp *error) {
	if f.agents != nil {
		f.agents.Close()
	}
	debug.FreeOSMemory() // the next run must not inherit a heap goal of many GB
	f.cluster.close(errp)
}
