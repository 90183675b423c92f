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

const (
	idleAgents = 50
	idleWindow = time.Minute
)

// idleSizes holds the numbers of agents whose requests are counted. The chart's Deployment has one.
var idleSizes = []int{1, 10, idleAgents, 300}

var idlePolicies = []string{"policy-a", "policy-b", "policy-c"}

var idleBenchmark = benchmark{
	name: "idle",
	description: fmt.Sprintf("memory and CPU time of an idle agent with three presets and a SweepReport, in a DaemonSet of %d and as a Deployment; "+
		"baseline: a Deployment with %d replicas that only hold a Lease; slow", idleAgents, baselineReplicas),
	slow: true,
	run:  measureIdle,
}

var idleRequestsBenchmark = benchmark{
	name: "idle-requests",
	description: fmt.Sprintf("the requests of %v idle agents in one sweep interval, with a SweepReport and 3 resources; "+
		"baseline: a Deployment with %d replicas that only hold a Lease; one run; slow", idleSizes, baselineReplicas),
	slow: true,
	run:  measureIdleRequests,
}

// measureIdle observes both shapes and the baseline during the same minutes.
func measureIdle(ctx context.Context, r *runner) (err error) {
	// The grace period only determines how soon the agents are ready.
	const gracePeriod = 20 * time.Second
	config := map[string]any{
		"presets":     []string{"nri-plugins", "nfd", "kubernetes"},
		"gracePeriod": gracePeriod.String(),
		"report":      map[string]any{"name": reportName},
	}
	nodes := nodeNames(r.scaled(idleAgents))
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return err
	}

	// Each shape needs its own SweepReport, and so its own control plane.
	shapes := []struct {
		name   string
		nodes  []string
		c      *cluster
		agents daemonGroup
		runs   []measurement
	}{{name: "DaemonSet", nodes: nodes}, {name: "Deployment", nodes: nodes[:1]}}
	for i := range shapes {
		s := &shapes[i]
		if s.c, err = r.startCluster(ctx); err != nil {
			return err
		}
		defer s.c.close(&err)
		s.c.gossipPort += i
		if err := s.c.createNodesAndPolicies(ctx, nodes, idlePolicies...); err != nil {
			return err
		}
		if s.agents, err = r.startAgents(ctx, s.c, s.nodes, config); err != nil {
			return err
		}
		defer s.agents.kill()
	}
	c := shapes[0].c
	candidates, err := r.startCandidates(ctx, c, candidate, "-lease", "election")
	if err != nil {
		return err
	}
	defer candidates.kill()
	if err := c.waitForReady(ctx, len(nodes), gracePeriod); err != nil {
		return errors.Join(err, shapes[0].agents.checkRunning())
	}

	window := idleWindow / time.Duration(r.scale)
	baseline := make([]measurement, r.runs)
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		for i, s := range shapes {
			group.Go(func() error {
				m, err := s.c.observeDaemons(ctx, s.agents, "unstale", window)
				shapes[i].runs = append(shapes[i].runs, m)
				return err
			})
		}
		baseline[run], err = c.observeDaemons(ctx, candidates, "candidate", window)
		if err := errors.Join(err, group.Wait()); err != nil {
			return err
		}
	}

	for _, s := range shapes {
		results := comparison[measurement]{runner: r, prefix: "idle/" + s.name, baselineName: baselineDeployment, runs: s.runs, baseline: baseline}
		results.addMetric("cpuPerProcessAndMinute", "ms", func(m measurement) float64 { return 1000 * cpuSeconds(m) / window.Minutes() })
		results.addMetric("anonymousMemoryPerProcess", "bytes", memoryBytes).wantAtMost(idleMemoryGoal)
		results.addMetric("fileMemoryPerProcess", "bytes", func(m measurement) float64 { return float64(m.fileMemory) })
	}
	return nil
}

// observeDaemons returns the median CPU time and memory of a daemon during the next window, and the requests of all.
func (c *cluster) observeDaemons(ctx context.Context, daemons daemonGroup, userAgent string, window time.Duration) (measurement, error) {
	cpuBefore := make([]time.Duration, len(daemons))
	for i, d := range daemons {
		cpuBefore[i] = readCPUTime(d.pid())
	}
	start := time.Now()
	if err := sleep(ctx, window); err != nil {
		return measurement{}, err
	}
	var cpu, memory, fileMemory samples
	for i, d := range daemons {
		cpu = append(cpu, float64(readCPUTime(d.pid())-cpuBefore[i]))
		memory = append(memory, float64(readMemory(d.pid(), anonymousRSS)))
		fileMemory = append(fileMemory, float64(readMemory(d.pid(), fileRSS)))
	}

	requests, err := c.readRequests(userAgent, start, start.Add(window))
	result := measurement{cpu: time.Duration(cpu.median()), memory: int64(memory.median()), fileMemory: int64(fileMemory.median()), requests: requests}
	return result, errors.Join(err, daemons.checkRunning())
}

// measureIdleRequests runs the agents in this process, because so many processes would not fit in memory. It leaves out the
// list of the EndpointSlices that each of N agents sends once, within N seconds of its start.
func measureIdleRequests(ctx context.Context, r *runner) error {
	opts := entriesOptions{
		names:         idlePolicies,
		gracePeriod:   max(status.DefaultGracePeriod/time.Duration(r.scale), 5*time.Second),
		sweepInterval: max(defaultSweepInterval/time.Duration(r.scale), 5*time.Second),
		report:        reportName,
	}
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return err
	}

	// All sizes mostly wait, so they run side by side, each with its own control plane.
	perMinute, baseline := make(samples, len(idleSizes)), make(samples, len(idleSizes))
	err = parallelize(ctx, len(idleSizes), len(idleSizes), func(ctx context.Context, i int) (err error) {
		f, err := r.startFleet(ctx, fleetOptions{entriesOptions: opts, agents: r.scaled(idleSizes[i]), hasService: true, probeSlowdown: 2})
		if err != nil {
			return err
		}
		defer f.close(&err)
		candidates, err := r.startCandidates(ctx, f.cluster, candidate, "-lease", "election")
		if err != nil {
			return err
		}
		defer candidates.kill()
		if _, err := candidates.waitForOwner(ctx, statusPollInterval); err != nil {
			return err
		}

		start, before := time.Now(), f.agents.Stats()
		if err := sleep(ctx, opts.sweepInterval); err != nil {
			return err
		}
		end, oneTime := time.Now(), f.agents.Stats().FirstRosterLoads-before.FirstRosterLoads
		requests, err := f.readRequests(agentfleet.UserAgent, start, end)
		leaseRequests, leaseErr := f.readRequests("candidate", start, end)
		minutes := end.Sub(start).Minutes()
		perMinute[i], baseline[i] = float64(len(requests)-oneTime)/minutes, float64(len(leaseRequests))/minutes
		return errors.Join(err, leaseErr)
	})
	if err != nil {
		return err
	}
	for i, size := range idleSizes {
		r.addMetric(fmt.Sprintf("idle-requests/%dAgents", r.scaled(size)), "per minute", perMinute[i]).withBaseline(baselineDeployment, baseline[i])
	}
	return nil
}
