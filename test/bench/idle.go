package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/agentfleet"
)

const (
	idleAgents     = 50
	idleManyAgents = 300
	// idleRequestsGoal is the maximum ratio of the agents' requests to those of the Lease candidates.
	idleRequestsGoal = 0.33
	// idleGrowthGoal is the maximum ratio of the requests of 300 agents to those of 50. Resyncs have a jitter of 10%.
	idleGrowthGoal = 1.1
)

// The intervals are far below the defaults, so the agents send more requests than in a real cluster.
var idleOptions = entriesOptions{
	names:         []string{"policy-a", "policy-b", "policy-c"},
	gracePeriod:   10 * time.Second,
	sweepInterval: 5 * time.Second,
	report:        reportName,
}

var idleBenchmark = benchmark{
	name:        "idle",
	description: "one idle minute with a SweepReport and 3 resources that are resynced every 5 s: 50 agents against 50 Lease candidates, and 300 agents against 50",
	run:         measureIdle,
}

func measureIdle(ctx context.Context, r *runner) error {
	// At full scale, the window is one heartbeat interval of the SweepReport. At any scale, it includes a resync.
	window := max(v1alpha1.HeartbeatInterval/time.Duration(r.scale), idleOptions.sweepInterval)
	if err := r.compareWithCandidates(ctx, window); err != nil {
		return err
	}
	return r.compareFleetSizes(ctx, window)
}

// compareWithCandidates measures agent processes and as many Lease candidates over the same period.
func (r *runner) compareWithCandidates(ctx context.Context, window time.Duration) (err error) {
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(r.scaled(idleAgents))
	if err := c.createReportNodesAndPolicies(ctx, nodes, idleOptions.names...); err != nil {
		return err
	}

	candidates, err := r.startCandidates(ctx, c, candidate, nodes, "-lease", "election")
	if err != nil {
		return err
	}
	defer candidates.kill()
	agents, err := r.startAgents(ctx, c, nodes, idleOptions.config())
	if err != nil {
		return err
	}
	defer agents.kill()
	// The additional interval allows for the time that so many processes take to start.
	if err := c.waitForReady(ctx, len(agents), idleOptions.gracePeriod+idleOptions.sweepInterval); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	runs, baseline := make([]measurement, r.runs), make([]measurement, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		group.Go(func() (err error) {
			runs[run], err = c.observeDaemons(ctx, agents, "unstale", window)
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = c.observeDaemons(ctx, candidates, "candidate", window)
			return err
		})
		if err := group.Wait(); err != nil {
			return err
		}
	}

	results := comparison[measurement]{
		runner:       r,
		prefix:       "idle",
		baselineName: "client-go leader election only",
		runs:         runs,
		baseline:     baseline,
	}
	results.addMetric("requests", "requests", totalRequests).wantRatioAtMost(idleRequestsGoal)
	addRequestsByClass(results)
	results.addMetric("memoryPerAgent", "bytes", memoryBytes)
	results.addMetric("cpuPerAgent", "s", cpuSeconds)
	r.addMetric("idle/maxAgentMemory", "bytes", float64(agents.maxPeakRSS())).wantAtMost(idleMemoryGoal)
	return nil
}

// observeDaemons returns the median CPU time and RSS of a daemon during the next window, and the requests of all.
func (c *cluster) observeDaemons(ctx context.Context, daemons daemonGroup, userAgent string, window time.Duration) (measurement, error) {
	cpuBefore := make([]time.Duration, len(daemons))
	for i, d := range daemons {
		cpuBefore[i] = readCPUTime(d.pid())
	}
	start := time.Now()
	if err := sleep(ctx, window); err != nil {
		return measurement{}, err
	}
	var cpu, memory samples
	for i, d := range daemons {
		cpu = append(cpu, float64(readCPUTime(d.pid())-cpuBefore[i]))
		memory = append(memory, float64(readMemory(d.pid(), currentRSS)))
	}

	requests, err := c.readRequests(userAgent, start, start.Add(window))
	result := measurement{cpu: time.Duration(cpu.median()), memory: int64(memory.median()), requests: requests}
	return result, errors.Join(err, daemons.checkRunning())
}

// compareFleetSizes counts the requests of a small and a large fleet over the same period. 300 agent processes would
// not fit in memory, so both fleets run in this process. Their agents discover each other through a Service.
func (r *runner) compareFleetSizes(ctx context.Context, window time.Duration) (err error) {
	opts := fleetOptions{entriesOptions: idleOptions, service: "unstale", probeSlowdown: 2}
	opts.agents = max(r.scaled(idleAgents), activeAgents)
	small, err := r.startFleet(ctx, opts)
	if err != nil {
		return err
	}
	defer small.close(&err)
	opts.agents = max(r.scaled(idleManyAgents), 2*activeAgents)
	large, err := r.startFleet(ctx, opts)
	if err != nil {
		return err
	}
	defer large.close(&err)

	runs, baseline := make([]fleetRequests, r.runs), make([]fleetRequests, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		group.Go(func() (err error) {
			runs[run], err = large.countRequests(ctx, window)
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = small.countRequests(ctx, window)
			return err
		})
		if err := group.Wait(); err != nil {
			return err
		}
	}

	results := comparison[fleetRequests]{
		runner:       r,
		prefix:       fmt.Sprintf("idle/%dAgents", len(large.nodes)),
		baselineName: fmt.Sprintf("%d agents", len(small.nodes)),
		runs:         runs,
		baseline:     baseline,
	}
	results.addMetric("recurringRequests", "requests", func(f fleetRequests) float64 { return float64(f.recurring) }).
		wantRatioAtMost(idleGrowthGoal)
	results.addMetric("oneTimeRequests", "requests", func(f fleetRequests) float64 { return float64(f.oneTime) })
	return nil
}

// fleetRequests sets apart the list of the EndpointSlices that each of N agents sends once, within N seconds of its
// start. This avoids waiting five minutes for those lists to end.
type fleetRequests struct{ recurring, oneTime int }

func (f *fleet) countRequests(ctx context.Context, window time.Duration) (fleetRequests, error) {
	start, before := time.Now(), f.agents.Stats()
	if err := sleep(ctx, window); err != nil {
		return fleetRequests{}, err
	}
	oneTime := f.agents.Stats().FirstRosterLoads - before.FirstRosterLoads
	requests, err := f.readRequests(agentfleet.UserAgent, start, time.Now())
	return fleetRequests{recurring: len(requests) - oneTime, oneTime: oneTime}, err
}
