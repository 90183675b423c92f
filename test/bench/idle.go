package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/agentfleet"
)

const (
	// idleAgents is the size at which memory and CPU time are measured, and from which the goals for requests apply.
	idleAgents = 50
	// idleRequestsGoal is the maximum ratio of the agents' requests to those of the Lease candidates.
	idleRequestsGoal = 0.33
	// idleGrowthGoal is the maximum ratio of the requests of the largest fleet to those of idleAgents. Resyncs have a
	// jitter of 10%.
	idleGrowthGoal = 1.1
)

// idleSizes holds the numbers of agents whose requests are counted, in ascending order.
var idleSizes = []int{10, idleAgents, 150, 300}

// The intervals are far below the defaults, so the agents send more requests than in a real cluster.
var idleOptions = entriesOptions{
	names:         []string{"policy-a", "policy-b", "policy-c"},
	gracePeriod:   10 * time.Second,
	sweepInterval: 5 * time.Second,
	report:        reportName,
}

var idleBenchmark = benchmark{
	name: "idle",
	description: fmt.Sprintf("one idle minute with a SweepReport and 3 resources that are resynced every 5 s: "+
		"the requests of %v agents, and the memory and CPU time of %d; baseline: as many Lease candidates", idleSizes, idleAgents),
	run: measureIdle,
}

func measureIdle(ctx context.Context, r *runner) error {
	candidate, err := r.buildBaseline(ctx, "candidate")
	if err != nil {
		return err
	}
	// At full scale, the window is one heartbeat interval of the SweepReport. At any scale, it includes a resync.
	window := max(v1alpha1.HeartbeatInterval/time.Duration(r.scale), idleOptions.sweepInterval)
	if err := r.compareProcesses(ctx, candidate, window); err != nil {
		return err
	}
	return r.compareRequests(ctx, candidate, window)
}

// compareProcesses measures the memory and CPU time of agent processes and as many Lease candidates over the same period.
func (r *runner) compareProcesses(ctx context.Context, candidate string, window time.Duration) (err error) {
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

// compareRequests counts the requests of agents and of as many Lease candidates, at each of idleSizes and over the same
// period. Each size has its own control plane. So many processes would not fit in memory, so the agents run in this
// process, and the candidates of each size share another.
func (r *runner) compareRequests(ctx context.Context, candidate string, window time.Duration) (err error) {
	fleets, candidates := make([]*fleet, len(idleSizes)), make([]daemonGroup, len(idleSizes))
	defer func() {
		var closes errgroup.Group
		for i, f := range fleets {
			closes.Go(func() (err error) {
				candidates[i].kill()
				if f != nil {
					f.close(&err)
				}
				return err
			})
		}
		err = errors.Join(err, closes.Wait())
	}()
	var starts errgroup.Group
	for i, size := range idleSizes {
		starts.Go(func() (err error) {
			size := max(r.scaled(size), activeAgents+i) // the sizes stay distinct at any scale
			fleets[i], err = r.startFleet(ctx, fleetOptions{entriesOptions: idleOptions, agents: size, service: "unstale", probeSlowdown: 2})
			if err != nil {
				return err
			}
			candidates[i], err = r.startCandidates(ctx, fleets[i].cluster, candidate, []string{"candidate"},
				"-lease", "election", "-count", strconv.Itoa(size))
			if err != nil {
				return err
			}
			_, err = candidates[i].waitForOwner(ctx, settleTime)
			return err
		})
	}
	if err := starts.Wait(); err != nil {
		return err
	}

	counts := make([][]idleRequests, len(fleets)) // by size and run
	for run := range r.runs {
		log.Printf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		for i, f := range fleets {
			group.Go(func() error {
				count, err := f.countRequests(ctx, window)
				counts[i] = append(counts[i], count)
				return errors.Join(err, candidates[i].checkRunning())
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
	}

	recurring := func(c idleRequests) float64 { return float64(c.recurring) / window.Minutes() }
	lease := func(c idleRequests) float64 { return float64(c.lease) / window.Minutes() }
	oneTime := func(c idleRequests) float64 { return float64(c.oneTime) }
	for i, f := range fleets {
		prefix := fmt.Sprintf("idle/%dAgents", len(f.nodes))
		m := r.addMetric(prefix+"/requestsPerMinute", "requests", collectSamples(counts[i], recurring)...).
			withBaseline(fmt.Sprintf("%d Lease candidates", len(f.nodes)), collectSamples(counts[i], lease)...)
		if idleSizes[i] >= idleAgents {
			m.wantRatioAtMost(idleRequestsGoal)
		}
		r.addMetric(prefix+"/oneTimeRequests", "requests", collectSamples(counts[i], oneTime)...)
	}
	base, largest := slices.Index(idleSizes, idleAgents), len(idleSizes)-1
	r.addMetric("idle/growth/requestsPerMinute", "requests", collectSamples(counts[largest], recurring)...).
		withBaseline(fmt.Sprintf("%d agents instead of %d", len(fleets[base].nodes), len(fleets[largest].nodes)),
			collectSamples(counts[base], recurring)...).
		wantRatioAtMost(idleGrowthGoal)
	return nil
}

// idleRequests counts the requests of one window.
type idleRequests struct {
	recurring int // of the agents, except for oneTime
	// oneTime is the list of the EndpointSlices that each of N agents sends once, within N seconds of its start. Setting
	// it apart avoids waiting five minutes for those lists to end.
	oneTime int
	lease   int // of the Lease candidates
}

func (f *fleet) countRequests(ctx context.Context, window time.Duration) (idleRequests, error) {
	start, before := time.Now(), f.agents.Stats()
	if err := sleep(ctx, window); err != nil {
		return idleRequests{}, err
	}
	end := time.Now()
	oneTime := f.agents.Stats().FirstRosterLoads - before.FirstRosterLoads
	agents, agentsErr := f.readRequests(agentfleet.UserAgent, start, end)
	candidates, candidatesErr := f.readRequests("candidate", start, end)
	return idleRequests{recurring: len(agents) - oneTime, oneTime: oneTime, lease: len(candidates)}, errors.Join(agentsErr, candidatesErr)
}
