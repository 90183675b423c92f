package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/agentfleet"
)

// idleAgents is the size at which memory and CPU time are measured.
const idleAgents = 50

// idleSizes holds the numbers of agents whose requests are counted.
var idleSizes = []int{10, idleAgents, 300}

var idleBenchmark = benchmark{
	name: "idle",
	description: fmt.Sprintf("one sweep interval at default settings, with a SweepReport and 3 resources: the requests of %v agents, "+
		"and the memory and CPU time of %d; baseline: a Deployment with %d replicas that only hold a Lease; slow", idleSizes, idleAgents, baselineReplicas),
	slow: true,
	run:  measureIdle,
}

func measureIdle(ctx context.Context, r *runner) error {
	opts := entriesOptions{
		names:         []string{"policy-a", "policy-b", "policy-c"},
		gracePeriod:   max(status.DefaultGracePeriod/time.Duration(r.scale), 5*time.Second),
		sweepInterval: max(defaultSweepInterval/time.Duration(r.scale), 5*time.Second),
		report:        reportName,
	}
	// All of these mostly wait, so they run side by side, each with its own control plane.
	var runs, baseline []measurement
	requests := make([]samples, len(idleSizes))
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		runs, baseline, err = r.observeProcesses(ctx, opts)
		return err
	})
	for i, size := range idleSizes {
		group.Go(func() (err error) {
			requests[i], err = r.countIdleRequests(ctx, opts, max(r.scaled(size), activeAgents+i))
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	results := comparison[measurement]{runner: r, prefix: "idle", baselineName: baselineDeployment, runs: runs, baseline: baseline}
	results.addMetric("memoryPerProcess", "bytes", memoryBytes).wantAtMost(idleMemoryGoal)
	results.addMetric("cpuPerProcessAndMinute", "s", func(m measurement) float64 { return cpuSeconds(m) / m.wall.Minutes() })
	baselineRequests := collectSamples(baseline, func(m measurement) float64 { return totalRequests(m) / m.wall.Minutes() })
	for i, size := range idleSizes {
		r.addMetric(fmt.Sprintf("idle/%dAgents/requestsPerMinute", max(r.scaled(size), activeAgents+i)), "requests", requests[i]...).
			withBaseline(baselineDeployment, baselineRequests...)
	}
	return nil
}

// observeProcesses measures agent processes and the baseline's replicas over the same sweep intervals.
func (r *runner) observeProcesses(ctx context.Context, opts entriesOptions) (runs, baseline []measurement, err error) {
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return nil, nil, err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer c.close(&err)
	nodes := nodeNames(r.scaled(idleAgents))
	if err := c.createReportNodesAndPolicies(ctx, nodes, opts.names...); err != nil {
		return nil, nil, err
	}

	candidates, err := r.startCandidates(ctx, c, candidate, "-lease", "election")
	if err != nil {
		return nil, nil, err
	}
	defer candidates.kill()
	agents, err := r.startAgents(ctx, c, nodes, opts.config())
	if err != nil {
		return nil, nil, err
	}
	defer agents.kill()
	if err := c.waitForReady(ctx, len(agents), opts.gracePeriod); err != nil {
		return nil, nil, errors.Join(err, agents.checkRunning())
	}

	runs, baseline = make([]measurement, r.runs), make([]measurement, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		group.Go(func() (err error) {
			runs[run], err = c.observeDaemons(ctx, agents, "unstale", opts.sweepInterval)
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = c.observeDaemons(ctx, candidates, "candidate", opts.sweepInterval)
			return err
		})
		if err := group.Wait(); err != nil {
			return nil, nil, err
		}
	}
	return runs, baseline, nil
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
	result := measurement{wall: window, cpu: time.Duration(cpu.median()), memory: int64(memory.median()), requests: requests}
	return result, errors.Join(err, daemons.checkRunning())
}

// countIdleRequests returns the requests per minute of each run. So many processes would not fit in memory, so the agents run
// in this one. It leaves out the list of the EndpointSlices that each of N agents sends once, within N seconds of its start.
func (r *runner) countIdleRequests(ctx context.Context, opts entriesOptions, agents int) (perMinute samples, err error) {
	f, err := r.startFleet(ctx, fleetOptions{entriesOptions: opts, agents: agents, service: "unstale", probeSlowdown: 2})
	if err != nil {
		return nil, err
	}
	defer f.close(&err)
	for range r.runs {
		start, before := time.Now(), f.agents.Stats()
		if err := sleep(ctx, opts.sweepInterval); err != nil {
			return nil, err
		}
		end, oneTime := time.Now(), f.agents.Stats().FirstRosterLoads-before.FirstRosterLoads
		requests, err := f.readRequests(agentfleet.UserAgent, start, end)
		if err != nil {
			return nil, err
		}
		perMinute = append(perMinute, float64(len(requests)-oneTime)/end.Sub(start).Minutes())
	}
	return perMinute, nil
}
