package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// failoverAgents exceeds activeAgents, so the successor can be an agent that must first wait for settleTime.
	failoverAgents      = 8
	failoverGracePeriod = 2 * time.Second
	// failoverJitter randomizes the kill relative to gossip probes (1s) and Lease renewals (2s).
	failoverJitter = 2 * time.Second
	// failoverRatioGoal is the maximum ratio of the agents' failover time to that of the baseline.
	failoverRatioGoal = 0.5
)

var failoverBenchmark = benchmark{
	name: "failover",
	description: fmt.Sprintf("%d agents, from SIGKILL of a resource's owner to a removal by its successor, minus the grace period; baseline: a Lease",
		failoverAgents),
	run: measureFailover,
}

// measureFailover measures how long a stale key remains after the owner of its policy is killed. The baseline uses
// Lease-based leader election. Both run concurrently, since they mostly wait.
func measureFailover(ctx context.Context, r *runner) (err error) {
	if _, err := r.buildBinary(ctx, candidatePackage); err != nil { // must not overlap a measurement
		return err
	}
	c, err := r.startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close(&err)
	nodes := nodeNames(failoverAgents)
	if err := c.createNodes(ctx, nodes...); err != nil {
		return err
	}

	times, baseline := make(samples, r.runs), make(samples, r.runs)
	for run := range r.runs {
		r.logf("run %d of %d", run+1, r.runs)
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() (err error) {
			times[run], err = r.timeAgentFailover(ctx, c, nodes, run)
			return err
		})
		group.Go(func() (err error) {
			baseline[run], err = r.timeLeaseFailover(ctx, c, nodes, run)
			return err
		})
		if err := group.Wait(); err != nil {
			return err
		}
	}
	r.addMetric("failover/time", "s", times...).
		withBaseline("client-go leader election at its defaults", baseline...).
		wantRatioAtMost(failoverRatioGoal)
	return nil
}

// timeAgentFailover runs timeFailover with an agent on each node. Each run uses a different policy name, because the
// name determines which agents become the policy's owner and its successor.
func (r *runner) timeAgentFailover(ctx context.Context, c *cluster, nodes []string, run int) (float64, error) {
	policy := fmt.Sprint("policy-", run)
	opts := entriesOptions{names: []string{policy}, gracePeriod: failoverGracePeriod}
	return c.timeFailover(ctx, policy, nodes, func() (daemonGroup, error) {
		return r.startAgents(ctx, c.server.Kubeconfig, nodes, opts.agentOptions())
	})
}

// timeLeaseFailover runs timeFailover with a Lease candidate on each node. Each run uses a new Lease, because the killed
// leader of the previous run still holds the old one.
func (r *runner) timeLeaseFailover(ctx context.Context, c *cluster, nodes []string, run int) (float64, error) {
	opts := candidateOptions{lease: fmt.Sprint("election-", run), policy: baselinePolicy, gracePeriod: failoverGracePeriod}
	return c.timeFailover(ctx, baselinePolicy, nodes, func() (daemonGroup, error) {
		return r.startCandidates(ctx, c.server.Kubeconfig, nodes, opts)
	})
}

// timeFailover measures how long a stale key remains after its owner is killed. It creates a policy, and calls the
// start function to launch the daemons. Once a daemon is elected to clean up the policy, timeFailover adds a stale key
// and kills that daemon. The result is the seconds until another daemon has removed the key, minus the grace period.
func (c *cluster) timeFailover(
	ctx context.Context, policy string, nodes []string, start func() (daemonGroup, error),
) (float64, error) {
	if err := c.createPolicy(ctx, policy, nodes); err != nil {
		return 0, err
	}
	daemons, err := start()
	if err != nil {
		return 0, err
	}
	defer daemons.kill()
	// The random part of the wait varies the moment of the kill relative to gossip probes and Lease renewals.
	owner, err := daemons.waitForOwner(ctx, settleTime+rand.N(failoverJitter))
	if err != nil {
		return 0, err
	}

	stale := nodeName(len(nodes)) // the first name that has no Node
	if err := c.patchPolicyKeys(ctx, policy, benchFieldManager, []string{stale}, newPolicyEntry()); err != nil {
		return 0, err
	}
	graceEnd := time.Now().Add(failoverGracePeriod)
	owner.kill()
	seconds, err := c.timeKeyRemoval(ctx, policy, stale, graceEnd)
	if err != nil {
		return 0, err
	}
	return seconds, c.verifyAndDeletePolicy(ctx, policy, nodes)
}
