package main

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/unstale/unstale/status/api/v1alpha1"
)

const (
	idleAgents = 50
	// idleSweepInterval and idleGracePeriod are far below the defaults, so the agents send more requests than in a
	// real cluster.
	idleSweepInterval = 5 * time.Second
	idleGracePeriod   = 10 * time.Second
	// idleRequestsGoal is the maximum ratio of the agents' requests to those of the Lease candidates.
	idleRequestsGoal = 0.33
)

var (
	idlePolicies = []string{"policy-a", "policy-b", "policy-c"}
	idleOptions  = entriesOptions{
		names:         idlePolicies,
		gracePeriod:   idleGracePeriod,
		sweepInterval: idleSweepInterval,
		report:        reportName,
	}
)

var idleBenchmark = benchmark{
	name:        "idle",
	description: "one minute of 50 idle agent processes with a SweepReport and 3 resources that are resynced every 5 s; baseline: 50 Lease candidates",
	run:         measureIdle,
}

// idleWindow returns how long idle agents are observed. At full scale, this is one heartbeat interval of the
// SweepReport. At any scale, it includes at least one sweep interval.
func (r *runner) idleWindow() time.Duration {
	return max(v1alpha1.HeartbeatInterval/time.Duration(r.scale), idleSweepInterval)
}

// measureIdle compares idle agents with the same number of Lease candidates. It measures the API requests, CPU time and
// memory of both groups over the same period.
func measureIdle(ctx context.Context, r *runner) (err error) {
	c, audit, err := r.startAuditedCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(r.scaled(idleAgents))
	if err := c.createReportNodesAndPolicies(ctx, nodes, idlePolicies...); err != nil {
		return err
	}

	candidateOpts := candidateOptions{lease: "election", gracePeriod: idleGracePeriod}
	candidates, err := r.startCandidates(ctx, c.server.Kubeconfig, nodes, candidateOpts)
	if err != nil {
		return err
	}
	defer candidates.kill()
	agents, err := r.startAgents(ctx, c.server.Kubeconfig, nodes, idleOptions.agentOptions())
	if err != nil {
		return err
	}
	defer agents.kill()
	// The additional interval allows for the time that so many processes take to start.
	if err := c.waitForReady(ctx, len(agents), idleGracePeriod+idleSweepInterval); err != nil {
		return errors.Join(err, agents.checkRunning())
	}

	runs, baseline := make([]measurement, r.runs), make([]measurement, r.runs)
	for run := range r.runs {
		r.logf("run %d of %d", run+1, r.runs)
		var group errgroup.Group
		group.Go(func() (err error) {
			baseline[run], err = candidates.measureFor(ctx, r.idleWindow(), audit, "candidate")
			return err
		})
		runs[run], err = agents.measureFor(ctx, r.idleWindow(), audit, "unstale")
		baselineErr := group.Wait()
		if err := errors.Join(err, baselineErr); err != nil {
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
	results.addMetric("writes", "requests", writeRequests)
	results.addMetric("nodeRequests", "requests", nodeRequests)
	if hasMemory(runs, baseline) {
		results.addMetric("memoryPerAgent", "bytes", memoryBytes)
		results.addMetric("cpuPerAgent", "ms", cpuMillis)
		r.addMetric("idle/maxAgentMemory", "bytes", float64(agents.maxPeakRSS())).wantAtMost(idleMemoryGoal)
	}
	return nil
}

// measureFor observes the group for the duration of window. It returns the median CPU time and RSS of a process, and
// all requests from the named client in the audit log.
func (g daemonGroup) measureFor(ctx context.Context, window time.Duration, audit auditLog, client string) (measurement, error) {
	before := g.readUsages()
	start := time.Now()
	if err := sleep(ctx, window); err != nil {
		return measurement{}, err
	}
	end := time.Now()
	after := g.readUsages()

	if err := g.checkRunning(); err != nil {
		return measurement{}, err
	}
	requests, err := audit.countRequests(client, start, end)
	return measurement{usage: medianUsage(before, after), traffic: traffic{requests: requests}}, err
}
